//! The group commit policy: decides how long a write waits for more requests, based on how many Raft groups
//! wrote recently.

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
const ADAPTIVE_DELAY: GroupCommitDelay =
    GroupCommitDelay { max_polls: 20, poll_interval: POLL_INTERVAL, wait_when_idle: false };
/// Waits up to 8 ms, even if no new request has arrived since the last poll.
const FULL_DELAY: GroupCommitDelay =
    GroupCommitDelay { max_polls: 32, poll_interval: POLL_INTERVAL, wait_when_idle: true };
const POLL_INTERVAL: Duration = Duration::from_micros(250);

/// Counts recent groups and requests to choose the group commit delay of the next write.
pub(super) struct GroupCommitPolicy {
    groups: BTreeSet<u64>,
    requests: usize,
    window_start: Instant,
    pub(super) delay: Option<GroupCommitDelay>,
}

impl GroupCommitPolicy {
    pub(super) fn new(now: Instant) -> Self {
        Self { groups: BTreeSet::new(), requests: 0, window_start: now, delay: None }
    }

    /// Records a write of `requests` requests from `groups`, and updates the delay at the end of each sample
    /// window.
    pub(super) fn record_write(&mut self, groups: &BTreeSet<u64>, requests: usize, now: Instant) {
        self.groups.extend(groups);
        self.requests += requests;
        if now.saturating_duration_since(self.window_start) >= SAMPLE_WINDOW {
            let delay =
                match (self.groups.len() >= ACTIVE_GROUPS_THRESHOLD, self.requests >= REQUESTS_THRESHOLD) {
                    (true, true) => Some(FULL_DELAY),
                    (true, false) => Some(ADAPTIVE_DELAY),
                    (false, _) => None,
                };
            *self = Self { delay, ..Self::new(now) };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_are_delayed_only_with_many_active_groups() {
        let mut now = Instant::now();
        let mut policy = GroupCommitPolicy::new(now);
        let mut delay_after = |groups: u64, requests: usize| {
            (0..groups).for_each(|group| policy.record_write(&BTreeSet::from([group]), requests, now));
            now += SAMPLE_WINDOW;
            policy.record_write(&BTreeSet::new(), 0, now);
            policy.delay
        };
        assert_eq!(delay_after(12, 100), None, "many requests from few groups must not cause a delay");
        assert_eq!(delay_after(64, 1), Some(ADAPTIVE_DELAY));
        assert_eq!(delay_after(64, 10), Some(FULL_DELAY));
        assert_eq!(delay_after(0, 0), None);
    }
}
