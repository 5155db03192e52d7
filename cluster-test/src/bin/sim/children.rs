//! Runs seeds in separate processes, because state that outlives a run would leak into the next one.

use std::ops::Range;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::{Context, Result, bail};
use cluster_test::sim::SeedReport;

use super::args::Args;

/// Number of trailing stderr lines to show when a child process exits without a report.
const LAST_WORDS: usize = 8;

/// Runs a seed in a child process with this process's arguments plus `extra_args`. The added `--one` flag
/// overrides any other mode.
pub(crate) fn apart(seed: u64, more: &[String]) -> Result<SeedReport> {
    let mut command = Command::new(std::env::current_exe()?);
    command.args(std::env::args_os().skip(1)).args(["--one", &seed.to_string()]).args(more);
    let output =
        command.stdin(Stdio::null()).output().context("failed to start the child process for the seed")?;
    let text = String::from_utf8_lossy(&output.stdout);
    match text.lines().last().map(serde_json::from_str) {
        Some(Ok(report)) => Ok(report),
        _ => {
            let errors = String::from_utf8_lossy(&output.stderr);
            let lines: Vec<&str> = errors.lines().collect();
            let last = lines.get(lines.len().saturating_sub(LAST_WORDS)..).unwrap_or_default();
            bail!("child process exited with {} without a report: {}", output.status, last.join(" | "))
        }
    }
}

/// Calls `work` for each number in the range, on `--jobs` threads in parallel.
pub(crate) fn each(args: &Args, numbers: Range<u64>, work: impl Fn(u64) + Sync) {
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
