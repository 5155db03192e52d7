//! Clusters and REST calls that the tests of job actions, rates and delivery logs share.

use std::net::SocketAddr;
use std::sync::Arc;

use broker::config::{BrokerConfig, StorageMode};
use serde_json::{Value, json};

use super::rest::{durable_config, post, receive, wait_for};
use crate::support::rest::{cluster_with, http, send};
use crate::support::{TestBroker, start_on, start_with};

pub(super) fn webhook_config() -> BrokerConfig {
    let mut config = durable_config();
    config.push.allow = vec!["127.0.0.1".to_owned()];
    config
}

/// Starts a broker that allows loopback webhooks. Each topic has one partition.
pub(super) async fn start_with_topics(topics: &[&str]) -> (TestBroker, SocketAddr) {
    let broker = Box::pin(start_with(webhook_config())).await;
    for topic in topics {
        broker.topic(topic, 1).await;
    }
    let address = http(&broker);
    (broker, address)
}

/// Starts three brokers that can be restarted.
pub(super) async fn durable_cluster() -> Vec<TestBroker> {
    Box::pin(cluster_with(3, |config| config.storage.mode = StorageMode::Disk)).await
}

/// A broker that was removed from the list of a [`durable_cluster`] and stopped gracefully.
pub(super) struct StoppedBroker {
    index: usize,
    config: Box<BrokerConfig>,
    disk: Arc<dyn disk::Disk>,
}

impl StoppedBroker {
    pub(super) async fn stop(brokers: &mut Vec<TestBroker>, index: usize) -> Self {
        let mut config = Box::new(webhook_config());
        config.cluster.seeds =
            brokers.iter().map(|broker| broker.node.addresses().peer.to_string()).collect();
        config.cluster.bootstrap_expect = Some(3);
        let broker = brokers.remove(index);
        (config.node.id, config.peer.addr) =
            (u32::try_from(index + 1).unwrap(), broker.node.addresses().peer);
        let disk = broker.disk.clone();
        broker.stop().await;
        Self { index, config, disk }
    }

    pub(super) async fn restart(self, brokers: &mut Vec<TestBroker>) {
        brokers.insert(self.index, Box::pin(start_on(*self.config, self.disk)).await.unwrap());
    }
}

pub(super) async fn patch(address: SocketAddr, path: &str, body: Value) -> Value {
    let (status, response) = send(address, &format!("PATCH /api/v1/{path}"), body).await;
    assert_eq!(status, 200, "{path}: {response}");
    response
}

/// One field of each document.
pub(super) fn column(documents: &[Value], field: &str) -> Vec<Value> {
    documents.iter().map(|document| document[field].clone()).collect()
}

/// Receives and acknowledges `count` jobs, and returns their values.
pub(super) async fn finish(address: SocketAddr, queue: &str, count: usize) -> Vec<Value> {
    let jobs = receive(address, queue, count).await;
    post(address, &format!("queues/{queue}/settle"), json!({"done": column(&jobs, "lease")})).await;
    column(&jobs, "value")
}

/// Retries or cancels jobs, and returns the outcome or the error name of each.
pub(super) async fn act(address: SocketAddr, queue: &str, action: &str, positions: &[&str]) -> Vec<Value> {
    let response =
        post(address, &format!("queues/{queue}/jobs/{action}"), json!({"positions": positions})).await;
    let results = response["results"].as_array().unwrap();
    assert_eq!(column(results, "position"), positions);
    results.iter().map(|result| result.pointer("/error/name").unwrap_or(&result["outcome"]).clone()).collect()
}

/// Waits until a topic has at least `count` records, and returns them.
pub(super) async fn read_topic(address: SocketAddr, topic: &str, count: usize) -> Vec<Value> {
    let path = format!("topics/{topic}/messages?from=earliest&limit=1000");
    let page = wait_for(address, &path, |page| page["messages"][count - 1].is_object()).await;
    page["messages"].as_array().unwrap().clone()
}

pub(super) async fn wait_for_backlog(address: SocketAddr, queue: &str, records: u64) -> Value {
    wait_for(address, &format!("queues/{queue}"), |queue| queue["lag_records"] == records).await
}
