//! The group commit policy: decides how long a write waits for more requests.
//!
//! Requests that arrive during a write always share the next one. Waiting for more saves CPU time and fsyncs at the
//! expense of latency, so the writer waits only while it measures CPU or disk pressure.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::Instant;

const SAMPLE_WINDOW: Duration = Duration::from_millis(100);
/// A delay saves CPU time only if this many groups and requests write within `SAMPLE_WINDOW`. Fewer groups combine
/// their requests themselves, and fewer requests leave little to wait for.
const ACTIVE_GROUPS_THRESHOLD: usize = 64;
const REQUESTS_THRESHOLD: usize = 150;
/// The delay grows from zero to `CPU_DELAY_MAX` between these shares of time in which threads wait for a CPU.
const CPU_PRESSURE_MIN: f64 = 0.5;
const CPU_PRESSURE_MAX: f64 = 0.75;
const CPU_DELAY_MAX: Duration = Duration::from_millis(8);
/// A bulk load is at least this many groups and bytes within `SAMPLE_WINDOW`. Its entries arrive in bursts,
/// and without a delay the first entry of each burst would get an fsync of its own.
const BULK_GROUPS_THRESHOLD: usize = 4;
const BULK_BYTES_THRESHOLD: u64 = 512 << 10;
/// Under a bulk load and pressure, an idle writer waits for half the duration of a write, within these limits. If
/// the disk is so fast that the delay would be below the minimum, the writer does not wait.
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

/// Chooses the group commit delay from the load and the pressure in the previous sample window.
pub(super) struct GroupCommitPolicy {
    groups: BTreeSet<u64>,
    requests: usize,
    frame_bytes: u64,
    writes: u32,
    write_time: Duration,
    window_start: Instant,
    cpu_delay: Option<Duration>,
    burst_delay: Option<Duration>,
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
            cpu_delay: None,
            burst_delay: None,
        }
    }

    /// Returns the delay of the next write. `was_idle` is false if requests were queued during the previous
    /// write, in which case they have already waited.
    pub(super) fn delay(&self, was_idle: bool, now: Instant) -> Option<Duration> {
        self.cpu_delay.or(self.burst_delay.filter(|_| was_idle)).filter(|_| !self.is_sample_stale(now))
    }

    /// Records a write for `groups`, and updates the delays at the end of each sample window. `cpu_pressure` samples
    /// the [`CpuPressureGauge`](super::cpu_pressure::CpuPressureGauge).
    pub(super) fn record_write(
        &mut self,
        groups: &BTreeSet<u64>,
        write: WriteSample,
        now: Instant,
        cpu_pressure: impl FnOnce(Duration) -> Option<f64>,
    ) {
        self.groups.extend(groups);
        self.requests += write.requests;
        self.frame_bytes += write.frame_bytes;
        self.writes += 1;
        self.write_time += write.duration;
        let elapsed = now.saturating_duration_since(self.window_start);
        if elapsed < SAMPLE_WINDOW {
            return;
        }
        let cpu_pressure = cpu_pressure(elapsed)
            .filter(|pressure| *pressure > CPU_PRESSURE_MIN && !self.is_sample_stale(now));
        let is_disk_busy = self.write_time >= elapsed / 2;
        let cpu_delay = cpu_pressure.and_then(|pressure| self.next_cpu_delay(pressure));
        let burst_delay = self.next_burst_delay().filter(|_| is_disk_busy || cpu_pressure.is_some());
        *self = Self { cpu_delay, burst_delay, ..Self::new(now) };
    }

    /// True if a whole window has passed without a completed write.
    fn is_sample_stale(&self, now: Instant) -> bool {
        now.saturating_duration_since(self.window_start) >= 2 * SAMPLE_WINDOW
    }

    fn next_cpu_delay(&self, pressure: f64) -> Option<Duration> {
        let has_many_writers =
            self.groups.len() >= ACTIVE_GROUPS_THRESHOLD && self.requests >= REQUESTS_THRESHOLD;
        let share = (pressure - CPU_PRESSURE_MIN) / (CPU_PRESSURE_MAX - CPU_PRESSURE_MIN);
        has_many_writers.then(|| CPU_DELAY_MAX.mul_f64(share.min(1.0)))
    }

    fn next_burst_delay(&self) -> Option<Duration> {
        let is_bulk = self.groups.len() >= BULK_GROUPS_THRESHOLD && self.frame_bytes >= BULK_BYTES_THRESHOLD;
        let delay = (self.write_time / self.writes / 2).min(BURST_DELAY_MAX);
        (is_bulk && delay >= BURST_DELAY_MIN).then_some(delay)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SMALL_WRITE: WriteSample =
        WriteSample { requests: 1, frame_bytes: 100, duration: Duration::from_micros(20) };

    /// Returns the policy after a window in which `groups` groups made this write 200 times in total.
    fn policy_after(groups: u64, write: WriteSample, cpu_pressure: Option<f64>) -> GroupCommitPolicy {
        let start = Instant::now();
        let mut policy = GroupCommitPolicy::new(start);
        for index in 1..=200 {
            let now = start + SAMPLE_WINDOW * index / 200;
            policy.record_write(&BTreeSet::from([u64::from(index) % groups]), write, now, |_| cpu_pressure);
        }
        policy
    }

    fn delay_us(policy: &GroupCommitPolicy, was_idle: bool) -> u128 {
        policy.delay(was_idle, policy.window_start).unwrap_or_default().as_micros()
    }

    #[test]
    fn many_groups_are_delayed_in_proportion_to_cpu_pressure() {
        let pressures = [None, Some(0.5), Some(0.5625), Some(0.75), Some(1.0)];
        let delays =
            |groups| pressures.map(|pressure| delay_us(&policy_after(groups, SMALL_WRITE, pressure), true));
        assert_eq!(delays(200), [0, 0, 2000, 8000, 8000]);
        assert_eq!(delays(12), [0; 5]);
    }

    #[test]
    fn delay_ends_with_the_load() {
        let mut policy = policy_after(200, SMALL_WRITE, Some(0.8));
        assert_eq!(policy.delay(true, policy.window_start + 2 * SAMPLE_WINDOW), None);
        policy
            .record_write(&BTreeSet::new(), SMALL_WRITE, policy.window_start + SAMPLE_WINDOW, |_| Some(0.8));
        assert_eq!(delay_us(&policy, true), 0);
    }

    #[test]
    fn bulk_load_under_pressure_delays_an_idle_writer_by_at_most_half_a_write() {
        let policy = |groups, write_us, cpu_pressure| {
            let write =
                WriteSample { requests: 1, frame_bytes: 1 << 20, duration: Duration::from_micros(write_us) };
            policy_after(groups, write, Some(cpu_pressure))
        };
        assert_eq!(delay_us(&policy(12, 220, 0.0), true), 0, "the disk and the CPUs are mostly idle");
        assert_eq!(delay_us(&policy(12, 220, 0.8), true), 110);
        assert_eq!(delay_us(&policy(12, 400, 0.0), true), 200);
        assert_eq!(delay_us(&policy(12, 5000, 0.0), true), 300);
        assert_eq!(delay_us(&policy(12, 5000, 0.0), false), 0, "queued requests have already waited");
        assert_eq!(delay_us(&policy(12, 50, 0.8), true), 0, "a fast disk needs no delay");
        assert_eq!(delay_us(&policy(1, 5000, 0.8), true), 0, "one group combines its requests itself");
    }
}
