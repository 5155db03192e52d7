//! Reads the CPU time and memory usage of processes from `/proc` (see proc(5)).

use anyhow::{Context, Result};

/// Clock ticks per second in `/proc/<pid>/stat`, which is a constant on Linux.
const TICKS_PER_SECOND: f64 = 100.0;

/// The CPU time and memory used by a set of processes.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub struct ResourceUsage {
    /// Total user and system CPU time of all processes, in seconds.
    pub cpu_seconds: f64,
    /// Highest CPU time of a single process, in seconds.
    pub cpu_seconds_max: f64,
    /// Highest resident set size of a single process, in bytes.
    pub rss_bytes_max: f64,
    /// Total memory of all processes in bytes, with shared pages counted once (PSS).
    pub memory_bytes: f64,
}

impl ResourceUsage {
    /// Adds the usage of one process.
    pub(super) fn add_process(&mut self, pid: &str) -> Result<()> {
        let cpu = cpu_seconds(pid)?;
        self.cpu_seconds += cpu;
        self.cpu_seconds_max = self.cpu_seconds_max.max(cpu);
        self.rss_bytes_max = self.rss_bytes_max.max(rss_bytes(pid)?);
        self.memory_bytes += read_memory_field(pid, "smaps_rollup", "Pss:")?;
        Ok(())
    }
}

/// Returns the user and system CPU time of a process, in seconds. Pass `self` as `pid` for the current
/// process.
///
/// # Errors
/// Fails if the process does not exist.
pub fn cpu_seconds(pid: &str) -> Result<f64> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"))?;
    let rest = stat.rsplit_once(')').context("malformed /proc stat line: no process name")?.1;
    let ticks = rest.split_whitespace().skip(11).take(2).filter_map(|field| field.parse::<f64>().ok());
    Ok(ticks.sum::<f64>() / TICKS_PER_SECOND)
}

/// Returns the CPU time of the threads of a process whose name matches, in seconds, or `None` if there is no
/// such thread. Linux cuts a thread name after 15 bytes.
///
/// # Errors
/// Fails if the process does not exist.
pub fn thread_cpu_seconds(pid: &str, matches: impl Fn(&str) -> bool) -> Result<Option<f64>> {
    let mut total: Option<f64> = None;
    for entry in std::fs::read_dir(format!("/proc/{pid}/task"))? {
        let entry = entry?;
        // Other threads can exit at any time.
        let name = std::fs::read_to_string(entry.path().join("comm")).unwrap_or_default();
        if matches(name.trim_end()) {
            *total.get_or_insert(0.0) += cpu_seconds(&format!("{pid}/task/{}", entry.file_name().display()))?;
        }
    }
    Ok(total)
}

/// Returns the number of bytes that a process has read from disk. Reads from the page cache do not count.
///
/// # Errors
/// Fails if the process does not exist.
pub fn disk_read_bytes(pid: &str) -> Result<f64> {
    read_field(pid, "io", "read_bytes:")
}

/// Returns the resident set size of a process, in bytes. Pass `self` as `pid` for the current process.
///
/// # Errors
/// Fails if the process does not exist.
pub fn rss_bytes(pid: &str) -> Result<f64> {
    read_memory_field(pid, "status", "VmRSS:")
}

/// Reads the field `name`, a value in KiB, from a file in `/proc/<pid>` and returns it in bytes.
fn read_memory_field(pid: &str, file: &str, name: &str) -> Result<f64> {
    Ok(read_field(pid, file, name)? * 1024.0)
}

fn read_field(pid: &str, file: &str, name: &str) -> Result<f64> {
    let text = std::fs::read_to_string(format!("/proc/{pid}/{file}"))?;
    let line = text.lines().find_map(|line| line.strip_prefix(name)).with_context(|| name.to_owned())?;
    Ok(line.split_whitespace().next().context("the field has no value")?.parse()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usage_is_read_for_a_running_process_and_fails_for_a_missing_one() {
        let mut usage = ResourceUsage::default();
        usage.add_process("self").unwrap();
        assert!(
            usage.rss_bytes_max > 1e6
                && usage.memory_bytes > 1e5
                && usage.cpu_seconds >= usage.cpu_seconds_max,
            "{usage:?}"
        );
        assert!(cpu_seconds("0").is_err() && rss_bytes("0").is_err());
    }
}
