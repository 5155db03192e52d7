//! Tests the rate of a queue whose partitions have different leaders.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use futures::future::join_all;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::job_fixture::{StoppedBroker, durable_cluster, patch};
use super::rest::{post, receive, wait_for};
use crate::support::rest::{http, send};
use crate::support::{TestBroker, poll_until};

/// Creates the queue `q` on three partitions without followers, which keeps one leader on each broker.
async fn start_queue(rate: Value) -> Vec<TestBroker> {
    let brokers = durable_cluster().await;
    let address = http(&brokers[0]);
    post(address, "topics", json!({"name": "t", "partitions": 3, "replication_factor": 1})).await;
    post(address, "queues", json!({"name": "q", "topics": ["t"], "rate": rate, "lease": "1h"})).await;
    brokers
}

async fn spread(address: SocketAddr, count: usize, partitions: usize) {
    let messages: Value =
        (0..count).map(|index| json!({"partition": index % partitions, "value": "v"})).collect();
    post(address, "messages/batch", json!({"topic": "t", "messages": messages})).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rate_applies_across_workers_and_brokers() {
    let brokers = start_queue(json!(20)).await;
    for partitions in [3, 1] {
        let start = Instant::now();
        spread(http(&brokers[0]), 45, partitions).await;
        let jobs = join_all(brokers.iter().map(|broker| receive(http(broker), "q", 15))).await.concat();
        // Each leader may start with two permits, which leaves 39 intervals of 50 ms.
        assert!(start.elapsed() >= Duration::from_millis(1_900), "{:?}", start.elapsed());
        let positions: BTreeSet<_> =
            jobs.iter().map(|job| (job["partition"].as_u64(), job["offset"].as_u64())).collect();
        assert_eq!(positions.len(), 45);
    }
    join_all(brokers.into_iter().map(TestBroker::stop)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removing_or_raising_a_slow_rate_frees_the_queue() {
    let brokers = start_queue(json!("1/h")).await;
    let address = http(&brokers[0]);
    for rate in [json!("fast"), json!("1/x"), json!(-1)] {
        assert_eq!(send(address, "PATCH /api/v1/queues/q", json!({"rate": rate})).await.0, 400, "{rate}");
    }
    for (rate, shown) in [(Value::Null, Value::Null), (json!(100), json!("100/s"))] {
        patch(address, "queues/q", json!({"rate": "1/h"})).await;
        for broker in &brokers {
            wait_for(http(broker), "queues/q", |queue| queue["settings"]["rate"] == "1/h").await;
        }
        spread(address, 9, 3).await;
        let mut received = 0;
        for broker in &brokers {
            let response = post(http(broker), "queues/q/receive", json!({"max": 9, "wait": "200ms"})).await;
            received += response["messages"].as_array().unwrap().len();
        }
        assert!(received <= 1, "{received} deliveries within an hour");
        assert_eq!(patch(address, "queues/q", json!({"rate": rate})).await["settings"]["rate"], shown);
        receive(address, "q", 9 - received).await;
    }
    join_all(brokers.into_iter().map(TestBroker::stop)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn limited_queue_delivers_while_any_broker_is_stopped() {
    let mut brokers = start_queue(json!(20)).await;
    spread(http(&brokers[0]), 90, 3).await;
    for index in 0..3 {
        let stopped = StoppedBroker::stop(&mut brokers, index).await;
        let address = http(&brokers[0]);
        // Needs more permits than the leaders can still hold.
        for _ in 0..8 {
            let request = async || {
                send(address, "POST /api/v1/queues/q/receive", json!({"max": 1, "wait": "1s"})).await.1
            };
            poll_until(request, |response| response["messages"][0].is_object()).await;
        }
        stopped.restart(&mut brokers).await;
    }
    join_all(brokers.into_iter().map(TestBroker::stop)).await;
}
