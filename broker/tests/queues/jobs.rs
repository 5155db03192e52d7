//! Tests the listing of a queue's jobs, and the broker's side of crash isolation.

use std::net::SocketAddr;

use serde_json::{Value, json};

use super::rest::{durable_config, post, produce, receive, restart, wait_for};
use crate::support::cli::run_ok;
use crate::support::rest::{call, cluster, get, http};
use crate::support::{poll_until, start_with};

async fn receive_as(address: SocketAddr, status: &str, lease: &str) -> Value {
    let headers = format!("content-type: application/json\r\naltair-worker: {status}, oldest_job_ms=0\r\n");
    let body = json!({"max": 10, "lease": lease}).to_string();
    serde_json::from_str(&call(address, "POST /api/v1/queues/q/receive", &headers, &body).await.2).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn jobs_of_all_leaders_are_listed_in_pages() {
    let brokers = cluster(3).await;
    let address = http(&brokers[0]);
    post(address, "topics", json!({"name": "t", "partitions": 3, "replication_factor": 1})).await;
    post(address, "queues", json!({"name": "q", "topics": ["t"], "backoff": "1h..1h", "lease": "1h"})).await;
    let long = "€".repeat(500);
    produce(address, "t", &["a", "b", "c", "d", "e", "f", &long]).await;
    let mut received = receive(address, "q", 7).await;
    received.sort_by_key(|record| (record["partition"].as_u64(), record["offset"].as_u64()));
    post(address, "queues/q/settle", json!({"failed": [received[1]["lease"]], "reason": "no stock\u{1b}"}))
        .await;

    let (mut jobs, mut query) = (Vec::new(), Some(String::new()));
    while let Some(after) = query {
        let path = format!("queues/q/jobs?limit=2{after}");
        let page = wait_for(address, &path, |page| page["unavailable_partitions"] == json!([])).await;
        jobs.extend(page["jobs"].as_array().unwrap().clone());
        query = page["next"].as_str().map(|next| format!("&after={next}"));
    }
    assert_eq!(jobs.len(), received.len());
    for (index, (job, record)) in jobs.iter().zip(&received).enumerate() {
        let value: String = record["value"].as_str().unwrap().chars().take(1024 / 3).collect();
        assert_eq!((&job["value"], &job["truncated"]), (&json!(value), &json!(record["value"] == long)));
        assert_eq!(job["state"], if index == 1 { "retrying" } else { "running" });
    }
    let table = run_ok(&brokers[1], "queue jobs q --state retrying").await;
    assert!(table.contains("no stock") && !table.contains("running") && !table.contains('\u{1b}'), "{table}");
    for invalid in ["state=done", "after=t", "limit=501"] {
        assert_eq!(get(address, &format!("/api/v1/queues/q/jobs?{invalid}")).await.0, 400, "{invalid}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn explain_distinguishes_a_postponed_job_from_a_failed_one() {
    let brokers = cluster(1).await;
    let address = http(&brokers[0]);
    post(address, "topics", json!({"name": "t", "partitions": 1})).await;
    produce(address, "t", &["a"]).await;
    for (queue, verb) in [("postponing", "release --after 1h"), ("failing", "fail")] {
        post(address, "queues", json!({"name": queue, "topics": ["t"], "backoff": "1h..1h"})).await;
        let received = receive(address, queue, 1).await;
        run_ok(&brokers[0], &format!("queue {verb} {queue} {}", received[0]["lease"].as_str().unwrap()))
            .await;
    }
    // Both queues hold the same record, so it becomes old enough for a diagnosis in both at once.
    for (queue, state) in [("failing", "stopped"), ("postponing", "ok")] {
        let path = format!("/api/v1/explain/queue/{queue}");
        poll_until(async || get(address, &path).await.1, |diagnosis| diagnosis["state"] == state).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_crash_in_isolation_exhausts_a_record_through_any_broker() {
    let brokers = cluster(2).await;
    let topic =
        post(http(&brokers[0]), "topics", json!({"name": "t", "partitions": 1, "replication_factor": 1}))
            .await;
    let address = http(&brokers[usize::from(topic["partitions"][0]["leader"] == 1)]);
    post(address, "queues", json!({"name": "q", "topics": ["t"], "max_attempts": 1, "discard": true})).await;
    produce(address, "t", &["crash"]).await;
    assert_eq!(receive_as(address, "id=a, state=asleep", "1s").await["status"], 400);
    let request = async |status, field: &str| {
        poll_until(
            async || receive_as(address, status, "1s").await,
            |response| response.pointer(field).is_some(),
        )
        .await
    };
    for _ in 0..2 {
        assert_eq!(request("id=a, state=working", "/messages/0").await["isolate_ms"], 0);
    }
    assert_eq!(request("id=b, state=working", "/isolate_ms").await["messages"], json!([]));
    let job = &get(address, "/api/v1/queues/q/jobs").await.1["jobs"][0];
    assert_eq!((&job["worker"], &job["failures"]), (&json!("a"), &json!(0)));
    // The first response is treated as lost.
    request("id=b, state=empty", "/isolate_ms").await;
    wait_for(address, "queues/q/jobs", |page| page["jobs"][0]["state"] == "suspect").await;
    request("id=b, state=working", "/isolate_ms").await;
    let suspect = &request("id=b, state=empty", "/isolate_ms").await["messages"][0];
    assert_eq!(suspect["attempt"], 4);
    post(address, "queues/q/settle", json!({"extend": [suspect["lease"]], "by": "1s"})).await;
    wait_for(address, "queues/q", |queue| queue["lag_records"] == 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leases_survive_the_restart_of_a_single_broker() {
    let broker = start_with(durable_config()).await;
    broker.topic("t", 1).await;
    post(http(&broker), "queues", json!({"name": "q", "topics": ["t"], "lease": "1h"})).await;
    produce(http(&broker), "t", &["running", "next"]).await;
    assert_eq!(receive(http(&broker), "q", 1).await[0]["value"], "running");
    let broker = restart(broker).await;
    assert_eq!(receive(http(&broker), "q", 1).await[0]["value"], "next");
}
