//! The `perf` binary: benchmarks Altair, compares it with other systems that are installed on the same
//! machine, and prints a table of medians and ratios.
//!
//! Run it with `cargo run --release -p cluster-test --bin perf -- --suite core`. The tool starts all servers
//! itself, one system at a time and in alternating order, so that they are measured under the same
//! conditions. It cleans up after itself.

mod altair;
mod args;
mod brokers;
mod contest;
mod core;
mod costs;
mod groups;
mod kafka;
mod keep_alive;
mod nats;
mod nats_load;
mod plot;
mod queues;
mod quiet;
mod raw;
mod scale;
mod secured;
mod single;
mod slow_links;
mod table;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Result;
use clap::Parser;

use args::{Args, Suite};
use contest::Plan;

/// Exit code when a performance target was missed.
const EXIT_MISSED: u8 = 1;
/// Exit code when the command line is invalid or this machine cannot run the benchmark.
const EXIT_USAGE: u8 = 2;

/// Looks up an executable in `PATH`.
fn program(name: &str) -> Option<PathBuf> {
    let paths = std::env::var_os("PATH")?;
    std::env::split_paths(&paths).map(|dir| dir.join(name)).find(|path| path.is_file())
}

fn main() -> ExitCode {
    let args = Args::parse();
    match run(&args) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::from(EXIT_MISSED),
        Err(error) => {
            table::say(&format!("perf: {error:#}"));
            ExitCode::from(EXIT_USAGE)
        }
    }
}

fn run(args: &Args) -> Result<bool> {
    anyhow::ensure!(args.plot.is_none() || args.suite == Suite::Scale, "--plot requires --suite scale");
    let plan = Plan { runs: args.runs, span: Duration::from_secs(args.secs) };
    let contests = contest::chosen(args.suite.contests(plan), &args.only)?;
    if args.list {
        contests.iter().for_each(|contest| table::print(&format!("{:<16} {}", contest.name, contest.what)));
        return Ok(true);
    }
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    let mut results = Vec::new();
    for contest in contests {
        results.push(runtime.block_on(contest.run(plan))?);
    }
    let told = if args.output == "json" { table::json(&results)? } else { table::markdown(&results) };
    table::print(&told);
    if let Some(path) = &args.plot {
        plot::draw(&results, path)?;
    }
    Ok(results.iter().all(contest::Outcome::holds))
}
