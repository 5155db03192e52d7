//! Produces uniquely numbered records, tracks their acknowledgements, and verifies them against the records
//! that are read back.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use client::{Client, ConsumerConfig, ProducerConfig, ProducerRecord, TopicPartition};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::Instant;

/// Interval between two records of a writer.
const SEND_INTERVAL: Duration = Duration::from_millis(2);
/// Maximum time without a new record while the topic is read back.
const READ_TIMEOUT: Duration = Duration::from_secs(30);

/// An acknowledged record: its sequence number, its position and the time of the ack.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct AckedRecord {
    number: u64,
    partition: u32,
    offset: u64,
    acked_at: Instant,
}

/// The outcomes of all records that one writer sent.
#[derive(Debug, Clone)]
pub struct WriteHistory {
    topic: String,
    partitions: u32,
    sent: u64,
    acks: Vec<AckedRecord>,
    unknown: u64,
    failed: u64,
}

/// A background idempotent producer that sends numbered records to the partitions in round-robin order until
/// it is stopped.
#[derive(Debug)]
pub struct BackgroundWriter {
    stop: Arc<AtomicBool>,
    task: JoinHandle<Result<WriteHistory>>,
}

impl BackgroundWriter {
    /// Starts producing to `topic`.
    ///
    /// # Errors
    /// Fails if the producer cannot be created.
    pub fn start(client: &Client, topic: &str, partitions: u32) -> Result<Self> {
        let producer =
            client.producer(ProducerConfig { delivery_timeout_ms: 60_000, ..ProducerConfig::default() })?;
        let stop = Arc::new(AtomicBool::new(false));
        let (stopped, topic) = (stop.clone(), topic.to_owned());
        #[expect(
            clippy::disallowed_methods,
            reason = "this task belongs to the test and is joined by finish"
        )]
        let task = tokio::spawn(async move {
            let mut history =
                WriteHistory { topic, partitions, sent: 0, acks: Vec::new(), unknown: 0, failed: 0 };
            let mut in_flight = JoinSet::new();
            while !stopped.load(Ordering::Relaxed) {
                let number = history.sent;
                let partition = u32::try_from(number % u64::from(partitions))?;
                let value = Bytes::from(format!("{number:016x}"));
                let record = ProducerRecord::new(history.topic.as_str(), value).partition(partition);
                let delivery = producer.send(record).await.context("failed to send a record")?;
                history.sent += 1;
                in_flight.spawn(async move { (number, delivery.await, Instant::now()) });
                tokio::time::sleep(SEND_INTERVAL).await;
            }
            for (number, outcome, acked_at) in in_flight.join_all().await {
                match outcome {
                    Ok(metadata) => history.acks.extend(metadata.offset.map(|offset| AckedRecord {
                        number,
                        partition: metadata.partition,
                        offset,
                        acked_at,
                    })),
                    Err(error) if error.definite() => history.failed += 1,
                    Err(_) => history.unknown += 1,
                }
            }
            Ok(history)
        });
        Ok(Self { stop, task })
    }

    /// Stops producing and waits for the outcome of every record.
    ///
    /// # Errors
    /// Returns the error with which the writer task failed.
    pub async fn finish(self) -> Result<WriteHistory> {
        self.stop.store(true, Ordering::Relaxed);
        self.task.await?
    }
}

impl WriteHistory {
    /// Returns the number of acknowledged records.
    pub fn acked(&self) -> usize {
        self.acks.len()
    }

    /// Returns true if every record that was sent is acknowledged.
    pub fn is_fully_acked(&self) -> bool {
        self.acks.len() as u64 == self.sent
    }

    /// Returns the number of records that may or may not have been stored.
    pub fn unknown(&self) -> u64 {
        self.unknown
    }

    /// Returns the partition and offset of each acknowledged record.
    pub fn acked_offsets(&self) -> impl Iterator<Item = (u32, u64)> + '_ {
        self.acks.iter().map(|ack| (ack.partition, ack.offset))
    }

    /// Returns the longest gap between two consecutive acks of one partition, among the gaps that ended after
    /// `from`.
    pub fn longest_gap(&self, from: Instant) -> Duration {
        let mut last: BTreeMap<u32, Instant> = BTreeMap::new();
        let mut longest = Duration::ZERO;
        let mut acks = self.acks.clone();
        acks.sort_by_key(|ack| ack.acked_at);
        for ack in acks {
            if let Some(previous) = last.insert(ack.partition, ack.acked_at)
                && ack.acked_at > from
            {
                longest = longest.max(ack.acked_at.saturating_duration_since(previous));
            }
        }
        longest
    }

    /// Reads the whole topic and verifies that every acknowledged record is at its acknowledged offset, that
    /// no record is duplicated, and that each partition holds its records in send order.
    ///
    /// # Errors
    /// Returns the first violation found.
    pub async fn check(&self, client: &Client) -> Result<()> {
        ensure!(self.failed == 0, "{} records were rejected", self.failed);
        let stored = read_all(client, &self.topic, self.partitions).await?;
        let by_position: BTreeMap<(u32, u64), u64> = stored.iter().map(|(p, o, n)| ((*p, *o), *n)).collect();
        for ack in &self.acks {
            let found = by_position.get(&(ack.partition, ack.offset));
            ensure!(
                found == Some(&ack.number),
                "record {} was acknowledged at {}/{}@{}, but that offset contains {found:?}",
                ack.number,
                self.topic,
                ack.partition,
                ack.offset
            );
        }
        let mut seen = BTreeSet::new();
        let mut last: BTreeMap<u32, u64> = BTreeMap::new();
        for (partition, offset, number) in stored {
            ensure!(number < self.sent, "record {number} at {partition}@{offset} was never sent");
            ensure!(seen.insert(number), "record {number} is duplicated at {partition}@{offset}");
            let previous = last.insert(partition, number);
            ensure!(
                previous < Some(number),
                "record {number} is out of order: it follows {previous:?} in partition {partition}"
            );
        }
        Ok(())
    }
}

/// Reads all records of a topic and returns the partition, offset and sequence number of each.
async fn read_all(client: &Client, topic: &str, partitions: u32) -> Result<Vec<(u32, u64, u64)>> {
    let partitions: Vec<TopicPartition> = (0..partitions)
        .map(|partition| TopicPartition { topic: topic.to_owned(), partition: partition.into() })
        .collect();
    let mut consumer = client.consumer(ConsumerConfig::default())?;
    consumer.assign_topic(topic).await?;
    let end_offsets = consumer.end_offsets(&partitions).await.context("failed to fetch the end offsets")?;
    let total: u64 = end_offsets.values().sum();
    let mut stored = Vec::new();
    let mut last_progress = Instant::now();
    while (stored.len() as u64) < total {
        let records =
            consumer.poll(Duration::from_millis(200)).await.context("failed to read the records back")?;
        if !records.is_empty() {
            last_progress = Instant::now();
        }
        ensure!(
            last_progress.elapsed() < READ_TIMEOUT,
            "timed out after reading {} of {total} records",
            stored.len()
        );
        for record in records {
            let text = record.value.as_deref().map(String::from_utf8_lossy).unwrap_or_default();
            let number = u64::from_str_radix(&text, 16)
                .with_context(|| format!("record value {text:?} was not produced by this writer"))?;
            stored.push((record.partition, record.offset, number));
        }
    }
    Ok(stored)
}
