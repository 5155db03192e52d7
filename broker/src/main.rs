//! Entry point of the `altair` server binary. Parses the command line and runs the subcommand, which is
//! implemented in `commands`. Through a link named `altair-cli`, the binary runs the CLI instead.

mod commands;

use std::path::Path;
use std::process::ExitCode;

use clap::Parser as _;

#[global_allocator]
static GLOBAL: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    if std::env::args_os().next().is_some_and(|program| Path::new(&program).ends_with("altair-cli")) {
        return cli::run(std::env::args_os());
    }
    commands::Args::try_parse().map_or_else(|error| cli::report_usage(&error), commands::run)
}
