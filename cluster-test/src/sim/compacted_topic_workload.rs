//! The compacted-topic workload. One client writes values and tombstones for a few keys while another tails
//! the topic. No matter how often the topic is compacted, both must end up with the same value for each key.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use client::{
    Client, ClientConfig, ClientError, ConsumedRecord, Consumer, ConsumerConfig, NewTopic, Position,
    ProducerConfig, ProducerRecord,
};
use tokio::time::{sleep, timeout};
use wire::error_code::ErrorCode;
use wire::ids::{PartitionIndex, TopicPartition};
use wire::pb::CompactTopicRequest;

use super::workload_plan::REPLICATION_FACTOR;

const TOPIC: &str = "keyed";
const KEY_COUNT: u8 = 6;
/// One in this many records is a tombstone.
const TOMBSTONE_ONE_IN: u64 = 4;
/// Interval between two records, in simulated time.
const PRODUCE_INTERVAL: Duration = Duration::from_millis(40);
const DELIVERY_TIMEOUT_MS: u32 = 4_000;
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The offset and value of a key's latest record. A record without a value is a tombstone.
type LatestRecord = (u64, Option<Bytes>);

#[derive(Debug, Default)]
struct CompactedWorkloadState {
    /// The latest acknowledged record of each key.
    acked: BTreeMap<u8, LatestRecord>,
    /// The view of the consumer that tails the topic.
    tailed: ConsumedLatestByKey,
}

/// A consumer's view of the topic: the latest record of each key, and the next offset to read.
#[derive(Debug, Clone, Default)]
struct ConsumedLatestByKey {
    keys: BTreeMap<u8, LatestRecord>,
    next_offset: u64,
}

/// The compacted-topic workload, which tracks the produced and the consumed records.
#[derive(Debug, Clone, Default)]
pub(super) struct CompactedWorkload(Arc<Mutex<CompactedWorkloadState>>);

impl CompactedWorkload {
    fn lock(&self) -> MutexGuard<'_, CompactedWorkloadState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Requests a compaction of the topic.
    pub(super) async fn compact(&self, client: &Client) -> Result<(), ClientError> {
        let request = CompactTopicRequest { name: TOPIC.to_owned(), partitions: Vec::new() };
        client.admin().compact_topic(request).await.map(drop)
    }

    /// Produces to the topic and tails it until `stop` completes.
    pub(super) async fn run(&self, config: &ClientConfig, stop: impl Future<Output = ()>) {
        let workload = async {
            while create_topic(config).await.is_err_and(|error| error.code() != ErrorCode::TopicExists) {
                sleep(POLL_INTERVAL).await;
            }
            tokio::join!(self.produce(config), self.tail(config))
        };
        tokio::select! {
            () = stop => {}
            _ = workload => {}
        }
    }

    async fn produce(&self, config: &ClientConfig) -> Result<(), ClientError> {
        let client = Client::start(config.clone())?;
        let (delivery_timeout_ms, max_block_ms) = (DELIVERY_TIMEOUT_MS, DELIVERY_TIMEOUT_MS);
        let producer = client.producer(ProducerConfig {
            delivery_timeout_ms,
            max_block_ms,
            ..ProducerConfig::default()
        })?;
        for number in 0..=u64::MAX {
            sleep(PRODUCE_INTERVAL).await;
            let key = u8::try_from(number % u64::from(KEY_COUNT)).unwrap_or_default();
            let value = (number % TOMBSTONE_ONE_IN > 0).then(|| Bytes::from(number.to_string()));
            let key_bytes = Bytes::copy_from_slice(&[key]);
            let record = match &value {
                Some(value) => ProducerRecord::new(TOPIC, value.clone()).key(key_bytes),
                None => ProducerRecord::tombstone(TOPIC, key_bytes),
            };
            // A send with an unknown outcome may still appear later, as a newer record for the key.
            if let Ok(delivery) = producer.send(record).await
                && let Ok(receipt) = delivery.await
                && let Some(offset) = receipt.offset
            {
                self.lock().acked.insert(key, (offset, value));
            }
        }
        Ok(())
    }

    async fn tail(&self, config: &ClientConfig) -> Result<(), ClientError> {
        let mut consumer = create_consumer(config, 0).await?;
        loop {
            let Ok(records) = consumer.poll(POLL_INTERVAL).await else {
                sleep(POLL_INTERVAL).await;
                continue;
            };
            let mut state = self.lock();
            records.into_iter().for_each(|record| state.tailed.apply(record));
        }
    }

    /// Reads the topic from the beginning, lets the tailing consumer catch up, and compares the results.
    ///
    /// # Errors
    /// Fails if the latest acknowledged record of a key is missing, or if the tailing consumer ends up with
    /// different values, for example because it missed a tombstone.
    pub(super) async fn finish(&self, config: &ClientConfig, time_limit: Duration) -> Result<(), String> {
        let (acked, mut tailed) = {
            let state = self.lock();
            (state.acked.clone(), state.tailed.clone())
        };
        if acked.is_empty() {
            return Ok(());
        }
        let mut full_read = ConsumedLatestByKey::default();
        let read = async {
            full_read.read_to_end(config).await?;
            tailed.read_to_end(config).await
        };
        match timeout(time_limit, read).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => return Err(format!("final read of topic {TOPIC:?} failed: {error}")),
            Err(_) => return Err(format!("final read of topic {TOPIC:?} timed out")),
        }
        for (key, latest) in acked {
            let found = full_read.keys.get(&key);
            if found.map_or(latest.1.is_some(), |found| {
                found.0 < latest.0 || found.0 == latest.0 && *found != latest
            }) {
                return Err(format!("key {key} has final record {found:?}, but {latest:?} was acknowledged"));
            }
        }
        match full_read.live_entries().find(|value| !tailed.live_entries().any(|tailed| tailed == *value)) {
            None if full_read.live_entries().count() == tailed.live_entries().count() => Ok(()),
            _ => Err(format!(
                "the tailing consumer has {:?}, but a read from the beginning returns {:?}",
                tailed.keys, full_read.keys
            )),
        }
    }
}

impl ConsumedLatestByKey {
    fn apply(&mut self, record: ConsumedRecord) {
        let key = record.key.as_deref().and_then(|key| key.first().copied()).unwrap_or_default();
        self.next_offset = record.offset + 1;
        self.keys.insert(key, (record.offset, record.value));
    }

    /// Consumes from the next offset up to the current end offset.
    async fn read_to_end(&mut self, config: &ClientConfig) -> Result<(), ClientError> {
        let mut consumer = create_consumer(config, self.next_offset).await?;
        let partition = TopicPartition { topic: TOPIC.to_owned(), partition: PartitionIndex(0) };
        let end = consumer.end_offsets(&[partition]).await?.into_values().next().unwrap_or_default();
        while self.next_offset < end {
            consumer.poll(POLL_INTERVAL).await?.into_iter().for_each(|record| self.apply(record));
        }
        Ok(())
    }

    /// Returns the keys that are not deleted, with their latest records.
    fn live_entries(&self) -> impl Iterator<Item = (&u8, &LatestRecord)> {
        self.keys.iter().filter(|(_, (_, value))| value.is_some())
    }
}

async fn create_topic(config: &ClientConfig) -> Result<(), ClientError> {
    let topic = NewTopic::new(TOPIC)
        .partitions(1)
        .replication_factor(REPLICATION_FACTOR)
        .config("cleanup_policy", "compact");
    // Compact whenever there are new records. Tombstones are retained for longer than the consumer can be
    // partitioned.
    let topic = topic.config("min_cleanable_dirty_ratio", "0").config("delete_retention_ms", 600_000);
    Client::start(config.clone())?.admin().create_topic(topic).await.map(drop)
}

async fn create_consumer(config: &ClientConfig, start_offset: u64) -> Result<Consumer, ClientError> {
    let mut consumer = Client::start(config.clone())?.consumer(ConsumerConfig::default())?;
    consumer.assign([(TOPIC, 0)]).await?;
    consumer.seek(TOPIC, 0, Position::Offset(start_offset))?;
    Ok(consumer)
}
