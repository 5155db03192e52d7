//! Helpers for running the `chaos` binary and parsing its output.

use std::process::{Child, Command, Output, Stdio};
use std::sync::{Mutex, MutexGuard, PoisonError};

use anyhow::{Context, Result};
use cluster_test::chaos::namespace_sandbox;

/// Serializes the chaos runs, because a two-core machine can only run one cluster at a time.
static RUN_LOCK: Mutex<()> = Mutex::new(());

/// Runs the `chaos` binary. Holds `RUN_LOCK`, and owns the temporary directory in which the runs of one test
/// create their files.
pub(crate) struct ChaosRunner {
    pub(crate) dir: tempfile::TempDir,
    _guard: MutexGuard<'static, ()>,
}

impl ChaosRunner {
    pub(crate) fn acquire() -> Result<Self> {
        let guard = RUN_LOCK.lock().unwrap_or_else(PoisonError::into_inner);
        let dir = tempfile::Builder::new().prefix("altair-test-").tempdir()?;
        Ok(Self { dir, _guard: guard })
    }

    /// Builds a `chaos` command from space-separated arguments. `CARGO` is removed from the environment,
    /// because `chaos` rebuilds the binaries first when it is started by cargo.
    pub(crate) fn command(&self, args: &str) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_chaos"));
        command
            .args(args.split_whitespace())
            .args(if args.contains("--clean") { &[][..] } else { &["--keep"] })
            .args((!args.contains("--clean")).then(|| self.dir.path().join("kept")))
            .env("TMPDIR", self.dir.path())
            .env_remove("CARGO")
            .stdin(Stdio::null());
        command
    }

    pub(crate) fn run(&self, args: &str) -> Result<Output> {
        self.command(args).output().context("running chaos")
    }

    pub(crate) fn spawn(&self, args: &str) -> Result<Child> {
        let mut command = self.command(args);
        command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().context("starting chaos")
    }
}

/// Formats the exit status, stdout and stderr of a run for assertion messages.
pub(crate) fn format_output(output: &Output) -> String {
    let [stdout, stderr] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
    format!("{}\n{stdout}{stderr}", output.status)
}

/// Parses the JSON summary on the last line of stdout.
pub(crate) fn json_summary(output: &Output) -> Result<serde_json::Value> {
    let text = String::from_utf8_lossy(&output.stdout);
    let last = text.lines().last().context("stdout is empty")?;
    serde_json::from_str(last).with_context(|| format!("failed to parse {last}"))
}

/// Returns true, and prints the reason, if the fabric is not available on this machine. The caller then skips
/// its test.
pub(crate) fn is_fabric_unavailable(fabric: &str) -> bool {
    fabric == "netns"
        && namespace_sandbox::check_netns_support()
            .inspect_err(|reason| test_support::skip(format!("{reason:#}")))
            .is_err()
}
