//! The deterministic simulator binary: runs complete clusters with injected faults, one seed per process.

mod args;
mod children;
mod determinism;
mod mutants;
mod one;
mod sweep;
mod tell;

use std::process::ExitCode;

use clap::Parser;
use cluster_test::harness::say;

use args::{Args, Mode};

/// The same allocator as the broker's. It makes simulation runs about 10% faster.
#[global_allocator]
static GLOBAL: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Exit code when the simulation found a failure.
const EXIT_FOUND: u8 = 1;
/// Exit code for invalid command-line arguments.
const EXIT_USAGE: u8 = 2;

fn main() -> ExitCode {
    let args = Args::parse();
    let mode = match args.mode() {
        Ok(mode) => mode,
        Err(problem) => {
            say(&format!("error: {problem}\n\nFor more information, try '--help'."));
            return ExitCode::from(EXIT_USAGE);
        }
    };
    let clean = match mode {
        Mode::One(seed) => one::run(&args, seed, false),
        Mode::Replay(seed) => one::run(&args, seed, true),
        Mode::Determinism(seeds) => determinism::run(&args, seeds),
        Mode::Sweep(seeds) => sweep::run(&args, seeds),
        Mode::Mutants(named) => mutants::run(&args, &named),
    };
    match clean {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::from(EXIT_FOUND),
        Err(error) => {
            say(&format!("error: {error:#}"));
            ExitCode::from(EXIT_FOUND)
        }
    }
}
