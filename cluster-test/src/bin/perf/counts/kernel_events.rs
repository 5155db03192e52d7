//! Counts the system calls and context switches of running processes with Linux `perf`, which needs root.

use std::io::{Read as _, Write as _};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};

use crate::benchmark_framework::{Measurements, ResultTableRowSpec};

/// Each metric is the name of an event.
pub(super) const ROWS: [ResultTableRowSpec; 5] = [
    ResultTableRowSpec::new("context-switches", "per record", "context switches"),
    ResultTableRowSpec::new("raw_syscalls:sys_enter", "per record", "system calls"),
    ResultTableRowSpec::new("syscalls:sys_enter_fdatasync", "per record", "fsyncs"),
    ResultTableRowSpec::new("syscalls:sys_enter_writev", "per record", "messages to peers and clients"),
    ResultTableRowSpec::new("task-clock", "ms per record", "CPU time"),
];

/// Returns the result of `work`, and the events in the processes while it ran.
pub(super) fn count<T>(pids: &[u32], work: impl FnOnce() -> Result<T>) -> Result<(T, Measurements)> {
    let pids: Vec<_> = pids.iter().map(u32::to_string).collect();
    let events = ROWS.map(|row| row.metric).join(",");
    // `perf` counts while `cat` runs.
    let mut command = Command::new("perf");
    command.args(["stat", "-x,", "-e", &events, "-p", &pids.join(","), "--", "cat"]).env("LC_ALL", "C");
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut perf = command.spawn().context("failed to run perf")?;
    let (input, output) = perf.stdin.as_mut().zip(perf.stdout.as_mut()).context("perf has no pipes")?;
    let has_started = input.write_all(b"\n").and_then(|()| output.read_exact(&mut [0])).is_ok();
    let result = has_started.then(work);
    let report = String::from_utf8(perf.wait_with_output()?.stderr)?;
    let counts: Measurements = report.lines().filter_map(parse_line).collect();
    ensure!(counts.len() == ROWS.len(), "perf did not count every event: {report}");
    Ok((result.context("perf did not start")??, counts))
}

fn parse_line(line: &str) -> Option<(&'static str, f64)> {
    let mut fields = line.split(',');
    let (count, event) = (fields.next()?.parse().ok()?, fields.nth(1)?);
    Some((ROWS.iter().find(|row| row.metric == event)?.metric, count))
}
