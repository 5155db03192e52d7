//! Runs the selected suite and prints its results.

use anyhow::Result;

use super::args::{Args, Suite};
use super::benchmark_framework::{self, RunOptions};
use super::kafka_comparison::ratio_plot;
use super::{result_formatting, wait_for_idle_disks};

/// Returns whether every result met its target.
pub(super) fn run(args: &Args) -> Result<bool> {
    args.validate()?;
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    if args.suite == Suite::Faults {
        return runtime.block_on(args.run_fault_suite()).map(|()| true);
    }
    if args.suite == Suite::Sweep {
        return runtime.block_on(args.run_sweep());
    }
    let plan = RunOptions { runs: args.runs, duration: std::time::Duration::from_secs(args.secs) };
    let benchmarks = benchmark_framework::select_by_name(args.suite.benchmarks(plan, args), &args.only)?;
    if args.list {
        benchmarks.iter().for_each(result_formatting::print_description);
        return Ok(true);
    }
    let mut results = Vec::new();
    let is_json = args.output == "json";
    for benchmark in benchmarks {
        let result = runtime.block_on(benchmark.run(plan, wait_for_idle_disks::wait_until_idle));
        if !is_json {
            result_formatting::print_markdown_rows(&result, results.is_empty());
        }
        results.push(result);
    }
    if is_json {
        result_formatting::print(&result_formatting::format_json(&results)?);
    }
    if let Some(path) = &args.plot {
        ratio_plot::draw(&results, path)?;
    }
    benchmark_framework::check_results(&results)
}
