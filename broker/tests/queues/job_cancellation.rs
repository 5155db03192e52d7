//! Tests cancellations that spare the jobs that have started, and cancellations by schedule ID.

use std::net::SocketAddr;
use std::time::Duration;

use futures::future::join_all;
use serde_json::{Value, json};

use super::job_actions::start_queue;
use super::job_fixture::{StoppedBroker, act, column, finish, patch, read_topic, start_with_topics};
use super::rest::{post, produce, receive, wait_for};
use crate::support::rest::{get, send};
use crate::support::{TEST_TIMEOUT, TestBroker};

/// Cancels jobs of `q`. Returns the error name of each, or its outcome and any previous state.
async fn cancel(address: SocketAddr, positions: &[&str], waiting_only: bool) -> Vec<String> {
    let request = json!({"positions": positions, "waiting_only": waiting_only});
    let response = post(address, "queues/q/jobs/cancel", request).await;
    let results = response["results"].as_array().unwrap();
    assert_eq!(column(results, "position"), positions);
    let describe = |result: &Value| {
        let parts = [&result["error"]["name"], &result["outcome"], &result["previous_state"]];
        parts.into_iter().filter_map(Value::as_str).collect::<Vec<_>>().join(" ")
    };
    results.iter().map(describe).collect()
}

async fn schedule(address: SocketAddr, topic: &str, value: &str, delay: &str) -> String {
    // With an idempotency key, even a record that is already due gets a schedule ID.
    let headers = format!("content-type: application/json\r\nidempotency-key: {value}\r\n");
    let body = json!({"topic": topic, "key": value, "value": value, "delay": delay}).to_string();
    let (_, _, receipt) = crate::support::rest::call(address, "POST /api/v1/messages", &headers, &body).await;
    let receipt: Value = serde_json::from_str(&receipt).unwrap();
    receipt["schedule_id"].as_str().unwrap_or_else(|| panic!("{receipt}")).to_owned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiting_only_spares_every_job_that_a_worker_has_had() {
    let (brokers, _, address) = start_queue("keyed-queue").await;
    produce(address, "t", &["finished", "retrying", "running", "running", "waiting", "last"]).await;
    finish(address, "q", 1).await;
    let failed = column(&receive(address, "q", 1).await, "lease");
    post(address, "queues/q/settle", json!({"failed": failed})).await;
    let running = column(&receive(address, "q", 1).await, "lease");

    let outcomes = cancel(address, &["t/0@0", "t/0@1", "t/0@2", "t/0@3", "t/0@4"], true).await;
    assert_eq!(outcomes, ["finished", "retrying", "running", "cancelled waiting", "cancelled waiting"]);
    post(address, "queues/q/settle", json!({"extend": running, "by": "1h"})).await;
    let outcomes = cancel(address, &["t/0@0", "t/0@1", "t/0@2", "t/0@5"], false).await;
    assert_eq!(outcomes, ["finished", "cancelled retrying", "cancelled running", "cancelled waiting"]);
    join_all(brokers.into_iter().map(TestBroker::stop)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_leader_calls_no_job_waiting_while_an_unknown_lease_can_exist() {
    let (mut brokers, leader, address) = start_queue("queue").await;
    produce(address, "t", &["running", "waiting", "forced"]).await;
    let running = column(&receive(address, "q", 1).await, "lease");
    // The partition has one replica, so its leader cannot transfer the lease.
    StoppedBroker::stop(&mut brokers, leader).await.restart(&mut brokers).await;
    wait_for(address, "queues/q/jobs", |page| page["unavailable_partitions"] == json!([])).await;

    let outcomes = cancel(address, &["t/0@0", "t/0@1"], true).await;
    assert!(matches!(outcomes[0].as_str(), "not_ready" | "running"), "{outcomes:?}");
    assert_eq!(outcomes[1], "not_ready");
    assert_eq!(cancel(address, &["t/0@2"], false).await, ["cancelled"]);
    post(address, "queues/q/settle", json!({"extend": running, "by": "1h"})).await;
    produce(address, "t", &["new"]).await;
    assert_eq!(cancel(address, &["t/0@0", "t/0@3"], true).await, ["running", "cancelled waiting"]);

    patch(address, "queues/q", json!({"lease": "1s"})).await;
    let cancelled = async {
        loop {
            match cancel(address, &["t/0@1"], true).await.remove(0) {
                outcome if outcome == "not_ready" => tokio::time::sleep(Duration::from_millis(50)).await,
                outcome => return outcome,
            }
        }
    };
    assert_eq!(tokio::time::timeout(TEST_TIMEOUT, cancelled).await.unwrap(), "cancelled waiting");
    join_all(brokers.into_iter().map(TestBroker::stop)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unknown_leases_can_be_as_long_as_the_workers_request() {
    let (mut brokers, leader, address) = start_queue("queue").await;
    produce(address, "t", &["first", "second"]).await;
    patch(address, "queues/q", json!({"lease": "1s"})).await;
    StoppedBroker::stop(&mut brokers, leader).await.restart(&mut brokers).await;
    wait_for(address, "queues/q/jobs", |page| page["unavailable_partitions"] == json!([])).await;
    post(address, "queues/q/receive", json!({"max": 1, "wait": "5s", "lease": "1h"})).await;
    // The job of another queue returns when a lease of that length has passed.
    post(address, "queues", json!({"name": "timer", "topics": ["t"], "lease": "1s"})).await;
    receive(address, "timer", 4).await;
    assert_eq!(cancel(address, &["t/0@1"], true).await, ["not_ready"]);
    join_all(brokers.into_iter().map(TestBroker::stop)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn schedule_id_cancels_a_job_before_and_after_it_is_due() {
    let (brokers, _, address) = start_queue("queue").await;
    post(address, "topics", json!({"name": "other", "partitions": 1})).await;
    let finished = schedule(address, "t", "finished", "1ms").await;
    assert_eq!(finish(address, "q", 1).await, ["finished"]);
    let running = schedule(address, "t", "running", "1ms").await;
    receive(address, "q", 1).await;
    let waiting = schedule(address, "t", "waiting", "1ms").await;
    read_topic(address, "t", 3).await;
    let delayed = schedule(address, "t", "delayed", "1h").await;
    let other = schedule(address, "other", "other", "1h").await;

    let (status, _) = send(address, &format!("DELETE /api/v1/schedules/{waiting}"), json!({})).await;
    assert_eq!(status, 404, "the record is no longer delayed");
    assert_eq!(
        cancel(address, &[&finished, &running, &waiting, &delayed], true).await,
        ["finished", "running", "cancelled waiting", "cancelled delayed"]
    );
    assert_eq!(cancel(address, &[&delayed, &other, "0@999", "999@0"], true).await, ["unknown_schedule"; 4]);
    assert_eq!(act(address, "q", "cancel", &[&running, &waiting]).await, ["cancelled", "finished"]);
    let (_, page) = get(address, "/api/v1/schedules").await;
    assert_eq!(column(page["messages"].as_array().unwrap(), "id"), [other]);
    join_all(brokers.into_iter().map(TestBroker::stop)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn job_is_cancelled_at_the_moment_that_it_becomes_due() {
    let (broker, address) = start_with_topics(&[]).await;
    broker.topic("t", 4).await;
    post(address, "queues", json!({"name": "q", "topics": ["t"]})).await;
    for number in 0..40 {
        let id = schedule(address, "t", &format!("job-{number}"), &format!("{}ms", 1 + number % 8)).await;
        let outcome = cancel(address, &[&id], true).await.remove(0);
        assert!(outcome.starts_with("cancelled"), "job {number}: {outcome}");
    }
    produce(address, "t", &["end"]).await;
    assert_eq!(finish(address, "q", 1).await, ["end"]);
    wait_for(address, "queues/q", |queue| queue["lag_records"] == 0).await;
    broker.stop().await;
}
