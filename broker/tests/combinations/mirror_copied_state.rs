//! The state that a mirror copies with the records, and the items that it cannot copy.

use api::{ConsumerHeartbeatRequest, CopiedChunk, MirrorTopicHealth, SourceKind, TransactionOutcome};
use bytes::Bytes;
use futures::future::join;
use serde_json::{Value, json};
use wire::error_code::ErrorCode;
use wire::ids::{GroupId, LeaderEpoch, MemberId, Offset, PartitionIndex, TopicIdPartition};
use wire::record::{BATCH_HEADER_LEN, Compression, seal, stamp};

use super::mirror_checks::{commit, committed_offset, receive, register_schema, two_clusters};
use super::mirror_cluster::{TestCluster, context, mirror_request};
use crate::rest::{next_frame, open_socket};
use crate::support::transaction::open_offset_transaction;
use crate::support::{kafka, poll_until, rest};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn topic_stops_if_kafka_compacted_it_during_a_pause() {
    let topics = ["table", "uncompacted"];
    let (source, target) = two_clusters(&topics).await;
    for topic in topics {
        source
            .send(&format!("PATCH topics/{topic}"), json!({ "config": { "cleanup_policy": "compact" } }))
            .await;
        source.write(topic, "ab").await;
    }
    let mut request = mirror_request(&source.0[0], &topics);
    request.spec.source.kind = SourceKind::Kafka;
    request.spec.source.addresses = vec![source.0[0].node.address_of("kafka").unwrap().to_string()];
    target.create_mirror(request).await.unwrap();
    join(target.expect_values("table", 0, "ab"), target.expect_values("uncompacted", 0, "ab")).await;
    target.pause(&source, "uncompacted").await;

    source.send("PATCH topics/table", json!({ "config": { "delete_retention_ms": "0" } })).await;
    assert!(source.try_write("table", "a", None).await.0 < 300);
    source.write("table", "c").await;
    let compact = async || {
        source.api().compact_topic(&context(), "table".to_owned(), Vec::new()).await.unwrap();
        source.records("table", 0, 0).await.map(|records| records.len())
    };
    poll_until(compact, |count| *count == Some(2)).await;
    source.send("PATCH topics/table", json!({ "config": { "delete_retention_ms": "1d" } })).await;
    source.send("PATCH topics/uncompacted", json!({ "config": { "max_compaction_lag_ms": "9d" } })).await;
    target.resume().await;
    target.expect_stopped("table", "tombstones").await;
    target.expect_values("uncompacted", 0, "abp").await;
    // The other topic continues, and also receives changes to the settings that are stored in labels.
    let images = target.api().mirrors.watch();
    let labels = async || images.borrow().topic("uncompacted").unwrap().attributes.labels.clone();
    poll_until(labels, |labels| labels.contains_key("kafka/max.compaction.lag.ms")).await;
    join(source.stop(), target.stop()).await;
}

/// Builds a zstd batch of run-length blocks (RFC 8878), because the builder avoids high compression ratios.
fn padded_batch(offset: u64, value_bytes: usize) -> Bytes {
    let mut batch = kafka::batch(&[&" ".repeat(value_bytes)], Compression::None);
    let records = batch.split_off(BATCH_HEADER_LEN);
    batch.extend([0x28, 0xb5, 0x2f, 0xfd, 0, 0x38]);
    for run in records.chunk_by(|a, b| a == b).flat_map(|run| run.chunks(1 << 16)) {
        batch.extend_from_slice(&((run.len() << 3) | 2).to_le_bytes()[..3]);
        batch.push(run[0]);
    }
    batch.extend([1, 0, 0]);
    let length = u32::try_from(batch.len() - 12).unwrap();
    batch[8..12].copy_from_slice(&length.to_be_bytes());
    batch[22] |= 4;
    stamp(&mut batch, Offset(offset), LeaderEpoch(0));
    seal(&mut batch);
    batch.into()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn highly_compressed_batch_is_readable_or_rejected() {
    let (source, target) = two_clusters(&["padded"]).await;
    source.write("padded", "a").await;
    target.mirror(&source, &["padded"]).await;
    target.expect_values("padded", 0, "a").await;
    source.stop().await;
    let topic = target.api().mirrors.watch().borrow().topic("padded").unwrap().id;
    let sizes = [10, 2_000_000, 20, 12 << 20];
    let batches = (1..).zip(sizes).map(|(offset, size)| padded_batch(offset, size)).collect();
    let chunk = CopiedChunk { offset: Offset(1), batches, next_offset: Offset(5), log_start: Offset(0) };
    let partition = TopicIdPartition { topic, partition: PartitionIndex(0) };
    let error = target.api().mirrors.append_copy(partition, chunk, context().deadline).await.unwrap_err();
    assert!(error.code == ErrorCode::CorruptBatch && error.message.contains("offset 4"), "{error}");
    let records = target.records("padded", 0, 1).await.unwrap();
    assert_eq!(records.into_iter().map(|record| record.value.unwrap().len()).collect::<Vec<_>>(), sizes[..3]);
    target.stop().await;
}

async fn call_registry(cluster: &TestCluster, request_line: &str, body: Value) -> Value {
    let (status, response) = rest::send(rest::http(&cluster.0[0]), request_line, body).await;
    assert_eq!(status, 200, "{request_line}: {response}");
    response
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn schema_conflict_holds_back_only_its_records_and_can_be_resolved() {
    let (source, target) = two_clusters(&["plain", "typed"]).await;
    register_schema(&source, "x", "int").await;
    let mut request = mirror_request(&source.0[0], &["plain", "typed"]);
    request.spec.schemas = true;
    call_registry(&target, "PUT /mode", json!({ "mode": "READONLY" })).await;
    assert!(target.create_mirror(request.clone()).await.unwrap_err().message.contains("read-only"));
    call_registry(&target, "PUT /mode", json!({ "mode": "READWRITE" })).await;
    target.create_mirror(request).await.unwrap();
    source.write("plain", "a").await;
    target.expect_values("plain", 0, "a").await;

    let delete_subject = async |cluster: &TestCluster| {
        call_registry(cluster, "DELETE /subjects/x", json!({})).await;
        call_registry(cluster, "DELETE /subjects/x?permanent=true", json!({})).await;
    };
    target.pause(&source, "plain").await;
    delete_subject(&source).await;
    call_registry(&source, "PUT /mode/x", json!({ "mode": "IMPORT" })).await;
    call_registry(
        &source,
        "POST /subjects/x/versions",
        json!({ "schema": "\"long\"", "id": 50, "version": 1 }),
    )
    .await;
    assert_eq!(register_schema(&source, "y", "string").await.1["id"], 51);
    let values = ["\0\0\0\0\x33\0", "\0\0\0\0\x32\0"];
    for value in values {
        assert!(source.try_write("typed", "k", Some(value)).await.0 < 300);
    }
    target.resume().await;
    target.expect_values("plain", 0, "ap").await;
    let held = target.wait_for_topic("typed", |topic| topic.reason.contains("schema ID 50")).await;
    assert_eq!(held.state, MirrorTopicHealth::Unreachable);
    target.expect_values("typed", 0, values[0]).await;
    assert!(target.try_switchover(false).await.unwrap_err().to_string().contains("schema ID 50"));

    target.send("PATCH mirrors/m", json!({ "schemas": false })).await;
    delete_subject(&target).await;
    target.send("PATCH mirrors/m", json!({ "schemas": true })).await;
    target.switchover().await;
    target.expect_values("typed", 0, &values.concat()).await;
    assert_eq!(rest::get(rest::http(&target.0[0]), "/subjects/x/versions/1").await.1["id"], 50);
    join(source.stop(), target.stop()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nonconforming_schemas_are_copied_with_their_records() {
    let (source, target) = two_clusters(&["typed"]).await;
    call_registry(&source, "PUT /mode", json!({ "mode": "IMPORT" })).await;
    for (id, format, text) in [
        (7, "AVRO", r#"{"type":"record","name":"my-shop.R","fields":[]}"#),
        (8, "PROTOBUF", "syntax = 'proto3'; enum A { X = 0; } enum B { X = 0; } message M {}"),
    ] {
        let body = json!({ "id": id, "version": 1, "schemaType": format, "schema": text });
        call_registry(&source, &format!("POST /subjects/{format}/versions"), body).await;
    }
    let values = ["\0\0\0\0\x07", "\0\0\0\0\x08\0"];
    for value in values {
        assert!(source.try_write("typed", "k", Some(value)).await.0 < 300);
    }
    let mut request = mirror_request(&source.0[0], &["typed"]);
    request.spec.schemas = true;
    target.create_mirror(request).await.unwrap();
    target.expect_values("typed", 0, &values.concat()).await;
    for path in ["/subjects/AVRO/versions/1", "/subjects/PROTOBUF/versions/1"] {
        let original = rest::get(rest::http(&source.0[0]), path).await.1;
        assert_eq!(rest::get(rest::http(&target.0[0]), path).await, (200, original));
    }
    join(source.stop(), target.stop()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn groups_follow_the_source_unless_they_are_excluded() {
    let (source, target) = two_clusters(&["orders", "unread"]).await;
    join(source.write("orders", "abc"), source.write("unread", "a")).await;
    join(commit(&source, "billing", "orders", 0), commit(&source, "taken", "orders", 1)).await;
    source.send("POST queues", json!({ "name": "work", "topics": ["orders"] })).await;
    target.0[0].topic("other", 1).await;
    for name in ["taken", "work"] {
        target.send("POST queues", json!({ "name": name, "topics": ["other"] })).await;
    }
    target.mirror(&source, &["orders", "unread"]).await;
    join(target.expect_values("orders", 0, "abc"), target.expect_values("unread", 0, "a")).await;
    let offsets = async || ["orders", "unread"].map(|topic| committed_offset(&target, "billing", topic));
    poll_until(&offsets, |offsets| *offsets == [Some(0), None]).await;
    join(commit(&target, "billing", "orders", 3), commit(&target, "billing", "unread", 1)).await;
    poll_until(&offsets, |offsets| *offsets == [Some(0), None]).await;

    assert!(target.try_switchover(false).await.unwrap_err().to_string().contains("exclude the group"));
    target.send("PATCH mirrors/m", json!({ "exclude_groups": ["billing", "taken", "work"] })).await;
    let mirror = target.send("PATCH mirrors/m", json!({ "include_groups": ["billing"] })).await;
    assert_eq!(mirror["excluded_groups"], json!(["taken", "work"]));
    let producer = open_offset_transaction(source.api(), &context(), "billing", "unread").await;
    target.switchover().await;
    let ended = source
        .api()
        .transactions
        .end_transaction(&context(), producer, TransactionOutcome::Commit, false)
        .await;
    assert!(ended.is_err(), "the target would lack the offsets of this transaction");
    join(source.stop(), target.stop()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn queues_keep_their_retries_on_every_leader() {
    let (source, target) = join(TestCluster::start(2), TestCluster::start(2)).await;
    source.send("POST topics", json!({ "name": "jobs", "partitions": 2 })).await;
    source.send("POST queues", json!({ "name": "work", "topics": ["jobs"], "lease": "1h" })).await;
    for partition in [0, 0, 1, 1] {
        source.send("POST messages", json!({ "topic": "jobs", "partition": partition, "value": "v" })).await;
    }
    let receive_all = async |cluster: &TestCluster, count: usize| {
        let mut records = Vec::new();
        let receive_more = async || {
            records.extend(receive(cluster, "work").await);
            records.clone()
        };
        poll_until(receive_more, |records| records.len() >= count).await
    };
    for record in receive_all(&source, 4).await {
        let after = if record["offset"] == 0 { "1h" } else { "1ms" };
        source.send("POST queues/work/settle", json!({ "release": [record["lease"]], "after": after })).await;
    }
    target.mirror(&source, &["jobs"]).await;
    target.switchover().await;
    for record in receive_all(&target, 2).await {
        assert_eq!((&record["offset"], &record["attempt"]), (&json!(1), &json!(2)));
    }
    join(source.stop(), target.stop()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn expired_records_and_webhook_ids_survive_a_switchover() {
    let (source, target) = two_clusters(&["jobs", "dead"]).await;
    source
        .send(
            "POST queues",
            json!({ "name": "work", "topics": ["jobs"], "ttl": "1s", "dead_letters": "dead" }),
        )
        .await;
    let url = format!("http://{}/", rest::start_endpoint().await);
    source.send("POST subscriptions", json!({ "name": "hook", "topics": ["jobs"], "url": url })).await;
    source.write("jobs", "a").await;
    let progress = async || source.api().queues.queue_progress(&context(), "work".to_owned()).await;
    poll_until(progress, |progress| progress.as_ref().is_ok_and(|all| all[0].unfinished.expired_end == 1))
        .await
        .unwrap();
    let webhook_id_prefix = async |cluster: &TestCluster| {
        let read = async || {
            cluster.send("GET subscriptions/hook", json!({})).await["endpoint"]["attempts"][0].clone()
        };
        let attempt = poll_until(read, |attempt| attempt["webhook_id"].is_string()).await;
        attempt["webhook_id"].as_str().unwrap().split_once("-jobs-").unwrap().0.to_owned()
    };
    let original = webhook_id_prefix(&source).await;

    target.mirror(&source, &["jobs", "dead"]).await;
    target.switchover().await;
    // Only the source's expiry can apply with this TTL.
    target.send("PATCH queues/work", json!({ "ttl": "1h" })).await;
    target.write("jobs", "b").await;
    assert_eq!(receive(&target, "work").await[0]["offset"], 1);
    target.expect_values("dead", 0, "a").await;
    assert!(target.status().await.warnings.concat().contains("hook is still paused"));
    target.send("POST subscriptions/hook/resume", json!({})).await;
    assert_eq!(webhook_id_prefix(&target).await, original);
    join(source.stop(), target.stop()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn patterns_and_regular_expressions_skip_a_detached_topic() {
    let (source, target) = two_clusters(&["shop.old", "shop.new"]).await;
    source.write("shop.old", "a").await;
    target.mirror(&source, &["shop.*"]).await;
    target.expect_values("shop.old", 0, "a").await;
    target.send("PATCH mirrors/m", json!({ "topics": ["shop.new"] })).await;
    target.send("POST queues", json!({ "name": "work", "topics": ["shop.*"] })).await;
    let trace = target.send("GET topics/shop.old/partitions/0/messages/0/trace", json!({})).await;
    assert_eq!(trace["steps"].as_array().unwrap().len(), 1, "{trace}");
    let seek = json!({ "to": "earliest", "topic": "shop.old" });
    let (_, problem) = target.try_send("POST queues/work/seek", seek).await;
    assert!(problem.to_string().contains("does not read topic"), "{problem}");

    source.write("shop.new", "b").await;
    target.expect_values("shop.new", 0, "b").await;
    let mut socket = open_socket(rest::http(&target.0[0]), "pattern=shop.*&from=earliest").await;
    let (mut topics, mut is_caught_up) = (Vec::<Value>::new(), false);
    while topics.is_empty() || !is_caught_up {
        let frame = next_frame(&mut socket).await;
        topics.extend(frame.pointer("/message/topic").cloned());
        is_caught_up |= frame["caught_up"] == true;
    }
    assert_eq!(topics, ["shop.new"]);
    drop(socket);

    target.0[0].topic("local.old", 1).await;
    let member = "0190b5a0-0000-7000-8000-000000000001";
    let request = ConsumerHeartbeatRequest {
        group: "g".into(),
        member: member.into(),
        regex: Some(".*old".into()),
        ..Default::default()
    };
    target.api().groups.consumer_group_heartbeat(&context(), request).await.unwrap();
    let (image, group) = (target.api().mirrors.watch().borrow().clone(), GroupId("g".into()));
    let (entry, joined) = image.consumer_groups.member(&group, MemberId(member.parse().unwrap())).unwrap();
    assert_eq!(Vec::from_iter(entry.group.members.matching_names(joined)), ["local.old"]);
    join(source.stop(), target.stop()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn group_offsets_beyond_the_message_size_are_mirrored_and_backed_up() {
    let (source, target) = two_clusters(&[]).await;
    source.0[0].topic("t", 50).await;
    let metadata = "m".repeat(engine::group::COMMIT_METADATA_BYTES_MAX);
    let groups = 0..=wire::limits::MESSAGE_BYTES_MAX / (50 * metadata.len());
    for group in groups.clone() {
        let offset =
            |partition| json!({ "topic": "t", "partition": partition, "offset": 0, "metadata": metadata });
        source
            .send(
                &format!("POST groups/g{group}/offsets"),
                json!({ "offsets": Vec::from_iter((0..50).map(offset)) }),
            )
            .await;
    }
    target.mirror(&source, &["t"]).await;
    for group in groups {
        poll_until(async || committed_offset(&target, &format!("g{group}"), "t"), Option::is_some).await;
    }
    target.stop().await;
    let dir = tempfile::tempdir().unwrap();
    crate::support::cli::run_ok(&source.0[0], &format!("backup create b --to {}", dir.path().display()))
        .await;
    source.stop().await;
}
