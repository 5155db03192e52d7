//! The `perf` binary: benchmarks Altair, compares it with other systems that are installed on the same
//! machine, and prints a table of medians and ratios.
//!
//! Run it with `cargo run --release -p cluster-test --bin perf -- --suite production`. The tool starts all servers
//! itself, one system at a time and in alternating order, so that they are measured under the same
//! conditions. It cleans up after itself.

mod altair_bench_runner;
mod args;
mod benchmark_framework;
mod brokers_suite;
mod cluster_size;
mod core_suite;
mod counts;
mod encryption_overhead;
mod kafka_comparison;
mod keys;
mod mirror_timing;
mod offset_commits;
mod queues;
mod record_size;
mod requests;
mod result_formatting;
mod security_overhead;
mod suite_runner;
mod sweep;
mod unbatched_clients;
mod wait_for_idle_disks;

use std::process::ExitCode;

use clap::Parser;

use args::Args;
use cluster_test::harness::print_err;

/// Exit code when a performance target was missed.
const EXIT_TARGET_MISSED: u8 = 1;
/// Exit code when the command line is invalid or a benchmark failed.
const EXIT_USAGE: u8 = 2;

fn main() -> ExitCode {
    match suite_runner::run(&Args::parse()) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::from(EXIT_TARGET_MISSED),
        Err(error) => {
            print_err(&format!("perf: {error:#}"));
            ExitCode::from(EXIT_USAGE)
        }
    }
}
