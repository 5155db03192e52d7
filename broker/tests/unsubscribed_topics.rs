//! Tests the offsets and the lag of a running group in topics that it does not consume.

use api::{FetchOffsetsRequest, RequestContext};
use serde_json::json;
use tokio::time::Instant;
use wire::ids::{PartitionIndex, TopicPartition};
use wire::pb;
use wire::pb::groups_client::GroupsClient;

use crate::support::cli::{run_err, run_json, run_ok};
use crate::support::{TEST_TIMEOUT, TestBroker, poll_until, start};

async fn join(broker: &TestBroker) {
    let request = pb::JoinGroupRequest {
        group_id: "g".into(),
        client_id: "test".into(),
        topics: vec!["orders".into()],
        patterns: vec!["pay.>".into()],
        session_timeout_ms: 120_000,
        ..Default::default()
    };
    GroupsClient::new(broker.channel().await).join_group(request).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_topic_has_a_start_offset_only_if_the_group_consumes_it() {
    let broker = start().await;
    join(&broker).await;
    for (topic, expected) in [("orders", Some(0)), ("pay.eu", Some(0)), ("clicks", None)] {
        broker.topic(topic, 1).await;
        let partitions = vec![TopicPartition { topic: topic.into(), partition: PartitionIndex(0) }];
        let request = FetchOffsetsRequest {
            group: "g".into(),
            partitions,
            for_kafka_client: true,
            ..Default::default()
        };
        let context = RequestContext::anonymous("test", Instant::now() + TEST_TIMEOUT);
        let found = broker.node.api().groups.fetch_offsets(&context, request).await.unwrap().remove(0);
        assert_eq!(found.result.unwrap().map(|committed| committed.offset.0), expected, "{topic}");
    }
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn explain_names_a_dropped_topic_and_only_its_offsets_can_be_deleted() {
    let broker = start().await;
    for topic in ["orders", "pay.eu", "clicks"] {
        broker.topic(topic, 1).await;
    }
    run_ok(&broker, "group seek g --topic orders,pay.eu,clicks --to earliest --yes").await;
    run_ok(&broker, "produce clicks one").await;
    // Lost records are reported at once, unlike lag.
    let context = RequestContext::anonymous("test", Instant::now() + TEST_TIMEOUT);
    let clicks = TopicPartition { topic: "clicks".into(), partition: PartitionIndex(0) };
    broker.node.api().records.delete_records(&context, clicks, None).await.unwrap();
    join(&broker).await;
    let delete = "group delete-offsets g --topic clicks";
    poll_until(async || broker.get("/api/v1/explain/group/g").await.1, |body| body.contains(delete)).await;

    for (suffix, expected) in [
        ("", "confirmation required"),
        (",orders --dry-run", "still consumes topic orders"),
        (",pay.eu --yes", "still consumes topic pay.eu"),
        (",typo --yes", "no offsets in topic typo"),
    ] {
        let (code, error) = run_err(&broker, &format!("{delete}{suffix}")).await;
        assert!(code != 0 && error.contains(expected), "{suffix}: {error}");
    }
    for (flag, remaining) in
        [("--dry-run", json!(["clicks", "orders", "pay.eu"])), ("--yes", json!(["orders", "pay.eu"]))]
    {
        let deleted = run_json(&broker, &format!("{delete} {flag}")).await;
        assert_eq!(deleted["partitions"][0]["committed_offset"], 0);
        assert_eq!(run_json(&broker, "group list").await["groups"][0]["topics"], remaining);
    }
    broker.stop().await;
}
