//! Tests key lookups and conditional writes through the SDK, REST and gRPC, including bad input.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use api::{KeyCondition, PutKeyRequest, RequestContext, UnencodedRecord};
use base64::prelude::{BASE64_URL_SAFE, Engine as _};
use bytes::Bytes;
use client::{
    Client, Condition, ErrorCode, GetOptions, NewTopic, ProducerConfig, ProducerRecord, TopicChange,
};
use disk::Disk as _;
use disk::faulty::FaultyDisk;
use futures::future::join_all;
use serde_json::{Value, json};
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::ids::Offset;
use wire::murmur2::partition_for_key;
use wire::pb;
use wire::pb::key_operation_result::Outcome;
use wire::record::{Compression, RecordBatchBuilder};

use super::client;
use crate::support::rest::{call, cluster, get, http, send};
use crate::support::{TEST_TIMEOUT, TestBroker, config, poll_until, start, start_on};

pub(super) const KEYS: &str = "/api/v1/topics/t/keys";

pub(super) async fn create_topic(client: &Client, partitions: u32, has_index: bool) {
    let topic = NewTopic::new("t").partitions(partitions).ready_within(TEST_TIMEOUT);
    let topic = topic.config("cleanup_policy", "compact").config("key_index", has_index);
    client.admin().create_topic(topic).await.unwrap();
}

pub(super) async fn start_indexed(partitions: u32) -> (TestBroker, Client) {
    let broker = start().await;
    let client = client(&broker).await;
    create_topic(&client, partitions, true).await;
    (broker, client)
}

pub(super) fn record(key: impl Into<Bytes>, value: impl Into<Bytes>) -> ProducerRecord {
    ProducerRecord::new("t", value).key(key)
}

async fn value(client: &Client, key: impl Into<Bytes>) -> Option<Bytes> {
    client.get("t", key).await.unwrap().and_then(|record| record.value)
}

/// Sends a request for a key. Returns the status, the `ETag` and the body.
async fn request(
    address: SocketAddr,
    method: &str,
    key: &str,
    headers: &str,
    body: &str,
) -> (u16, String, Value) {
    let (status, head, body) = call(address, &format!("{method} {KEYS}/{key}"), headers, body).await;
    let etag = head.lines().find_map(|line| line.strip_prefix("etag: ")).unwrap_or_default().to_owned();
    (status, etag, serde_json::from_str(&body).unwrap())
}

async fn wait_for_metric(broker: &TestBroker, line: &str) {
    let deadline = Instant::now() + TEST_TIMEOUT;
    while !broker.get("/metrics").await.1.lines().any(|exposed| exposed == line) {
        assert!(Instant::now() < deadline, "timed out waiting for {line}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Writes more than a lookup scans, so that older keys can be found only through the index.
async fn write_filler(client: &Client) {
    // Compaction would otherwise remove the filler.
    client.admin().alter_topic(TopicChange::new("t").config("min_compaction_lag_ms", "1h")).await.unwrap();
    for _ in 0..20 {
        let producer = client.producer(ProducerConfig::default()).unwrap();
        producer.send(record("filler", vec![7; 1_000_000])).await.unwrap().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_broker_serves_conditional_writes_and_recognizes_retries() {
    let brokers = cluster(3).await;
    create_topic(&client(&brokers[0]).await, 1, true).await;
    let retried = "if-match: \"0\"\r\nidempotency-key: once\r\naltair-ttl: 1h\r\n";
    let steps = [
        ("GET", "", "", 404, "", "code", json!("ALT-4003")),
        ("PUT", "if-match: *\r\n", "x", 412, "", "code", json!("ALT-3016")),
        ("PUT", "if-none-match: *\r\naltair-header-by: me\r\n", "1.20", 200, "\"0\"", "offset", json!(0)),
        ("GET", "", "", 200, "\"0\"", "headers", json!([{"key": "by", "value": "me"}])),
        ("PUT", "if-none-match: *\r\n", "x", 412, "", "definite", json!(true)),
        ("PUT", retried, "1.30", 200, "\"1\"", "duplicate", json!(false)),
        ("PUT", "", "1.40", 200, "\"2\"", "offset", json!(2)),
        ("PUT", retried, "1.30", 200, "\"1\"", "duplicate", json!(true)),
        ("PUT", retried, "other", 422, "", "code", json!("ALT-3011")),
        ("GET", "", "", 200, "\"2\"", "value", json!("1.40")),
        ("DELETE", "if-match: \"1\"\r\n", "", 412, "", "code", json!("ALT-3016")),
        ("DELETE", "if-match: \"2\"\r\n", "", 200, "\"3\"", "offset", json!(3)),
        ("GET", "", "", 404, "", "code", json!("ALT-4003")),
        ("PUT", "if-match: \"3\"\r\n", "x", 412, "", "code", json!("ALT-3016")),
        ("PUT", "if-none-match: *\r\n", "", 200, "\"4\"", "offset", json!(4)),
        ("GET", "", "", 200, "\"4\"", "value", json!("")),
    ];
    for ((method, headers, body, status, etag, field, expected), broker) in
        steps.into_iter().zip(brokers.iter().cycle())
    {
        let response = request(http(broker), method, "milk", headers, body).await;
        assert_eq!(
            (response.0, &*response.1, &response.2[field]),
            (status, etag, &expected),
            "{method} {headers}"
        );
    }
    join_all(brokers.into_iter().map(TestBroker::stop)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_writes_with_the_same_condition_have_one_winner_per_key() {
    let (broker, client) = start_indexed(1).await;
    let attempts =
        (0..40).map(|number| client.put_if(record(format!("k{}", number % 4), "v"), Condition::Absent));
    let plain = (0..20).map(|_| client.put(record("other", "v")));
    let (attempts, plain) = tokio::join!(join_all(attempts), join_all(plain));
    assert!(plain.iter().all(Result::is_ok));
    let failures: Vec<_> = attempts.iter().filter_map(|result| Some(result.as_ref().err()?.code())).collect();
    assert_eq!(failures, [ErrorCode::ConditionFailed; 36]);
    assert_eq!(client.delete("t", "k0").await.unwrap().offset, 24);
    wait_for_metric(&broker, "altair_conditional_writes_total{result=\"written\"} 4").await;
    assert!(!broker.get("/metrics").await.1.contains("reason=\"condition_failed\""), "this is not a failure");
    broker.stop().await;
}

// With one thread, all operations are queued before the client sends a batch.
#[tokio::test]
async fn concurrent_operations_share_calls_but_complete_independently() {
    let (broker, client) = start_indexed(1).await;
    let keys = || (0..200).map(|number: u32| number.to_string());
    let writes = keys().step_by(2).map(|key| client.put_if(record(key.clone(), key), Condition::Absent));
    assert!(join_all(writes).await.iter().all(Result::is_ok));
    let calls = client.metrics().calls;
    let found = join_all(keys().map(|key| value(&client, key))).await;
    assert!(client.metrics().calls - calls < 100);
    for ((number, key), found) in keys().enumerate().zip(found) {
        assert_eq!(found, number.is_multiple_of(2).then(|| Bytes::from(key)));
    }

    let lookup = |min_offset| {
        let get = pb::GetKeyRequest { topic: "t".into(), key: "0".into(), partition: None, min_offset };
        pb::KeyOperation { request: Some(pb::key_operation::Request::Get(get)) }
    };
    let mut batches = pb::key_batches_client::KeyBatchesClient::new(broker.channel().await);
    for count in [0, 101] {
        let rejected =
            batches.run_key_batch(pb::KeyBatchRequest { operations: vec![lookup(None); count] }).await;
        assert_eq!(rejected.unwrap_err().code(), tonic::Code::InvalidArgument);
    }
    // These lookups wait for the next write. They leave two of the connection's 100 in-flight requests.
    let operations = [vec![lookup(Some(100)); 98], vec![pb::KeyOperation::default()]].concat();
    let mut waiting = batches.run_key_batch(pb::KeyBatchRequest { operations }).await.unwrap().into_inner();
    let next_error = async |results: &mut tonic::Streaming<pb::KeyOperationResult>| {
        let result = results.message().await.unwrap().unwrap();
        let Some(Outcome::Error(error)) = result.outcome else { return None };
        Some((result.index, ApiError::from(error).code))
    };
    assert_eq!(next_error(&mut waiting).await, Some((98, ErrorCode::InvalidRequest)));
    let operations = vec![lookup(Some(100)); 3];
    let mut excess = batches.run_key_batch(pb::KeyBatchRequest { operations }).await.unwrap().into_inner();
    assert_eq!(next_error(&mut excess).await, Some((2, ErrorCode::Overloaded)));
    client.put(record("0", "new")).await.unwrap();
    for _ in 0..98 {
        assert_eq!(next_error(&mut waiting).await, None);
    }
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn binary_empty_and_very_long_keys_are_found() {
    let (broker, client) = start_indexed(3).await;
    let long = |last: u8| Bytes::from([vec![b'k'; 500_000], vec![last]].concat());
    let keys = [Bytes::from_static(b"\xff\0/\xfe"), "a/b c%ü".into(), Bytes::new(), long(1), long(2)];
    for (number, key) in keys.iter().enumerate() {
        client.put_if(record(key.clone(), number.to_string()), Condition::Absent).await.unwrap();
    }
    wait_for_metric(&broker, "altair_key_index_entries 5").await;
    for (number, key) in keys.iter().enumerate() {
        assert_eq!(value(&client, key.clone()).await.unwrap(), number.to_string());
    }
    assert_eq!(value(&client, long(3)).await, None);
    let encoded = format!("{KEYS}/{}?key_encoding=base64url", BASE64_URL_SAFE.encode(&keys[0]));
    assert_eq!(get(http(&broker), &encoded).await.1["key_base64"], "/wAv/g==");
    assert_eq!(get(http(&broker), &format!("{KEYS}/a%2Fb%20c%25%C3%BC")).await.1["value"], "1");
    let too_large = client.put(record(vec![0; 2 << 20], "v")).await.unwrap_err();
    assert_eq!(too_large.code(), ErrorCode::RecordTooLarge);
    let request = pb::GetKeyRequest { topic: "t".into(), key: long(3), ..Default::default() };
    let absent = broker.broker().await.get_key(request).await.unwrap_err();
    assert!(absent.code() == tonic::Code::NotFound && absent.message().len() < 300, "{absent}");
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn malformed_requests_are_rejected_and_write_nothing() {
    let (broker, client) = start_indexed(1).await;
    for (method, key, headers, status) in [
        ("PUT", "k", "if-match: soon\r\n", 400),
        ("PUT", "k", "if-match: \r\n", 400),
        ("PUT", "k", "if-match: W/\"1\"\r\n", 400),
        ("PUT", "k", "if-match: \"1\", \"2\"\r\n", 400),
        ("PUT", "k", "if-match: 1\r\nif-match: 2\r\n", 400),
        ("PUT", "k", "if-match: ü\r\n", 400),
        ("PUT", "k", "if-none-match: \"1\"\r\n", 400),
        ("PUT", "k", "if-match: 1\r\nif-none-match: *\r\n", 400),
        ("PUT", "k", "altair-retry-age-ms: -1\r\n", 400),
        ("PUT", "k", "altair-delay: 1m\r\n", 400),
        ("PUT", "k", "altair-ttl: soon\r\n", 400),
        ("PUT", "k", "altair-ttl: 0s\r\n", 400),
        ("DELETE", "k", "altair-ttl: 1m\r\n", 400),
        ("DELETE", "k", "if-none-match: *\r\n", 400),
        ("PUT", "k?key_encoding=hex", "", 400),
        ("PUT", "***?key_encoding=base64url", "", 400),
        ("GET", "k?partition=1", "", 404),
        ("GET", "k?min_offset=-1", "", 400),
        ("GET", "k?raw&decode", "", 400),
        ("GET", "k?raw", "if-none-match: *\r\n", 404),
        ("GET", "k", "if-match: *\r\n", 404),
    ] {
        assert_eq!(
            request(http(&broker), method, key, headers, "").await.0,
            status,
            "{method} {key} {headers}"
        );
    }
    for (method, key) in [("GET", "%FF%FE"), ("PUT", "%FF%FE"), ("DELETE", "100%")] {
        let (status, _, body) = request(http(&broker), method, key, "", "").await;
        assert!(status == 400 && body.to_string().contains("key_encoding=base64url"), "{method} {body}");
    }
    let delayed = record("k", "v").delay(Duration::from_secs(60));
    for invalid in [ProducerRecord::new("t", "no key"), record("k", "v").partition(0), delayed] {
        assert_eq!(client.put(invalid).await.unwrap_err().code(), ErrorCode::InvalidRequest);
    }
    let condition = Some(pb::put_key_request::Condition::IfAbsent(false));
    let record_proto = Some(crate::support::record("k", "v"));
    let request =
        pb::PutKeyRequest { topic: "t".into(), record: record_proto, condition, ..Default::default() };
    assert_eq!(
        broker.broker().await.put_key(request).await.unwrap_err().code(),
        tonic::Code::InvalidArgument
    );
    assert_eq!(client.put(record("k", "v")).await.unwrap().offset, 0);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn record_in_the_wrong_partition_is_rejected_once_the_topic_is_indexed() {
    let broker = start().await;
    let (client, address) = (client(&broker).await, http(&broker));
    create_topic(&client, 2, false).await;
    let wrong = 1 - partition_for_key(b"k", 2).0;
    let misplaced = json!({"topic": "t", "key": "k", "value": "old", "partition": wrong});
    assert_eq!(send(address, "POST /api/v1/messages", misplaced.clone()).await.0, 200);
    assert_eq!(client.get("t", "k").await.unwrap_err().code(), ErrorCode::NoKeyIndex);
    assert_eq!(client.delete("t", "k").await.unwrap_err().code(), ErrorCode::NoKeyIndex);

    client.admin().alter_topic(TopicChange::new("t").config("key_index", true)).await.unwrap();
    assert_eq!(value(&client, "k").await, None);
    let found = client.get_with("t", "k", GetOptions::default().partition(wrong)).await.unwrap();
    assert_eq!(found.unwrap().value.unwrap(), "old");
    assert_eq!(send(address, "POST /api/v1/messages", misplaced).await.1["code"], "ALT-3002");
    let mut batch = RecordBatchBuilder::new(Compression::Lz4);
    batch.push(1, Some(b"k"), Some(b"v"), &[]);
    let (topic, batches) = ("t".to_owned(), batch.build().unwrap());
    let item = pb::PartitionProduce { topic, partition: Some(wrong), batches, records: Vec::new() };
    let request = pb::ProduceRequest { partitions: vec![item], ..Default::default() };
    let error =
        broker.broker().await.produce(request).await.unwrap().into_inner().results.remove(0).error.unwrap();
    assert!(error.code == "ALT-3002" && error.hint.contains("murmur2_random"), "{error:?}");

    for (change, code) in [
        (TopicChange::new("t").partitions(3), ErrorCode::InvalidPartitionCount),
        (TopicChange::new("t").config("cleanup_policy", "delete"), ErrorCode::InvalidConfig),
    ] {
        assert_eq!(client.admin().alter_topic(change).await.unwrap_err().code(), code);
    }
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn delayed_record_counts_once_it_is_due_and_min_offset_waits_for_it() {
    let (broker, client) = start_indexed(1).await;
    for (key, delay) in [("later", "1h"), ("soon", "300ms")] {
        let body = json!({"topic": "t", "key": key, "value": "v", "delay": delay});
        assert_eq!(send(http(&broker), "POST /api/v1/messages", body).await.0, 200);
    }
    assert!(client.get_with("t", "soon", GetOptions::default().min_offset(0)).await.unwrap().is_some());
    assert_eq!(value(&client, "later").await, None);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn open_transaction_delays_only_conditional_writes_of_its_own_keys() {
    let (broker, client) = start_indexed(1).await;
    let (api, context) =
        (broker.node.api(), RequestContext::anonymous("test", Instant::now() + TEST_TIMEOUT));
    client.put(record("txn", "old")).await.unwrap();
    let producer =
        crate::support::transaction::open_keyed_transaction(api, &context, "txn", "t", Some("txn")).await;
    assert_eq!(value(&client, "txn").await.unwrap(), "old");
    client.put_if(record("other", "v"), Condition::Absent).await.unwrap();
    assert_eq!(value(&client, "other").await.unwrap(), "v");
    let request = PutKeyRequest {
        topic: "t".to_owned(),
        record: UnencodedRecord { key: Some("txn".into()), ..Default::default() },
        condition: Some(KeyCondition::Offset(Offset(0))),
        idempotency_key: None,
        retry_age: Duration::ZERO,
    };
    let hurried = RequestContext::anonymous("test", Instant::now() + Duration::from_millis(500));
    let blocked = api.produce.put_key(&hurried, request.clone()).await.unwrap_err();
    assert!(blocked.retriable() && blocked.definite(), "{blocked}");
    let commit = api::TransactionOutcome::Commit;
    api.transactions.end_transaction(&context, ("txn".to_owned(), producer), commit, false).await.unwrap();
    assert_eq!(value(&client, "txn").await.unwrap(), "txn");
    assert_eq!(api.produce.put_key(&context, request).await.unwrap_err().code, ErrorCode::ConditionFailed);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn late_retry_has_an_unknown_outcome_unless_its_idempotency_key_is_remembered() {
    let (broker, _client) = start_indexed(1).await;
    let api = broker.node.api();
    let request = |idempotency_key: &str, age_s: u64| PutKeyRequest {
        topic: "t".to_owned(),
        record: UnencodedRecord { key: Some("k".into()), value: Some("v".into()), ..Default::default() },
        condition: Some(KeyCondition::Absent),
        idempotency_key: Some(idempotency_key.to_owned()),
        retry_age: Duration::from_secs(age_s),
    };
    let context = RequestContext::anonymous("test", Instant::now() + TEST_TIMEOUT);
    api.produce.put_key(&context, request("applied", 0)).await.unwrap();
    assert!(api.produce.put_key(&context, request("applied", 3600)).await.unwrap().receipt.duplicate);
    let recent = api.produce.put_key(&context, request("other", 60)).await.unwrap_err();
    assert_eq!(recent.code, ErrorCode::ConditionFailed);
    // The broker retries an unknown outcome until the deadline.
    let hurried = RequestContext::anonymous("test", Instant::now() + Duration::from_secs(2));
    let late = api.produce.put_key(&hurried, request("other", 3600)).await.unwrap_err();
    assert_eq!(late.code, ErrorCode::OutcomeUnknown);
    broker.stop().await;
}

/// Sets the size of a disk so that `free` bytes are left, and waits until the broker has noticed.
async fn set_free_space(broker: &TestBroker, disk: &FaultyDisk, free: u64) {
    let space = disk.space("/".as_ref()).unwrap();
    disk.set_capacity(space.total - space.free + free);
    let deadline = Instant::now() + TEST_TIMEOUT;
    while (get(http(broker), "/health").await.1["components"]["disk"]["status"] == "healthy")
        != (free > 1 << 30)
    {
        assert!(Instant::now() < deadline, "timed out waiting for the disk state");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn full_disk_discards_the_index_and_lookups_fail_until_it_is_rebuilt() {
    let disk = Arc::new(FaultyDisk::without_crashes());
    let broker = start_on(config(), disk.clone()).await.unwrap();
    let client = client(&broker).await;
    create_topic(&client, 1, true).await;
    client.put(record("k", "old")).await.unwrap();
    write_filler(&client).await;
    client.put(record("k", "new")).await.unwrap();
    set_free_space(&broker, &disk, 0).await;
    wait_for_metric(&broker, "altair_key_index_discards_total 1").await;
    let (status, _, problem) = request(http(&broker), "GET", "k", "", "").await;
    assert_eq!((status, &problem["code"]), (503, &json!("ALT-4002")));
    assert!(problem["reason"].as_str().unwrap().contains("disk space"), "{problem}");
    set_free_space(&broker, &disk, 1 << 40).await;
    // This lookup runs while the index is being rebuilt.
    assert_eq!(value(&client, "k").await.unwrap(), "new");
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn key_is_absent_once_its_newest_record_has_expired() {
    let (broker, client) = start_indexed(1).await;
    client.put(record("expired", "older")).await.unwrap();
    for (key, ttl) in [("expired", "1ms"), ("valid", "1h")] {
        let body = json!({"topic": "t", "key": key, "value": "v", "ttl": ttl});
        assert_eq!(send(http(&broker), "POST /api/v1/messages", body).await.0, 200);
    }
    poll_until(async || value(&client, "expired").await, |found| found.is_none()).await;
    wait_for_metric(&broker, "altair_key_index_lag_records 0").await;
    for (key, condition) in [("expired", Condition::Offset(1)), ("valid", Condition::Absent)] {
        let error = client.put_if(record(key, "new"), condition).await.unwrap_err();
        assert_eq!(error.code(), ErrorCode::ConditionFailed, "{key}");
    }
    client.put_if(record("expired", "new"), Condition::Absent).await.unwrap();
    assert_eq!(value(&client, "expired").await.unwrap(), "new");
    broker.stop().await;
}

/// Sets `key_index=true`, and returns the warnings.
async fn enable_index(client: &Client, dry_run: bool) -> Vec<String> {
    let request =
        pb::UpdateTopicRequest { dry_run, ..TopicChange::new("t").config("key_index", true).into() };
    client.admin().update_topic(request).await.unwrap().warnings
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn misplaced_keys_are_reported_until_tombstones_delete_them() {
    let brokers = cluster(3).await;
    let client = client(&brokers[0]).await;
    create_topic(&client, 3, false).await;
    let producer = client.producer(ProducerConfig::default()).unwrap();
    let write_everywhere = async |record: ProducerRecord| {
        for partition in 0..3 {
            producer.send(record.clone().partition(partition)).await.unwrap().await.unwrap();
        }
    };
    write_everywhere(record("deleted", "v")).await;
    write_everywhere(ProducerRecord::tombstone("t", "deleted")).await;
    assert_eq!(enable_index(&client, true).await, [""; 0]);
    for key in ["a", "b", "a"] {
        write_everywhere(record(key, "v")).await;
    }
    for dry_run in [true, false] {
        let warnings = enable_index(&client, dry_run).await;
        assert!(warnings.len() == 1 && warnings[0].contains("4 keys in the wrong"), "{warnings:?}");
    }
    let causes = async || get(http(&brokers[1]), "/api/v1/explain/topic/t").await.1["causes"].to_string();
    for (key, reported) in [("a", "4 keys in the wrong"), ("b", "2 keys in the wrong")] {
        poll_until(causes, |causes| causes.contains(reported)).await;
        write_everywhere(ProducerRecord::tombstone("t", key)).await;
    }
    poll_until(causes, |causes| !causes.contains("misplaced-keys")).await;
    let delete = async || {
        write_everywhere(ProducerRecord::tombstone("t", "c")).await;
        causes().await
    };
    poll_until(delete, |causes| causes.contains("the tombstone deleted nothing")).await;
    join_all(brokers.into_iter().map(TestBroker::stop)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn misplaced_tombstone_is_still_reported_after_another_topic_is_created() {
    let broker = start().await;
    let client = client(&broker).await;
    let producer = client.producer(ProducerConfig::default()).unwrap();
    let causes = async |name: &str| {
        get(http(&broker), &format!("/api/v1/explain/topic/{name}")).await.1["causes"].to_string()
    };
    for name in ["first", "second"] {
        let topic = NewTopic::new(name).partitions(2).ready_within(TEST_TIMEOUT);
        let topic = topic.config("cleanup_policy", "compact").config("key_index", true);
        client.admin().create_topic(topic).await.unwrap();
        for partition in 0..2 {
            let tombstone = ProducerRecord::tombstone(name, "k").partition(partition);
            producer.send(tombstone).await.unwrap().await.unwrap();
        }
        poll_until(async || causes(name).await, |found| found.contains("the tombstone deleted nothing"))
            .await;
    }
    let found = causes("first").await;
    assert!(found.contains("the tombstone deleted nothing"), "{found}");
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn records_of_an_open_transaction_are_reported_as_unchecked() {
    let broker = start().await;
    let client = client(&broker).await;
    create_topic(&client, 2, false).await;
    let context = RequestContext::anonymous("test", Instant::now() + TEST_TIMEOUT);
    crate::support::transaction::open_keyed_transaction(broker.node.api(), &context, "x", "t", Some("k"))
        .await;
    let warnings = enable_index(&client, true).await;
    assert!(warnings.len() == 1 && warnings[0].starts_with("1 partition of"), "{warnings:?}");
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn get_evaluates_preconditions_and_never_serves_a_raw_value_as_a_page() {
    let (broker, _client) = start_indexed(1).await;
    let (address, page) = (http(&broker), "<html><p>ü\0</p>");
    let html = "content-type: text/html\r\naltair-header-content-type: text/html\r\n";
    assert_eq!(request(address, "PUT", "a.html", html, page).await.0, 200);
    let (_, head, body) = call(address, &format!("GET {KEYS}/a.html?raw"), "accept: text/html\r\n", "").await;
    assert_eq!(body, page);
    for expected in
        ["type: application/octet-stream", "options: nosniff", "disposition: attachment", "sandbox"]
    {
        assert!(head.contains(expected), "{head}");
    }
    for (headers, expected) in [
        ("if-none-match: \"0\"", 304),
        ("if-none-match: *", 304),
        ("if-none-match: \"ü\" ,, W/\"0\"", 304),
        ("if-none-match: \"7\"\r\nif-none-match: \"0\"", 304),
        ("if-none-match: \"00\", \"a,*,b\"", 200),
        ("if-match: \"7\", \"0\"", 200),
        ("if-match: W/\"0\"", 412),
        ("if-match: \"7\"\r\nif-none-match: \"0\"", 412),
    ] {
        for (method, query) in [("GET", ""), ("GET", "?raw=true"), ("HEAD", "")] {
            let line = format!("{method} {KEYS}/a.html{query}");
            let (status, head, body) = call(address, &line, &format!("{headers}\r\n"), "").await;
            assert_eq!(status, expected, "{line} {headers}");
            assert_eq!(head.contains("etag: \"0\""), status != 412, "{head}");
            assert!(status != 304 || (body.is_empty() && !head.contains("content-")), "{head}");
        }
    }
    broker.stop().await;
}

/// Lets eight clients compete for a lock. Returns the fencing tokens of those that acquired it.
async fn compete_for_lock(client: &Client) -> Vec<u64> {
    let lock = |owner: u32| record("lock", owner.to_string()).ttl(Duration::from_secs(3600));
    let mut tokens = Vec::new();
    for result in join_all((0..8).map(|owner| client.put_if(lock(owner), Condition::Absent))).await {
        match result {
            Ok(receipt) => tokens.push(receipt.offset),
            Err(error) => assert_eq!(error.code(), ErrorCode::ConditionFailed),
        }
    }
    tokens
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lock_has_one_holder_and_is_taken_over_only_after_it_expires() {
    let (broker, client) = start_indexed(1).await;
    assert_eq!(compete_for_lock(&client).await, [0]);
    assert!(compete_for_lock(&client).await.is_empty());

    // The holder renews the lock once, and then stalls.
    let renewal = "if-match: \"0\"\r\naltair-ttl: 300ms\r\n";
    let now_ms = || broker.node.api().access.now_ms();
    let earliest_expiry_ms = now_ms() + 300;
    assert_eq!(request(http(&broker), "PUT", "lock", renewal, "holder").await.1, "\"1\"");
    assert_eq!(poll_until(async || compete_for_lock(&client).await, |tokens| !tokens.is_empty()).await, [2]);
    assert!(now_ms() >= earliest_expiry_ms);

    let release = ProducerRecord::tombstone("t", "lock");
    for stale in [record("lock", "holder").ttl(Duration::from_secs(60)), release.clone()] {
        let error = client.put_if(stale, Condition::Offset(1)).await.unwrap_err();
        assert_eq!(error.code(), ErrorCode::ConditionFailed);
    }
    client.put_if(release, Condition::Offset(2)).await.unwrap();
    assert_eq!(compete_for_lock(&client).await, [4]);
    broker.stop().await;
}
