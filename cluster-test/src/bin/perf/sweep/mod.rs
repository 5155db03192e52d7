//! The `sweep` suite: doubles one parameter of a light load at a time, with each codec, and flags the steps at
//! which the latency or the CPU time per record jumps.

mod axis;
mod series;
mod step_runner;
mod table;

use anyhow::Result;
use clap::ValueEnum;

use self::axis::Axis;
use self::series::{Series, Step};
pub(super) use self::step_runner::StepRunner;

const CODECS: [&str; 5] = ["none", "gzip", "snappy", "lz4", "zstd"];

/// The command-line options that select the steps.
#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Options of the sweep")]
pub(super) struct Sweep {
    /// Parameters to double
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = Axis::value_variants().to_vec())]
    axes: Vec<Axis>,
    /// Codecs with which each step is measured
    #[arg(long, value_delimiter = ',', value_parser = CODECS, default_values = CODECS)]
    codecs: Vec<String>,
    /// Measure only the first steps of each axis
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(2..))]
    steps: Option<u8>,
}

impl Sweep {
    /// Prints a Markdown table, and returns whether it has no cliff.
    pub(super) async fn run(&self, mut runner: StepRunner) -> Result<bool> {
        let mut results = Vec::new();
        table::print_header();
        for &axis in &self.axes {
            let by_codec = self.measure_axis(&mut runner, axis).await?;
            by_codec.iter().for_each(table::print_rows);
            results.push(by_codec);
        }
        Ok(table::print_summary(&results) == 0)
    }

    /// The codecs take turns within a step, so that they share its topic.
    async fn measure_axis(&self, runner: &mut StepRunner, axis: Axis) -> Result<Vec<Series>> {
        let mut by_codec: Vec<_> = self
            .codecs
            .iter()
            .map(|codec| Series { axis, codec: codec.clone(), steps: Vec::new() })
            .collect();
        let values: Vec<_> = axis.values().take(self.steps.map_or(usize::MAX, usize::from)).collect();
        for &value in &values {
            for series in
                by_codec.iter_mut().filter(|series| !series.steps.last().is_some_and(Step::misses_rate))
            {
                let mut step = runner.measure(series, value).await?;
                // A single stall must not end the series.
                if step.misses_rate() {
                    step.merge(runner.measure(series, value).await?);
                }
                series.steps.push(step);
            }
        }
        while by_codec.iter().any(|series| (0..values.len()).any(|index| series.needs_another_run(index))) {
            for (index, &value) in values.iter().enumerate().rev() {
                for series in by_codec.iter_mut().filter(|series| series.needs_another_run(index)) {
                    let run = runner.measure(series, value).await?;
                    series.steps[index].merge(run);
                }
            }
        }
        Ok(by_codec)
    }
}
