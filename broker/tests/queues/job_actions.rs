//! Tests retrying and cancelling single jobs, through a broker that does not lead their partition.

use std::net::SocketAddr;

use futures::future::join_all;
use serde_json::{Value, json};

use super::job_fixture::{StoppedBroker, act, column, durable_cluster, finish, wait_for_backlog};
use super::rest::{post, produce, receive, wait_for};
use crate::support::TestBroker;
use crate::support::rest::{get, http, send};

/// Creates the queue `q` on the topic `t`. Returns the brokers, the leader's index and another broker's address.
pub(super) async fn start_queue(mode: &str) -> (Vec<TestBroker>, usize, SocketAddr) {
    let brokers = durable_cluster().await;
    post(http(&brokers[0]), "topics", json!({"name": "t", "partitions": 1, "replication_factor": 1})).await;
    let topic =
        wait_for(http(&brokers[0]), "topics/t", |topic| topic["partitions"][0]["leader"].is_u64()).await;
    let leader = usize::try_from(topic["partitions"][0]["leader"].as_u64().unwrap()).unwrap() - 1;
    let address = http(&brokers[(leader + 1) % 3]);
    let spec = json!({"name": "q", "topics": ["t"], "mode": mode, "backoff": "1h..1h", "lease": "1h"});
    post(address, "queues", spec).await;
    (brokers, leader, address)
}

async fn fail(address: SocketAddr, count: usize) {
    let leases = column(&receive(address, "q", count).await, "lease");
    post(address, "queues/q/settle", json!({"failed": leases})).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn jobs_are_counted_and_retried_by_state() {
    let (brokers, _, address) = start_queue("queue").await;
    produce(address, "t", &["finished", "retrying", "running"]).await;
    post(address, "messages", json!({"topic": "t", "value": "waiting", "headers": {"job": "invoice"}})).await;
    let list = async |query: &str, field: &str| {
        let (_, page) = get(address, &format!("/api/v1/queues/q/jobs?{query}")).await;
        column(page["jobs"].as_array().unwrap(), field)
    };
    let page =
        wait_for(address, "queues/q/jobs?state=waiting&limit=2", |page| page["counts"]["waiting"] == 4).await;
    assert_eq!(
        list(&format!("state=waiting&after={}", page["next"].as_str().unwrap()), "offset").await,
        [2, 3]
    );
    finish(address, "q", 1).await;
    fail(address, 1).await;
    receive(address, "q", 1).await;
    let counts = json!({"waiting": 1, "running": 1, "retrying": 1, "suspect": 0, "blocked": 0});
    wait_for(address, "queues/q/jobs?state=running", |page| page["counts"] == counts).await;
    assert_eq!(list("limit=10", "state").await, ["retrying", "running"]);
    assert_eq!(list("state=waiting", "name").await, ["invoice"]);

    let request = json!({"positions": ["t/0@0"], "unfinished_only": true});
    assert_eq!(post(address, "queues/q/jobs/retry", request).await["results"][0]["outcome"], "finished");
    let outcomes = act(address, "q", "retry", &["t/0@3", "t/0@2", "t/0@1", "t/0@0"]).await;
    assert_eq!(outcomes, ["waiting", "running", "retried", "redelivered"]);
    let mut values = finish(address, "q", 3).await;
    values.sort_by_key(Value::to_string);
    assert_eq!(values, ["finished", "retrying", "waiting"]);
    wait_for_backlog(address, "q", 1).await;
    join_all(brokers.into_iter().map(TestBroker::stop)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cancellations_and_retries_survive_a_restart() {
    let (mut brokers, leader, address) = start_queue("queue").await;
    produce(address, "t", &["before any worker", "finished", "retried", "retrying", "running", "waiting"])
        .await;
    assert_eq!(act(address, "q", "cancel", &["t/0@0"]).await, ["cancelled"]);
    assert_eq!(finish(address, "q", 1).await, ["finished"]);
    fail(address, 2).await;
    let leases = column(&receive(address, "q", 1).await, "lease");
    let outcomes = act(address, "q", "cancel", &["t/0@0", "t/0@1", "t/0@3", "t/0@4", "t/0@5"]).await;
    assert_eq!(outcomes, ["finished", "finished", "cancelled", "cancelled", "cancelled"]);
    let (_, lost) =
        send(address, "POST /api/v1/queues/q/settle", json!({"extend": leases, "by": "1m"})).await;
    assert_eq!(lost["code"], "ALT-8102", "{lost}");
    assert_eq!(act(address, "q", "retry", &["t/0@2"]).await, ["retried"]);

    StoppedBroker::stop(&mut brokers, leader).await.restart(&mut brokers).await;
    wait_for_backlog(address, "q", 1).await;
    assert_eq!(finish(address, "q", 1).await, ["retried"]);
    join_all(brokers.into_iter().map(TestBroker::stop)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cancellation_frees_a_blocked_key() {
    let (brokers, _, address) = start_queue("keyed-queue").await;
    produce(address, "t", &["same key"; 4]).await;
    fail(address, 1).await;
    assert_eq!(act(address, "q", "retry", &["t/0@1"]).await, ["waiting"]);
    assert_eq!(act(address, "q", "cancel", &["t/0@1"]).await, ["cancelled"]);
    assert_eq!(post(address, "queues/q/receive", json!({})).await["messages"], json!([]));
    for (blocker, next) in [("t/0@0", 2), ("t/0@2", 3)] {
        assert_eq!(act(address, "q", "cancel", &[blocker]).await, ["cancelled"]);
        assert_eq!(receive(address, "q", 1).await[0]["offset"], next);
    }
    join_all(brokers.into_iter().map(TestBroker::stop)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_job_actions_change_nothing() {
    let (brokers, _, address) = start_queue("queue").await;
    let config = json!({"cleanup_policy": "compact"});
    post(address, "topics", json!({"name": "table", "partitions": 1, "config": config})).await;
    produce(address, "table", &["b"]).await;
    produce(address, "t", &["a"]).await;
    for action in ["retry", "cancel"] {
        let request = format!("POST /api/v1/queues/q/jobs/{action}");
        for positions in [json!([]), Value::Null, json!(["t/0@0", "t/0"]), json!(vec!["t/0@0"; 1_001])] {
            let (status, response) = send(address, &request, json!({"positions": positions})).await;
            assert_eq!(status, 400, "{action}: {response}");
        }
        assert_eq!(
            send(address, &request.replace("/q/", "/none/"), json!({"positions": ["t/0@0"]})).await.0,
            404
        );
        let outcomes = act(address, "q", action, &["table/0@0", "t/1@0", "t/0@1"]).await;
        assert_eq!(outcomes, ["invalid_request", "invalid_request", "offset_out_of_range"], "{action}");
    }
    produce(address, "t", &["b"]).await;
    assert_eq!(finish(address, "q", 2).await, ["a", "b"]);
    assert_eq!(act(address, "q", "cancel", &vec!["t/0@0"; 1_000]).await, vec!["finished"; 1_000]);

    post(address, "queues", json!({"name": "filtered", "topics": ["t", "table"], "filter": "key = b"})).await;
    assert_eq!(finish(address, "filtered", 2).await, ["b", "b"]);
    assert_eq!(act(address, "filtered", "retry", &["t/0@0", "table/0@0"]).await, ["conflict"; 2]);
    for (position, hint) in
        [("t/0@0", "queue's name"), ("table/0@0", "current value"), ("t/0@9", "open transaction")]
    {
        let response = post(address, "queues/filtered/jobs/retry", json!({"positions": [position]})).await;
        assert!(response["results"][0]["error"]["hint"].as_str().unwrap().contains(hint), "{response}");
    }
    assert_eq!(act(address, "filtered", "cancel", &["t/0@0"]).await, ["finished"]);
    join_all(brokers.into_iter().map(TestBroker::stop)).await;
}
