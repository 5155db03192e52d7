//! Reports on a queue while the leadership of its partitions moves between brokers.

use api::{RequestContext, TransferLeaderRequest};
use futures::future::join_all;
use serde_json::{Value, json};
use tokio::time::Instant;
use wire::ids::BrokerId;

use super::rest::{post, produce, receive};
use crate::support::rest::{cluster_with, get, http};
use crate::support::{TEST_TIMEOUT, TestBroker, poll_until};

/// Moves the leadership of the first partition of each topic around the cluster.
async fn rotate_leaders(broker: &TestBroker, topics: &[&str]) {
    for to in [1, 2, 3].repeat(3) {
        for topic in topics {
            let topic_partition = kafka_server::to_topic_partition(*topic, 0);
            let request = TransferLeaderRequest { topic_partition, to: Some(BrokerId(to)) };
            let transfer = async || {
                let context = RequestContext::anonymous("test", Instant::now() + TEST_TIMEOUT);
                broker.node.api().transfer_leader(&context, request.clone()).await
            };
            poll_until(transfer, Result::is_ok).await.unwrap();
        }
    }
}

/// The queue's committed offset and its number of dead letters.
async fn progress(broker: &TestBroker) -> [Value; 2] {
    let (_, queue) = get(http(broker), "/api/v1/queues/sorting").await;
    [queue["partitions"][0]["committed_offset"].clone(), queue["dead_letters"].clone()]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_change_hides_neither_progress_nor_dead_letters() {
    let brokers = cluster_with(3, |config| config.peer.dead_ms = 30_000).await;
    let address = http(&brokers[0]);
    for name in ["parcels", "dead"] {
        post(address, "topics", json!({"name": name, "partitions": 1, "replication_factor": 3})).await;
    }
    post(address, "queues", json!({"name": "sorting", "topics": ["parcels"], "dead_letters": "dead"})).await;
    produce(address, "parcels", &["no such street"]).await;
    let lease = &receive(address, "sorting", 1).await[0]["lease"];
    post(address, "queues/sorting/settle", json!({"rejected": [lease]})).await;
    let expected = [json!(1), json!(1)];
    for broker in &brokers {
        poll_until(async || progress(broker).await, |progress| *progress == expected).await;
    }

    let observe = async |broker| loop {
        assert_eq!(progress(broker).await, expected);
    };
    tokio::select! {
        _ = join_all(brokers.iter().map(observe)) => {}
        () = rotate_leaders(&brokers[0], &["parcels", "dead"]) => {}
    }
    join_all(brokers.into_iter().map(TestBroker::stop)).await;
}
