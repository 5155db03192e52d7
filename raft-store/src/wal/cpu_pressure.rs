//! Measures the broker's CPU pressure: the share of time in which its runnable threads wait for a CPU.
//!
//! Unlike the broker's CPU usage, that share reflects other processes and a container's CPU limit. The kernel's
//! [pressure file](https://docs.kernel.org/accounting/psi.html) is cheap to read, but also counts the waits of other
//! programs, even while the broker has idle cores. If it shows pressure, the
//! [waits of the broker's own threads](https://docs.kernel.org/scheduler/sched-stats.html) therefore cap it.

#![expect(clippy::disallowed_types, reason = "simulations have no writer thread, and never read these files")]

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The first file describes the container, if there is one.
const PRESSURE_FILES: [&str; 2] = ["/sys/fs/cgroup/cpu.pressure", "/proc/pressure/cpu"];
/// The weight of a new sample in the moving average. The kernel's own averages span ten seconds or more.
const SAMPLE_WEIGHT: f64 = 0.25;
/// A lower pressure delays no write, so it is not worth reading a file for each thread.
const MIN_ATTRIBUTED_PRESSURE: f64 = 0.5;

/// A moving average of the CPU pressure.
pub(super) struct CpuPressureGauge {
    pressure_file: File,
    threads_dir: PathBuf,
    /// The total waiting time in the pressure file at the last sample.
    total_wait: Duration,
    /// The times of each thread at the last sample, if that sample has read them.
    threads: BTreeMap<PathBuf, ThreadTimes>,
    average: f64,
}

struct ThreadTimes {
    running: Duration,
    waiting: Duration,
}

impl CpuPressureGauge {
    /// Returns `None` if the operating system does not report CPU pressure.
    pub(super) fn open() -> Option<Self> {
        PRESSURE_FILES.iter().find_map(|path| Self::new(File::open(path).ok()?, "/proc/self/task".into()))
    }

    fn new(pressure_file: File, threads_dir: PathBuf) -> Option<Self> {
        let total_wait = read_total_wait(&pressure_file)?;
        Some(Self { pressure_file, threads_dir, total_wait, threads: BTreeMap::new(), average: 0.0 })
    }

    /// Returns the recent pressure, between 0 and 1. `elapsed` is the time since the previous call.
    pub(super) fn sample(&mut self, elapsed: Duration) -> Option<f64> {
        let total_wait = read_total_wait(&self.pressure_file)?;
        let wait = total_wait.saturating_sub(std::mem::replace(&mut self.total_wait, total_wait));
        let mut pressure = wait.div_duration_f64(elapsed).min(1.0);
        if pressure < MIN_ATTRIBUTED_PRESSURE {
            self.threads.clear();
        } else {
            pressure = pressure.min(self.sample_own_threads(elapsed).unwrap_or(self.average));
        }
        self.average += SAMPLE_WEIGHT * (pressure - self.average);
        Some(self.average)
    }

    /// Returns the share of time that the threads have waited since the last sample, per core that they have used.
    /// Returns `None` if that sample has not read them.
    fn sample_own_threads(&mut self, elapsed: Duration) -> Option<f64> {
        let has_baseline = !self.threads.is_empty();
        let dirs = std::fs::read_dir(&self.threads_dir).into_iter().flatten().flatten();
        let current = dirs.filter_map(|dir| Some((dir.path(), read_thread_times(&dir.path())?))).collect();
        let (mut running, mut waiting) = (Duration::ZERO, Duration::ZERO);
        for (thread, before) in std::mem::replace(&mut self.threads, current) {
            if let Some(after) = self.threads.get(&thread) {
                running += after.running.saturating_sub(before.running);
                waiting += after.waiting.saturating_sub(before.waiting);
            }
        }
        has_baseline.then(|| waiting.div_duration_f64(running.max(elapsed)))
    }
}

fn read_total_wait(file: &File) -> Option<Duration> {
    let mut text = [0; 256];
    let len = file.read_at(&mut text, 0).ok()?;
    let (_, micros) = std::str::from_utf8(&text[..len]).ok()?.lines().next()?.split_once("total=")?;
    micros.parse().ok().map(Duration::from_micros)
}

fn read_thread_times(thread_dir: &Path) -> Option<ThreadTimes> {
    let text = std::fs::read_to_string(thread_dir.join("schedstat")).ok()?;
    let mut times = text.split(' ').map_while(|nanos| nanos.parse().ok().map(Duration::from_nanos));
    Some(ThreadTimes { running: times.next()?, waiting: times.next()? })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the pressure after each phase, in percent. A phase gives the percentages of time in which any program
    /// waits, and in which each of the broker's threads runs and waits.
    fn measure<const N: usize>(threads: u32, phases: [(u64, u64, u64); N]) -> [String; N] {
        let (file, dir) = (tempfile::tempfile().unwrap(), tempfile::tempdir().unwrap());
        let write = |(system, running, waiting): (u64, u64, u64)| {
            let text = format!("some avg10=0.00 avg60=2.37 avg300=26.38 total={system}\nfull total=0\n");
            file.write_all_at(text.as_bytes(), 0).unwrap();
            for thread in (0..threads).map(|id| dir.path().join(id.to_string())) {
                std::fs::create_dir_all(&thread).unwrap();
                std::fs::write(thread.join("schedstat"), format!("{running}000 {waiting}000 7\n")).unwrap();
            }
        };
        let open = || CpuPressureGauge::new(file.try_clone().unwrap(), dir.path().into());
        assert!(open().is_none());
        let mut totals = (7000, 7000, 7000);
        write(totals);
        let mut gauge = open().unwrap();
        phases.map(|(system, running, waiting)| {
            let mut pressure = 0.0;
            for _ in 0..30 {
                totals = (totals.0 + system, totals.1 + running, totals.2 + waiting);
                write(totals);
                pressure = gauge.sample(Duration::from_micros(100)).unwrap();
            }
            format!("{:.0}", pressure * 100.0)
        })
    }

    #[test]
    fn pressure_fades_once_threads_stop_waiting() {
        assert_eq!(measure(2, [(80, 40, 50), (0, 40, 0)]), ["80", "0"]);
    }

    #[test]
    fn waits_of_other_programs_are_no_pressure() {
        assert_eq!(measure(2, [(90, 40, 1)]), ["2"]);
        assert_eq!(measure(32, [(90, 50, 2)]), ["4"]);
    }
}
