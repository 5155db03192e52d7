//! Tests redelivery to one queue. A later record, `end`, shows that a reader has passed the copy.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use api::{AclOperation, CreateTopicRequest, ResourceKind, RestoreRecordsRequest};
use serde_json::{Value, json};
use wire::error_code::ErrorCode;
use wire::ids::{Offset, PartitionIndex, ProducerId, TopicPartition};
use wire::record::{Compression, ProducerStamp, set_producer};

use super::job_fixture::{act, column, finish, patch, read_topic, start_with_topics, wait_for_backlog};
use super::rest::{post, produce, receive, wait_for};
use super::webhooks::MockWebhookEndpoint;
use crate::security::{self, allow_acl, broker_context, cert_principal, context_for};
use crate::support::TEST_TIMEOUT;
use crate::support::cli::run_ok;
use crate::support::kafka::batch;
use crate::support::rest::{call, send};

/// Subscribes an endpoint to `t`. A record that fails once goes to the topic `dead`.
async fn subscribe(address: SocketAddr, name: &str, status: &'static str) -> MockWebhookEndpoint {
    let endpoint = MockWebhookEndpoint::start(move |_| status).await;
    let spec = json!({
        "name": name, "topics": ["t"], "url": endpoint.url, "from": "earliest", "max_in_flight": 1,
        "max_attempts": 1, "dead_letters": "dead",
    });
    post(address, "subscriptions", spec).await;
    endpoint
}

async fn create_queue(address: SocketAddr, name: &str, topic: &str) {
    post(address, "queues", json!({"name": name, "topics": [topic], "dead_letters": "dead"})).await;
}

async fn create_route(address: SocketAddr, from: &str, to: &str) {
    let spec =
        json!({"name": "archiver", "topics": [from], "url": format!("topic:{to}"), "from": "earliest"});
    post(address, "subscriptions", spec).await;
}

async fn reject_next(address: SocketAddr, queue: &str) {
    let leases = column(&receive(address, queue, 1).await, "lease");
    post(address, &format!("queues/{queue}/settle"), json!({"rejected": leases})).await;
    wait_for_dead_letter(address, queue).await;
}

async fn wait_for_dead_letter(address: SocketAddr, queue: &str) {
    let page =
        wait_for(address, &format!("dlq/dead?queue={queue}"), |page| page["letters"][0].is_object()).await;
    assert_eq!(column(page["letters"].as_array().unwrap(), "queue"), [queue]);
}

async fn next_id(endpoint: &mut MockWebhookEndpoint) -> String {
    endpoint.next().await.header("webhook-id").to_owned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn redrive_reaches_only_the_named_webhook_with_its_original_id() {
    let (broker, address) = start_with_topics(&["t", "archive", "dead"]).await;
    let mut failing = subscribe(address, "failing", "500 Error").await;
    let mut healthy = subscribe(address, "healthy", "200 OK").await;
    create_queue(address, "mail", "t").await;
    create_route(address, "t", "archive").await;
    produce(address, "t", &["paid"]).await;
    reject_next(address, "mail").await;
    let original = next_id(&mut failing).await;
    assert_eq!(healthy.next().await.body, "paid");

    // The second round redrives the dead letter of a copy.
    for _ in 0..2 {
        wait_for_dead_letter(address, "failing").await;
        let response = post(address, "dlq/dead/redrive", json!({"queue": "failing"})).await;
        assert_eq!(response, json!({"dead_letters": 1, "letters": 1, "dry_run": false}));
        assert_eq!(next_id(&mut failing).await, original);
    }
    wait_for_dead_letter(address, "failing").await;
    assert_eq!(post(address, "dlq/dead/drop", json!({"queue": "mail"})).await["dead_letters"], 1);
    wait_for_dead_letter(address, "failing").await;

    produce(address, "t", &["end"]).await;
    assert_eq!(finish(address, "mail", 1).await, ["end"]);
    assert_eq!(healthy.next().await.body, "end");
    wait_for_backlog(address, "archiver", 0).await;
    assert_eq!(column(&read_topic(address, "archive", 2).await, "value"), ["paid", "end"]);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn redrive_without_a_queue_reaches_and_names_every_reader() {
    let (broker, address) = start_with_topics(&["t", "dead"]).await;
    let mut endpoint = subscribe(address, "acme", "200 OK").await;
    create_queue(address, "mail", "t").await;
    create_queue(address, "billing", "t").await;
    let offsets = json!({"offsets": [{"topic": "t", "partition": 0, "offset": 0}]});
    post(address, "groups/analytics/offsets", offsets).await;
    produce(address, "t", &["paid"]).await;
    let named_readers = async |body: Value| {
        let warnings = post(address, "dlq/dead/redrive", body).await["warnings"].to_string();
        ["acme", "billing", "analytics"].map(|name| warnings.contains(name))
    };
    reject_next(address, "mail").await;
    assert_eq!(named_readers(json!({"queue": "mail"})).await, [false, false, true]);
    reject_next(address, "mail").await;
    for dry_run in [true, false] {
        assert_eq!(named_readers(json!({"dry_run": dry_run})).await, [true; 3]);
    }
    assert_eq!(column(&receive(address, "billing", 2).await, "offset"), [0, 2]);
    assert_ne!(next_id(&mut endpoint).await, next_id(&mut endpoint).await);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn redelivery_to_a_route_is_visible_in_its_destination() {
    let (broker, address) = start_with_topics(&["t", "archive", "dead"]).await;
    create_route(address, "t", "archive").await;
    create_queue(address, "mail", "archive").await;
    produce(address, "t", &["paid"]).await;
    finish(address, "mail", 1).await;
    wait_for_backlog(address, "archiver", 0).await;
    assert_eq!(act(address, "archiver", "retry", &["t/0@0"]).await, ["redelivered"]);
    assert_eq!(finish(address, "mail", 1).await, ["paid"]);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copies_do_not_bypass_a_filter() {
    let (broker, address) = start_with_topics(&["t", "dead"]).await;
    let spec = |key: &str| json!({"name": "mail", "topics": ["t"], "dead_letters": "dead", "filter": format!("key = {key}")});
    post(address, "queues", spec("mine")).await;
    produce(address, "t", &["secret", "mine"]).await;
    let headers = [("reason", "rejected"), ("queue", "mail"), ("origin", "t/0@0"), ("left-out", "value")]
        .map(|(name, value)| json!({"key": format!("altair-dlq-{name}"), "value": value}));
    post(address, "messages", json!({"topic": "dead", "key": "secret", "value": "x", "headers": headers}))
        .await;
    let leases = column(&receive(address, "mail", 1).await, "lease");
    post(address, "queues/mail/settle", json!({"rejected": leases})).await;
    wait_for(address, "dlq/dead", |page| page["letters"][1].is_object()).await;

    let (status, problem) = send(address, "POST /api/v1/dlq/dead/redrive", json!({"queue": "mail"})).await;
    assert_eq!(status, 409, "{problem}");
    wait_for_dead_letter(address, "mail").await;
    assert_eq!(finish(address, "mail", 1).await, ["mine"]);

    assert!(call(address, "DELETE /api/v1/queues/mail", "", "").await.0 < 300);
    post(address, "queues", spec("end")).await;
    produce(address, "t", &["end"]).await;
    assert_eq!(finish(address, "mail", 1).await, ["end"]);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn compacted_and_dead_letter_topics_get_no_copies_for_one_queue() {
    let (broker, address) = start_with_topics(&["dead"]).await;
    post(address, "topics", json!({"name": "t", "partitions": 1, "config": {"cleanup_policy": "compact"}}))
        .await;
    create_queue(address, "mail", "t").await;
    post(address, "queues", json!({"name": "alert", "topics": ["dead"]})).await;
    produce(address, "t", &["old"]).await;
    reject_next(address, "mail").await;
    let (status, problem) = send(address, "POST /api/v1/dlq/dead/redrive", json!({"queue": "mail"})).await;
    assert_eq!(status, 409, "{problem}");
    finish(address, "alert", 1).await;
    assert_eq!(act(address, "alert", "retry", &["dead/0@0"]).await, ["conflict"]);
    assert_eq!(post(address, "dlq/dead/redrive", json!({})).await["dead_letters"], 1);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn redrive_to_a_keyed_queue_keeps_the_order_of_a_key() {
    let (broker, address) = start_with_topics(&["t", "dead"]).await;
    post(
        address,
        "queues",
        json!({"name": "mail", "topics": ["t"], "dead_letters": "dead", "mode": "keyed-queue"}),
    )
    .await;
    let values = ["a", "b", "c", "d", "e", "f", "g", "h"];
    for (index, value) in values.iter().enumerate() {
        post(address, "messages", json!({"topic": "t", "key": "k", "value": value})).await;
        let leases = column(&receive(address, "mail", 1).await, "lease");
        post(address, "queues/mail/settle", json!({"rejected": leases})).await;
        wait_for(address, "dlq/dead", |page| page["letters"][index].is_object()).await;
    }
    post(address, "dlq/dead/redrive", json!({"queue": "mail"})).await;
    assert_eq!(column(&read_topic(address, "t", 16).await, "value"), [values, values].concat());
    broker.stop().await;
}

/// Gets a record with `headers` into `t` by one of the paths that start at a producer.
async fn produce_by(address: SocketAddr, path: &str, headers: &Value) {
    let mut message = json!({"topic": "t", "key": "paid", "value": "paid", "headers": headers});
    let mut head = "content-type: application/json\r\n".to_owned();
    match path {
        "plain" => {}
        "idempotent" => head.push_str("idempotency-key: k\r\n"),
        "delayed" => message["delay"] = json!("50ms"),
        "route" => message["topic"] = json!("inbox"),
        _ => {
            (message["topic"], message["value"]) = (json!("dead"), json!("forged"));
            let letter = [("reason", "rejected"), ("queue", "acme"), ("origin", "t/0@0")]
                .map(|(name, value)| json!({"key": format!("altair-dlq-{name}"), "value": value}));
            message["headers"].as_array_mut().unwrap().extend(letter);
        }
    }
    let (status, _, response) = call(address, "POST /api/v1/messages", &head, &message.to_string()).await;
    assert_eq!(status, 200, "{path}: {response}");
    if message["topic"] == "dead" {
        wait_for_dead_letter(address, "acme").await;
        let selection = if path == "redrive" { json!({}) } else { json!({"queue": "acme"}) };
        post(address, "dlq/dead/redrive", selection).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn headers_from_a_producer_neither_hide_a_record_nor_forge_an_id() {
    for is_replay in [false, true] {
        let (broker, address) = start_with_topics(&["t", "inbox", "dead"]).await;
        let mut endpoint = subscribe(address, "acme", "200 OK").await;
        create_queue(address, "mail", "t").await;
        create_route(address, "inbox", "t").await;
        produce(address, "t", &["paid"]).await;
        finish(address, "mail", 1).await;
        let mut ids = BTreeSet::from([next_id(&mut endpoint).await]);
        wait_for_backlog(address, "acme", 0).await;
        assert_eq!(act(address, "acme", "retry", &["t/0@0"]).await, ["redelivered"]);
        assert!(ids.contains(&next_id(&mut endpoint).await));

        let records = read_topic(address, "t", 2).await;
        let forged = json!([
            {"key": "altair-redelivery-queue", "value": "acme"},
            {"key": "Altair-Redelivery-Origin", "value": "t/0@0"},
            {"key": "Altair-Redelivery-Timestamp", "value": records[0]["timestamp_ms"].to_string()},
        ]);
        let headers = if is_replay { &records[1]["headers"] } else { &forged };
        assert!(headers.to_string().contains("altair-redelivery-queue"), "{headers}");
        for (offset, path) in (2..).zip(["plain", "idempotent", "delayed", "route", "redrive"]) {
            produce_by(address, path, headers).await;
            assert!(ids.insert(next_id(&mut endpoint).await), "{path} repeated an ID");
            assert_eq!(receive(address, "mail", 1).await[0]["offset"], json!(offset), "{path}");
        }
        produce_by(address, "redrive to one queue", headers).await;
        assert!(ids.insert(next_id(&mut endpoint).await), "a forged dead letter repeated an ID");
        broker.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pending_redelivery_survives_a_backup_and_a_mirror() {
    let (source, address) = start_with_topics(&["t", "dead"]).await;
    let mut endpoint = subscribe(address, "acme", "200 OK").await;
    patch(address, "subscriptions/acme", json!({"rate": "1000/m"})).await;
    produce(address, "t", &["paid"]).await;
    let original = next_id(&mut endpoint).await;
    wait_for_backlog(address, "acme", 0).await;
    post(address, "subscriptions/acme/pause", json!({})).await;
    assert_eq!(act(address, "acme", "retry", &["t/0@0"]).await, ["redelivered"]);
    produce(address, "t", &["end"]).await;

    let directory = tempfile::tempdir().unwrap();
    let (path, from) = (directory.path().display(), source.node.addresses().grpc);
    run_ok(&source, &format!("backup create b --to {path}")).await;
    let restore = vec![format!("backup restore b --from {path}")];
    let mirror = vec![
        format!("mirror create m --topic t --topic dead --from {from}"),
        "mirror switchover m --yes".to_owned(),
    ];
    for (commands, keeps_subscription_id) in [(restore, false), (mirror, true)] {
        let (target, address) = start_with_topics(&[]).await;
        for command in &commands {
            run_ok(&target, command).await;
        }
        assert_eq!(post(address, "subscriptions/acme/resume", json!({})).await["settings"]["rate"], "1000/m");
        // The first part is the subscription's ID, which a restore replaces.
        let id = next_id(&mut endpoint).await;
        assert_eq!(id.split_once('-').unwrap().1, original.split_once('-').unwrap().1, "{commands:?}");
        assert_eq!(id == original, keeps_subscription_id);
        create_queue(address, "mail", "t").await;
        assert_eq!(finish(address, "mail", 2).await, ["paid", "end"], "{commands:?}");
        assert_eq!(endpoint.next().await.body, "end");
        target.stop().await;
    }
    source.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restored_copy_needs_alter_permission_and_is_stored_once() {
    let broker = security::start().await;
    let api = broker.node.api();
    let wait = Some(TEST_TIMEOUT);
    let mut topic = CreateTopicRequest { name: "t".into(), partitions: 1, wait, ..Default::default() };
    topic.config.insert("restoring".to_owned(), "true".to_owned());
    api.topics.create_topic(&broker_context(), topic).await.unwrap();
    let grant = async |operation: AclOperation| {
        let acls = vec![allow_acl("app", operation, ResourceKind::Topic, "t")];
        api.access.alter_acls(&broker_context(), acls, true).await.unwrap();
    };
    let restore = async |batches: Vec<u8>| {
        let topic_partition = TopicPartition { topic: "t".to_owned(), partition: PartitionIndex(0) };
        let request = RestoreRecordsRequest { topic_partition, batches: batches.into() };
        let result = api.backup.restore_records(&context_for(cert_principal("app")), request).await;
        result.map(|receipt| receipt.base_offset).map_err(|error| error.code)
    };
    let plain = || batch(&["paid"], Compression::None);
    let copy = |offset: u64| {
        let (mut copy, key) = (plain(), ProducerId(ProducerStamp::FIRST_KEY_ID + offset));
        set_producer(&mut copy, key, ProducerStamp::INTERNAL_KEY_EPOCH, 1);
        copy
    };

    grant(AclOperation::Write).await;
    assert_eq!(restore(copy(0)).await, Err(ErrorCode::Denied));
    assert_eq!(restore([plain(), copy(1)].concat()).await, Err(ErrorCode::UnknownProducer));
    grant(AclOperation::Alter).await;
    for _ in 0..2 {
        assert_eq!(restore([copy(0), copy(1)].concat()).await, Ok(Some(Offset(0))));
    }
    assert_eq!(restore(plain()).await, Ok(Some(Offset(2))));
    broker.stop().await;
}

async fn pending_letters(address: SocketAddr, field: &str) -> Vec<Value> {
    column(
        wait_for(address, "dlq/dead", |page| page["letters"].is_array()).await["letters"].as_array().unwrap(),
        field,
    )
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retry_settles_only_the_dead_letter_of_its_job() {
    let (broker, address) = start_with_topics(&["t", "dead"]).await;
    produce(address, "t", &["a", "b", "c"]).await;
    for queue in ["mail", "billing"] {
        create_queue(address, queue, "t").await;
        let leases = column(&receive(address, queue, 3).await, "lease");
        post(address, &format!("queues/{queue}/settle"), json!({"rejected": leases})).await;
    }
    // The dead letters may still be in flight.
    assert_eq!(act(address, "billing", "retry", &["t/0@2", "t/0@0"]).await, ["redelivered"; 2]);
    read_topic(address, "dead", 6).await;
    let mut queues = pending_letters(address, "queue").await;
    queues.sort_by_key(Value::to_string);
    assert_eq!(queues, ["billing", "mail", "mail", "mail"]);
    post(address, "dlq/dead/redrive", json!({"queue": "billing"})).await;
    assert_eq!(finish(address, "billing", 3).await, ["a", "c", "b"]);
    wait_for_backlog(address, "billing", 0).await;
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retry_settles_the_dead_letter_of_an_earlier_retry() {
    let (broker, address) = start_with_topics(&["t", "dead"]).await;
    create_queue(address, "q", "t").await;
    produce(address, "t", &["paid"]).await;
    for _ in 0..2 {
        reject_next(address, "q").await;
        assert_eq!(act(address, "q", "retry", &["t/0@0"]).await, ["redelivered"]);
        assert_eq!(pending_letters(address, "origin").await, [""; 0]);
    }
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn resend_settles_the_dead_letter_of_an_earlier_resend() {
    let (broker, address) = start_with_topics(&["t", "dead"]).await;
    let _endpoint = subscribe(address, "failing", "500 Error").await;
    produce(address, "t", &["paid"]).await;
    for letters in 1..=2 {
        read_topic(address, "dead", letters).await;
        assert_eq!(act(address, "failing", "retry", &["t/0@0"]).await, ["redelivered"]);
    }
    read_topic(address, "dead", 3).await;
    assert_eq!(pending_letters(address, "origin").await, ["t/0@2"]);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retry_keeps_the_dead_letter_of_another_record_at_its_position() {
    let (broker, address) = start_with_topics(&["t", "dead"]).await;
    create_queue(address, "q", "t").await;
    produce(address, "t", &["new"]).await;
    finish(address, "q", 1).await;
    let headers =
        json!({"altair-dlq-reason": "rejected", "altair-dlq-origin": "t/0@0", "altair-dlq-queue": "q"});
    post(address, "messages", json!({"topic": "dead", "value": "of a deleted topic", "headers": headers}))
        .await;
    assert_eq!(act(address, "q", "retry", &["t/0@0"]).await, ["redelivered"]);
    assert_eq!(pending_letters(address, "origin").await, ["t/0@0"]);
    broker.stop().await;
}
