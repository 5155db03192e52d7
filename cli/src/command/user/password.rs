//! Reads a new password from a hidden terminal prompt or from standard input.

use std::io::{self, BufRead, IsTerminal, Write};

use clap::Args;
use rustix::termios::{LocalModes, OptionalActions, tcgetattr, tcsetattr};

use crate::exit::Failure;

/// The flag that selects where the password is read from.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct Password {
    /// Read the password from the first line of standard input
    #[arg(long)]
    password_stdin: bool,
}

impl Password {
    /// Reads the new password for user `name`. On a terminal, prompts twice for confirmation.
    pub(super) fn read(&self, name: &str) -> Result<String, Failure> {
        if !self.password_stdin && !io::stdin().is_terminal() {
            return Err(Failure::usage(
                "cannot prompt for the password: standard input is not a terminal",
                "pass it on standard input, with --password-stdin",
            ));
        }
        let password = if self.password_stdin { line()? } else { typed(&format!("password for {name}: "))? };
        if password.is_empty() {
            return Err(Failure::usage("the password is empty", "enter a non-empty password"));
        }
        if !self.password_stdin && typed("repeat password: ")? != password {
            return Err(Failure::usage("the passwords do not match", "enter the same password twice"));
        }
        Ok(password)
    }
}

fn line() -> Result<String, Failure> {
    let mut line = String::new();
    io::stdin().lock().read_line(&mut line)?;
    Ok(line.trim_end_matches(['\n', '\r']).to_owned())
}

/// Prompts on the terminal with echo disabled.
fn typed(question: &str) -> Result<String, Failure> {
    let (terminal, mut err) = (io::stdin(), io::stderr());
    write!(err, "{question}")?;
    err.flush()?;
    let before = tcgetattr(&terminal).map_err(io::Error::from)?;
    let mut silent = before.clone();
    silent.local_modes.remove(LocalModes::ECHO);
    tcsetattr(&terminal, OptionalActions::Now, &silent).map_err(io::Error::from)?;
    let typed = line();
    tcsetattr(&terminal, OptionalActions::Now, &before).map_err(io::Error::from)?;
    writeln!(err)?;
    typed
}
