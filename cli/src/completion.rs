//! Shell completion. The script that `altair-cli completion bash` prints runs this binary with
//! `COMPLETE=bash` each time the user presses Tab.

use std::ffi::OsString;
use std::io::Write;

use clap::CommandFactory;
use clap_complete::CompleteEnv;
use clap_complete::env::Shells;

use crate::args::Cli;
use crate::exit_codes::CommandFailure;

/// The environment variable with which a shell requests completion candidates.
const COMPLETE_ENV_VAR: &str = "COMPLETE";

/// Prints completion candidates if the shell requested them, and returns whether it did.
pub(crate) fn try_complete(args: &[OsString]) -> Result<bool, CommandFailure> {
    if args.is_empty() {
        return Ok(false);
    }
    let directory = std::env::current_dir().ok();
    CompleteEnv::with_factory(Cli::command)
        .var(COMPLETE_ENV_VAR)
        .try_complete(args.to_vec(), directory.as_deref())
        .map_err(|error| {
            CommandFailure::usage(format!("shell completion failed: {error}"), "altair-cli completion --help")
        })
}

/// Returns the completion script for a shell.
pub(crate) fn script(shell: &str) -> Result<Vec<u8>, CommandFailure> {
    let shells = Shells::builtins();
    let completer = shells.completer(shell).ok_or_else(|| {
        CommandFailure::usage(
            format!("completion is not supported for {shell}"),
            "use bash, zsh, fish or powershell",
        )
    })?;
    let name = "altair-cli";
    let program = std::env::current_exe().ok().and_then(|path| path.to_str().map(str::to_owned));
    let mut script = Vec::new();
    // The script calls this binary by its full path, so that it also works if the binary is not in `PATH`.
    let program = match program {
        Some(path) if path.ends_with(name) => path,
        _ => name.to_owned(),
    };
    completer.write_registration(COMPLETE_ENV_VAR, "altair_cli", name, &program, &mut script)?;
    script.flush()?;
    Ok(script)
}
