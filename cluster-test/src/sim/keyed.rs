//! A topic that keeps the newest record of each key: one client writes to few keys and deletes some, another follows. However often it is
//! compacted, both must come to the same values.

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
/// One record in this many deletes its key.
const DELETES_ONE_IN: u64 = 4;
/// Time between two records, and for one of them. Unit: simulated.
const PACE: Duration = Duration::from_millis(40);
const WRITTEN_WITHIN_MS: u32 = 4_000;
const POLL: Duration = Duration::from_millis(200);

/// Offset and value of a record; one without a value deletes its key.
type Newest = (u64, Option<Bytes>);

#[derive(Debug, Default)]
struct State {
    /// The newest record of each key that was acknowledged.
    acked: BTreeMap<u8, Newest>,
    /// What the follower has read.
    seen: Seen,
}

/// The newest record of each key by the word of a reader, and where it reads on.
#[derive(Debug, Clone, Default)]
struct Seen {
    keys: BTreeMap<u8, Newest>,
    next: u64,
}

/// What was written, and what the follower made of it.
#[derive(Debug, Clone, Default)]
pub(super) struct Keyed(Arc<Mutex<State>>);

impl Keyed {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Orders a round of compaction.
    pub(super) async fn compact(&self, client: &Client) -> Result<(), ClientError> {
        let request = CompactTopicRequest { name: TOPIC.to_owned(), partitions: Vec::new() };
        client.admin().compact_topic(request).await.map(drop)
    }

    /// Writes and follows until `stop` is ready.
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
            // What is unknown may still come, as a newer record of the key.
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

    /// Reads the topic anew, lets the follower read the rest, and compares.
    ///
    /// # Errors
    /// A key whose newest record is gone, or whose deletion the follower never learnt.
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

    /// Reads to the end.
    async fn read_on(&mut self, config: &ClientConfig) -> Result<(), ClientError> {
        let mut consumer = reader(config, self.next).await?;
        let place = TopicPartition { topic: TOPIC.to_owned(), partition: PartitionIndex(0) };
        let end = consumer.end_offsets(&[place]).await?.into_values().next().unwrap_or_default();
        while self.next < end {
            consumer.poll(POLL).await?.into_iter().for_each(|record| self.note(record));
        }
        Ok(())
    }

    /// Keys that are not deleted, with their records.
    fn values(&self) -> impl Iterator<Item = (&u8, &Newest)> {
        self.keys.iter().filter(|(_, (_, value))| value.is_some())
    }
}

async fn create(config: &ClientConfig) -> Result<(), ClientError> {
    let topic =
        NewTopic::new(TOPIC).partitions(1).replication_factor(REPLICAS).config("cleanup_policy", "compact");
    // Each look that finds something new compacts it. Deletions stay longer than the follower may be cut off.
    let topic = topic.config("min_cleanable_dirty_ratio", "0").config("delete_retention_ms", 600_000);
    Client::start(config.clone())?.admin().create_topic(topic).await.map(drop)
}

async fn reader(config: &ClientConfig, from: u64) -> Result<Consumer, ClientError> {
    let mut consumer = Client::start(config.clone())?.consumer(ConsumerConfig::default())?;
    consumer.assign([(TOPIC, 0)]).await?;
    consumer.seek(TOPIC, 0, Position::Offset(from))?;
    Ok(consumer)
}
