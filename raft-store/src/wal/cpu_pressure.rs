//! Measures the share of its time that the WAL writer's thread waits for a CPU.
//!
//! Unlike the broker's own CPU usage, that share reflects other processes, and means the same on any number of cores.
//! It falls when writes are delayed, so a delay cannot sustain itself.

#![expect(clippy::disallowed_types, reason = "simulations have no writer thread, and never read this file")]

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::time::Duration;

/// The weight of a new sample in the moving average.
const SAMPLE_WEIGHT: f64 = 0.25;

/// The recent scheduling statistics of one thread.
pub(super) struct CpuPressureGauge {
    /// See <https://docs.kernel.org/scheduler/sched-stats.html>.
    schedstat: File,
    /// The time that the thread had spent in a run queue at the last sample.
    total_wait: Duration,
    average: f64,
}

impl CpuPressureGauge {
    /// Returns `None` if the operating system does not provide the statistics.
    pub(super) fn for_current_thread() -> Option<Self> {
        File::open("/proc/thread-self/schedstat").ok().map(Self::new)
    }

    fn new(schedstat: File) -> Self {
        Self { schedstat, total_wait: Duration::ZERO, average: 0.0 }
    }

    /// Returns the recent share, between 0 and 1. `elapsed` is the time since the previous call.
    pub(super) fn sample(&mut self, elapsed: Duration) -> Option<f64> {
        let mut text = [0; 64];
        let len = self.schedstat.read_at(&mut text, 0).ok()?;
        let total_wait =
            Duration::from_nanos(std::str::from_utf8(&text[..len]).ok()?.split(' ').nth(1)?.parse().ok()?);
        let wait = total_wait.saturating_sub(std::mem::replace(&mut self.total_wait, total_wait));
        self.average += SAMPLE_WEIGHT * (wait.div_duration_f64(elapsed).min(1.0) - self.average);
        Some(self.average)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pressure_fades_once_the_thread_stops_waiting() {
        let mut gauge = CpuPressureGauge::new(tempfile::tempfile().unwrap());
        let samples = ["", "400 500 7\n", "700 500 9\n"].map(|text| {
            gauge.schedstat.write_all_at(text.as_bytes(), 0).unwrap();
            gauge.sample(Duration::from_micros(1))
        });
        assert_eq!(samples, [None, Some(0.125), Some(0.093_75)]);
    }
}
