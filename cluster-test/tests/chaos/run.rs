//! Helpers for running the `chaos` binary and parsing its output.

use std::process::{Child, Command, Output, Stdio};
use std::sync::{Mutex, MutexGuard, PoisonError};

use anyhow::{Context, Result};
use cluster_test::chaos::sandbox;

/// Serializes the chaos runs, because a two-core machine can only run one cluster at a time.
static TURN: Mutex<()> = Mutex::new(());

/// Runs the `chaos` binary. Holds `RUN_LOCK`, and owns the temporary directory in which the runs of one test
/// create their files.
pub(crate) struct Turn {
    pub(crate) dir: tempfile::TempDir,
    _turn: MutexGuard<'static, ()>,
}

impl Turn {
    pub(crate) fn take() -> Result<Self> {
        let turn = TURN.lock().unwrap_or_else(PoisonError::into_inner);
        let dir = tempfile::Builder::new().prefix("altair-test-").tempdir()?;
        Ok(Self { dir, _turn: turn })
    }

    /// Builds a `chaos` command from space-separated arguments. `CARGO` is removed from the environment,
    /// because `chaos` rebuilds the binaries first when it is started by cargo.
    pub(crate) fn command(&self, line: &str) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_chaos"));
        command
            .args(line.split_whitespace())
            .args(if line.contains("--clean") { &[][..] } else { &["--keep"] })
            .args((!line.contains("--clean")).then(|| self.dir.path().join("kept")))
            .env("TMPDIR", self.dir.path())
            .env_remove("CARGO")
            .stdin(Stdio::null());
        command
    }

    pub(crate) fn run(&self, line: &str) -> Result<Output> {
        self.command(line).output().context("running chaos")
    }

    pub(crate) fn start(&self, line: &str) -> Result<Child> {
        let mut command = self.command(line);
        command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().context("starting chaos")
    }
}

/// Formats the exit status, stdout and stderr of a run for assertion messages.
pub(crate) fn told(output: &Output) -> String {
    let [out, errors] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
    format!("{}\n{out}{errors}", output.status)
}

/// Parses the JSON summary on the last line of stdout.
pub(crate) fn line(output: &Output) -> Result<serde_json::Value> {
    let text = String::from_utf8_lossy(&output.stdout);
    let last = text.lines().last().context("stdout is empty")?;
    serde_json::from_str(last).with_context(|| format!("failed to parse {last}"))
}

/// Returns true, and prints the reason, if the fabric is not available on this machine. The caller then skips
/// its test.
#[expect(clippy::print_stderr, reason = "a skipped test prints the reason")]
pub(crate) fn missing(fabric: &str) -> bool {
    fabric == "netns" && sandbox::check().inspect_err(|why| eprintln!("skipped: {why:#}")).is_err()
}
