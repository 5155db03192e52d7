//! The chaos harness rejects invalid arguments and unsupported environments with a reason and a hint.

use std::process::Output;

use anyhow::{Context, Result, ensure};

use super::runner::{ChaosRunner, format_output};

fn assert_usage_error(output: &Output, fragments: &[&str]) -> Result<()> {
    let printed = format_output(output);
    ensure!(output.status.code() == Some(2), "{printed}");
    for fragment in fragments {
        ensure!(printed.contains(fragment), "{fragment:?} not found in:\n{printed}");
    }
    Ok(())
}

#[test]
fn invalid_arguments_are_rejected() -> Result<()> {
    let runner = ChaosRunner::acquire()?;
    assert_usage_error(&runner.run("--fabric cloud")?, &["fabrics are netns, proxy"])?;
    assert_usage_error(&runner.run("--nodes 4")?, &["3 or 5 brokers"])?;
    assert_usage_error(&runner.run("--faults help")?, &["families are kill,", "power-cut", "bit-flip"])?;
    assert_usage_error(
        &runner.run("--fabric proxy --binary /nowhere/altair")?,
        &["/nowhere/altair is not a file"],
    )
}

/// The test sets `PATH` to an empty directory, so the tools that the `netns` fabric needs are not found.
#[test]
fn unavailable_fabric_is_rejected_and_the_missing_package_is_named() -> Result<()> {
    let runner = ChaosRunner::acquire()?;
    let output =
        runner.command("--fabric netns").env("PATH", runner.dir.path()).output().context("running chaos")?;
    assert_usage_error(&output, &["package util-linux", "--fabric proxy"])
}
