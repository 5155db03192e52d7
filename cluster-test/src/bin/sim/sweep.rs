//! The seed sweep: runs a range of seeds and summarizes the results.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use anyhow::Result;
use cluster_test::harness::{print, print_err};
use cluster_test::sim::SeedReport;
use tokio::time::Instant;

use super::args::Args;
use super::child_process::{for_each_parallel, run_in_child};
use super::print_failed_seeds::print_findings;

/// Minimum interval between progress lines.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(15);

/// The reports of the seeds that have finished so far.
#[derive(Default)]
struct SweepSummary(Vec<SeedReport>);

impl SweepSummary {
    fn total(&self, count: impl Fn(&SeedReport) -> u64) -> u64 {
        self.0.iter().map(count).sum()
    }

    /// Returns the total simulated time and the total CPU time, in seconds.
    fn sim_and_cpu_secs(&self) -> [f64; 2] {
        [self.total(|report| report.sim_ms), self.total(|report| report.cpu_ms)]
            .map(|ms| Duration::from_millis(ms).as_secs_f64())
    }

    fn failed_seeds(&self) -> Vec<u64> {
        let failed = self.0.iter().filter(|report| !report.passed());
        let mut seeds: Vec<u64> = failed.map(|report| report.seed).collect();
        seeds.sort_unstable();
        seeds
    }

    /// Formats the JSON summary that is printed as the last line of a sweep.
    fn to_json(&self) -> String {
        let rounded = |value: f64| (value * 10.0).round() / 10.0;
        let [sim, cpu] = self.sim_and_cpu_secs();
        let mut tiered = BTreeMap::<&str, u64>::new();
        for (name, count) in self.0.iter().flat_map(|report| &report.tiered) {
            *tiered.entry(name.as_str()).or_default() += count;
        }
        serde_json::json!({
            "seeds": self.0.len(),
            "violations": self.total(|report| report.violations.len() as u64),
            "liveness_failures": self.total(|report| report.liveness_failures.len() as u64),
            "acked": self.total(|report| report.acked),
            "faults": self.total(|report| report.faults),
            "tiered": tiered,
            "sim_secs": rounded(sim),
            "cpu_secs": rounded(cpu),
            // Simulated seconds per second of CPU time.
            "sim_per_cpu": rounded(sim / cpu.max(0.001)),
            "failed_seeds": self.failed_seeds(),
        })
        .to_string()
    }

    /// Prints a progress line with an estimate of the remaining time.
    fn print_progress(&self, seeds: u64, started_at: Instant) {
        let (done, [sim, cpu]) = (self.0.len() as u64, self.sim_and_cpu_secs());
        let remaining = started_at.elapsed().mul_f64(seeds.saturating_sub(done) as f64 / done.max(1) as f64);
        print_err(&format!(
            "{done} of {seeds} seeds done, {} failed, {:.1} simulated s per CPU s, about {} s remaining",
            self.failed_seeds().len(),
            sim / cpu.max(0.001),
            remaining.as_secs()
        ));
    }
}

/// Runs each seed once. Returns true if all seeds passed.
pub(crate) fn run(args: &Args, seeds: Range<u64>) -> Result<bool> {
    let (started_at, count) = (Instant::now(), seeds.end - seeds.start);
    let state = Mutex::new((SweepSummary::default(), started_at));
    for_each_parallel(args, seeds, |seed| {
        let report = run_in_child(seed, &[]).unwrap_or_else(|error| SeedReport {
            seed,
            violations: vec![format!("{error:#}")],
            ..SeedReport::default()
        });
        print_findings(args, &report);
        let mut state = state.lock().unwrap_or_else(PoisonError::into_inner);
        let (summary, last_printed_at) = &mut *state;
        summary.0.push(report);
        if last_printed_at.elapsed() >= PROGRESS_INTERVAL && (summary.0.len() as u64) < count {
            *last_printed_at = Instant::now();
            summary.print_progress(count, started_at);
        }
    });
    let (summary, _) = state.into_inner().unwrap_or_else(PoisonError::into_inner);
    print(&summary.to_json());
    Ok(summary.failed_seeds().is_empty())
}
