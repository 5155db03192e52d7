//! The deterministic simulator binary: runs complete clusters with injected faults, one seed per process.

mod args;
mod child_process;
mod determinism;
mod mutation_testing;
mod print_failed_seeds;
mod single_seed;
mod sweep;

use std::process::ExitCode;

use clap::Parser;
use cluster_test::harness::print_err;

use args::{Args, SimulatorRunMode};

/// The same allocator as the broker's. It makes simulation runs about 10% faster.
#[global_allocator]
static GLOBAL: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Exit code when the simulation found a failure.
const EXIT_FAILED: u8 = 1;
/// Exit code for invalid command-line arguments.
const EXIT_USAGE: u8 = 2;

fn main() -> ExitCode {
    let args = Args::parse();
    let mode = match args.mode() {
        Ok(mode) => mode,
        Err(message) => {
            print_err(&format!("error: {message}\n\nFor more information, try '--help'."));
            return ExitCode::from(EXIT_USAGE);
        }
    };
    let passed = match mode {
        SimulatorRunMode::ChildProcess(seed) => single_seed::run(&args, seed, false),
        SimulatorRunMode::Replay(seed) => single_seed::run(&args, seed, true),
        SimulatorRunMode::Determinism(seeds) => determinism::run(&args, seeds),
        SimulatorRunMode::Sweep(seeds) => sweep::run(&args, seeds),
        SimulatorRunMode::Mutants(named) => mutation_testing::run(&args, &named),
    };
    match passed {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::from(EXIT_FAILED),
        Err(error) => {
            print_err(&format!("error: {error:#}"));
            ExitCode::from(EXIT_FAILED)
        }
    }
}
