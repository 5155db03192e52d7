//! Reads the CPU and memory usage of the benchmark and of local brokers from `/proc` (see proc(5)).

use std::collections::BTreeMap;
use std::path::Path;

use wire::collect_map::CollectMap;

/// Clock ticks per second in `/proc/<pid>/stat`. The value is fixed on Linux.
const TICKS_PER_SECOND: f64 = 100.0;
/// The binary name and subcommand that identify a broker process.
const BROKER_ARGV: [&str; 2] = ["altair", "serve"];

/// Resource usage during a measurement. All values are zero on systems without `/proc`.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct ResourceUsage {
    /// Number of broker processes found on this machine.
    pub(super) brokers: u64,
    pub(super) client_cpu_seconds: f64,
    pub(super) broker_cpu_seconds: f64,
    /// Total resident memory of the brokers at the end of the measurement.
    pub(super) broker_rss_bytes: u64,
}

/// A snapshot of the cumulative CPU time of this process and of each local broker, in seconds.
#[derive(Debug)]
pub(super) struct CpuSnapshot {
    client: f64,
    brokers: BTreeMap<String, f64>,
}

impl CpuSnapshot {
    pub(super) fn now() -> Self {
        let processes = std::fs::read_dir("/proc").into_iter().flatten().flatten();
        let names = processes.filter_map(|entry| entry.file_name().into_string().ok());
        let brokers = names.filter(|name| name.parse::<u32>().is_ok() && is_broker(name));
        let brokers = brokers.map(|pid| (pid.clone(), cpu_seconds(&pid))).collect_map();
        Self { client: cpu_seconds("self"), brokers }
    }

    /// Returns the usage since this snapshot was taken. Brokers that have exited since then are not counted.
    pub(super) fn usage_since(&self) -> ResourceUsage {
        let now = Self::now();
        let cpu_delta = |(pid, cpu_time): (&String, &f64)| cpu_time - self.brokers.get(pid).unwrap_or(&0.0);
        ResourceUsage {
            brokers: now.brokers.len() as u64,
            client_cpu_seconds: now.client - self.client,
            broker_cpu_seconds: now.brokers.iter().map(cpu_delta).sum(),
            broker_rss_bytes: now.brokers.keys().map(|pid| rss_bytes(pid)).sum(),
        }
    }
}

fn read_proc_file(pid: &str, file: &str) -> String {
    std::fs::read_to_string(Path::new("/proc").join(pid).join(file)).unwrap_or_default()
}

/// Returns true if the process is `altair serve …`, regardless of the path of the binary.
fn is_broker(pid: &str) -> bool {
    let line = read_proc_file(pid, "cmdline");
    let mut argv = line.split('\0');
    let program = argv.next().and_then(|path| path.rsplit('/').next());
    program == Some(BROKER_ARGV[0]) && argv.next() == Some(BROKER_ARGV[1])
}

/// Returns user plus system CPU time (fields 14 and 15). Fields are counted from the end of the process name,
/// which can contain any character.
fn cpu_seconds(pid: &str) -> f64 {
    let stat = read_proc_file(pid, "stat");
    let fields = stat.rsplit_once(')').map_or("", |(_, rest)| rest).split_whitespace();
    fields.skip(11).take(2).filter_map(|ticks| ticks.parse::<f64>().ok()).sum::<f64>() / TICKS_PER_SECOND
}

fn rss_bytes(pid: &str) -> u64 {
    let status = read_proc_file(pid, "status");
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
    let kib = line.and_then(|rest| rest.split_whitespace().next()?.parse::<u64>().ok());
    kib.unwrap_or(0) << 10
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exited_broker_does_not_make_cpu_time_negative() {
        let exited = BTreeMap::from([("none".to_owned(), 1e9)]);
        assert!(CpuSnapshot { client: 0.0, brokers: exited }.usage_since().broker_cpu_seconds >= 0.0);
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn own_memory_and_cpu_usage_are_readable() {
        assert!(rss_bytes("self") > 1 << 20);
        assert!(cpu_seconds("self") >= 0.0);
    }
}
