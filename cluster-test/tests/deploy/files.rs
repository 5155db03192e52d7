//! Files of the workspace, and the tools that read them.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use serde_json::Value;

/// Root of the workspace.
pub(crate) fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

/// Text of a file.
pub(crate) fn text(path: &str) -> String {
    std::fs::read_to_string(root().join(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// A document in YAML.
pub(crate) fn yaml(text: &str) -> Value {
    serde_saphyr::from_str(text).unwrap_or_else(|error| panic!("{error}\n{text}"))
}

/// Whether a program is there. If not, the test that asks is skipped, and says so.
#[expect(clippy::print_stderr, reason = "a skipped test prints the reason")]
pub(crate) fn installed(program: &str, package: &str) -> bool {
    let found =
        Command::new(program).arg("--version").stdout(Stdio::null()).stderr(Stdio::null()).status().is_ok();
    if !found {
        eprintln!("skipped: this test needs {program} ({package})");
    }
    found
}

/// Runs a command in a folder of the workspace and returns what it prints.
///
/// # Panics
/// If it fails.
pub(crate) fn output(folder: &str, program: &str, args: &[&str]) -> String {
    let output = Command::new(program).args(args).current_dir(root().join(folder)).output().unwrap();
    let [said, errors] = [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).unwrap());
    assert!(output.status.success(), "{program} {args:?}: {}\n{said}\n{errors}", output.status);
    said
}
