//! Benchmark definitions: runs the same workload on several systems in alternating order and compares the
//! medians.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use cluster_test::harness::print_err;
use futures::future::LocalBoxFuture;

/// Name of the default system under test, and its default durability guarantee.
pub(super) const ALTAIR: &str = "Altair";
pub(super) const FSYNC_ALL: &str = "fsync on a majority before the ack";

/// Number and duration of the runs of a benchmark.
#[derive(Debug, Clone, Copy)]
pub(super) struct RunOptions {
    pub(super) runs: u32,
    pub(super) duration: Duration,
}

/// The values measured in one run, keyed by the metric names that rows use.
pub(super) type Measurements = BTreeMap<&'static str, f64>;

/// One of the systems or configurations that a benchmark compares.
pub(super) struct SystemUnderTest {
    pub(super) name: &'static str,
    /// The durability guarantee that the system gives when it acknowledges a write.
    pub(super) durability: &'static str,
    pub(super) measure: Box<dyn Fn() -> LocalBoxFuture<'static, Result<Measurements>>>,
}

impl SystemUnderTest {
    pub(super) fn new<F>(
        name: &'static str,
        durability: &'static str,
        measure: impl Fn() -> F + 'static,
    ) -> Self
    where
        F: Future<Output = Result<Measurements>> + 'static,
    {
        Self { name, durability, measure: Box::new(move || Box::pin(measure())) }
    }
}

/// A performance target: the lower or upper bound that a result must meet.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum PerformanceTarget {
    AtLeast(f64),
    AtMost(f64),
}

impl PerformanceTarget {
    pub(super) fn is_met_by(self, value: f64) -> bool {
        match self {
            Self::AtLeast(min) => value >= min,
            Self::AtMost(max) => value <= max,
        }
    }
}

/// One row of the result table: a metric, optionally with a baseline and a target.
#[derive(Debug, Clone, Copy)]
pub(super) struct ResultTableRowSpec {
    /// Key of the metric in [`Measurements`]. The next two fields label it in the table.
    pub(super) metric: &'static str,
    pub(super) description: &'static str,
    pub(super) unit: &'static str,
    /// The system whose result this row reports.
    pub(super) system: &'static str,
    /// The system whose result is the denominator of the ratio. If `None`, the absolute value is used.
    pub(super) baseline: Option<&'static str>,
    pub(super) target: Option<PerformanceTarget>,
    /// Whether to use the worst (highest) value of all runs instead of the median.
    pub(super) use_worst: bool,
}

impl ResultTableRowSpec {
    /// Creates a row that reports Altair's median, without a target.
    pub(super) const fn new(metric: &'static str, unit: &'static str, description: &'static str) -> Self {
        Self { metric, description, unit, system: ALTAIR, baseline: None, target: None, use_worst: false }
    }

    pub(super) const fn for_system(self, name: &'static str) -> Self {
        Self { system: name, ..self }
    }

    pub(super) const fn relative_to(self, name: &'static str) -> Self {
        Self { baseline: Some(name), ..self }
    }

    pub(super) const fn at_least(self, min: f64) -> Self {
        Self { target: Some(PerformanceTarget::AtLeast(min)), ..self }
    }

    pub(super) const fn at_most(self, max: f64) -> Self {
        Self { target: Some(PerformanceTarget::AtMost(max)), ..self }
    }

    pub(super) const fn worst_run(self) -> Self {
        Self { use_worst: true, ..self }
    }
}

/// A benchmark: the systems to measure, and the table rows that are computed from their measurements.
pub(super) struct Benchmark {
    pub(super) name: &'static str,
    pub(super) description: &'static str,
    pub(super) systems: Vec<SystemUnderTest>,
    pub(super) rows: Vec<ResultTableRowSpec>,
    /// Number of runs per system. Overrides [`RunOptions::runs`].
    pub(super) runs: Option<u32>,
}

/// The measurements of a completed benchmark.
#[derive(Debug)]
pub(super) struct BenchmarkResult {
    pub(super) benchmark: &'static str,
    pub(super) durability: BTreeMap<&'static str, &'static str>,
    /// The measurements of every run, by system name.
    pub(super) runs: BTreeMap<&'static str, Vec<Measurements>>,
    /// The error of each system that failed. Such a system has no runs.
    pub(super) errors: BTreeMap<&'static str, String>,
    pub(super) rows: Vec<ResultTableRowSpec>,
}

impl Benchmark {
    pub(super) fn new(
        name: &'static str,
        description: &'static str,
        systems: Vec<SystemUnderTest>,
        rows: Vec<ResultTableRowSpec>,
    ) -> Self {
        Self { name, description, systems, rows, runs: None }
    }

    /// Creates a benchmark that measures only Altair, with a fixed number of runs.
    pub(super) fn altair_only<F>(
        name: &'static str,
        description: &'static str,
        runs: u32,
        measure: impl Fn() -> F + 'static,
        rows: Vec<ResultTableRowSpec>,
    ) -> Self
    where
        F: Future<Output = Result<Measurements>> + 'static,
    {
        let systems = vec![SystemUnderTest::new(ALTAIR, FSYNC_ALL, measure)];
        Self { runs: Some(runs), ..Self::new(name, description, systems, rows) }
    }

    /// Runs the benchmark, alternating between the systems. If a system fails, the others continue.
    pub(super) async fn run(self, options: RunOptions, before_run: impl AsyncFn()) -> BenchmarkResult {
        let mut runs: BTreeMap<&'static str, Vec<Measurements>> = BTreeMap::new();
        let mut errors: BTreeMap<&'static str, String> = BTreeMap::new();
        let run_count = self.runs.unwrap_or(options.runs);
        for (first, run) in (1..=run_count).enumerate() {
            // The order rotates, because a system also pays for the background work of the one before it.
            for system in self.systems.iter().cycle().skip(first).take(self.systems.len()) {
                if errors.contains_key(system.name) {
                    continue;
                }
                print_err(&format!("{}: {}, run {run} of {run_count}", self.name, system.name));
                before_run().await;
                match (system.measure)().await {
                    Ok(measurements) => runs.entry(system.name).or_default().push(measurements),
                    Err(error) => {
                        print_err(&format!("benchmark {} failed on {}: {error:#}", self.name, system.name));
                        runs.remove(system.name);
                        errors.insert(system.name, format!("{error:#}"));
                    }
                }
            }
        }
        let durability = self.systems.iter().map(|system| (system.name, system.durability)).collect();
        BenchmarkResult { benchmark: self.name, durability, runs, errors, rows: self.applicable_rows() }
    }

    /// Returns the rows of the included systems. A row whose baseline is not included shows its absolute
    /// value without a target, unless an earlier row shows that value.
    fn applicable_rows(&self) -> Vec<ResultTableRowSpec> {
        let is_included = |name: &str| self.systems.iter().any(|system| system.name == name);
        let mut rows: Vec<ResultTableRowSpec> = Vec::new();
        for row in self.rows.iter().filter(|row| is_included(row.system)) {
            if row.baseline.is_none_or(is_included) {
                rows.push(*row);
            } else if !rows.iter().any(|earlier| earlier.system == row.system && earlier.metric == row.metric)
            {
                rows.push(ResultTableRowSpec { baseline: None, target: None, ..*row });
            }
        }
        rows
    }
}

impl BenchmarkResult {
    /// Returns the median of a metric over all runs of a system.
    pub(super) fn median(&self, system: &str, metric: &str) -> Option<f64> {
        median(self.runs.get(system)?, metric)
    }

    /// Returns the row's metric for one system: the median, or the worst run if the row specifies that.
    pub(super) fn aggregate(&self, row: &ResultTableRowSpec, system: &str) -> Option<f64> {
        if !row.use_worst {
            return self.median(system, row.metric);
        }
        self.runs.get(system)?.iter().filter_map(|run| run.get(row.metric).copied()).reduce(f64::max)
    }

    /// Returns the value to compare with the row's target: the ratio to the baseline, or the absolute value
    /// if there is no baseline.
    pub(super) fn checked_value(&self, row: &ResultTableRowSpec) -> Option<f64> {
        let value = self.aggregate(row, row.system)?;
        match row.baseline {
            None => Some(value),
            Some(baseline) => Some(value / self.aggregate(row, baseline)?),
        }
    }

    /// Returns whether every row meets its target.
    pub(super) fn meets_targets(&self) -> bool {
        let meets_target = |row: &ResultTableRowSpec| match row.target {
            Some(bound) => self.checked_value(row).is_some_and(|value| bound.is_met_by(value)),
            None => true,
        };
        self.rows.iter().all(meets_target)
    }
}

/// Returns whether all benchmarks met their targets.
///
/// # Errors
/// Fails if a system failed in any benchmark.
pub(super) fn check_results(results: &[BenchmarkResult]) -> Result<bool> {
    let failed: Vec<_> =
        results.iter().filter(|result| !result.errors.is_empty()).map(|result| result.benchmark).collect();
    ensure!(failed.is_empty(), "these benchmarks failed: {}", failed.join(", "));
    Ok(results.iter().all(BenchmarkResult::meets_targets))
}

/// Returns the median of a metric over `runs`.
pub(super) fn median(runs: &[Measurements], metric: &str) -> Option<f64> {
    let mut values: Vec<f64> = runs.iter().filter_map(|run| run.get(metric).copied()).collect();
    values.sort_by(f64::total_cmp);
    let (low, high) = (values.get(values.len().checked_sub(1)? / 2)?, values.get(values.len() / 2)?);
    Some(f64::midpoint(*low, *high))
}

/// Selects the benchmarks with the given names, or all of them if `names` is empty.
///
/// # Errors
/// Fails if a name is unknown.
pub(super) fn select_by_name(benchmarks: Vec<Benchmark>, names: &[String]) -> Result<Vec<Benchmark>> {
    for name in names {
        if !benchmarks.iter().any(|benchmark| benchmark.name == name) {
            let available: Vec<_> = benchmarks.iter().map(|benchmark| benchmark.name).collect();
            bail!("unknown benchmark {name:?}; this --suite has only these: {}", available.join(", "));
        }
    }
    Ok(benchmarks
        .into_iter()
        .filter(|benchmark| names.is_empty() || names.iter().any(|name| benchmark.name == name))
        .collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample_result(target: PerformanceTarget) -> BenchmarkResult {
        let runs =
            |values: &[f64]| values.iter().map(|value| Measurements::from([("rate", *value)])).collect();
        BenchmarkResult {
            benchmark: "c",
            durability: BTreeMap::new(),
            errors: BTreeMap::new(),
            runs: [("we", runs(&[9.0, 1.0, 6.0])), ("they", runs(&[2.0, 3.0, 100.0]))].into(),
            rows: vec![ResultTableRowSpec {
                target: Some(target),
                ..ResultTableRowSpec::new("rate", "/s", "rate").for_system("we").relative_to("they")
            }],
        }
    }

    #[test]
    fn ratio_of_medians_is_checked_against_the_target() {
        let passing = sample_result(PerformanceTarget::AtLeast(2.0));
        assert_eq!(passing.rows.first().and_then(|row| passing.checked_value(row)), Some(2.0));
        assert!(passing.meets_targets());
        assert!(!sample_result(PerformanceTarget::AtLeast(2.1)).meets_targets());
        assert!(!sample_result(PerformanceTarget::AtMost(1.9)).meets_targets());
    }

    #[test]
    fn worst_run_is_used_when_the_row_requests_it() {
        let mut result = sample_result(PerformanceTarget::AtMost(9.0));
        result.rows = vec![ResultTableRowSpec { baseline: None, use_worst: true, ..result.rows[0] }];
        assert_eq!(result.rows.first().and_then(|row| result.checked_value(row)), Some(9.0));
    }

    fn constant_system() -> SystemUnderTest {
        SystemUnderTest::new(ALTAIR, "", || async { Ok(Measurements::from([("rate", 4.0)])) })
    }

    #[tokio::test]
    async fn failed_system_loses_its_runs_while_the_other_continues() {
        let has_run = std::cell::Cell::new(false);
        let failing = SystemUnderTest::new("they", "", move || {
            std::future::ready(match has_run.replace(true) {
                false => Ok(Measurements::from([("rate", 1.0)])),
                true => Err(anyhow::anyhow!("a record is missing")),
            })
        });
        let row = ResultTableRowSpec::new("rate", "/s", "rate").relative_to("they").at_least(2.0);
        let benchmark = Benchmark::new("c", "", vec![failing, constant_system()], vec![row]);
        let result = benchmark.run(RunOptions { runs: 3, duration: Duration::ZERO }, async || {}).await;
        assert_eq!(result.runs[ALTAIR].len(), 3);
        assert_eq!(result.errors["they"], "a record is missing");
        assert!(!result.meets_targets());
        assert!(check_results(&[result]).is_err());
    }

    #[test]
    fn value_is_shown_once_and_without_a_target_if_its_baselines_are_absent() {
        let row = ResultTableRowSpec::new("rate", "/s", "rate").at_least(7.0);
        let rows = vec![row.relative_to("a"), row.relative_to("b"), row.for_system("a")];
        let rows = Benchmark::new("c", "", vec![constant_system()], rows).applicable_rows();
        let shown: Vec<_> = rows.iter().map(|row| (row.system, row.baseline, row.target)).collect();
        assert_eq!(shown, [(ALTAIR, None, None)]);
    }

    #[test]
    fn unknown_benchmark_error_lists_the_available_names() {
        let benchmarks = vec![Benchmark::new("one", "", Vec::new(), Vec::new())];
        let message = select_by_name(benchmarks, &["two".to_owned()]).err().map(|error| error.to_string());
        assert_eq!(message.as_deref(), Some("unknown benchmark \"two\"; this --suite has only these: one"));
    }
}
