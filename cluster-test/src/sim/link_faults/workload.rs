//! The Kafka, HTTP and Rust clients of a run with broken links, and their checks.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use client::{NewTopic, ProducerRecord};
use futures::future::try_join_all;
use tokio::time::{sleep, timeout};

use super::case::LinkFaultCase;
use crate::sim::http_client::{call_http, check_ready, has_withdrawn};
use crate::sim::optional_workloads::workload_client::{WorkloadClient, retry};
use crate::sim::sticky_kafka_client::StickyKafkaClient;

/// The leaders of the busy topic always have a lease. The idle topic gets no record until the clients are checked.
const BUSY_TOPIC: &str = "busy";
const IDLE_TOPIC: &str = "idle";
const INTERVAL: Duration = Duration::from_millis(400);
/// The time in which a client must find a leader, once the cluster has adapted.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) struct LinkFaultWorkload {
    case: LinkFaultCase,
    partitions: Vec<PartitionWorkload>,
    /// Has a broker's ID once for each time that it withdrew.
    withdrawals: RefCell<Vec<u32>>,
}

#[derive(Default)]
struct PartitionWorkload {
    topic: &'static str,
    index: u32,
    replicas: Vec<u32>,
    is_busy: Cell<bool>,
    /// The offset and the value of each record that the running producer has written.
    acknowledged: RefCell<Vec<(u64, u64)>>,
    /// The values that the running consumer has read, by offset.
    consumed: RefCell<Vec<u64>>,
}

impl LinkFaultWorkload {
    /// Creates the topics, and waits until every broker leads one partition of each.
    pub(super) async fn create(client: &WorkloadClient, case: LinkFaultCase) -> Result<Self> {
        let mut partitions = Vec::new();
        for topic in [BUSY_TOPIC, IDLE_TOPIC] {
            let new_topic =
                NewTopic::new(topic).partitions(case.brokers).replication_factor(case.replication_factor);
            client.sdk.admin().create_topic(new_topic).await?;
            let balanced = retry(async || {
                let described = client
                    .sdk
                    .admin()
                    .metadata(vec![topic.to_owned()])
                    .await?
                    .topics
                    .pop()
                    .unwrap_or_default();
                let leaders: BTreeSet<_> =
                    described.partitions.iter().filter_map(|partition| partition.leader).collect();
                ensure!(leaders.len() == case.brokers as usize, "only {leaders:?} lead partitions");
                Ok(described.partitions)
            });
            partitions.extend(balanced.await?.into_iter().map(|partition| PartitionWorkload {
                topic,
                index: partition.partition,
                replicas: partition.replicas,
                is_busy: Cell::new(topic == BUSY_TOPIC),
                ..PartitionWorkload::default()
            }));
        }
        Ok(Self { case, partitions, withdrawals: RefCell::default() })
    }

    /// Runs the clients that start before the fault. Returns only after an error.
    pub(super) async fn run(&self) -> Result<()> {
        let brokers = self.case.brokers;
        futures::try_join!(
            try_join_all(self.partitions.iter().map(|partition| partition.produce(brokers))),
            try_join_all(self.partitions.iter().map(|partition| partition.consume(brokers))),
            try_join_all((1..=brokers).map(|broker| self.record_withdrawals(broker))),
        )
        .map(drop)
    }

    async fn record_withdrawals(&self, broker: u32) -> Result<()> {
        let mut was_withdrawn = false;
        loop {
            let is_withdrawn = has_withdrawn(broker).await;
            if !std::mem::replace(&mut was_withdrawn, is_withdrawn) && is_withdrawn {
                self.withdrawals.borrow_mut().push(broker);
            }
            sleep(INTERVAL).await;
        }
    }

    /// Checks that exactly one of the largest majorities serves, and that old and new clients work.
    pub(super) async fn check_during_fault(&self, client: &WorkloadClient) -> Result<()> {
        let mut ready = Vec::new();
        for broker in 1..=self.case.brokers {
            ready.extend(check_ready(broker).await.ok().map(|()| broker));
        }
        // With fewer replicas than brokers, a partition can lack a majority around every ready broker.
        let can_lead = |partition: &PartitionWorkload, leader: u32| {
            let linked = partition.replicas.iter().filter(|replica| self.case.is_linked(leader, **replica));
            partition.replicas.contains(&leader) && linked.count() > partition.replicas.len() / 2
        };
        let available = self
            .partitions
            .iter()
            .filter(|partition| ready.iter().any(|leader| can_lead(partition, *leader)));
        try_join_all(available.map(async |partition| {
            let result = partition.check_clients(client, &ready, self.case.brokers).await;
            result.with_context(|| {
                format!(
                    "{}/{} on {:?}, ready {ready:?}",
                    partition.topic, partition.index, partition.replicas
                )
            })
        }))
        .await?;
        ensure!(self.case.largest_majorities().contains(&ready), "the ready brokers are {ready:?}");
        let mut withdrawals = self.withdrawals.borrow().clone();
        withdrawals.sort_unstable();
        let others = Vec::from_iter((1..=self.case.brokers).filter(|broker| !ready.contains(broker)));
        ensure!(withdrawals == others, "{withdrawals:?} withdrew, instead of {others:?} once each");
        Ok(())
    }

    /// Checks that the running clients continue, and have read every acknowledged record. Returns the number of those.
    pub(super) async fn check_after_healing(&self) -> Result<u64> {
        try_join_all(
            self.partitions.iter().map(|partition| retry(async || partition.check_running_clients().await)),
        )
        .await?;
        Ok(self.partitions.iter().map(|partition| partition.acknowledged.borrow().len() as u64).sum())
    }
}

impl PartitionWorkload {
    async fn produce(&self, brokers: u32) -> Result<()> {
        let mut producer = StickyKafkaClient::new(self.topic, self.index, 1, brokers);
        for value in 0.. {
            if value == 0 || self.is_busy.get() {
                let offset = producer.produce(value).await?;
                self.acknowledged.borrow_mut().push((offset, value));
            }
            sleep(INTERVAL).await;
        }
        Ok(())
    }

    async fn consume(&self, brokers: u32) -> Result<()> {
        let mut consumer = StickyKafkaClient::new(self.topic, self.index, 1, brokers);
        loop {
            let offset = self.consumed.borrow().len() as u64;
            let values = consumer.fetch(offset).await?;
            self.consumed.borrow_mut().extend(values);
        }
    }

    async fn check_clients(&self, client: &WorkloadClient, ready: &[u32], brokers: u32) -> Result<()> {
        let Self { topic, index, .. } = *self;
        for first in 1..=brokers {
            let mut producer = StickyKafkaClient::new(topic, index, first, brokers);
            let written = timeout(CLIENT_TIMEOUT, producer.produce(0)).await;
            written
                .with_context(|| format!("a new Kafka producer that starts at broker {first} is stuck"))??;
        }
        for broker in ready {
            let record = serde_json::json!({ "topic": topic, "partition": index, "value": "from HTTP" });
            call_http(*broker, "POST /api/v1/messages", &record.to_string()).await?;
        }
        Box::pin(client.write(ProducerRecord::new(topic, "from the SDK").partition(index))).await?;
        self.check_running_clients().await
    }

    async fn check_running_clients(&self) -> Result<()> {
        self.is_busy.set(true);
        let count = self.acknowledged.borrow().len();
        sleep(CLIENT_TIMEOUT).await;
        let (acknowledged, consumed) = (self.acknowledged.borrow(), self.consumed.borrow());
        for (offset, value) in acknowledged.get(..=count).context("the running Kafka producer is stuck")? {
            let found =
                consumed.get(usize::try_from(*offset)?).context("the running Kafka consumer is stuck")?;
            ensure!(found == value, "the acknowledged record at offset {offset} is lost");
        }
        Ok(())
    }
}
