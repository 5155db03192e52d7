//! The offsets that a recovery skips cost no time, and do not count as records.

use bytes::{Buf as _, BufMut as _};
use serde_json::{Value, json};

use super::mirror_checks::receive;
use super::mirror_cluster::TestCluster;
use crate::support::cli::{run_json, run_ok};
use crate::support::kafka::{RawKafkaClient, encode_string};
use crate::support::poll_until;
use crate::support::rest::{get, http};
use crate::support::single_topic::rest_values;

const OFFSET_FETCH: i16 = 9;

/// Returns a cluster whose topic `t` has the records `abc` and then two gaps, and the end of its log.
async fn cluster_with_gap() -> (TestCluster, u64) {
    let cluster = TestCluster::start(1).await;
    cluster.0[0].topic("t", 1).await;
    cluster.write("t", "abc").await;
    let mut end = 3;
    for _ in 0..2 {
        run_ok(&cluster.0[0], "partition skip-offsets t").await;
        let partition = async || read(&cluster, "topics/t").await["partitions"][0].clone();
        let has_gap = |found: &Value| {
            found["high_watermark"].as_u64() >= Some(end + (1 << 31)) && found["records"] == 3
        };
        end = poll_until(partition, has_gap).await["high_watermark"].as_u64().unwrap();
    }
    (cluster, end)
}

async fn read(cluster: &TestCluster, path: &str) -> Value {
    get(http(&cluster.0[0]), &format!("/api/v1/{path}")).await.1
}

async fn wait_for(cluster: &TestCluster, path: &str, pointer: &str, expected: u64) {
    poll_until(async || read(cluster, path).await, |found| found.pointer(pointer) == Some(&json!(expected)))
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn gap_is_neither_lag_nor_loss() {
    let (cluster, end) = cluster_with_gap().await;
    let offsets = json!({ "offsets": [{ "topic": "t", "partition": 0, "offset": 3 }] });
    cluster.send("POST groups/g/offsets", offsets).await;
    wait_for(&cluster, "groups/g/lag", "/lag_records", 0).await;

    let mut request = encode_string("g");
    request.put_i32(-1);
    let mut response = RawKafkaClient::connect(&cluster.0[0]).await.call(OFFSET_FETCH, 2, &request).await;
    // The number of topics, the name, the number of partitions and the index.
    response.advance(4 + 3 + 4 + 4);
    assert_eq!(response.get_u64(), end);

    cluster.write("t", "d").await;
    cluster.send("POST groups/g/offsets/reset", json!({ "to": "-2" })).await;
    wait_for(&cluster, "groups/g/lag", "/lag_records", 2).await;
    let metrics = async || cluster.0[0].get("/metrics").await.1;
    poll_until(metrics, |text| text.contains("altair_group_lag_messages{group=\"g\",topic=\"t\"} 2\n")).await;
    run_ok(&cluster.0[0], "topic update t --retention 1s --yes").await;
    wait_for(&cluster, "topics/t", "/partitions/0/log_start_offset", end + 1).await;
    wait_for(&cluster, "groups/g/lag", "/lost_records", 2).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backward_reads_and_mirrors_pass_a_gap() {
    let ((source, _), target) = tokio::join!(cluster_with_gap(), TestCluster::start(1));
    source.write("t", "d").await;
    assert_eq!(rest_values(&source.0[0], "from=-2").await, "c d");
    assert_eq!(rest_values(&source.0[0], "from=-20000").await, "a b c d");
    assert_eq!(run_ok(&source.0[0], "consume t --from -3 --no-follow -o value").await, "b\nc\nd\n");
    let page = read(&source, "topics/t/search?limit=2").await;
    assert_eq!([&page["searched"], &page["remaining"]], [2, 2]);
    target.mirror(&source, &["t"]).await;
    target.expect_values("t", 0, "abcd").await;
    target.wait_for_topic("t", |topic| (topic.local_records, topic.lost_records) == (Some(4), 0)).await;
    tokio::join!(source.stop(), target.stop());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn queue_passes_a_gap_and_is_restored_with_it() {
    let ((source, end), target) = tokio::join!(cluster_with_gap(), TestCluster::start(1));
    source.write("t", "d").await;
    run_ok(&source.0[0], "queue create q --topic t --from earliest").await;
    wait_for(&source, "queues/q", "/lag_records", 4).await;
    let mut leases = Vec::new();
    while leases.len() < 4 {
        let jobs = receive(&source, "q").await;
        assert!(!jobs.is_empty());
        leases.extend(jobs.iter().map(|job| job["lease"].clone()));
    }
    // The first record stays open, so the gap is part of an acknowledged range.
    source.send("POST queues/q/settle", json!({ "done": leases[1..] })).await;
    wait_for(&source, "queues/q", "/lag_records", 1).await;

    let dir = tempfile::tempdir().unwrap();
    // The second run reuses the file with the gap.
    for _ in 0..2 {
        let backup = run_json(&source.0[0], &format!("backup create b --to {}", dir.path().display())).await;
        assert_eq!(backup["topics"][0]["records"], 4);
    }
    run_ok(&target.0[0], &format!("backup restore b --from {}", dir.path().display())).await;
    target.expect_values("t", end, "d").await;
    wait_for(&target, "queues/q", "/lag_records", 1).await;
    tokio::join!(source.stop(), target.stop());
}
