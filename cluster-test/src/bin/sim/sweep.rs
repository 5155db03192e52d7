//! The seed sweep: runs a range of seeds and summarizes the results.

use std::ops::Range;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use anyhow::Result;
use cluster_test::harness::{print, say};
use cluster_test::sim::SeedReport;
use tokio::time::Instant;

use super::args::Args;
use super::children::{apart, each};
use super::tell::tell;

/// Minimum interval between progress lines.
const TELL_EVERY: Duration = Duration::from_secs(15);

/// The reports of the seeds that have finished so far.
#[derive(Default)]
struct Sum(Vec<SeedReport>);

impl Sum {
    fn of(&self, count: impl Fn(&SeedReport) -> u64) -> u64 {
        self.0.iter().map(count).sum()
    }

    /// Returns the total simulated time and the total CPU time, in seconds.
    fn secs(&self) -> [f64; 2] {
        [self.of(|report| report.sim_ms), self.of(|report| report.cpu_ms)]
            .map(|ms| Duration::from_millis(ms).as_secs_f64())
    }

    fn failed_seeds(&self) -> Vec<u64> {
        let failed = self.0.iter().filter(|report| !report.is_clean());
        let mut seeds: Vec<u64> = failed.map(|report| report.seed).collect();
        seeds.sort_unstable();
        seeds
    }

    /// Formats the JSON summary that is printed as the last line of a sweep.
    fn line(&self) -> String {
        let rounded = |figure: f64| (figure * 10.0).round() / 10.0;
        let [sim, cpu] = self.secs();
        serde_json::json!({
            "seeds": self.0.len(),
            "violations": self.of(|report| report.violations.len() as u64),
            "liveness_failures": self.of(|report| report.liveness_failures.len() as u64),
            "acked": self.of(|report| report.acked),
            "faults": self.of(|report| report.faults),
            "sim_secs": rounded(sim),
            "cpu_secs": rounded(cpu),
            // Simulated seconds per second of CPU time.
            "sim_per_cpu": rounded(sim / cpu.max(0.001)),
            "failed_seeds": self.failed_seeds(),
        })
        .to_string()
    }

    /// Prints a progress line with an estimate of the remaining time.
    fn tell(&self, seeds: u64, begun: Instant) {
        let (done, [sim, cpu]) = (self.0.len() as u64, self.secs());
        let rest = begun.elapsed().mul_f64(seeds.saturating_sub(done) as f64 / done.max(1) as f64);
        say(&format!(
            "{done} of {seeds} seeds done, {} failed, {:.1} simulated s per CPU s, about {} s remaining",
            self.failed_seeds().len(),
            sim / cpu.max(0.001),
            rest.as_secs()
        ));
    }
}

/// Runs each seed once. Returns true if all seeds passed.
pub(crate) fn run(args: &Args, seeds: Range<u64>) -> Result<bool> {
    let (begun, count) = (Instant::now(), seeds.end - seeds.start);
    let state = Mutex::new((Sum::default(), begun));
    each(args, seeds, |seed| {
        let report = apart(seed, &[]).unwrap_or_else(|error| SeedReport {
            seed,
            violations: vec![format!("{error:#}")],
            ..SeedReport::default()
        });
        tell(args, &report);
        let mut state = state.lock().unwrap_or_else(PoisonError::into_inner);
        let (sum, told) = &mut *state;
        sum.0.push(report);
        if told.elapsed() >= TELL_EVERY && (sum.0.len() as u64) < count {
            *told = Instant::now();
            sum.tell(count, begun);
        }
    });
    let (sum, _) = state.into_inner().unwrap_or_else(PoisonError::into_inner);
    print(&sum.line());
    Ok(sum.failed_seeds().is_empty())
}
