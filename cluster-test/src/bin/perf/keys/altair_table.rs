//! A compacted topic with a key index, used through the Rust SDK.

use std::time::Duration;

use anyhow::{Context, Result};
use client::{Client, Condition, NewTopic, ProducerConfig, ProducerRecord, TopicChange};
use cluster_test::harness::{TestCluster, eventually};
use local_cluster::supervise::http_get;

use super::workload::{KeyValueStore, VALUE, key_name};

const TOPIC: &str = "table";
const PARTITIONS: u32 = 12;
const TIMEOUT: Duration = Duration::from_secs(900);

pub(super) struct AltairTable {
    client: Client,
}

impl AltairTable {
    /// Creates the topic with a replica on every broker, and writes the keys. The topic has no index yet.
    pub(super) async fn load(cluster: &TestCluster, keys: u32) -> Result<Self> {
        let client = cluster.client().await?;
        let topic = NewTopic::new(TOPIC).partitions(PARTITIONS).config("cleanup_policy", "compact");
        client.admin().create_topic(topic).await?;
        let producer =
            client.producer(ProducerConfig { batch_size: 64 << 10, ..ProducerConfig::default() })?;
        for number in 0..u64::from(keys) {
            drop(producer.send(ProducerRecord::new(TOPIC, VALUE).key(key_name(number))).await?);
        }
        producer.close().await?;
        Ok(Self { client })
    }

    /// Enables the index, and waits until every broker has indexed all keys.
    pub(super) async fn build_index(&self, cluster: &TestCluster, keys: u32) -> Result<()> {
        self.client.admin().alter_topic(TopicChange::new(TOPIC).config("key_index", true)).await?;
        for id in cluster.brokers.ids() {
            eventually("a complete key index", TIMEOUT, || async {
                let metrics = fetch_metrics(cluster, id).await.ok()?;
                let is_complete = sum_metric(&metrics, "altair_key_index_entries") >= f64::from(keys)
                    && sum_metric(&metrics, "altair_key_index_lag_records") < 1.0;
                is_complete.then_some(())
            })
            .await?;
        }
        Ok(())
    }
}

async fn fetch_metrics(cluster: &TestCluster, broker: u32) -> Result<String> {
    Ok(http_get(cluster.brokers.addresses(broker)?.http, "/metrics", TIMEOUT).await?.body)
}

impl KeyValueStore for AltairTable {
    async fn get(&self, key: String) -> Result<u64> {
        Ok(self.client.get(TOPIC, key).await?.context("a key that was written is absent")?.offset)
    }

    async fn put_if(&self, key: String, revision: u64) -> Result<u64> {
        let record = ProducerRecord::new(TOPIC, VALUE).key(key);
        Ok(self.client.put_if(record, Condition::Offset(revision)).await?.offset)
    }
}

/// Sums a Prometheus metric over all of its label sets.
fn sum_metric(metrics: &str, name: &str) -> f64 {
    let parse_value = |line: &str| {
        let rest = line.strip_prefix(name)?;
        rest.starts_with([' ', '{']).then(|| rest.rsplit(' ').next()?.parse::<f64>().ok()).flatten()
    };
    metrics.lines().filter_map(parse_value).sum()
}
