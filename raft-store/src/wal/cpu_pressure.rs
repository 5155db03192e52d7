//! Reads the kernel's CPU pressure: the share of time in which runnable threads wait for a CPU.
//!
//! Unlike the broker's own CPU usage, that share reflects other processes and a container's CPU limit. See
//! <https://docs.kernel.org/accounting/psi.html>.

#![expect(clippy::disallowed_types, reason = "simulations have no writer thread, and never read this file")]

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::time::Duration;

/// The first file describes the container, if there is one.
const PRESSURE_FILES: [&str; 2] = ["/sys/fs/cgroup/cpu.pressure", "/proc/pressure/cpu"];
/// The weight of a new sample in the moving average. The kernel's own averages span ten seconds or more.
const SAMPLE_WEIGHT: f64 = 0.25;

/// A moving average of the CPU pressure.
pub(super) struct CpuPressureGauge {
    file: File,
    /// The total waiting time at the last sample.
    total_wait: Duration,
    average: f64,
}

impl CpuPressureGauge {
    /// Returns `None` if the operating system does not report CPU pressure.
    pub(super) fn open() -> Option<Self> {
        PRESSURE_FILES.iter().find_map(|path| Self::new(File::open(path).ok()?))
    }

    fn new(file: File) -> Option<Self> {
        Some(Self { total_wait: read_total_wait(&file)?, file, average: 0.0 })
    }

    /// Returns the recent pressure, between 0 and 1. `elapsed` is the time since the previous call.
    pub(super) fn sample(&mut self, elapsed: Duration) -> Option<f64> {
        let total_wait = read_total_wait(&self.file)?;
        let wait = total_wait.saturating_sub(std::mem::replace(&mut self.total_wait, total_wait));
        self.average += SAMPLE_WEIGHT * (wait.div_duration_f64(elapsed).min(1.0) - self.average);
        Some(self.average)
    }
}

fn read_total_wait(file: &File) -> Option<Duration> {
    let mut text = [0; 256];
    let len = file.read_at(&mut text, 0).ok()?;
    let (_, micros) = std::str::from_utf8(&text[..len]).ok()?.lines().next()?.split_once("total=")?;
    micros.parse().ok().map(Duration::from_micros)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pressure_fades_once_threads_stop_waiting() {
        let file = tempfile::tempfile().unwrap();
        let open = || CpuPressureGauge::new(file.try_clone().unwrap());
        let write = |micros: u32| {
            let text = format!("some avg10=0.00 avg60=2.37 avg300=26.38 total={micros}\nfull total=0\n");
            file.write_all_at(text.as_bytes(), 0).unwrap();
        };
        assert!(open().is_none());
        write(7000);
        let mut gauge = open().unwrap();
        write(7500);
        assert_eq!([1, 1].map(|ms| gauge.sample(Duration::from_millis(ms))), [Some(0.125), Some(0.093_75)]);
    }
}
