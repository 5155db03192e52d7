//! Benchmark definitions: runs the same workload on several systems in alternating order and compares the
//! medians.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use futures::future::LocalBoxFuture;

use super::quiet;
use super::table::say;

/// Name of the default system under test, and its default durability guarantee.
pub(super) const ALTAIR: &str = "Altair";
pub(super) const FSYNC_ALL: &str = "fsync on a majority before the ack";

/// Number and duration of the runs of a benchmark.
#[derive(Debug, Clone, Copy)]
pub(super) struct Plan {
    pub(super) runs: u32,
    pub(super) span: Duration,
}

/// The values measured in one run, keyed by the metric names that rows use.
pub(super) type Figures = BTreeMap<&'static str, f64>;

/// One of the systems or configurations that a benchmark compares.
pub(super) struct Side {
    pub(super) name: &'static str,
    /// The durability guarantee that the system gives when it acknowledges a write.
    pub(super) durability: &'static str,
    pub(super) work: Box<dyn Fn() -> LocalBoxFuture<'static, Result<Figures>>>,
}

impl Side {
    pub(super) fn new<F>(name: &'static str, durability: &'static str, work: impl Fn() -> F + 'static) -> Self
    where
        F: Future<Output = Result<Figures>> + 'static,
    {
        Self { name, durability, work: Box::new(move || Box::pin(work())) }
    }
}

/// A performance target: the lower or upper bound that a result must meet.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Bound {
    AtLeast(f64),
    AtMost(f64),
}

impl Bound {
    pub(super) fn holds(self, value: f64) -> bool {
        match self {
            Self::AtLeast(least) => value >= least,
            Self::AtMost(most) => value <= most,
        }
    }
}

/// One row of the result table: a metric, optionally with a baseline and a target.
#[derive(Debug, Clone, Copy)]
pub(super) struct Row {
    /// Key of the metric in [`Measurements`]. The next two fields label it in the table.
    pub(super) figure: &'static str,
    pub(super) what: &'static str,
    pub(super) unit: &'static str,
    /// The system whose result this row reports.
    pub(super) of: &'static str,
    /// The system whose result is the denominator of the ratio. If `None`, the absolute value is used.
    pub(super) against: Option<&'static str>,
    pub(super) asked: Option<Bound>,
    /// Whether to use the worst (highest) value of all runs instead of the median.
    pub(super) worst: bool,
}

impl Row {
    /// Creates a row that reports Altair's median, without a target.
    pub(super) const fn new(figure: &'static str, unit: &'static str, what: &'static str) -> Self {
        Self { figure, what, unit, of: ALTAIR, against: None, asked: None, worst: false }
    }

    pub(super) const fn of(self, side: &'static str) -> Self {
        Self { of: side, ..self }
    }

    pub(super) const fn against(self, side: &'static str) -> Self {
        Self { against: Some(side), ..self }
    }

    pub(super) const fn at_least(self, least: f64) -> Self {
        Self { asked: Some(Bound::AtLeast(least)), ..self }
    }

    pub(super) const fn at_most(self, most: f64) -> Self {
        Self { asked: Some(Bound::AtMost(most)), ..self }
    }

    pub(super) const fn worst(self) -> Self {
        Self { worst: true, ..self }
    }
}

/// A benchmark: the systems to measure, and the table rows that are computed from their measurements.
pub(super) struct Contest {
    pub(super) name: &'static str,
    pub(super) what: &'static str,
    pub(super) sides: Vec<Side>,
    pub(super) rows: Vec<Row>,
    /// Number of runs per system. Overrides [`RunOptions::runs`].
    pub(super) runs: Option<u32>,
}

/// The measurements of a completed benchmark.
#[derive(Debug)]
pub(super) struct Outcome {
    pub(super) contest: &'static str,
    pub(super) durability: BTreeMap<&'static str, &'static str>,
    /// The measurements of every run, by system name.
    pub(super) runs: BTreeMap<&'static str, Vec<Figures>>,
    pub(super) rows: Vec<Row>,
}

impl Contest {
    pub(super) fn new(name: &'static str, what: &'static str, sides: Vec<Side>, rows: Vec<Row>) -> Self {
        Self { name, what, sides, rows, runs: None }
    }

    /// Creates a benchmark that measures only Altair, with a fixed number of runs.
    pub(super) fn alone<F>(
        name: &'static str,
        what: &'static str,
        (runs, work): (u32, impl Fn() -> F + 'static),
        rows: Vec<Row>,
    ) -> Self
    where
        F: Future<Output = Result<Figures>> + 'static,
    {
        let sides = vec![Side::new(ALTAIR, FSYNC_ALL, work)];
        Self { runs: Some(runs), ..Self::new(name, what, sides, rows) }
    }

    /// Runs the benchmark, alternating between the systems.
    ///
    /// # Errors
    /// Fails if a run of any system fails.
    pub(super) async fn run(self, plan: Plan) -> Result<Outcome> {
        let mut runs: BTreeMap<&'static str, Vec<Figures>> = BTreeMap::new();
        let turns = self.runs.unwrap_or(plan.runs);
        for run in 1..=turns {
            for side in &self.sides {
                say(&format!("{}: {}, run {run} of {turns}", self.name, side.name));
                quiet::disk().await;
                let figures = (side.work)()
                    .await
                    .with_context(|| format!("benchmark {} failed on {}", self.name, side.name))?;
                runs.entry(side.name).or_default().push(figures);
            }
        }
        let durability = self.sides.iter().map(|side| (side.name, side.durability)).collect();
        let known = |name: &str| self.sides.iter().any(|side| side.name == name);
        let rows =
            self.rows.into_iter().filter(|row| known(row.of) && row.against.is_none_or(known)).collect();
        Ok(Outcome { contest: self.name, durability, runs, rows })
    }
}

impl Outcome {
    /// Returns the median of a metric over all runs of a system.
    pub(super) fn median(&self, side: &str, figure: &str) -> Option<f64> {
        let mut values: Vec<f64> =
            self.runs.get(side)?.iter().filter_map(|run| run.get(figure).copied()).collect();
        values.sort_by(f64::total_cmp);
        let (low, high) = (values.get(values.len().checked_sub(1)? / 2)?, values.get(values.len() / 2)?);
        Some(f64::midpoint(*low, *high))
    }

    /// Returns the row's metric for one system: the median, or the worst run if the row specifies that.
    pub(super) fn figure(&self, row: &Row, side: &str) -> Option<f64> {
        if !row.worst {
            return self.median(side, row.figure);
        }
        self.runs.get(side)?.iter().filter_map(|run| run.get(row.figure).copied()).reduce(f64::max)
    }

    /// Returns the value to compare with the row's target: the ratio to the baseline, or the absolute value
    /// if there is no baseline.
    pub(super) fn judged(&self, row: &Row) -> Option<f64> {
        let value = self.figure(row, row.of)?;
        match row.against {
            None => Some(value),
            Some(against) => Some(value / self.figure(row, against)?),
        }
    }

    /// Returns whether every row meets its target.
    pub(super) fn holds(&self) -> bool {
        let holds = |row: &Row| match row.asked {
            Some(bound) => self.judged(row).is_some_and(|value| bound.holds(value)),
            None => true,
        };
        self.rows.iter().all(holds)
    }
}

/// Selects the benchmarks with the given names, or all of them if `names` is empty.
///
/// # Errors
/// Fails if a name is unknown.
pub(super) fn chosen(all: Vec<Contest>, names: &[String]) -> Result<Vec<Contest>> {
    for name in names {
        if !all.iter().any(|contest| contest.name == name) {
            let known: Vec<_> = all.iter().map(|contest| contest.name).collect();
            bail!("unknown benchmark {name:?}; available benchmarks: {}", known.join(", "));
        }
    }
    Ok(all
        .into_iter()
        .filter(|contest| names.is_empty() || names.iter().any(|name| contest.name == name))
        .collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn outcome(asked: Bound) -> Outcome {
        let runs = |values: &[f64]| values.iter().map(|value| Figures::from([("rate", *value)])).collect();
        Outcome {
            contest: "c",
            durability: BTreeMap::new(),
            runs: [("we", runs(&[9.0, 1.0, 6.0])), ("they", runs(&[2.0, 3.0, 100.0]))].into(),
            rows: vec![Row { asked: Some(asked), ..Row::new("rate", "/s", "rate").of("we").against("they") }],
        }
    }

    #[test]
    fn medians_are_divided_and_judged() {
        let held = outcome(Bound::AtLeast(2.0));
        assert_eq!(held.rows.first().and_then(|row| held.judged(row)), Some(2.0));
        assert!(held.holds());
        assert!(!outcome(Bound::AtLeast(2.1)).holds());
        assert!(!outcome(Bound::AtMost(1.9)).holds());
    }

    #[test]
    fn the_worst_of_all_runs_is_judged_where_that_is_asked() {
        let mut outcome = outcome(Bound::AtMost(9.0));
        outcome.rows = vec![Row { against: None, worst: true, ..outcome.rows[0] }];
        assert_eq!(outcome.rows.first().and_then(|row| outcome.judged(row)), Some(9.0));
    }

    #[test]
    fn an_unknown_contest_is_named_with_those_that_there_are() {
        let all = vec![Contest::new("one", "", Vec::new(), Vec::new())];
        let told = chosen(all, &["two".to_owned()]).err().map(|error| error.to_string());
        assert_eq!(told.as_deref(), Some("unknown benchmark \"two\"; available benchmarks: one"));
    }
}
