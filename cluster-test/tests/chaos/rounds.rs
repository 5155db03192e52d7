//! Runs short chaos rounds on each network fabric, and one round that must report data loss.

use anyhow::{Result, ensure};

use super::runner::{ChaosRunner, format_output, is_fabric_unavailable, json_summary};

/// Runs one round with a kill, a pause and a network partition, and checks that it passes.
fn assert_round_passes(fabric: &str) -> Result<()> {
    if is_fabric_unavailable(fabric) {
        return Ok(());
    }
    let runner = ChaosRunner::acquire()?;
    let faults = "--faults kill,pause,isolate-from-brokers";
    let output =
        runner.run(&format!("--fabric {fabric} --nodes 3 --rounds 1 --secs 15 --seed 5 {faults}"))?;
    ensure!(output.status.code() == Some(0), "{}", format_output(&output));
    let summary = json_summary(&output)?;
    for key in ["lost", "duplicated", "violations", "broken", "skipped"] {
        ensure!(summary[key] == 0, "{key}: {summary}");
    }
    for key in ["rounds", "acked", "unavailable_ms_p50", "unavailable_ms_p99", "lone_writes"] {
        ensure!(summary[key].as_u64() > Some(0), "{key}: {summary}");
    }
    ensure!(summary["installed"] == 3, "{summary}");
    // The artifacts were saved in the `--keep` directory, and nothing else is left behind.
    let artifacts = runner.dir.path().join("kept").join(format!("{fabric}-5-round-1"));
    for file in ["history.jsonl", "report.json", "plan.txt", "broker-1.log"] {
        ensure!(artifacts.join(file).is_file(), "{file} is missing from {}", artifacts.display());
    }
    let leftovers: Vec<_> =
        std::fs::read_dir(runner.dir.path())?.flatten().map(|entry| entry.file_name()).collect();
    ensure!(leftovers == ["kept"], "{leftovers:?}");
    Ok(())
}

#[test]
fn round_passes_on_the_proxy_fabric() -> Result<()> {
    assert_round_passes("proxy")
}

#[test]
fn round_passes_on_the_netns_fabric() -> Result<()> {
    assert_round_passes("netns")
}

#[test]
fn power_loss_on_one_or_all_disks_loses_no_acked_record() -> Result<()> {
    assert_disk_image_faults_pass("--faults power-cut,power-cut-all --secs 10", 2)
}

#[test]
fn power_loss_on_encrypted_disks_loses_no_acked_record() -> Result<()> {
    assert_disk_image_faults_pass("--faults power-cut,power-cut-all --secs 10 --encryption", 2)
}

#[test]
fn broker_reports_its_frozen_file_system() -> Result<()> {
    assert_disk_image_faults_pass("--faults frozen-disk --secs 5", 1)
}

fn assert_disk_image_faults_pass(options: &str, faults: u64) -> Result<()> {
    let runner = ChaosRunner::acquire()?;

    let output = runner.run(&format!("--fabric proxy --nodes 3 --rounds 1 --seed 5 {options}"))?;
    let summary = json_summary(&output)?;
    if summary["skipped"] == faults {
        test_support::skip("this machine cannot create disk images");
        return Ok(());
    }
    ensure!(output.status.code() == Some(0) && summary["installed"] == faults, "{}", format_output(&output));
    Ok(())
}

/// The fault rolls all disks back by a few seconds. This loses acknowledged records in a way that the cluster
/// cannot detect, so the history checker must report it.
#[test]
fn loss_of_acknowledged_records_is_detected() -> Result<()> {
    let runner = ChaosRunner::acquire()?;
    let output = runner.run("--fabric proxy --nodes 3 --rounds 1 --secs 5 --seed 3 --faults roll-back")?;
    let (printed, summary) = (format_output(&output), json_summary(&output)?);
    ensure!(output.status.code() == Some(1), "{printed}");
    ensure!(
        summary["lost"].as_u64() > Some(0) && summary["violations"].as_u64() >= summary["lost"].as_u64(),
        "{summary}"
    );
    ensure!(summary["broken"] == 0, "{summary}");
    for fragment in ["lost-write", "FAILED", "replay: cargo run", "--seed 3", "--round 1"] {
        ensure!(printed.contains(fragment), "{fragment:?} not found in:\n{printed}");
    }
    Ok(())
}
