//! Columns of the test matrix that deliver or copy records: queues, dead letters, routes, webhooks and
//! backups.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};

use super::read_checks::consume;
use super::scripted_log::{ExpectedLogRecord, ScriptedPartition};
use crate::kafka::share_consumer::{ACCEPT, ShareConsumer};
use crate::support::poll_until;

/// Checks a reader that runs in the background. `received` returns all records received so far, in any order.
async fn check_delivery(
    mut log: ScriptedPartition<'_>,
    mut received: impl AsyncFnMut(&ScriptedPartition<'_>) -> Vec<ExpectedLogRecord>,
) {
    let contents = |records: Vec<ExpectedLogRecord>| {
        let mut contents: Vec<_> = records.into_iter().map(|record| (record.key, record.value)).collect();
        contents.sort();
        contents
    };
    for is_finished in [false, true] {
        if is_finished {
            log.finish().await;
        }
        let expected = log.visible();
        let actual = poll_until(async || received(&log).await, |actual| actual.len() >= expected.len()).await;
        assert_eq!(contents(actual), contents(expected), "finished: {is_finished}");
    }
}

/// Receives the available records from the queue and settles them with `outcome`.
async fn receive_and_settle(log: &ScriptedPartition<'_>, outcome: &str) -> Vec<ExpectedLogRecord> {
    let response =
        log.send(&format!("POST queues/{}/receive", log.topic), json!({ "max": 100, "wait": "100ms" })).await;
    let messages = response["messages"].as_array().unwrap();
    let leases: Vec<&Value> = messages.iter().map(|message| &message["lease"]).collect();
    if !leases.is_empty() {
        let settled =
            log.send(&format!("POST queues/{}/settle", log.topic), json!({ outcome: leases })).await;
        assert_eq!(settled["settled"], leases.len(), "{settled}");
    }
    messages.iter().map(ExpectedLogRecord::from_json).collect()
}

pub async fn queue(log: ScriptedPartition<'_>) {
    log.send("POST queues", json!({ "name": log.topic, "topics": [log.topic] })).await;
    let mut received = Vec::new();
    check_delivery(log, async |log| {
        received.extend(receive_and_settle(log, "done").await);
        received.clone()
    })
    .await;
}

pub async fn share_consumer(mut log: ScriptedPartition<'_>) {
    consume_as_share_group(&mut log).await;
}

/// A Kafka share consumer acquires each visible record once, and nothing else remains in its queue.
pub async fn consume_as_share_group(log: &mut ScriptedPartition<'_>) {
    log.send("POST queues", json!({ "name": "shared", "topics": [log.topic] })).await;
    let mut consumer = ShareConsumer::connect(log.broker, "shared", "member").await;
    assert_eq!(consumer.heartbeat(0, Some(&log.topic)).await, 0);
    let mut received = Vec::new();
    for is_finished in [false, true] {
        if is_finished {
            log.finish().await;
        }
        let first_delivery =
            |record: ExpectedLogRecord| (record.offset.cast_signed(), record.value.unwrap_or_default(), 1);
        let expected: Vec<_> = log.visible().into_iter().map(first_delivery).collect();
        while received.len() < expected.len() {
            for delivery in consumer.poll().await {
                assert_eq!(consumer.acknowledge(&[(delivery.0, delivery.0, &[ACCEPT])]).await, 0);
                received.push(delivery);
            }
        }
        assert_eq!(received, expected, "finished: {is_finished}");
    }
    poll_until(async || log.get("queues/shared").await, |queue| queue["lag_records"] == 0).await;
}

pub async fn dead_letters(log: ScriptedPartition<'_>) {
    log.broker.topic("dlq", 1).await;
    log.send("POST queues", json!({ "name": log.topic, "topics": [log.topic], "dead_letters": "dlq" })).await;
    check_delivery(log, async |log| {
        receive_and_settle(log, "rejected").await;
        log.read("dlq").await
    })
    .await;
}

async fn subscribe(log: &ScriptedPartition<'_>, url: &str) {
    let subscription = json!({ "name": log.topic, "topics": [log.topic], "url": url, "from": "earliest" });
    log.send("POST subscriptions", subscription).await;
}

pub async fn route(log: ScriptedPartition<'_>) {
    log.broker.topic("target", 1).await;
    subscribe(&log, "topic:target").await;
    check_delivery(log, async |log| log.read("target").await).await;
}

pub async fn webhook(log: ScriptedPartition<'_>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    subscribe(&log, &format!("http://{}/", listener.local_addr().unwrap())).await;
    // Delivery is at-least-once, so the endpoint deduplicates by offset.
    let received = std::cell::RefCell::new(BTreeMap::new());
    let endpoint = async {
        loop {
            if let Some(record) = accept_webhook(listener.accept().await.unwrap().0).await {
                received.borrow_mut().insert(record.offset, record);
            }
        }
    };
    tokio::select! {
        () = check_delivery(log, async |_| received.borrow().values().cloned().collect()) => {}
        () = endpoint => {}
    }
}

/// Reads one request and responds with 204. Returns `None` if the broker closed the connection first.
async fn accept_webhook(stream: TcpStream) -> Option<ExpectedLogRecord> {
    let (mut stream, mut headers) = (BufReader::new(stream), BTreeMap::new());
    loop {
        let mut line = String::new();
        if stream.read_line(&mut line).await.ok()? <= "\r\n".len() {
            break;
        }
        headers.extend(
            line.trim_end().split_once(": ").map(|(name, value)| (name.to_owned(), value.to_owned())),
        );
    }
    let offset = headers.get("altair-offset")?.parse().unwrap();
    let mut body = vec![0; headers["content-length"].parse().unwrap()];
    stream.read_exact(&mut body).await.ok()?;
    stream.write_all(b"HTTP/1.1 204 No Content\r\nconnection: close\r\n\r\n").await.ok()?;
    let value = (!headers.contains_key("altair-no-value")).then_some(&body[..]);
    Some(ExpectedLogRecord::from_bytes(offset, Some(headers["altair-key"].as_bytes()), value))
}

/// A full backup and an incremental one each restore the committed records at their offsets, as if an open
/// transaction had been aborted.
pub async fn backup_and_restore(mut log: ScriptedPartition<'_>) {
    let directory = tempfile::tempdir().unwrap();
    let (location, topic) = (directory.path().display(), log.topic.clone());
    for copy in ["full", "incremental"] {
        log.cli(&format!("backup create n --to {location} --topic {topic}")).await;
        log.cli(&format!("backup restore n --from {location} --topic {topic} --as {copy}")).await;
        assert_eq!(consume(&log, copy, "earliest").await, log.committed(), "{copy}");
        log.finish().await;
    }
}
