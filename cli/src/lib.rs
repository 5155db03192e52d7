//! The Altair command-line client. Both the `altair-cli` binary and the `altair cli` subcommand use this
//! crate; see [`run`].
//!
//! Every command follows the same conventions. Data goes to standard output in the format selected by `-o`.
//! Messages for the user go to standard error. Errors have a code, a reason and a hint. The exit code is
//! meaningful to scripts (see [`exit_codes`]).

mod args;
mod backslash_escapes;
mod command;
mod command_line;
mod completion;
mod completion_candidates;
mod context;
pub mod dev_cluster_discovery;
mod error_hints;
mod existence_flags;
pub mod exit_codes;
mod global_args;
mod input;
mod other_broker_cli_hints;
mod output;
mod relative_time_resolution;
mod stderr_messages;
pub mod terminal_escaping;
mod termination_signals;
#[cfg(test)]
mod tests;
mod value_syntax;
mod watch_flag;
mod wrong_port_diagnosis;
mod yaml_output;

use std::ffi::OsString;
use std::net::SocketAddr;
use std::process::ExitCode;

use crate::error_hints::ErrorHintContext;
use crate::exit_codes::CommandFailure;

/// The program name when the CLI runs as a subcommand of the broker binary.
const SUBCOMMAND_NAME: &str = "altair cli";

/// Runs one command line. The first argument is the program name, as in [`std::env::args_os`].
///
/// Must not be called from within an async runtime, because it creates its own.
pub fn run(args: impl IntoIterator<Item = OsString>) -> ExitCode {
    run_command_line(args.into_iter().collect(), None)
}

/// Like [`run`], for the `altair cli` subcommand of the broker binary. If neither the command line nor the
/// environment gives an address, commands connect to `broker`, the address of the locally configured broker.
pub fn run_as_subcommand(broker: Option<SocketAddr>, args: impl IntoIterator<Item = OsString>) -> ExitCode {
    let args = std::iter::once(OsString::from(SUBCOMMAND_NAME)).chain(args);
    run_command_line(args.collect(), broker)
}

/// Kept non-generic so that each caller of [`run`] does not compile every command again.
fn run_command_line(args: Vec<OsString>, broker: Option<SocketAddr>) -> ExitCode {
    match completion::try_complete(&args) {
        Ok(true) => return ExitCode::SUCCESS,
        Ok(false) => {}
        Err(failure) => return report_failure(&failure, &ErrorHintContext::default()),
    }
    let is_subcommand = args.first().is_some_and(|program| program == SUBCOMMAND_NAME);
    let (mut cli, warnings) = match command_line::parse(&args) {
        Ok(parsed) => parsed,
        Err(error) => return report_usage(&other_broker_cli_hints::improve_suggestion(error, &args)),
    };
    let program = if is_subcommand { SUBCOMMAND_NAME } else { "altair-cli" };
    let env = |name: &str| std::env::var(name).ok();
    stderr_messages::set_command_prefix(
        program,
        &cli.global.connection_flags(env),
        &cli.global.admin_flags(env),
    );
    stderr_messages::warn(&warnings);
    let hint_context = ErrorHintContext::from_cli(&cli);
    if cli.global.addr.is_empty() {
        cli.global.addr = dev_cluster_discovery::default_addresses(broker.map(|address| address.to_string()));
    }
    let threads = worker_threads(&cli.command);
    let runtime =
        match tokio::runtime::Builder::new_multi_thread().worker_threads(threads).enable_all().build() {
            Ok(runtime) => runtime,
            Err(error) => return report_failure(&error.into(), &hint_context),
        };
    let (addresses, is_encrypted) = (cli.global.addresses(), cli.global.tls || cli.global.ca.is_some());
    let outcome = runtime.block_on(async {
        match Box::pin(command::execute(cli, hint_context.clone())).await {
            // A plaintext probe cannot identify a TLS port.
            Err(CommandFailure::Api(error)) if !is_encrypted => {
                Err(CommandFailure::Api(wrong_port_diagnosis::diagnose(error, &addresses).await))
            }
            outcome => outcome,
        }
    });
    // A thread may still be blocked on standard input, so do not wait for it.
    runtime.shutdown_background();
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => report_failure(&failure, &hint_context),
    }
}

/// A benchmark uses all cores, so that it measures the brokers and not its own client.
fn worker_threads(command: &args::Command) -> usize {
    match command {
        args::Command::Bench(_) => std::thread::available_parallelism().map_or(1, usize::from).max(2),
        _ => 2,
    }
}

/// Prints a clap error without secrets. `--help` and `--version` exit successfully; everything else is a usage error.
pub fn report_usage(error: &clap::Error) -> ExitCode {
    let text = error.to_string();
    if error.use_stderr() && wire::redaction::redact(&text) != text {
        stderr_messages::note(text.trim_end());
    } else {
        // Ignore a broken pipe while printing help.
        let _ = error.print();
    }
    if error.use_stderr() { ExitCode::from(exit_codes::USAGE) } else { ExitCode::SUCCESS }
}

fn report_failure(failure: &CommandFailure, hint_context: &ErrorHintContext) -> ExitCode {
    if let CommandFailure::Api(error) = failure {
        stderr_messages::print_error(error, hint_context.command_for(error));
        // With TLS 1.3, the rejection arrives only after the client has finished its handshake.
        if error.message.contains("lost the connection") && std::env::var_os("ALTAIR_CERT").is_some() {
            stderr_messages::note(
                "the broker may have rejected the certificate in ALTAIR_CERT; its log and `explain` have the reason",
            );
        }
    }
    ExitCode::from(failure.exit_code())
}
