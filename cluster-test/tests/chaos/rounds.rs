//! Runs short chaos rounds on each network fabric, and one round that must report data loss.

use anyhow::{Result, ensure};

use super::run::{Turn, line, missing, told};

/// Runs one round with a kill, a pause and a network partition, and checks that it passes.
fn is_clean(fabric: &str) -> Result<()> {
    if missing(fabric) {
        return Ok(());
    }
    let turn = Turn::take()?;
    let faults = "--faults kill,pause,isolate-from-brokers";
    let output = turn.run(&format!("--fabric {fabric} --nodes 3 --rounds 1 --secs 15 --seed 5 {faults}"))?;
    ensure!(output.status.code() == Some(0), "{}", told(&output));
    let line = line(&output)?;
    for key in ["lost", "duplicated", "violations", "broken", "skipped"] {
        ensure!(line[key] == 0, "{key}: {line}");
    }
    for key in ["rounds", "acked", "unavailable_ms_p50", "unavailable_ms_p99", "lone_writes"] {
        ensure!(line[key].as_u64() > Some(0), "{key}: {line}");
    }
    ensure!(line["installed"] == 3, "{line}");
    // The artifacts were saved in the `--keep` directory, and nothing else is left behind.
    let kept = turn.dir.path().join("kept").join(format!("{fabric}-5-round-1"));
    for file in ["history.jsonl", "report.json", "plan.txt", "broker-1.log"] {
        ensure!(kept.join(file).is_file(), "{file} is missing from {}", kept.display());
    }
    let left: Vec<_> = std::fs::read_dir(turn.dir.path())?.flatten().map(|entry| entry.file_name()).collect();
    ensure!(left == ["kept"], "{left:?}");
    Ok(())
}

#[test]
fn a_round_behind_proxies_is_clean() -> Result<()> {
    is_clean("proxy")
}

#[test]
fn a_round_in_namespaces_is_clean() -> Result<()> {
    is_clean("netns")
}

#[test]
fn power_cuts_of_one_disk_and_of_all_lose_nothing_that_was_acked() -> Result<()> {
    let turn = Turn::take()?;
    let faults = "--faults power-cut,power-cut-all";
    let output = turn.run(&format!("--fabric proxy --nodes 3 --rounds 1 --secs 20 --seed 5 {faults}"))?;
    let line = line(&output)?;
    if line["skipped"] == 4 {
        eprintln!("skipped: this machine cannot create disks that simulate power loss");
        return Ok(());
    }
    ensure!(output.status.code() == Some(0) && line["installed"] == 4, "{}", told(&output));
    Ok(())
}

/// The fault rolls all disks back by a few seconds. This loses acknowledged records in a way that the cluster
/// cannot detect, so the history checker must report it.
#[test]
fn acknowledged_records_that_vanish_are_found() -> Result<()> {
    let turn = Turn::take()?;
    let output = turn.run("--fabric proxy --nodes 3 --rounds 1 --secs 5 --seed 3 --faults roll-back")?;
    let (told, line) = (told(&output), line(&output)?);
    ensure!(output.status.code() == Some(1), "{told}");
    ensure!(
        line["lost"].as_u64() > Some(0) && line["violations"].as_u64() >= line["lost"].as_u64(),
        "{line}"
    );
    ensure!(line["broken"] == 0, "{line}");
    for words in ["lost-write", "FAILED", "replay: cargo run", "--seed 3", "--round 1"] {
        ensure!(told.contains(words), "{words:?} not found in:\n{told}");
    }
    Ok(())
}
