//! The clients of one cluster in a run with a mirror. They keep writing while the cluster is read-only.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use client::{
    Client, ClientError, ConsumerConfig, DeliveryError, Position, Producer, ProducerConfig, ProducerRecord,
};
use engine::runtime::Random;
use tokio::time::sleep;
use verify::workload::{
    ProgressCountersHandle, ReaderSpec, Workload, WorkloadSpec, WorkloadTopic, WriterSpec, encode_value,
};
use wire::ids::{PartitionIndex, TopicPartition};
use wire::pb;
use wire::record::Compression;

use super::final_logs::DIVERGED_SEPARATOR;
use super::plan::{COMPACTED_TOPIC, EXPIRING_TOPIC, HISTORY_TOPIC, TRANSACTIONAL_TOPIC};
use super::run_context::MirrorRunContext;
use super::write_ledger::{LedgerWrite, RecordContent, WriteOutcome};
use crate::sim::kafka_transaction::KafkaTransaction;
use crate::sim::random::pick;
use crate::sim::sim_cluster::SimCluster;

/// The first worker number of the standby cluster. The original cluster has the numbers below it.
const FIRST_STANDBY_WORKER: u32 = 100;
/// Offset of the worker number of the clients that are not in the history.
const AUX_WORKER: u32 = 50;
const DELIVERY_TIMEOUT_MS: u32 = 4_000;
/// The keys of the compacted topic, and the key of all other records in the ledger.
const COMPACTED_KEYS: [u8; 5] = *b"abcde";
const DEFAULT_KEY: u8 = b'k';
/// Value size in the expiring topic. Retention deletes only full segments.
const EXPIRING_VALUE_BYTES: u32 = 10_000;

/// Returns the cluster that a worker of the history writes to.
pub(super) fn cluster_of_worker(worker: u32) -> SimCluster {
    if worker < FIRST_STANDBY_WORKER { SimCluster::Original } else { SimCluster::Standby }
}

/// The clients of one cluster.
pub(super) struct ClusterClients {
    pub(super) cluster: SimCluster,
    pub(super) client: Client,
    /// The progress of the workload that writes to the history topic.
    pub(super) progress: ProgressCountersHandle,
    pub(super) context: Arc<MirrorRunContext>,
    producer: Producer,
    pub(super) random: Random,
}

impl ClusterClients {
    /// Creates the clients, and the workload that must be passed to [`Self::run`].
    pub(super) fn new(context: Arc<MirrorRunContext>, cluster: SimCluster) -> Result<(Self, Workload)> {
        let first_worker = if cluster == SimCluster::Standby { FIRST_STANDBY_WORKER } else { 1 };
        let random = Random::from_seed(context.sim_plan.derive_seed(0x10AD, u64::from(first_worker)));
        let producer_config = ProducerConfig {
            delivery_timeout_ms: DELIVERY_TIMEOUT_MS,
            max_block_ms: DELIVERY_TIMEOUT_MS,
            request_timeout_ms: 2_000,
            compression: Compression::None,
            ..ProducerConfig::default()
        };
        let writer = |restart_after| WriterSpec {
            producer: ProducerConfig {
                linger_ms: pick(&random, &[0, 5, 100]),
                compression: pick(&random, &[Compression::None, Compression::Lz4]),
                ..producer_config.clone()
            },
            interval: Duration::from_millis(pick(&random, &[20, 50]) * context.plan.interval_factor),
            value_bytes: pick(&random, &[16, 400, 2_000]),
            restart_after,
            ..WriterSpec::default()
        };
        let factory_context = context.clone();
        let clients = Arc::new(move |worker| factory_context.client_config(cluster, worker));
        let topics = vec![WorkloadTopic::new(HISTORY_TOPIC, context.plan.partition_count(HISTORY_TOPIC))];
        let spec = WorkloadSpec {
            first_worker,
            writers: vec![writer(None), writer(Some(100))],
            readers: vec![ReaderSpec::default()],
            observers: Vec::new(),
            ..WorkloadSpec::new(random.u64(), clients, topics)
        };
        let workload = Workload::new(spec, context.recorder.clone())?;
        let client = Client::start(context.client_config(cluster, first_worker + AUX_WORKER))?;
        let producer = client.producer(producer_config)?;
        Ok((Self { cluster, client, progress: workload.progress(), context, producer, random }, workload))
    }

    /// Runs all clients until the context's `stop` is cancelled.
    pub(super) async fn run(&self, workload: Workload) {
        let write_compacted = async || {
            let (key, is_tombstone) = (pick(&self.random, &COMPACTED_KEYS), self.random.range(0..4) == 0);
            self.write(COMPACTED_TOPIC, 0, key, is_tombstone).await.map(drop)
        };
        let write_expiring = async || {
            ensure!(self.context.plan.partition_count(EXPIRING_TOPIC) > 0, "the run has no expiring topic");
            self.write(EXPIRING_TOPIC, 0, DEFAULT_KEY, false).await.map(drop)
        };
        let compact = async || {
            let request =
                pb::CompactTopicRequest { name: COMPACTED_TOPIC.to_owned(), partitions: Vec::new() };
            anyhow::Ok(self.client.admin().compact_topic(request).await.map(drop)?)
        };
        tokio::join!(
            biased;
            workload.run(self.context.stop.clone()),
            self.repeat(100, write_compacted),
            self.repeat(60, write_expiring),
            self.repeat(2_000, compact),
            self.repeat(200, async || self.run_kafka_transaction().await),
            self.repeat(200, async || self.run_sdk_transaction().await),
            self.repeat(1_000, async || self.commit_ahead().await),
            self.repeat(400, async || self.check_copied_offsets().await),
            self.repeat(400, async || self.process_queue().await),
        );
    }

    /// Repeats an operation after random delays. Errors are expected, because of faults and read-only topics.
    async fn repeat(&self, max_delay_ms: u64, operation: impl AsyncFn() -> Result<()>) {
        let max_delay_ms = max_delay_ms * self.context.plan.interval_factor;
        let run = async {
            loop {
                sleep(Duration::from_millis(self.random.range(1..max_delay_ms))).await;
                drop(Box::pin(operation()).await);
            }
        };
        tokio::select! {
            biased;
            () = self.context.stop.cancelled() => {}
            () = run => {}
        }
    }

    /// Writes a record behind all open transactions of a partition, and returns its offset.
    pub(super) async fn write_last_record(&self, topic: &'static str, partition: u32) -> Result<u64> {
        self.write(topic, partition, DEFAULT_KEY, false).await
    }

    async fn write(&self, topic: &'static str, partition: u32, key: u8, is_tombstone: bool) -> Result<u64> {
        let (id, record) = self.begin_write(topic, vec![partition], key, is_tombstone);
        let delivery = self.producer.send(record.partition(partition)).await?;
        self.set_outcome(id, WriteOutcome::Unknown);
        let result = delivery.await;
        if matches!(result, Err(DeliveryError::Failed(_))) {
            self.set_outcome(id, WriteOutcome::NotCommitted);
        }
        let offset = result?.offset.context("the receipt has no offset")?;
        self.acknowledge(id, Some(offset));
        Ok(offset)
    }

    /// Keeps a transaction open for a while, and then commits it, aborts it or abandons it.
    async fn run_kafka_transaction(&self) -> Result<()> {
        let (id, _) = self.begin_write(TRANSACTIONAL_TOPIC, vec![0], DEFAULT_KEY, false);
        let record = ([DEFAULT_KEY], encode_value(id, 0));
        let transaction = KafkaTransaction::write(
            &self.client,
            self.cluster,
            "writer",
            TRANSACTIONAL_TOPIC,
            &record.0,
            &record.1,
        )
        .await?;
        sleep(Duration::from_millis(self.random.range(0..600))).await;
        match self.random.range(0..6) {
            0 => {}
            1 | 2 => transaction.end(false).await?,
            _ => {
                self.set_outcome(id, WriteOutcome::Unknown);
                transaction.end(true).await?;
                self.acknowledge(id, None);
            }
        }
        Ok(())
    }

    /// Writes one record atomically to all partitions of the transactional topic.
    async fn run_sdk_transaction(&self) -> Result<()> {
        let partitions = 0..self.context.plan.partition_count(TRANSACTIONAL_TOPIC);
        let (id, record) =
            self.begin_write(TRANSACTIONAL_TOPIC, partitions.clone().collect(), DEFAULT_KEY, false);
        let mut transaction = self.producer.begin();
        for partition in partitions {
            transaction.send(record.clone().partition(partition))?;
        }
        self.set_outcome(id, WriteOutcome::Unknown);
        match transaction.commit().await {
            Ok(()) => self.acknowledge(id, None),
            Err(ClientError::Failed(_)) => self.set_outcome(id, WriteOutcome::NotCommitted),
            Err(_) => {}
        }
        Ok(())
    }

    /// Adds a write to the ledger as not committed. Returns its ID and its record.
    fn begin_write(
        &self,
        topic: &'static str,
        partitions: Vec<u32>,
        key: u8,
        is_tombstone: bool,
    ) -> (u64, ProducerRecord) {
        let mut state = self.context.state();
        let id = state.ledger.next_id();
        let content = RecordContent { key: Some(key), value: (!is_tombstone).then_some(id) };
        let (cluster, invoked_ns, outcome) =
            (self.cluster, self.context.clock.now_ns(), WriteOutcome::NotCommitted);
        state
            .ledger
            .writes
            .insert(id, LedgerWrite { cluster, topic, partitions, content, invoked_ns, outcome });
        let size = if topic == EXPIRING_TOPIC { EXPIRING_VALUE_BYTES } else { 0 };
        let value = content.value.map(|id| encode_value(id, size));
        (id, ProducerRecord { value, ..ProducerRecord::tombstone(topic, Bytes::copy_from_slice(&[key])) })
    }

    fn acknowledge(&self, id: u64, offset: Option<u64>) {
        self.set_outcome(id, WriteOutcome::Acknowledged { at_ns: self.context.clock.now_ns(), offset });
    }

    fn set_outcome(&self, id: u64, outcome: WriteOutcome) {
        self.context.state().ledger.set_outcome(id, outcome);
    }

    /// Commits offsets at or beyond the ends of the logs, for the group that is named after this cluster.
    async fn commit_ahead(&self) -> Result<()> {
        let mut offsets = self.offsets(HISTORY_TOPIC, Position::Latest).await?;
        offsets.iter_mut().for_each(|offset| *offset += pick(&self.random, &[0, 1_000]));
        self.commit(&format!("{:?}", self.cluster), &offsets).await
    }

    /// Checks the offsets of the other cluster's group, which only the mirror commits in this cluster.
    async fn check_copied_offsets(&self) -> Result<()> {
        let copied = self.committed_offsets(&format!("{:?}", self.cluster.other())).await?;
        let ends = self.offsets(HISTORY_TOPIC, Position::Latest).await?;
        if (0_u32..)
            .zip(&ends)
            .any(|(partition, end)| copied.get(&partition).is_some_and(|offset| offset > end))
        {
            self.context.report_violation(format!(
                "offset-within-log: {:?} has copied offsets {copied:?}, but its logs end at {ends:?}",
                self.cluster
            ));
        }
        Ok(())
    }

    /// Returns the start offset or the linearizable end offset of each partition of a topic.
    pub(super) async fn offsets(&self, topic: &str, position: Position) -> Result<Vec<u64>> {
        let name = topic.split(DIVERGED_SEPARATOR).next().unwrap_or_default();
        let partitions: Vec<_> = (0..self.context.plan.partition_count(name))
            .map(|index| TopicPartition { topic: topic.to_owned(), partition: PartitionIndex(index) })
            .collect();
        let consumer = self.client.consumer(ConsumerConfig::default())?;
        let offsets = consumer.find_offsets(&partitions, position, Duration::from_secs(2)).await;
        Ok(offsets.into_values().collect::<Result<_, _>>()?)
    }

    /// Commits one offset for each partition of the history topic.
    pub(super) async fn commit(&self, group: &str, offsets: &[u64]) -> Result<()> {
        let partitions = (0..).zip(offsets).map(|(partition, offset)| pb::PartitionCommit {
            topic: HISTORY_TOPIC.to_owned(),
            partition,
            offset: *offset,
            ..Default::default()
        });
        let (group_id, partitions) = (group.to_owned(), partitions.collect());
        let request = pb::CommitOffsetsRequest { group_id, partitions, ..Default::default() };
        let rejected = self.client.groups().commit_offsets(request).await?.refused;
        ensure!(rejected.is_empty(), "the commit was rejected: {rejected:?}");
        Ok(())
    }

    /// Returns the offsets of a group in the history topic, by partition.
    pub(super) async fn committed_offsets(&self, group: &str) -> Result<BTreeMap<u32, u64>> {
        let offsets = self.client.groups().offsets(group).await?.into_iter();
        let offsets = offsets.filter(|(partition, _)| partition.topic == HISTORY_TOPIC);
        Ok(offsets.map(|(partition, offset)| (partition.partition.0, offset)).collect())
    }
}
