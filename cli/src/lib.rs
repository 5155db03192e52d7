//! The Altair command-line client. Both the `altair-cli` binary and the `altair cli` subcommand use this
//! crate; see [`run`].
//!
//! Every command follows the same conventions. Data goes to standard output in the format selected by `-o`.
//! Messages for the user go to standard error. Errors have a code, a reason and a hint. The exit code is
//! meaningful to scripts (see [`exit`](mod@exit)).

mod advice;
mod args;
mod brokers_time;
mod candidates;
mod command;
mod completion;
mod context;
mod convert;
pub mod dev_cluster;
mod escape;
pub mod exit;
mod input;
mod interrupt;
mod output;
mod suggestions;
mod terminal;
#[cfg(test)]
mod tests;
pub mod visible;
mod watch;
mod wrong_port;
mod yaml;

use std::ffi::OsString;
use std::net::SocketAddr;
use std::process::ExitCode;

use clap::Parser;

use crate::advice::Named;
use crate::args::Cli;
use crate::exit::Failure;

/// The program name when the CLI runs as a subcommand of the broker binary.
const PART_OF_ALTAIR: &str = "altair cli";

/// Runs one command line. The first argument is the program name, as in [`std::env::args_os`].
///
/// Must not be called from within an async runtime, because it creates its own.
pub fn run(args: impl IntoIterator<Item = OsString>) -> ExitCode {
    run_line(args.into_iter().collect(), None)
}

/// Like [`run`], for the `altair cli` subcommand of the broker binary. If neither the command line nor the
/// environment gives an address, commands connect to `broker`, the address of the locally configured broker.
pub fn run_beside(broker: Option<SocketAddr>, args: impl IntoIterator<Item = OsString>) -> ExitCode {
    let args = std::iter::once(OsString::from(PART_OF_ALTAIR)).chain(args);
    run_line(args.collect(), broker)
}

/// Kept non-generic so that each caller of [`run`] does not compile every command again.
fn run_line(args: Vec<OsString>, broker: Option<SocketAddr>) -> ExitCode {
    match completion::answer_shell(&args) {
        Ok(true) => return ExitCode::SUCCESS,
        Ok(false) => {}
        Err(failure) => return report(&failure, &Named::default()),
    }
    let is_part_of_altair = args.first().is_some_and(|program| program == PART_OF_ALTAIR);
    let mut cli = match Cli::try_parse_from(&args) {
        Ok(cli) => cli,
        Err(error) => return usage(&suggestions::improve(error, &args)),
    };
    let program = if is_part_of_altair { PART_OF_ALTAIR } else { "altair-cli" };
    let env = |name: &str| std::env::var(name).ok();
    terminal::propose(program, &cli.global.connection_flags(env), &cli.global.admin_flags(env));
    let named = Named::by(&cli);
    if cli.global.addr.is_empty() {
        cli.global.addr = dev_cluster::addresses(broker.map(|address| address.to_string()));
    }
    let runtime = match tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return report(&error.into(), &named),
    };
    let (addresses, is_encrypted) = (cli.global.addresses(), cli.global.tls || cli.global.ca.is_some());
    let outcome = runtime.block_on(async {
        match Box::pin(command::execute(cli, named.clone())).await {
            // A plaintext probe cannot identify a TLS port.
            Err(Failure::Api(error)) if !is_encrypted => {
                Err(Failure::Api(wrong_port::explained(error, &addresses).await))
            }
            outcome => outcome,
        }
    });
    // A thread may still be blocked on standard input, so do not wait for it.
    runtime.shutdown_background();
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => report(&failure, &named),
    }
}

/// Prints a clap error. `--help` and `--version` exit successfully; everything else is a usage error.
fn usage(error: &clap::Error) -> ExitCode {
    // Ignore a broken pipe while printing help.
    let _ = error.print();
    if error.use_stderr() { ExitCode::from(exit::USAGE) } else { ExitCode::SUCCESS }
}

fn report(failure: &Failure, named: &Named) -> ExitCode {
    if let Failure::Api(error) = failure {
        terminal::print_error(error, named.command_for(error));
    }
    ExitCode::from(failure.exit_code())
}
