//! The `altair-cli` binary. All logic is in the library, which the `altair cli` subcommand shares.

use std::process::ExitCode;

fn main() -> ExitCode {
    cli::run(std::env::args_os())
}
