//! Counts what a broker reads from its disk to find single records.

use std::sync::Arc;

use disk::faulty::{DiskStats, FaultyDisk};
use serde_json::{Value, json};

use super::job_fixture::{act, column, finish, wait_for_backlog};
use super::rest::{durable_config, post, receive, restart, wait_for};
use crate::support::cli::run_ok;
use crate::support::rest::{get, http};
use crate::support::{TestBroker, start_on};

const BATCHES: usize = 200;
const BATCH_RECORDS: usize = 4;
const VALUE_BYTES: usize = 3_000;
/// One batch, with the margins that a read adds, and the writes of a request.
const MAX_LOOKUP_BYTES: u64 = 40 << 10;

/// Starts a broker, and writes 2.4 MB of such messages to topic `t`.
async fn start_with_messages(message: impl Fn(usize) -> Value) -> (TestBroker, Arc<FaultyDisk>) {
    let disk = Arc::new(FaultyDisk::without_crashes());
    let broker = Box::pin(start_on(durable_config(), disk.clone())).await.unwrap();
    broker.topic("t", 1).await;
    for batch in 0..BATCHES {
        let messages: Vec<_> =
            (0..BATCH_RECORDS).map(|index| message(batch * BATCH_RECORDS + index)).collect();
        post(http(&broker), "messages/batch", json!({"topic": "t", "messages": messages})).await;
    }
    (broker, disk)
}

/// Returns the bytes and the number of reads that `work` causes.
async fn measure(disk: &FaultyDisk, work: impl Future) -> (u64, u64) {
    disk.set_cold_cache(true);
    let DiskStats { transferred_bytes, reads, .. } = disk.stats();
    work.await;
    (disk.stats().transferred_bytes - transferred_bytes, disk.stats().reads - reads)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retry_reads_only_its_batch_and_neighbours_share_a_read() {
    let (broker, disk) = start_with_messages(|_| json!({"value": "x".repeat(VALUE_BYTES)})).await;
    run_ok(&broker, "queue create q --topic t --backoff 20m..1h").await;
    let jobs = receive(http(&broker), "q", BATCHES * BATCH_RECORDS).await;
    post(http(&broker), "queues/q/settle", json!({"failed": column(&jobs, "lease")})).await;
    let broker = restart(broker).await;
    let address = http(&broker);
    wait_for_backlog(address, "q", jobs.len() as u64).await;
    let (bytes, _) = measure(&disk, post(address, "queues/q/receive", json!({}))).await;
    assert!(bytes < MAX_LOOKUP_BYTES, "the first receive read {bytes} bytes");

    let retry = async |offsets: Vec<usize>| {
        let positions: Vec<_> = offsets.iter().map(|offset| format!("t/0@{offset}")).collect();
        act(address, "q", "retry", &positions.iter().map(String::as_str).collect::<Vec<_>>()).await;
        measure(&disk, finish(address, "q", offsets.len())).await
    };
    let (bytes, _) = retry(vec![1, 201, 401, 601]).await;
    assert!(
        (4 * VALUE_BYTES as u64..4 * MAX_LOOKUP_BYTES).contains(&bytes),
        "four retries read {bytes} bytes"
    );
    let (_, reads) = retry((100..200).collect()).await;
    assert!(reads < 25, "25 adjacent batches took {reads} reads");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn listing_reads_only_the_batches_of_its_delayed_records() {
    let last = BATCHES * BATCH_RECORDS - 1;
    let delay = |index| {
        if index == last {
            "30m"
        } else if index % 200 == 0 {
            "1h"
        } else {
            "2h"
        }
    };
    let (broker, disk) = start_with_messages(
        |index| json!({"key": "same", "value": delay(index).repeat(VALUE_BYTES / 2), "delay": delay(index)}),
    )
    .await;
    let broker = restart(broker).await;
    let address = http(&broker);
    // The count includes unread records, so only the last record of their partition shows that all have been read.
    wait_for(address, "schedules?limit=1", |page| {
        page["messages"][0]["value"].as_str().is_some_and(|value| value.starts_with("30m"))
    })
    .await;
    let (bytes, _) = measure(&disk, get(address, "/api/v1/schedules?limit=4")).await;
    assert!(
        (4 * VALUE_BYTES as u64..4 * MAX_LOOKUP_BYTES).contains(&bytes),
        "four records took {bytes} bytes"
    );
}
