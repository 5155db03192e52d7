//! Reads how often threads were scheduled, and for how long they ran, from `/proc`.

use std::collections::BTreeMap;
use std::ops::AddAssign;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use crate::benchmark_framework::{Measurements, ResultTableRowSpec};

pub(super) const WAKEUPS: ResultTableRowSpec =
    ResultTableRowSpec::new("wakeups", "per record", "times that a thread is scheduled");
pub(super) const CPU_TIME: ResultTableRowSpec = ResultTableRowSpec::new("cpu", "µs per record", "CPU time");

/// The totals of one or more threads.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct ThreadStatistics {
    cpu_ns: f64,
    /// Includes each return from a preemption.
    wakeups: f64,
}

impl ThreadStatistics {
    /// Reads the totals of the thread with this directory.
    pub(super) fn read(thread: &Path) -> Result<Self> {
        let text = std::fs::read_to_string(thread.join("schedstat"))?;
        let field = |index| text.split_whitespace().nth(index)?.parse().ok();
        let (cpu_ns, wakeups) =
            field(0).zip(field(2)).with_context(|| format!("invalid schedstat {text:?}"))?;
        Ok(Self { cpu_ns, wakeups })
    }

    pub(super) fn into_measurements(self) -> Measurements {
        [(WAKEUPS.metric, self.wakeups), (CPU_TIME.metric, self.cpu_ns / 1e3)].into()
    }
}

impl AddAssign for ThreadStatistics {
    fn add_assign(&mut self, other: Self) {
        self.cpu_ns += other.cpu_ns;
        self.wakeups += other.wakeups;
    }
}

/// Returns the result of `work`, and the statistics of the processes while it ran. A thread that ends meanwhile is missed.
pub(super) fn count<T>(pids: &[u32], work: impl FnOnce() -> Result<T>) -> Result<(T, Measurements)> {
    let before = read_threads(pids)?;
    let result = work()?;
    let mut total = ThreadStatistics::default();
    for (thread, end) in read_threads(pids)? {
        let start = before.get(&thread).copied().unwrap_or_default();
        total += ThreadStatistics { cpu_ns: end.cpu_ns - start.cpu_ns, wakeups: end.wakeups - start.wakeups };
    }
    Ok((result, total.into_measurements()))
}

fn read_threads(pids: &[u32]) -> Result<BTreeMap<PathBuf, ThreadStatistics>> {
    let mut threads = BTreeMap::new();
    for pid in pids {
        for thread in std::fs::read_dir(format!("/proc/{pid}/task"))? {
            let thread = thread?.path();
            match ThreadStatistics::read(&thread) {
                Ok(statistics) => _ = threads.insert(thread, statistics),
                Err(_) if !thread.exists() => {}
                Err(error) => return Err(error),
            }
        }
    }
    Ok(threads)
}
