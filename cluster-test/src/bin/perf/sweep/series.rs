//! The measurements along one axis with one codec, and the rules that flag a step as a cliff.

use super::axis::Axis;

const MIN_ACHIEVED_PERCENT: f64 = 90.0;
/// Below this limit, a step is saturated, and queueing explains a rise in latency. A missed rate alone does not
/// count, because a lock or a timer can cause it.
const MIN_IDLE_PERCENT: f64 = 20.0;
const MAX_GROWTH: f64 = 2.0;
/// Applies if the step itself doubles the work, so that a factor of two is expected.
const MAX_GROWTH_WITH_DOUBLED_WORK: f64 = 2.5;
/// Both sides of a cliff are measured this many times.
const CONFIRMATION_RUNS: u32 = 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Metric {
    Latency,
    CpuTime,
}

/// The best results of all runs of one load. Noise makes a result worse, but rarely better.
#[derive(Debug, Clone, Copy)]
pub(super) struct Step {
    pub(super) value: u32,
    pub(super) runs: u32,
    pub(super) p50_ms: f64,
    pub(super) p99_ms: f64,
    pub(super) cpu_micros: f64,
    /// The achieved rate, relative to the offered rate.
    pub(super) achieved_percent: f64,
    /// The idle share of all CPUs of the machine.
    pub(super) idle_percent: f64,
}

pub(super) struct Series {
    pub(super) axis: Axis,
    pub(super) codec: String,
    pub(super) steps: Vec<Step>,
}

impl Metric {
    pub(super) const ALL: [Self; 2] = [Self::Latency, Self::CpuTime];

    pub(super) fn label(self) -> &'static str {
        match self {
            Self::Latency => "median latency (ms)",
            Self::CpuTime => "CPU per record (µs)",
        }
    }
}

impl Step {
    pub(super) fn get(&self, metric: Metric) -> f64 {
        match metric {
            Metric::Latency => self.p50_ms,
            Metric::CpuTime => self.cpu_micros,
        }
    }

    pub(super) fn misses_rate(&self) -> bool {
        self.achieved_percent < MIN_ACHIEVED_PERCENT
    }

    pub(super) fn is_saturated(&self) -> bool {
        self.idle_percent < MIN_IDLE_PERCENT
    }

    pub(super) fn merge(&mut self, run: Self) {
        self.runs += run.runs;
        self.p50_ms = self.p50_ms.min(run.p50_ms);
        self.p99_ms = self.p99_ms.min(run.p99_ms);
        self.cpu_micros = self.cpu_micros.min(run.cpu_micros);
        self.achieved_percent = self.achieved_percent.max(run.achieved_percent);
        self.idle_percent = self.idle_percent.max(run.idle_percent);
    }
}

impl Series {
    /// Returns the growth of `metric` from the previous step to the step at `index`, if it is a cliff.
    pub(super) fn cliff(&self, index: usize, metric: Metric) -> Option<f64> {
        let (previous, step) = (self.steps.get(index.checked_sub(1)?)?, self.steps.get(index)?);
        // A jump in CPU time counts even if it saturates the machine, because it would otherwise hide itself.
        if previous.is_saturated() || (metric == Metric::Latency && step.is_saturated()) {
            return None;
        }
        let limit = match (self.axis, metric) {
            (Axis::Consumers | Axis::RecordSize, _) | (Axis::BatchSize, Metric::Latency) => {
                MAX_GROWTH_WITH_DOUBLED_WORK
            }
            _ => MAX_GROWTH,
        };
        Some(step.get(metric) / previous.get(metric)).filter(|growth| growth.is_finite() && *growth > limit)
    }

    pub(super) fn has_cliff(&self, index: usize) -> bool {
        Metric::ALL.iter().any(|metric| self.cliff(index, *metric).is_some())
    }

    /// Returns whether the step at `index` is on either side of a cliff that may still be noise.
    pub(super) fn needs_another_run(&self, index: usize) -> bool {
        (self.has_cliff(index) || self.has_cliff(index + 1)) && self.steps[index].runs < CONFIRMATION_RUNS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BASE: Step = Step {
        value: 1,
        runs: 1,
        p50_ms: 1.0,
        p99_ms: 1.0,
        cpu_micros: 1.0,
        achieved_percent: 100.0,
        idle_percent: 50.0,
    };

    fn slower(factor: f64) -> Step {
        Step { p50_ms: factor, cpu_micros: factor, ..BASE }
    }

    #[test]
    fn step_is_flagged_if_it_more_than_doubles_a_metric_below_saturation() {
        for (axis, steps, expected) in [
            (Axis::Partitions, [BASE, slower(2.0)], [false, false]),
            (Axis::Partitions, [BASE, slower(2.2)], [true, true]),
            (Axis::Partitions, [slower(8.0), BASE], [false, false]),
            (Axis::RecordSize, [BASE, slower(2.2)], [false, false]),
            (Axis::BatchSize, [BASE, slower(2.2)], [false, true]),
            (Axis::Consumers, [BASE, slower(2.6)], [true, true]),
            (Axis::Rate, [BASE, Step { idle_percent: 5.0, ..slower(8.0) }], [false, true]),
            (Axis::Rate, [BASE, Step { achieved_percent: 70.0, ..slower(8.0) }], [true, true]),
            (Axis::Rate, [Step { idle_percent: 5.0, ..BASE }, slower(8.0)], [false, false]),
        ] {
            let series = Series { axis, codec: String::new(), steps: steps.into() };
            assert_eq!(
                Metric::ALL.map(|metric| series.cliff(1, metric).is_some()),
                expected,
                "{axis:?} {steps:?}"
            );
        }
    }

    #[test]
    fn further_runs_dismiss_noise_and_confirm_a_cliff() {
        let steps = [1.0, 8.0, 1.0, 8.0, 8.0].map(slower).into();
        let mut series = Series { axis: Axis::Partitions, codec: String::new(), steps };
        while let Some(index) = (0..5).find(|index| series.needs_another_run(*index)) {
            series.steps[index].merge(slower(if index < 3 { 1.0 } else { 8.0 }));
        }
        assert_eq!((0..5).filter(|index| series.has_cliff(*index)).collect::<Vec<_>>(), [3]);
        assert_eq!(series.steps.iter().map(|step| step.runs).collect::<Vec<_>>(), [3, 2, 3, 3, 1]);
    }
}
