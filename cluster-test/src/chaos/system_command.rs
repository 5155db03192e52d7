//! Runs short-lived system commands.

use std::io::Write as _;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};

/// Runs a command with `input` on its standard input and returns its standard output. If the command fails,
/// the error contains its standard error.
pub(super) fn run(program: &str, args: &[&str], input: &str) -> Result<String> {
    let mut child = Command::new(program)
        .args(args)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .with_context(|| format!("failed to start {program}"))?;
    if let Some(mut pipe) = child.stdin.take() {
        // If the command exits without reading its input, its own error output explains why.
        let _ = pipe.write_all(input.as_bytes());
    }
    let output = child.wait_with_output().with_context(|| format!("failed to wait for {program}"))?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{program} {}: {}", args.join(" "), stderr.trim());
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Checks that the given executables, each paired with its package name, are installed. The error names the
/// first one that is missing.
pub(super) fn check_installed(programs: &[(&str, &str)]) -> Result<(), String> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    // Network tools are in sbin, which is not on every user's PATH.
    let sbin = ["/usr/sbin", "/sbin"].map(std::path::PathBuf::from);
    let dirs: Vec<_> = std::env::split_paths(&path).chain(sbin).collect();
    let installed = |program: &str| dirs.iter().any(|dir| dir.join(program).is_file());
    match programs.iter().find(|(program, _)| !installed(program)) {
        Some((program, package)) => Err(format!("{program} is not installed (package {package})")),
        None => Ok(()),
    }
}
