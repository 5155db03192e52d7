//! A pending delayed record must not keep delivered and cancelled ones on disk.

use api::{DescribePartitionsRequest, ReplicaDescription, ReplicaRole};
use futures::future::join_all;
use serde_json::{Value, json};
use wire::limits::SCHEDULE_PARTITIONS;
use wire::murmur2::partition_for_key;
use wire::topic_name::SCHEDULE;

use super::mirror_cluster::{TestCluster, context};
use crate::support::cli::run_ok;
use crate::support::poll_until;
use crate::support::rest::{call, get, http};

const LARGE_BYTES: usize = 600_000;

/// Delays a record, and returns its id. All records have one key, so they share a schedule partition.
async fn delay(cluster: &TestCluster, name: &str, bytes: usize, delay: &str) -> String {
    let headers = format!("altair-key: k\r\naltair-delay: {delay}\r\nidempotency-key: {name}\r\n");
    let send = async || {
        call(http(&cluster.0[0]), "POST /api/v1/topics/t/messages", &headers, &name.repeat(bytes)).await
    };
    let body: Value = serde_json::from_str(&poll_until(send, |response| response.0 < 300).await.2).unwrap();
    body["schedule_id"].as_str().unwrap().to_owned()
}

async fn replicas(cluster: &TestCluster) -> Vec<ReplicaDescription> {
    let partitions = vec![partition_for_key(b"k", SCHEDULE_PARTITIONS)];
    let request =
        DescribePartitionsRequest { topic: Some(SCHEDULE.to_owned()), partitions, local_only: false };
    cluster.api().describe_partitions(&context(), request).await.unwrap()
}

/// Waits until every replica stores exactly this many large records.
async fn wait_for_size(cluster: &TestCluster, large_records: u64) {
    let has_size = |replica: &ReplicaDescription| {
        replica.broker_responded && replica.size_bytes / LARGE_BYTES as u64 == large_records
    };
    poll_until(async || replicas(cluster).await, |all| all.len() == 3 && all.iter().all(has_size)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn long_delay_keeps_no_other_records_on_disk() {
    let mut cluster = TestCluster::start(3).await;
    run_ok(&cluster.0[0], "topic create t --partitions 1 --rf 3").await;
    let first = delay(&cluster, "a", 1, "365d").await;
    let large = join_all(["b", "c", "d"].map(|name| delay(&cluster, name, LARGE_BYTES, "365d"))).await;
    let cancelled = delay(&cluster, "e", LARGE_BYTES, "365d").await;
    let last = delay(&cluster, "f", 1, "366d").await;
    cluster.send(&format!("DELETE schedules/{cancelled}"), json!({})).await;
    wait_for_size(&cluster, 3).await;
    // The second round has the same target as the first.
    for id in large {
        cluster.send(&format!("DELETE schedules/{id}"), json!({})).await;
    }
    wait_for_size(&cluster, 0).await;
    run_ok(&cluster.0[0], "cluster scrub").await;

    let leader =
        async || replicas(&cluster).await.into_iter().find(|replica| replica.role == ReplicaRole::Leader);
    let leader = poll_until(leader, Option::is_some).await.unwrap();
    cluster.0.remove(leader.broker.0 as usize - 1).stop().await;
    assert_eq!(delay(&cluster, "e", LARGE_BYTES, "365d").await, cancelled, "a retry is still recognized");
    delay(&cluster, "g", 1, "1ms").await;
    let get = async |path: &str| get(http(&cluster.0[0]), &format!("/api/v1/{path}")).await.1;
    poll_until(
        async || get("schedules").await,
        |page| {
            page["waiting"] == 2 && page["messages"][0]["id"] == first && page["messages"][1]["id"] == last
        },
    )
    .await;
    let page = poll_until(
        async || get("topics/t/messages?from=earliest").await,
        |page| page["messages"][0].is_object(),
    )
    .await;
    assert!(page["messages"][0]["value"] == "g" && page["messages"][1].is_null());
    cluster.stop().await;
}
