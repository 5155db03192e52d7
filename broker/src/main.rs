//! Entry point of the `altair` server binary. Parses the command line and runs the subcommand, which is
//! implemented in `commands`.

mod commands;

use std::process::ExitCode;

use clap::Parser as _;

#[global_allocator]
static GLOBAL: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    commands::run(commands::Args::parse())
}
