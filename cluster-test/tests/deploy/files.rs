//! Helpers for reading workspace files and running external tools on them.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use serde_json::Value;

/// Returns the root directory of the workspace.
pub(crate) fn workspace_root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

/// Reads a file whose path is relative to the workspace root.
pub(crate) fn read_file(path: &str) -> String {
    std::fs::read_to_string(workspace_root().join(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// Parses a YAML document.
pub(crate) fn parse_yaml(text: &str) -> Value {
    serde_saphyr::from_str(text).unwrap_or_else(|error| panic!("{error}\n{text}"))
}

/// Returns whether `program` is installed. If it is not, prints a message that the calling test is skipped.
pub(crate) fn is_installed(program: &str, package: &str) -> bool {
    let found =
        Command::new(program).arg("--version").stdout(Stdio::null()).stderr(Stdio::null()).status().is_ok();
    if !found {
        test_support::skip(format!("this test needs {program} ({package})"));
    }
    found
}

/// Runs a command in a directory of the workspace and returns its stdout.
///
/// # Panics
///
/// Panics if the command fails.
pub(crate) fn run_tool(dir: &str, program: &str, args: &[&str]) -> String {
    let output = Command::new(program).args(args).current_dir(workspace_root().join(dir)).output().unwrap();
    let [stdout, stderr] = [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).unwrap());
    assert!(output.status.success(), "{program} {args:?}: {}\n{stdout}\n{stderr}", output.status);
    stdout
}
