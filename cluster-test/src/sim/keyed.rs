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

use super::clients::REPLICAS;

const TOPIC: &str = "keyed";
const KEYS: u8 = 6;
/// One in this many records is a tombstone.
const DELETES_ONE_IN: u64 = 4;
/// Interval between two records, in simulated time.
const PACE: Duration = Duration::from_millis(40);
const WRITTEN_WITHIN_MS: u32 = 4_000;
const POLL: Duration = Duration::from_millis(200);

/// The offset and value of a key's latest record. A record without a value is a tombstone.
type Newest = (u64, Option<Bytes>);

#[derive(Debug, Default)]
struct State {
    /// The latest acknowledged record of each key.
    acked: BTreeMap<u8, Newest>,
    /// The view of the consumer that tails the topic.
    seen: Seen,
}

/// A consumer's view of the topic: the latest record of each key, and the next offset to read.
#[derive(Debug, Clone, Default)]
struct Seen {
    keys: BTreeMap<u8, Newest>,
    next: u64,
}

/// The compacted-topic workload, which tracks the produced and the consumed records.
#[derive(Debug, Clone, Default)]
pub(super) struct Keyed(Arc<Mutex<State>>);

impl Keyed {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Requests a compaction of the topic.
    pub(super) async fn compact(&self, client: &Client) -> Result<(), ClientError> {
        let request = CompactTopicRequest { name: TOPIC.to_owned(), partitions: Vec::new() };
        client.admin().compact_topic(request).await.map(drop)
    }

    /// Produces to the topic and tails it until `stop` completes.
    pub(super) async fn run(&self, config: &ClientConfig, stop: impl Future<Output = ()>) {
        let both = async {
            while create(config).await.is_err_and(|error| error.code() != ErrorCode::TopicExists) {
                sleep(POLL).await;
            }
            tokio::join!(self.write(config), self.follow(config))
        };
        tokio::select! {
            () = stop => {}
            _ = both => {}
        }
    }

    async fn write(&self, config: &ClientConfig) -> Result<(), ClientError> {
        let client = Client::start(config.clone())?;
        let (delivery_timeout_ms, max_block_ms) = (WRITTEN_WITHIN_MS, WRITTEN_WITHIN_MS);
        let producer = client.producer(ProducerConfig {
            delivery_timeout_ms,
            max_block_ms,
            ..ProducerConfig::default()
        })?;
        for number in 0_u64.. {
            sleep(PACE).await;
            let key = u8::try_from(number % u64::from(KEYS)).unwrap_or_default();
            let value = (number % DELETES_ONE_IN > 0).then(|| Bytes::from(number.to_string()));
            let key_bytes = Bytes::copy_from_slice(&[key]);
            let record = match &value {
                Some(value) => ProducerRecord::new(TOPIC, value.clone()).key(key_bytes),
                None => ProducerRecord::tombstone(TOPIC, key_bytes),
            };
            // A send with an unknown outcome may still appear later, as a newer record for the key.
            if let Ok(sent) = producer.send(record).await
                && let Ok(receipt) = sent.await
                && let Some(offset) = receipt.offset
            {
                self.lock().acked.insert(key, (offset, value));
            }
        }
        Ok(())
    }

    async fn follow(&self, config: &ClientConfig) -> Result<(), ClientError> {
        let mut consumer = reader(config, 0).await?;
        loop {
            let Ok(records) = consumer.poll(POLL).await else {
                sleep(POLL).await;
                continue;
            };
            let mut state = self.lock();
            records.into_iter().for_each(|record| state.seen.note(record));
        }
    }

    /// Reads the topic from the beginning, lets the tailing consumer catch up, and compares the results.
    ///
    /// # Errors
    /// Fails if the latest acknowledged record of a key is missing, or if the tailing consumer ends up with
    /// different values, for example because it missed a tombstone.
    pub(super) async fn finish(&self, config: &ClientConfig, patience: Duration) -> Result<(), String> {
        let (acked, mut seen) = {
            let state = self.lock();
            (state.acked.clone(), state.seen.clone())
        };
        if acked.is_empty() {
            return Ok(());
        }
        let mut all = Seen::default();
        let read = async {
            all.read_on(config).await?;
            seen.read_on(config).await
        };
        match timeout(patience, read).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => return Err(format!("final read of topic {TOPIC:?} failed: {error}")),
            Err(_) => return Err(format!("final read of topic {TOPIC:?} timed out")),
        }
        for (key, newest) in acked {
            let found = all.keys.get(&key);
            if found.map_or(newest.1.is_some(), |found| {
                found.0 < newest.0 || found.0 == newest.0 && *found != newest
            }) {
                return Err(format!("key {key} has final record {found:?}, but {newest:?} was acknowledged"));
            }
        }
        match all.values().find(|value| !seen.values().any(|seen| seen == *value)) {
            None if all.values().count() == seen.values().count() => Ok(()),
            _ => Err(format!(
                "the tailing consumer has {:?}, but a read from the beginning returns {:?}",
                seen.keys, all.keys
            )),
        }
    }
}

impl Seen {
    fn note(&mut self, record: ConsumedRecord) {
        let key = record.key.as_deref().and_then(|key| key.first().copied()).unwrap_or_default();
        self.next = record.offset + 1;
        self.keys.insert(key, (record.offset, record.value));
    }

    /// Consumes from the next offset up to the current end offset.
    async fn read_on(&mut self, config: &ClientConfig) -> Result<(), ClientError> {
        let mut consumer = reader(config, self.next).await?;
        let place = TopicPartition { topic: TOPIC.to_owned(), partition: PartitionIndex(0) };
        let end = consumer.end_offsets(&[place]).await?.into_values().next().unwrap_or_default();
        while self.next < end {
            consumer.poll(POLL).await?.into_iter().for_each(|record| self.note(record));
        }
        Ok(())
    }

    /// Returns the keys that are not deleted, with their latest records.
    fn values(&self) -> impl Iterator<Item = (&u8, &Newest)> {
        self.keys.iter().filter(|(_, (_, value))| value.is_some())
    }
}

async fn create(config: &ClientConfig) -> Result<(), ClientError> {
    let topic =
        NewTopic::new(TOPIC).partitions(1).replication_factor(REPLICAS).config("cleanup_policy", "compact");
    // Compact whenever there are new records. Tombstones are retained for longer than the consumer can be
    // partitioned.
    let topic = topic.config("min_cleanable_dirty_ratio", "0").config("delete_retention_ms", 600_000);
    Client::start(config.clone())?.admin().create_topic(topic).await.map(drop)
}

async fn reader(config: &ClientConfig, from: u64) -> Result<Consumer, ClientError> {
    let mut consumer = Client::start(config.clone())?.consumer(ConsumerConfig::default())?;
    consumer.assign([(TOPIC, 0)]).await?;
    consumer.seek(TOPIC, 0, Position::Offset(from))?;
    Ok(consumer)
}
