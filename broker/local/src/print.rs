//! Output for interactive commands: results go to standard output and progress messages to standard error. A
//! closed pipe (`altair demo | head -1`) is not an error.

use std::io::Write;

/// Prints a line of the command's result to standard output.
pub(crate) fn print_stdout(text: &str) {
    let _ = writeln!(std::io::stdout().lock(), "{text}");
}

/// Prints a progress or error message to standard error.
pub(crate) fn print_stderr(text: &str) {
    let _ = writeln!(std::io::stderr().lock(), "{text}");
}
