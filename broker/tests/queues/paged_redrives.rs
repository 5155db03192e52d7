//! Redrives that take several requests.

use std::net::SocketAddr;

use serde_json::{Value, json};

use super::job_fixture::{column, read_topic, start_with_topics};
use super::rest::{post, produce, receive, wait_for};
use crate::support::cli::run_ok;
use crate::support::rest::send;

async fn reject(address: SocketAddr, count: usize, pending: usize) {
    let jobs = receive(address, "q", count).await;
    post(address, "queues/q/settle", json!({"rejected": column(&jobs, "lease")})).await;
    wait_for(address, "queues/q", |queue| queue["dead_letters"] == pending).await;
}

async fn redrive_page(address: SocketAddr, after: &Value) -> (u16, Value) {
    send(address, "POST /api/v1/dlq/q.dlq/redrive", json!({"queue": "q", "limit": 2, "after": after})).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pages_redrive_each_dead_letter_once_even_if_it_fails_again_in_between() {
    let (broker, address) = start_with_topics(&["t", "q.dlq"]).await;
    run_ok(&broker, "queue create q --topic t --dlq q.dlq").await;
    produce(address, "t", &["a", "b", "c", "d", "e"]).await;
    reject(address, 5, 5).await;
    let mut after = Value::Null;
    for count in [2, 2, 1] {
        let (_, page) = redrive_page(address, &after).await;
        assert_eq!(page["dead_letters"], count, "{page}");
        after = page["next"].clone();
        reject(address, count, 5).await;
    }
    assert_eq!(after, Value::Null);
    let mut values = column(&read_topic(address, "t", 10).await, "value");
    values.sort_by_key(Value::to_string);
    assert_eq!(values, ["a", "a", "b", "b", "c", "c", "d", "d", "e", "e"]);
    for cursor in ["x", "0@0/x/", "0@0/1/x", "0@0/1//"] {
        assert_eq!(redrive_page(address, &json!(cursor)).await.0, 400, "{cursor}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dead_letter_that_its_topic_rejects_fails_only_the_last_page() {
    let (broker, address) = start_with_topics(&["t", "q.dlq"]).await;
    run_ok(&broker, "queue create q --topic t --dlq q.dlq").await;
    let large = "x".repeat(20_000);
    for value in [&large, "b", "c", "d", "e"] {
        post(address, "messages/batch", json!({"topic": "t", "messages": [{"value": value}]})).await;
        let jobs = receive(address, "q", 1).await;
        post(address, "queues/q/settle", json!({"rejected": column(&jobs, "lease")})).await;
        wait_for(address, "queues/q", |queue| queue["lag_records"] == 0).await;
    }
    run_ok(&broker, "topic update t --config max_batch_bytes=10000").await;
    let (_, first) = redrive_page(address, &Value::Null).await;
    let (_, second) = redrive_page(address, &first["next"]).await;
    let (status, last) = redrive_page(address, &second["next"]).await;
    assert_eq!(status, 413, "{first} {second} {last}");
    wait_for(address, "queues/q", |queue| queue["dead_letters"] == 1 && queue["lag_records"] == 4).await;
}
