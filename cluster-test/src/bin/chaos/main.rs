//! The `chaos` binary: injects faults into clusters of real broker processes under load and checks the
//! history that the clients recorded.

mod args;
mod launcher;
mod sandboxed_child;
mod save_round_artifacts;

use std::process::ExitCode;

use clap::Parser;
use cluster_test::harness::print_err;

use args::Args;

/// Exit code when the command line is invalid or this machine cannot run the test.
const EXIT_USAGE: u8 = 2;

fn main() -> ExitCode {
    let args = Args::parse();
    let outcome = match args.inside.clone() {
        Some(dir) => sandboxed_child::run(&args, &dir),
        None => launcher::run(&args),
    };
    outcome.unwrap_or_else(|error| {
        print_err(&format!("chaos: {error:#}"));
        ExitCode::from(EXIT_USAGE)
    })
}
