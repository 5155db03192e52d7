//! Where a consumer continues whose position is from another topic with the same name.

use std::net::SocketAddr;

use bytes::Buf as _;
use kafka_server::apis::{fetch, metadata};
use wire::ids::TopicId;

use crate::support::cli::{run_at, run_ok_with_stderr};
use crate::support::kafka::{FETCH, METADATA, OFFSET_FOR_LEADER_EPOCH, RawKafkaClient, epoch_end_body};
use crate::support::process::{BrokerProcess, serve_command, spawn_broker};
use crate::support::{TestBroker, poll_until, start};

/// An epoch from before feature level 14, which does not show its topic.
const UNTRANSLATED_EPOCH: i32 = 9;
const OLDER_TOPIC_EPOCH: i32 = 1 << 21;
const NEWER_TOPIC_EPOCH: i32 = i32::MAX;
const UNKNOWN_TOPIC_ID: i16 = 100;
const CREATE: &str = "topic create t -p 1";
const PRODUCE: &str = "produce t a";
const DELETE: &str = "topic delete t --yes";

async fn run_all(broker: &TestBroker, lines: &[&str]) {
    for line in lines {
        run_ok_with_stderr(broker, line).await;
    }
}

/// The end offset of `epoch` in the topic `t`, or -1 after an error.
async fn epoch_end(broker: &TestBroker, epoch: i32) -> i64 {
    request_epoch_end(RawKafkaClient::connect(broker).await, epoch).await
}

async fn request_epoch_end(mut client: RawKafkaClient, epoch: i32) -> i64 {
    let response = client.call(OFFSET_FOR_LEADER_EPOCH, 2, &epoch_end_body("t", epoch)).await;
    response.slice(response.len() - 8..).get_i64()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn recreated_or_restored_topic_is_read_from_its_first_record() {
    let (broker, dir) = (start().await, tempfile::tempdir().unwrap());
    let path = dir.path().join("backup").display().to_string();
    for lines in [
        &[CREATE, PRODUCE, &format!("backup create b --to {path}"), DELETE, CREATE, PRODUCE][..],
        &[DELETE, &format!("backup restore b --from {path}"), PRODUCE],
    ] {
        run_all(&broker, lines).await;
        for epoch in [UNTRANSLATED_EPOCH, OLDER_TOPIC_EPOCH, NEWER_TOPIC_EPOCH] {
            assert_eq!(epoch_end(&broker, epoch).await, 0, "epoch {epoch} after {lines:?}");
        }
    }
}

/// Starts a source with one record, and a target that has copied it.
async fn start_mirror() -> (TestBroker, TestBroker) {
    let (source, target) = (start().await, start().await);
    run_all(&source, &[CREATE, PRODUCE]).await;
    run_ok_with_stderr(
        &target,
        &format!("mirror create m --topic t --from {}", source.node.addresses().grpc),
    )
    .await;
    poll_until(async || epoch_end(&target, OLDER_TOPIC_EPOCH).await, |end| *end == 1).await;
    (source, target)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn position_from_the_source_is_valid_only_up_to_the_copied_records() {
    let (_source, target) = start_mirror().await;
    run_all(&target, &["mirror failover m --yes", PRODUCE]).await;
    for epoch in [OLDER_TOPIC_EPOCH, NEWER_TOPIC_EPOCH] {
        assert_eq!(epoch_end(&target, epoch).await, 1, "epoch {epoch}");
    }
}

/// Like a copy from below feature level 14, the old topic of a failback was not marked when it was created.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn untranslated_position_in_an_unmarked_copy_is_valid_only_up_to_the_copied_records() {
    let (old, new) = start_mirror().await;
    run_all(&new, &["mirror switchover m --yes", "mirror delete m --yes", PRODUCE]).await;
    run_ok_with_stderr(
        &old,
        &format!("mirror create m --topic t --failback --from {}", new.node.addresses().grpc),
    )
    .await;
    poll_until(async || epoch_end(&old, OLDER_TOPIC_EPOCH).await, |end| *end == 2).await;
    for line in ["mirror failover m --yes", "mirror delete m --yes"] {
        run_all(&old, &[line, PRODUCE]).await;
        for epoch in 1..=UNTRANSLATED_EPOCH {
            assert_eq!(epoch_end(&old, epoch).await, 2, "epoch {epoch} after {line}");
        }
    }
}

/// At that level, a failover does not mark the copy either.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn untranslated_position_at_level_14_is_valid_only_up_to_the_copied_records() {
    let (new, dir) = (start().await, tempfile::tempdir().unwrap());
    let (child, _log, started) = spawn_broker(serve_command(dir.path()).env("ALTAIR_FEATURE_LEVEL", "14"));
    let _old = BrokerProcess(child);
    let started: serde_json::Value = serde_json::from_str(&started).unwrap();
    let [grpc, kafka] =
        ["grpc", "kafka"].map(|name| started[name].as_str().unwrap().parse::<SocketAddr>().unwrap());
    let run_on_old = async |lines: &[&str]| {
        for line in lines {
            let output = run_at(grpc, line, "").await;
            assert!(output.status.success(), "{line}: {output:?}");
        }
    };
    let old_epoch_end = async |epoch| request_epoch_end(RawKafkaClient::connect_to(kafka).await, epoch).await;

    run_on_old(&["cluster health --wait --timeout 60s", CREATE, PRODUCE]).await;
    run_ok_with_stderr(&new, &format!("mirror create m --topic t --from {grpc}")).await;
    poll_until(async || epoch_end(&new, OLDER_TOPIC_EPOCH).await, |end| *end == 1).await;
    run_all(&new, &["mirror switchover m --yes", "mirror delete m --yes", PRODUCE]).await;
    run_on_old(&[&format!("mirror create m --topic t --failback --from {}", new.node.addresses().grpc)])
        .await;
    poll_until(async || old_epoch_end(OLDER_TOPIC_EPOCH).await, |end| *end == 2).await;
    run_on_old(&["mirror failover m --yes", PRODUCE]).await;
    for epoch in 1..=UNTRANSLATED_EPOCH {
        assert_eq!(old_epoch_end(epoch).await, 2, "epoch {epoch}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn detached_topic_with_a_similar_name_does_not_invalidate_positions() {
    let (source, target) = start_mirror().await;
    run_ok_with_stderr(&source, "topic create t.eu -p 1").await;
    run_ok_with_stderr(&target, "mirror update m --topic t --topic t.eu").await;
    poll_until(
        async || run_ok_with_stderr(&target, "topic list -o name").await.0,
        |names| names.contains("t.eu"),
    )
    .await;
    run_ok_with_stderr(&target, "mirror update m --topic t").await;
    poll_until(
        async || run_ok_with_stderr(&target, "topic list -o json").await.0,
        |list| list.contains("detached"),
    )
    .await;
    assert_eq!(epoch_end(&target, OLDER_TOPIC_EPOCH).await, 1);
    assert_eq!(epoch_end(&target, UNTRANSLATED_EPOCH).await, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn topic_restored_into_another_cluster_is_read_from_its_first_record() {
    let (source, target, dir) = (start().await, start().await, tempfile::tempdir().unwrap());
    let path = dir.path().join("backup").display().to_string();
    run_all(&source, &[CREATE, PRODUCE, &format!("backup create b --to {path}")]).await;
    run_all(&target, &[&format!("backup restore b --from {path}"), PRODUCE]).await;
    assert_eq!(epoch_end(&target, UNTRANSLATED_EPOCH).await, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn resynchronized_copy_is_read_from_its_first_record() {
    let (source, target) = start_mirror().await;
    run_all(&source, &[DELETE, CREATE, PRODUCE, PRODUCE]).await;
    poll_until(
        async || run_ok_with_stderr(&target, "mirror list -o json").await.0,
        |list| list.contains(r#""stopped""#),
    )
    .await;
    run_ok_with_stderr(&target, "mirror resync m --topic t --yes").await;
    let fetch_last = async || RawKafkaClient::connect(&target).await.fetch("t", 1).await;
    poll_until(fetch_last, |(error, records)| *error == 0 && !records.is_empty()).await;
    assert_eq!(epoch_end(&target, OLDER_TOPIC_EPOCH).await, 0);
}

/// The ID of the broker's only topic.
async fn only_topic_id(client: &mut RawKafkaClient) -> TopicId {
    let described: metadata::Response =
        client.call_flexible(METADATA, 12, &metadata::Request::default()).await;
    TopicId(described.topics[0].topic_id)
}

async fn fetch_error(client: &mut RawKafkaClient, TopicId(topic_id): TopicId) -> i16 {
    let partitions = vec![fetch::FetchRequestPartition::default()];
    let topics = vec![fetch::FetchRequestTopic { topic_id, partitions, ..Default::default() }];
    let response: fetch::Response =
        client.call_flexible(FETCH, 13, &fetch::Request { topics, ..Default::default() }).await;
    response.responses[0].partitions[0].error_code
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_cannot_follow_a_renamed_topic_by_its_id() {
    let broker = start().await;
    let mut client = RawKafkaClient::connect(&broker).await;
    run_ok_with_stderr(&broker, CREATE).await;
    let first = only_topic_id(&mut client).await;
    run_all(&broker, &[DELETE, "topic undelete t"]).await;
    assert_eq!(only_topic_id(&mut client).await, first, "the name is unchanged");
    let mut earlier = vec![first];
    for (from, to) in [("t", "u"), ("u", "t")] {
        run_all(
            &broker,
            &[&format!("topic delete {from} --yes"), &format!("topic undelete {from} --as {to}")],
        )
        .await;
        let current = only_topic_id(&mut client).await;
        poll_until(async || fetch_error(&mut client, current).await, |error| *error == 0).await;
        for id in &earlier {
            assert_eq!(fetch_error(&mut client, *id).await, UNKNOWN_TOPIC_ID);
        }
        earlier.push(current);
    }
}
