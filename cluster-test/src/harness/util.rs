//! Test utilities: locating the binaries, waiting for conditions, running processes and printing output.

use std::ffi::OsStr;
use std::future::Future;
use std::io::Write as _;
use std::path::PathBuf;
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use tokio::time::Instant;

/// Interval at which a condition is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Returns the path of the `altair` server binary of this build.
///
/// # Panics
/// Panics if the binary has not been built.
pub fn altair() -> PathBuf {
    find_binary("ALTAIR_BIN", "altair")
}

/// Returns the path of the `altair-cli` binary of this build.
///
/// # Panics
/// Panics if the binary has not been built.
pub fn altair_cli() -> PathBuf {
    find_binary("ALTAIR_CLI_BIN", "altair-cli")
}

/// Returns the path in the environment variable `env_var` if it is set, and otherwise looks for the binary in
/// the target directory of the current executable.
fn find_binary(env_var: &str, name: &str) -> PathBuf {
    if let Some(path) = std::env::var_os(env_var) {
        return PathBuf::from(path);
    }
    let current_exe = std::env::current_exe().unwrap_or_default();
    // The executable of a test is in `build/PACKAGE/HASH/out`, below the directory of the binaries.
    let found = current_exe.ancestors().skip(1).take(5).map(|dir| dir.join(name)).find(|path| path.is_file());
    found.unwrap_or_else(|| {
        panic!("{name} has not been built: run `cargo build --release --workspace` first, or set {env_var}")
    })
}

/// Looks up an executable in `PATH`.
pub fn find_executable(name: &str) -> Option<PathBuf> {
    let paths = std::env::var_os("PATH")?;
    std::env::split_paths(&paths).map(|dir| dir.join(name)).find(|path| path.is_file())
}

/// Returns the Git commit of the source tree, or `unknown` if Git cannot determine it.
pub fn git_commit() -> String {
    let git = Command::new("git")
        .args(["-C", env!("CARGO_MANIFEST_DIR"), "describe", "--always", "--dirty", "--abbrev=12"])
        .output();
    git.ok().filter(|output| output.status.success()).map_or_else(
        || "unknown".to_owned(),
        |output| String::from_utf8_lossy(&output.stdout).trim().to_owned(),
    )
}

/// Polls `condition` until it returns a value.
///
/// # Errors
/// Fails if the condition returns no value within `timeout`. `description` names the condition in the error.
pub async fn eventually<T, F>(
    description: &str,
    timeout: Duration,
    mut condition: impl FnMut() -> F,
) -> Result<T>
where
    F: Future<Output = Option<T>>,
{
    let expires_at = Instant::now() + timeout;
    loop {
        if let Some(value) = condition().await {
            return Ok(value);
        }
        if Instant::now() >= expires_at {
            bail!("timed out after {timeout:?} waiting for {description}");
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Runs a program on a blocking thread, so that the test's other tasks keep running.
///
/// # Errors
/// Fails if the program cannot be started. If the program itself fails, that is reported in the exit status
/// of the output.
pub async fn run<A: AsRef<OsStr>>(
    program: PathBuf,
    args: impl IntoIterator<Item = A>,
    input: Option<PathBuf>,
) -> Result<Output> {
    let args: Vec<_> = args.into_iter().map(|arg| arg.as_ref().to_owned()).collect();
    let task = tokio::task::spawn_blocking(move || -> Result<Output> {
        let mut command = Command::new(&program);
        command.args(&args).stdin(Stdio::null());
        if let Some(path) = input {
            #[expect(
                clippy::disallowed_types,
                reason = "the stdin of a child process requires a real file descriptor"
            )]
            command.stdin(
                std::fs::File::open(&path).with_context(|| format!("failed to open {}", path.display()))?,
            );
        }
        command.output().with_context(|| format!("failed to run {}", program.display()))
    });
    task.await?
}

/// Prints a line to standard output, ignoring a closed pipe.
pub fn print(line: &str) {
    let _ = writeln!(std::io::stdout(), "{line}");
}

/// Prints a line to standard error, ignoring a closed pipe.
pub fn print_err(line: &str) {
    let _ = writeln!(std::io::stderr(), "{line}");
}
