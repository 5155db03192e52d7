//! Tests a single broker whose disk fills up or fails.

use std::sync::Arc;
use std::time::Duration;

use disk::faulty::FaultyDisk;
use disk::{Disk as _, OpenOptions};
use wire::pb;

use crate::support::poll_until;
use crate::support::{TEST_TIMEOUT, TestBroker, config, record, start_on};

async fn produce(broker: &TestBroker, value: &str) -> pb::ProduceResult {
    let item = pb::PartitionProduce {
        topic: "t".into(),
        partition: Some(0),
        records: vec![record("k", value)],
        ..Default::default()
    };
    let request = pb::ProduceRequest { partitions: vec![item], timeout_ms: 5_000, ..Default::default() };
    broker
        .broker()
        .await
        .produce(request)
        .await
        .expect("should get a response")
        .into_inner()
        .results
        .remove(0)
}

async fn fetch_count(broker: &TestBroker) -> usize {
    let item = pb::PartitionFetch { topic: "t".into(), ..Default::default() };
    let request = pb::FetchRequest { partitions: vec![item], plain: true, ..Default::default() };
    let fetched = broker
        .broker()
        .await
        .fetch(request)
        .await
        .expect("should get a response")
        .into_inner()
        .partitions
        .remove(0);
    assert_eq!(fetched.error, None);
    fetched.records.len()
}

/// Produces until the result has the given error name (empty means success). Returns the number of records
/// stored along the way.
async fn produce_until(broker: &TestBroker, error_name: &str) -> usize {
    let deadline = tokio::time::Instant::now() + TEST_TIMEOUT;
    let mut stored = 0;
    loop {
        let result = produce(broker, "v").await;
        let error = result.error.map(|error| error.name).unwrap_or_default();
        stored += usize::from(error.is_empty());
        if error == error_name {
            return stored;
        }
        assert!(tokio::time::Instant::now() < deadline, "timed out; last error: {error:?}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn full_disk_rejects_writes_serves_reads_and_recovers_when_space_is_freed() {
    let disk = FaultyDisk::without_crashes();
    disk.set_capacity(100 << 30);
    let broker = start_on(config(), Arc::new(disk.clone())).await.expect("broker should start");
    broker.topic("t", 1).await;
    let mut stored = produce_until(&broker, "").await;
    // Leaves 2.5% free. On a disk this small, the lower of the two free-space watermarks is 5%.
    disk.set_capacity(disk.bytes_used() + disk.bytes_used() / 40);
    stored += produce_until(&broker, "storage_full").await;
    assert_eq!(fetch_count(&broker).await, stored);
    assert_eq!(broker.get("/health").await.0, 503);
    let status = broker
        .admin()
        .await
        .cluster_status(pb::ClusterStatusRequest {})
        .await
        .expect("status should be available");
    let status = status.into_inner();
    assert_eq!(status.verdict, "unhealthy");
    assert!(
        status.reasons.iter().any(|reason| reason.starts_with("broker 1 is rejecting writes")),
        "{status:?}"
    );
    assert_eq!(broker.get("/health/live").await.0, 200);
    disk.set_capacity(100 << 30);
    stored += produce_until(&broker, "").await;
    assert_eq!(fetch_count(&broker).await, stored);
    assert_eq!(broker.fatal.reason(), None);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_fsync_stops_broker_without_acknowledging_writes() {
    let disk = FaultyDisk::new(7);
    let broker = start_on(config(), Arc::new(disk.clone())).await.expect("broker should start");
    broker.topic("t", 1).await;
    assert_eq!(produce(&broker, "before").await.error, None);
    // Wait until the WAL file pool is full. Otherwise the next fsync may be for a spare WAL file, which is
    // empty and would just be discarded.
    let deadline = tokio::time::Instant::now() + TEST_TIMEOUT;
    while !broker.get("/metrics").await.1.lines().any(|line| line == "altair_wal_pool_files 2") {
        assert!(tokio::time::Instant::now() < deadline, "timed out waiting for the spare WAL files");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    disk.fail_sync(1);
    let result =
        tokio::time::timeout(TEST_TIMEOUT, produce(&broker, "after")).await.expect("should get a response");
    assert!(result.error.is_some(), "no write may be acknowledged after a failed fsync");
    let reason =
        tokio::time::timeout(TEST_TIMEOUT, broker.fatal.stopped()).await.expect("broker should stop");
    assert!(!reason.is_empty());
    broker.node.kill();
}

/// This binary starts hundreds of brokers, so their memory must be freed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stopped_or_killed_broker_releases_its_disk() {
    for is_killed in [false, true] {
        let broker = crate::support::start().await;
        broker.topic("orders", 2).await;
        let disk = Arc::downgrade(&broker.disk);
        if is_killed {
            drop(broker.disk);
            broker.node.kill();
        } else {
            broker.stop().await;
        }
        let deadline = tokio::time::Instant::now() + TEST_TIMEOUT;
        while disk.strong_count() > 0 {
            assert!(tokio::time::Instant::now() < deadline, "the disk is still in use; killed: {is_killed}");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reports_name_the_quarantine_that_fills_a_disk() {
    let (disk, config) = (FaultyDisk::without_crashes(), config());
    let entry = config.storage.data_dir.join("lost+quarantine/old-copy");
    let broker = start_on(config, Arc::new(disk.clone())).await.unwrap();
    disk.create_dir_all(&entry).unwrap();
    let options = OpenOptions { create: true, write: true, ..OpenOptions::default() };
    disk.open(&entry.join("file"), options).unwrap().zero_range(0, 2 * disk.bytes_used()).unwrap();
    disk.set_capacity(disk.bytes_used());
    let names_quarantine = |text: &String| {
        text.contains("lost+quarantine") && text.contains("largest disk usage: quarantined data")
    };
    poll_until(async || broker.get("/api/v1/explain/broker/1").await.1, names_quarantine).await;
}
