//! Tests `cluster scrub` and the background scrub, on local and remote segments.

use std::path::{Path, PathBuf};

use api::TransactionOutcome;
use disk::Disk as _;

use super::*;
use crate::support::cli::run;
use crate::support::health::{wait_for, wait_for_condition, wait_until_healthy};
use crate::support::single_topic::write_transaction;

async fn scrub(broker: &TestBroker, flags: &str, exit_code: i32) -> Value {
    let output = run(broker, format!("cluster scrub -o json {flags}").trim(), "").await;
    assert_eq!(output.status.code(), Some(exit_code), "{output:?}");
    serde_json::from_slice(&output.stdout).unwrap_or_default()
}

async fn run_remedy(broker: &TestBroker, finding: &Value) -> Value {
    let (_, flags) = finding["command"].as_str().unwrap().split_once("--topic").unwrap();
    scrub(broker, &format!("--topic{flags}"), 0).await
}

fn segment_files(disk: &FaultyDisk, dir: &Path) -> Vec<PathBuf> {
    let entries =
        disk.list(dir).unwrap().into_iter().filter(|entry| entry.is_dir || entry.name.ends_with(".log"));
    entries
        .flat_map(|entry| {
            if entry.is_dir { segment_files(disk, &dir.join(entry.name)) } else { vec![dir.join(entry.name)] }
        })
        .collect()
}

fn empty_segments(machine: &BrokerMachine) {
    for path in segment_files(&machine.disk, &machine.config.storage.data_dir.join("groups")) {
        let write = disk::OpenOptions { write: true, ..Default::default() };
        machine.disk.open(&path, write).unwrap().set_len(0).unwrap();
    }
}

fn machine_without_cache() -> BrokerMachine {
    let [mut machine, _] = BrokerMachine::pair();
    machine.config.limits.tail_cache_bytes = 1;
    machine
}

#[tokio::test]
async fn background_scrub_reports_lost_records_and_the_printed_command_skips_them() {
    let (mut machine, store) = (machine_without_cache(), Arc::default());
    machine.config.storage.scrub_interval_ms = Some(1000);
    let broker = machine.start("s3://a", &store).await;
    broker.topic("t", 1).await;
    write_transaction(&broker, 0, &[1, 2], Some(TransactionOutcome::Abort)).await;
    produce(&broker, "lost").await;
    wait_for(&broker, "/api/v1/scrubs?topic=t", |body| body["topics"][0]["verified_ms"].is_i64()).await;
    poll_until(async || rest_values(&broker, "from=earliest").await, |values| values == "lost").await;
    empty_segments(&machine);
    wait_for_condition(&broker, &broker, "records-lost", "offsets 0-3 are lost").await;
    produce(&broker, "kept").await;

    let report = scrub(&broker, "--topic t", 10).await;
    assert_eq!(report["topics"], json!([{ "topic": "t", "verified_ms": null }]));
    assert_eq!(run_remedy(&broker, &report["findings"][0]).await["findings"][0]["state"], "skipped");
    assert_eq!(rest_values(&broker, "from=earliest").await, "kept");
    wait_until_healthy(&broker).await;
    assert_eq!(scrub(&broker, "", 0).await["result"], "intact");
    for (flags, exit_code) in [
        ("--topic other", 3),
        ("--topic t --partition 1", 3),
        ("--topic t --partition 0 --trust-broker 9", 2),
        ("--topic t --skip-lost 0-3", 2),
    ] {
        scrub(&broker, flags, exit_code).await;
    }
    broker.stop().await;

    machine.config.storage.scrub_interval_ms = None;
    let broker = machine.start("s3://a", &store).await;
    wait_for(&broker, "/api/v1/scrubs?topic=t", |body| body["topics"][0]["verified_ms"].is_i64()).await;
}

#[tokio::test]
async fn only_replica_is_repaired_from_remote_storage() {
    let (machine, store) = (machine_without_cache(), Arc::<MemoryStore>::default());
    let broker = machine.start("s3://a", &store).await;
    broker.topic("t", 1).await;
    update(&broker, json!({ "remote_storage_enable": "true", "segment_bytes": "64KiB" })).await;
    let value = "v".repeat(40_000);
    produce(&broker, &value).await;
    produce(&broker, &value).await;
    poll_until(
        async || scrub(&broker, "--remote", 0).await,
        |report| report["brokers"][0]["remote_bytes"] != 0,
    )
    .await;
    let files = segment_files(&machine.disk, &machine.config.storage.data_dir.join("groups"));
    assert!(machine.disk.flip_bit(&files[0], 100, 0));
    let finding = &scrub(&broker, "", 0).await["findings"][0];
    assert!(finding["state"] == "repaired" && finding["copied_bytes"].as_u64() > Some(40_000), "{finding}");
    assert_eq!(rest_values(&broker, "from=earliest").await, format!("{value} {value}"));
}

#[tokio::test]
async fn consumers_continue_after_a_lost_remote_object_is_skipped() {
    let (machine, store) = (machine_without_cache(), Arc::<MemoryStore>::default());
    let broker = machine.start("s3://a", &store).await;
    broker.topic("t", 1).await;
    for value in ["lost", "kept"] {
        produce(&broker, value).await;
    }
    enable(&broker).await;
    wait_for_local_start(&broker, 2).await;
    for name in object_names(&store).await {
        if store.get(name.clone()).await.unwrap().windows(4).any(|bytes| bytes == b"lost") {
            store.remove(name).await.unwrap();
        }
    }
    let report = scrub(&broker, "", 10).await;
    assert_eq!(report["findings"][0]["offsets"], json!([{ "first": 0, "last": 0 }]));
    wait_for_condition(&broker, &broker, "records-lost", "offsets 0-0 are lost").await;
    run_remedy(&broker, &report["findings"][0]).await;
    broker.stop().await;

    let broker = machine.start("s3://a", &store).await;
    wait_until_healthy(&broker).await;
    assert_eq!(rest_values(&broker, "from=earliest").await, "kept");
    assert_eq!(list_offset(&broker, 0, false, 0).await, 1);
    assert_eq!(scrub(&broker, "--remote", 0).await["result"], "intact");
}

#[tokio::test]
async fn corrupt_remote_object_stays_reported_after_a_restart_until_it_is_put_back() {
    let (machine, store) = (machine_without_cache(), Arc::<MemoryStore>::default());
    let broker = machine.start("s3://a", &store).await;
    broker.topic("t", 1).await;
    produce(&broker, "value").await;
    enable(&broker).await;
    wait_for_local_start(&broker, 1).await;
    let name = object_names(&store).await.into_iter().find(|name| name.ends_with("/000000")).unwrap();
    let intact = store.get(name.clone()).await.unwrap();
    store.put(name.clone(), vec![0; intact.len()].into()).await.unwrap();
    scrub(&broker, "--remote", 10).await;
    broker.stop().await;

    let broker = machine.start("s3://a", &store).await;
    wait_for_condition(&broker, &broker, "records-lost", "offsets 0-0 are lost").await;
    store.put(name, intact).await.unwrap();
    scrub(&broker, "", 0).await;
    wait_until_healthy(&broker).await;
}
