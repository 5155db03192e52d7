//! Tests the topic to which a webhook subscription writes its attempts.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};

use serde_json::{Value, json};

use super::job_fixture::{act, patch, read_topic, start_with_topics, wait_for_backlog, webhook_config};
use super::rest::{post, produce};
use super::webhooks::MockWebhookEndpoint;
use crate::support::cli::run_ok;
use crate::support::rest::{http, send};
use crate::support::{poll_until, start_on};

fn subscription(url: &str) -> Value {
    json!({
        "name": "acme", "topics": ["t"], "url": url, "from": "earliest", "log_topic": "log",
        "backoff": "10ms..10ms", "headers": {"authorization": "planted"},
    })
}

async fn read_entries(address: SocketAddr, count: usize) -> Vec<Value> {
    let parse = |record: &Value| {
        let text = record.to_string();
        assert!(!["planted", "whsec_", "127.0.0.1"].iter().any(|secret| text.contains(secret)), "{text}");
        assert_eq!(record["key"], "acme");
        serde_json::from_str::<Value>(record["value"].as_str().unwrap()).unwrap()
    };
    read_topic(address, "log", count).await.iter().map(parse).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn log_has_each_attempt_and_no_secrets() {
    let (broker, address) = start_with_topics(&["t", "log"]).await;
    let has_failed = AtomicBool::new(false);
    let mut endpoint = MockWebhookEndpoint::start(move |_| {
        if has_failed.swap(true, Ordering::Relaxed) { "200 OK" } else { "500 planted\r\nset-cookie: planted" }
    })
    .await;
    post(address, "subscriptions", subscription(&endpoint.url)).await;
    produce(address, "t", &["planted"]).await;
    let request = endpoint.next().await;
    wait_for_backlog(address, "acme", 0).await;
    assert_eq!(act(address, "acme", "retry", &["t/0@0"]).await, ["redelivered"]);

    for (entry, (attempt, status)) in
        read_entries(address, 3).await.iter().zip([(1, 500), (2, 200), (1, 200)])
    {
        let succeeded = status == 200;
        let expected = json!({
            "subscription": "acme", "position": "t/0@0", "attempt": attempt, "status": status,
            "succeeded": succeeded, "webhook_id": request.header("webhook-id"),
            "time_ms": entry["time_ms"].as_u64().unwrap(),
            "duration_ms": entry["duration_ms"].as_u64().unwrap(),
            "error_code": entry["error_code"].as_str().filter(|_| !succeeded),
        });
        assert_eq!(*entry, expected);
    }
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn log_topic_must_exist_and_must_not_form_a_cycle() {
    let (broker, address) = start_with_topics(&["t", "log", "inbox"]).await;
    let url = MockWebhookEndpoint::start(|_| "200 OK").await.url;
    post(address, "subscriptions", subscription(&url)).await;
    post(address, "subscriptions", json!({"name": "route", "topics": ["inbox"], "url": "topic:t"})).await;
    let (update, create) = ("PATCH /api/v1/subscriptions/acme", "POST /api/v1/subscriptions");
    let route_back = json!({"name": "back", "topics": ["log"], "url": "topic:t"});
    for (request, body) in [
        (update, json!({"log_topic": "missing"})),
        (update, json!({"log_topic": wire::topic_name::AUDIT})),
        (update, json!({"log_topic": "t"})),
        (update, json!({"log_topic": "inbox"})),
        (update, json!({"topics": ["t", "log"]})),
        (create, route_back.clone()),
        (create, json!({"name": "back", "topics": ["log"], "url": url, "log_topic": "t"})),
        ("PATCH /api/v1/subscriptions/route", json!({"log_topic": "log"})),
        ("POST /api/v1/queues", json!({"name": "q", "topics": ["t"], "log_topic": "log"})),
    ] {
        let (status, response) = send(address, request, body.clone()).await;
        assert!((400..500).contains(&status), "{request} {body}: {response}");
    }
    patch(address, "subscriptions/acme", json!({"log_topic": null})).await;
    post(address, "subscriptions", route_back).await;
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deleted_log_topic_does_not_block_delivery() {
    let (broker, address) = start_with_topics(&["t", "log"]).await;
    let mut endpoint = MockWebhookEndpoint::start(|_| "200 OK").await;
    post(address, "subscriptions", subscription(&endpoint.url)).await;
    run_ok(&broker, "topic delete log --yes").await;
    for value in ["first", "second"] {
        produce(address, "t", &[value]).await;
        assert_eq!(endpoint.next().await.body, value);
        wait_for_backlog(address, "acme", 0).await;
    }
    let dropped = async || {
        let (_, metrics) = broker.get("/metrics").await;
        let line = metrics.lines().find(|line| line.starts_with("altair_webhook_log_dropped_total"))?;
        line.rsplit(' ').next()?.parse::<u64>().ok()
    };
    poll_until(dropped, |count| *count >= Some(2)).await;
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn graceful_restart_keeps_an_entry_for_each_record_of_a_batch() {
    let (broker, address) = start_with_topics(&["t", "log"]).await;
    let endpoint = MockWebhookEndpoint::start(|_| "200 OK").await;
    let mut spec = subscription(&endpoint.url);
    spec["batch"] = json!(10);
    produce(address, "t", &["planted"; 200]).await;
    post(address, "subscriptions", spec).await;
    wait_for_backlog(address, "acme", 0).await;
    let disk = broker.disk.clone();
    broker.stop().await;

    let broker = start_on(webhook_config(), disk).await.unwrap();
    let entries = read_entries(http(&broker), 200).await;
    let positions: BTreeSet<_> = entries.iter().map(|entry| entry["position"].as_str().unwrap()).collect();
    assert_eq!(positions.len(), 200);
    broker.stop().await;
}
