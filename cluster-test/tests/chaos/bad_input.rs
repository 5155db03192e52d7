//! The chaos harness rejects invalid arguments and unsupported environments with a reason and a hint.

use std::process::Output;

use anyhow::{Context, Result, ensure};

use super::run::{Turn, told};

fn refused(output: &Output, words: &[&str]) -> Result<()> {
    let told = told(output);
    ensure!(output.status.code() == Some(2), "{told}");
    for words in words {
        ensure!(told.contains(words), "{words:?} not found in:\n{told}");
    }
    Ok(())
}

#[test]
fn arguments_that_make_no_sense_are_refused() -> Result<()> {
    let turn = Turn::take()?;
    refused(&turn.run("--fabric cloud")?, &["fabrics are netns, proxy"])?;
    refused(&turn.run("--nodes 4")?, &["3 or 5 brokers"])?;
    refused(&turn.run("--faults help")?, &["families are kill,", "power-cut", "bit-flip"])?;
    refused(&turn.run("--fabric proxy --binary /nowhere/altair")?, &["/nowhere/altair is not a file"])
}

/// The test sets `PATH` to an empty directory, so the tools that the `netns` fabric needs are not found.
#[test]
fn a_fabric_that_this_machine_cannot_make_is_refused_with_what_it_needs() -> Result<()> {
    let turn = Turn::take()?;
    let output =
        turn.command("--fabric netns").env("PATH", turn.dir.path()).output().context("running chaos")?;
    refused(&output, &["package util-linux", "--fabric proxy"])
}
