//! Reads a new password from a hidden terminal prompt or from standard input.

use std::io::{self, BufRead, IsTerminal, Write};

use clap::Args;
use rustix::termios::{LocalModes, OptionalActions, tcgetattr, tcsetattr};

use crate::exit_codes::CommandFailure;

/// The flag that selects where the password is read from.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct PasswordSourceArgs {
    /// Read the password from the first line of standard input
    #[arg(long)]
    password_stdin: bool,
}

impl PasswordSourceArgs {
    /// Reads the new password for user `name`. On a terminal, prompts twice for confirmation.
    pub(super) fn read(&self, name: &str) -> Result<String, CommandFailure> {
        if !self.password_stdin && !io::stdin().is_terminal() {
            return Err(CommandFailure::usage(
                "cannot prompt for the password: standard input is not a terminal",
                "pass it on standard input, with --password-stdin",
            ));
        }
        let password = if self.password_stdin {
            read_stdin_line()?
        } else {
            prompt_hidden(&format!("password for {name}: "))?
        };
        if password.is_empty() {
            return Err(CommandFailure::usage("the password is empty", "enter a non-empty password"));
        }
        if !self.password_stdin && prompt_hidden("repeat password: ")? != password {
            return Err(CommandFailure::usage("the passwords do not match", "enter the same password twice"));
        }
        Ok(password)
    }
}

fn read_stdin_line() -> Result<String, CommandFailure> {
    let mut line = String::new();
    io::stdin().lock().read_line(&mut line)?;
    Ok(line.trim_end_matches(['\n', '\r']).to_owned())
}

/// Prompts on the terminal with echo disabled.
fn prompt_hidden(prompt: &str) -> Result<String, CommandFailure> {
    let (terminal, mut err) = (io::stdin(), io::stderr());
    write!(err, "{prompt}")?;
    err.flush()?;
    let original = tcgetattr(&terminal).map_err(io::Error::from)?;
    let mut no_echo = original.clone();
    no_echo.local_modes.remove(LocalModes::ECHO);
    tcsetattr(&terminal, OptionalActions::Now, &no_echo).map_err(io::Error::from)?;
    let input = read_stdin_line();
    tcsetattr(&terminal, OptionalActions::Now, &original).map_err(io::Error::from)?;
    writeln!(err)?;
    input
}
