//! The group commit policy: decides how long a write waits for more requests, based on how many Raft groups
//! wrote recently, and how much.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::Instant;

use super::request_queue::GroupCommitDelay;

/// A write waits for more requests if at least this many groups wrote within `SAMPLE_WINDOW`. They then share
/// one fsync, which dominates the cost of a small write.
const ACTIVE_GROUPS_THRESHOLD: usize = 64;
const SAMPLE_WINDOW: Duration = Duration::from_millis(100);
/// If at least this many requests arrived within `SAMPLE_WINDOW`, more are expected, even if their senders
/// are not currently scheduled on a CPU.
const REQUESTS_THRESHOLD: usize = 150;
/// Waits up to 5 ms, but only while new requests keep arriving.
const ADAPTIVE_DELAY: GroupCommitDelay = GroupCommitDelay { max_polls: 20, poll_interval: POLL_INTERVAL };
/// Waits up to 8 ms, even if no new request arrives.
const FULL_DELAY: GroupCommitDelay =
    GroupCommitDelay { max_polls: 1, poll_interval: Duration::from_millis(8) };
const POLL_INTERVAL: Duration = Duration::from_micros(250);
/// A bulk load is at least this many groups and bytes within `SAMPLE_WINDOW`. Its entries arrive in bursts,
/// and without a delay the first entry of each burst would get an fsync of its own. Lighter loads are never
/// delayed, so their latency is unaffected.
const BULK_GROUPS_THRESHOLD: usize = 4;
const BULK_BYTES_THRESHOLD: u64 = 512 << 10;
/// Under a bulk load, an idle writer waits for half the duration of a write, within these limits. If the disk
/// is so fast that the delay would be below the minimum, the writer does not wait.
const BURST_DELAY_MIN: Duration = Duration::from_micros(100);
const BURST_DELAY_MAX: Duration = Duration::from_micros(300);

/// The size and duration of a completed write.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct WriteSample {
    pub(super) requests: usize,
    /// Bytes of the requests' frames, without padding.
    pub(super) frame_bytes: u64,
    /// Time taken by the write and its fsync.
    pub(super) duration: Duration,
}

/// Counts recent groups and requests to choose the group commit delay of the next write.
pub(super) struct GroupCommitPolicy {
    groups: BTreeSet<u64>,
    requests: usize,
    frame_bytes: u64,
    writes: u32,
    write_time: Duration,
    window_start: Instant,
    delay: Option<GroupCommitDelay>,
    burst_delay: Option<GroupCommitDelay>,
}

impl GroupCommitPolicy {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            groups: BTreeSet::new(),
            requests: 0,
            frame_bytes: 0,
            writes: 0,
            write_time: Duration::ZERO,
            window_start: now,
            delay: None,
            burst_delay: None,
        }
    }

    /// Returns the delay of the next write. `was_idle` is false if requests were queued during the previous
    /// write, in which case they have already waited.
    pub(super) fn delay(&self, was_idle: bool) -> Option<GroupCommitDelay> {
        self.delay.or(self.burst_delay.filter(|_| was_idle))
    }

    /// Records a write for `groups`, and updates the delays at the end of each sample window.
    pub(super) fn record_write(&mut self, groups: &BTreeSet<u64>, write: WriteSample, now: Instant) {
        self.groups.extend(groups);
        self.requests += write.requests;
        self.frame_bytes += write.frame_bytes;
        self.writes += 1;
        self.write_time += write.duration;
        if now.saturating_duration_since(self.window_start) >= SAMPLE_WINDOW {
            let delay =
                match (self.groups.len() >= ACTIVE_GROUPS_THRESHOLD, self.requests >= REQUESTS_THRESHOLD) {
                    (true, true) => Some(FULL_DELAY),
                    (true, false) => Some(ADAPTIVE_DELAY),
                    (false, _) => None,
                };
            *self = Self { delay, burst_delay: self.next_burst_delay(), ..Self::new(now) };
        }
    }

    fn next_burst_delay(&self) -> Option<GroupCommitDelay> {
        let is_bulk = self.groups.len() >= BULK_GROUPS_THRESHOLD && self.frame_bytes >= BULK_BYTES_THRESHOLD;
        let poll_interval = (self.write_time / self.writes / 2).min(BURST_DELAY_MAX);
        let delay = GroupCommitDelay { max_polls: 1, poll_interval };
        (is_bulk && poll_interval >= BURST_DELAY_MIN).then_some(delay)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the policy after a window in which each of `groups` groups made this write.
    fn policy_after(groups: u64, write: WriteSample) -> GroupCommitPolicy {
        let start = Instant::now();
        let mut policy = GroupCommitPolicy::new(start);
        for group in 1..=groups {
            let now = if group == groups { start + SAMPLE_WINDOW } else { start };
            policy.record_write(&BTreeSet::from([group]), write, now);
        }
        policy
    }

    #[test]
    fn small_writes_are_delayed_only_with_many_active_groups() {
        let write =
            |requests| WriteSample { requests, frame_bytes: 1 << 10, duration: Duration::from_millis(1) };
        assert_eq!(policy_after(12, write(100)).delay(true), None, "few groups must not cause a delay");
        assert_eq!(policy_after(64, write(1)).delay(false), Some(ADAPTIVE_DELAY));
        let mut policy = policy_after(64, write(10));
        assert_eq!(policy.delay(false), Some(FULL_DELAY));
        policy.record_write(&BTreeSet::new(), write(0), policy.window_start + SAMPLE_WINDOW);
        assert_eq!(policy.delay(true), None, "the delay must end with the load");
    }

    #[test]
    fn bulk_load_delays_an_idle_writer_by_at_most_half_a_write() {
        let delay_us = |groups, write_us, was_idle| {
            let write =
                WriteSample { requests: 1, frame_bytes: 1 << 20, duration: Duration::from_micros(write_us) };
            let delay = policy_after(groups, write).delay(was_idle);
            delay.map(|delay| (delay.poll_interval * delay.max_polls).as_micros())
        };
        assert_eq!(delay_us(12, 400, true), Some(200));
        assert_eq!(delay_us(12, 5000, true), Some(300));
        assert_eq!(delay_us(12, 5000, false), None, "queued requests have already waited");
        assert_eq!(delay_us(12, 50, true), None, "a fast disk needs no delay");
        assert_eq!(delay_us(1, 5000, true), None, "one group combines its requests itself");
    }
}
