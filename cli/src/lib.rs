//! Altair's command line. The binary `altair-cli` and the subcommand `altair cli` both end in [`run`].
//!
//! Every command follows the same rules: data on standard output in the form that `-o` asks for, everything said to a
//! person on standard error, errors as code, cause and next step, and an exit code that a script can act on
//! ([`exit`](mod@exit)).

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

/// What this program calls itself as a part of the server's binary.
const PART_OF_ALTAIR: &str = "altair cli";

/// Runs one command line; the first argument is the program's name, as in [`std::env::args_os`].
///
/// Must not be called from within an async runtime: it makes its own.
pub fn run(args: impl IntoIterator<Item = OsString>) -> ExitCode {
    run_line(args.into_iter().collect(), None)
}

/// As [`run`], in the binary of the server: without an address on the command line or in the environment, commands ask the broker
/// that this program would be.
pub fn run_beside(broker: Option<SocketAddr>, args: impl IntoIterator<Item = OsString>) -> ExitCode {
    let args = std::iter::once(OsString::from(PART_OF_ALTAIR)).chain(args);
    run_line(args.collect(), broker)
}

/// Not generic: else each program that calls [`run`] would compile every command again.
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
            // An encrypted port tells a stranger nothing.
            Err(Failure::Api(error)) if !is_encrypted => {
                Err(Failure::Api(wrong_port::explained(error, &addresses).await))
            }
            outcome => outcome,
        }
    });
    // A thread may still wait for standard input; nothing is lost by leaving it.
    runtime.shutdown_background();
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => report(&failure, &named),
    }
}

/// Help and version are no errors; everything else that clap says is wrong usage.
fn usage(error: &clap::Error) -> ExitCode {
    // A closed pipe while help is printed is nothing to tell anyone.
    let _ = error.print();
    if error.use_stderr() { ExitCode::from(exit::USAGE) } else { ExitCode::SUCCESS }
}

fn report(failure: &Failure, named: &Named) -> ExitCode {
    if let Failure::Api(error) = failure {
        terminal::print_error(error, named.command_for(error));
    }
    ExitCode::from(failure.exit_code())
}
