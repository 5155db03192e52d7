//! Prints errors, notes and confirmation prompts. They go to standard error, so that standard output contains
//! only data.

use std::io::{self, IsTerminal, Write};
use std::os::fd::AsFd;
use std::sync::OnceLock;

use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use crate::exit_codes::CommandFailure;
use crate::terminal_escaping;

/// The prefix of suggested commands: the program name and the user's connection flags.
static COMMAND_PREFIX: OnceLock<String> = OnceLock::new();
/// [`COMMAND_PREFIX`] without `--user`, for commands that an administrator has to run.
static ADMIN_COMMAND_PREFIX: OnceLock<String> = OnceLock::new();

/// Makes suggested commands start with the same program name and connection flags as the user's command.
/// Otherwise they would connect to other brokers, or would not be found if only the broker binary is
/// installed.
pub(crate) fn set_command_prefix(program: &str, connection_flags: &str, admin_flags: &str) {
    // A second call in one process changes nothing.
    let _ = COMMAND_PREFIX.set(format!("{program}{connection_flags} "));
    let _ = ADMIN_COMMAND_PREFIX.set(format!("{program}{admin_flags} "));
}

/// Prints an error with its reason, its hint and the suggested command, if there is one.
pub(crate) fn print_error(error: &ApiError, command: Option<String>) {
    let command = command.map(|command| format!("\n  run: {command}")).unwrap_or_default();
    // The user who was denied cannot grant the permission.
    let program = if error.code == ErrorCode::Denied { &ADMIN_COMMAND_PREFIX } else { &COMMAND_PREFIX };
    let text = sanitize(with_command_prefix(&format!("{error}{command}"), program));
    let mut err = io::stderr().lock();
    // There is nowhere to report a failure to write to standard error.
    let _ = match text.split_once(": ") {
        Some((head, rest)) if colors_enabled() => writeln!(err, "\u{1b}[1;31m{head}\u{1b}[0m: {rest}"),
        _ => writeln!(err, "{text}"),
    };
}

/// Prints one line to standard error.
pub(crate) fn note(line: &str) {
    let _ = writeln!(io::stderr().lock(), "{}", prepare_for_stderr(line));
}

/// Prints each warning to standard error.
pub(crate) fn warn(warnings: &[String]) {
    warnings.iter().for_each(|warning| note(&format!("warning: {warning}")));
}

/// Rewrites the commands in a text so that they reach the same cluster as the user's own.
pub(crate) fn with_connection_flags(text: &str) -> String {
    with_command_prefix(text, &COMMAND_PREFIX)
}

fn with_command_prefix(text: &str, program: &OnceLock<String>) -> String {
    text.replace("altair-cli ", program.get().map_or("altair-cli ", String::as_str))
}

/// Prepares text for standard error: adds the connection flags to suggested commands, and escapes control
/// characters on a terminal.
fn prepare_for_stderr(text: &str) -> String {
    sanitize(with_connection_flags(text))
}

fn sanitize(text: String) -> String {
    let text = wire::redaction::redact(text).into_owned();
    if io::stderr().is_terminal() { terminal_escaping::escape_text(&text).into_owned() } else { text }
}

/// Returns true if standard error is a terminal and `NO_COLOR` is not set (<https://no-color.org>).
pub(crate) fn colors_enabled() -> bool {
    io::stderr().is_terminal() && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty())
}

/// Asks for confirmation before a destructive or disruptive action. Without a terminal, `--yes` is required,
/// and `alternative` is added to the error's hint.
///
/// # Errors
/// Fails if the user declines, or if standard input is not a terminal.
pub(crate) fn confirm(question: &str, yes: bool, alternative: &str) -> Result<(), CommandFailure> {
    if yes {
        return Ok(());
    }
    if !io::stdin().is_terminal() {
        return Err(CommandFailure::usage(
            format!("{question}: confirmation required, but standard input is not a terminal"),
            ["pass --yes to confirm", alternative]
                .map(str::to_owned)
                .into_iter()
                .filter(|part| !part.is_empty())
                .collect::<Vec<_>>()
                .join("; "),
        ));
    }
    {
        let mut err = io::stderr().lock();
        write!(err, "{}? [y/N] ", prepare_for_stderr(question))?;
        err.flush()?;
    }
    let mut reply = String::new();
    io::stdin().read_line(&mut reply)?;
    if matches!(reply.trim().to_ascii_lowercase().as_str(), "y" | "yes") {
        return Ok(());
    }
    note("nothing was changed");
    Err(CommandFailure::Reported(crate::exit_codes::ERROR))
}

/// Waits until the reader of standard output closes it (`… | head`), even while nothing is being written.
/// Never completes if the output is a file.
#[expect(
    deprecated,
    reason = "the replacement is unsafe because of borrowed descriptors, but this descriptor is owned"
)]
pub(crate) async fn stdout_closed() {
    let descriptor = io::stdout().as_fd().try_clone_to_owned();
    let Ok(output) = descriptor.and_then(|output| AsyncFd::with_interest(output, Interest::ERROR)) else {
        return std::future::pending().await;
    };
    if output.ready(Interest::ERROR).await.is_err() {
        std::future::pending::<()>().await;
    }
}

/// Clears the screen between two refreshes of `--watch`. Does nothing if standard output is not a terminal.
pub(crate) fn clear_screen() {
    if io::stdout().is_terminal() {
        // Move the cursor to the top left, then erase the screen.
        let _ = write!(io::stdout().lock(), "\u{1b}[H\u{1b}[2J");
    }
}
