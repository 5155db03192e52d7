//! Tests the records that a queue's filter skips, which are acknowledged lazily.

use serde_json::json;
use tokio::time::Instant;
use wire::pb;

use super::job_fixture::{finish, patch, start_with_topics, wait_for_backlog};
use super::rest::{post, produce, restart};
use super::webhooks::MockWebhookEndpoint;
use crate::support::TestBroker;
use crate::support::rest::{get, http};

async fn last_log_index(broker: &TestBroker) -> u64 {
    let request = pb::DescribePartitionsRequest { topic: "t".into(), ..Default::default() };
    broker.admin().await.describe_partitions(request).await.unwrap().into_inner().replicas[0].last_log_index
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn skipped_records_are_no_backlog_and_need_few_raft_entries() {
    const RECORDS: u64 = 100;
    let (broker, address) = start_with_topics(&["t"]).await;
    let mut endpoint = MockWebhookEndpoint::start(|_| "200 OK").await;
    let spec =
        json!({"name": "s", "topics": ["t"], "url": endpoint.url, "filter": "key = a", "from": "earliest"});
    post(address, "subscriptions", spec).await;
    produce(address, "t", &["a"]).await;
    endpoint.next().await;
    let (start, before) = (Instant::now(), last_log_index(&broker).await);
    for _ in 0..RECORDS {
        produce(address, "t", &["b"]).await;
        wait_for_backlog(address, "s", 0).await;
    }
    let acks = last_log_index(&broker).await - before - RECORDS;
    // A slow machine sees more periodic writes.
    assert!(acks < (10 + start.elapsed().as_secs()).min(RECORDS), "{acks} entries for {RECORDS} records");

    for (offset, expected) in [(0, "acknowledged"), (RECORDS, "does not match the filter")] {
        let (_, trace) =
            get(address, &format!("/api/v1/topics/t/partitions/0/messages/{offset}/trace")).await;
        assert!(trace["steps"].to_string().contains(expected), "{trace}");
    }
    patch(address, "subscriptions/s", json!({"filter": null})).await;
    produce(address, "t", &["end"]).await;
    assert_eq!(endpoint.next().await.body, "end");
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn skipped_records_stay_skipped_after_a_filter_change_and_a_restart() {
    let (broker, address) = start_with_topics(&["t"]).await;
    post(address, "queues", json!({"name": "q", "topics": ["t"], "filter": "key = a"})).await;
    produce(address, "t", &["b", "c"]).await;
    assert_eq!(post(address, "queues/q/receive", json!({"wait": "200ms"})).await["messages"], json!([]));
    wait_for_backlog(address, "q", 0).await;
    patch(address, "queues/q", json!({"filter": null})).await;

    let broker = restart(broker).await;
    produce(http(&broker), "t", &["end"]).await;
    assert_eq!(finish(http(&broker), "q", 1).await, ["end"]);
    broker.stop().await;
}
