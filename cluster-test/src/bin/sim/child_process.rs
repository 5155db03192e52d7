//! Runs seeds in separate processes, because state that outlives a run would leak into the next one.

use std::ops::Range;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::{Context, Result, bail};
use cluster_test::sim::SeedReport;

use super::args::Args;

/// Number of trailing stderr lines to show when a child process exits without a report.
const STDERR_TAIL_LINES: usize = 8;

/// Runs a seed in a child process with this process's arguments plus `extra_args`. The added `--one` flag
/// overrides any other mode.
pub(crate) fn run_in_child(seed: u64, extra_args: &[String]) -> Result<SeedReport> {
    let mut command = Command::new(std::env::current_exe()?);
    command.args(std::env::args_os().skip(1)).args(["--one", &seed.to_string()]).args(extra_args);
    let output =
        command.stdin(Stdio::null()).output().context("failed to start the child process for the seed")?;
    let stdout = String::from_utf8_lossy(&output.stdout);
    match stdout.lines().last().map(serde_json::from_str) {
        Some(Ok(report)) => Ok(report),
        _ => {
            let stderr = String::from_utf8_lossy(&output.stderr);
            let lines: Vec<&str> = stderr.lines().collect();
            let tail = lines.get(lines.len().saturating_sub(STDERR_TAIL_LINES)..).unwrap_or_default();
            bail!("child process exited with {} without a report: {}", output.status, tail.join(" | "))
        }
    }
}

/// Calls `work` for each number in the range, on `--jobs` threads in parallel.
pub(crate) fn for_each_parallel(args: &Args, numbers: Range<u64>, work: impl Fn(u64) + Sync) {
    let next = AtomicU64::new(numbers.start);
    std::thread::scope(|scope| {
        for _ in 0..args.jobs {
            scope.spawn(|| {
                loop {
                    let number = next.fetch_add(1, Ordering::Relaxed);
                    if number >= numbers.end {
                        return;
                    }
                    work(number);
                }
            });
        }
    });
}
