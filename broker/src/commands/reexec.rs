//! Restarts the process in place.

use std::io;
use std::os::unix::process::CommandExt as _;
use std::process::Command;

use broker::logging;

/// Replaces this process with a new instance of the same binary, keeping the PID. The old instance ends as in
/// a crash and releases its lock and ports, and a supervisor does not notice. Returns only if `exec` fails.
pub(super) fn reexec(extra_env: Option<(&str, &str)>) -> io::Error {
    logging::flush();
    match std::env::current_exe() {
        Ok(binary) => Command::new(binary).args(std::env::args_os().skip(1)).envs(extra_env).exec(),
        Err(error) => error,
    }
}
