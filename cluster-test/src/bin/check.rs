//! The `check` binary: runs the history checker on recorded histories (`check -- FILE…`).
//!
//! The given files, and the `*.jsonl` files in the given directories, are merged into the history of a single
//! run. A human-readable report is printed first, and the last line contains the same report as JSON. Exit
//! codes: 0 if no anomaly was found, 1 if there are findings, 2 for a usage error or an invalid history.

use std::io::Write;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::Result;
use clap::Parser;
use verify::history::{History, RunAssumptions, find_history_files};
use verify::report::Report;

/// Check recorded histories for acknowledged records that were lost, duplicated or reordered, and for
/// replicas that diverge
#[derive(Debug, Parser)]
#[command(
    name = "check",
    after_help = "Without flags, the expectations that the test harness recorded in the histories apply.\nExit \
         codes: 0 clean, 1 findings, 2 usage error or an unreadable or invalid history.\nExample: cargo run \
         --release -p cluster-test --bin check -- target/chaos/round-3"
)]
struct Args {
    /// History files of a single run (JSON Lines), or directories that contain such .jsonl files
    #[arg(required = true, value_name = "FILE")]
    paths: Vec<PathBuf>,
    /// Require that the final read of each partition covered this many replicas
    #[arg(long, value_name = "N")]
    replicas: Option<u32>,
    /// Allow records to have been deleted by retention
    #[arg(long)]
    retention: bool,
    /// Allow gaps between offsets
    #[arg(long)]
    sparse: bool,
    /// Allow the partition count of a topic to have increased
    #[arg(long)]
    grows: bool,
}

fn main() -> ExitCode {
    let args = Args::parse();
    match check_histories(&args) {
        Ok(report) => {
            // A closed pipe is not an error.
            let _ = writeln!(std::io::stdout(), "{report}\n{}", report.json_line());
            if report.is_clean() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
        }
        Err(error) => {
            let _ = writeln!(std::io::stderr(), "check: {error:#}");
            ExitCode::from(2)
        }
    }
}

fn check_histories(args: &Args) -> Result<Report> {
    let history = History::read(&find_history_files(&args.paths)?)?;
    Ok(Report::from_history(&history, &args.expectations(&history)))
}

impl Args {
    /// Returns the expectations recorded in the history, overridden by the command-line flags.
    fn expectations(&self, history: &History) -> RunAssumptions {
        let recorded = history.expectations.unwrap_or_default();
        RunAssumptions {
            retention: recorded.retention || self.retention,
            replicas: self.replicas.unwrap_or(recorded.replicas),
            dense: recorded.dense && !self.sparse,
            grows: recorded.grows || self.grows,
        }
    }
}
