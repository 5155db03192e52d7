//! Writers and one reader, and what they saw.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, Result};
use bytes::Bytes;
use client::{Client, Producer, ProducerRecord, TopicPartition};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::acks::Ack;
use super::verify::{Place, RecordName};

/// The topic, and how many write to it.
pub(super) const TOPIC: &str = "demo";
const WRITERS: u32 = 4;

/// Shared knobs and counters of the load.
#[derive(Debug, Default)]
pub(super) struct Pace {
    /// Records a second of all writers together; 0 = as fast as it goes.
    pub(super) rate: AtomicU32,
    /// Lets the writers end.
    pub(super) stop: AtomicBool,
    pub(super) sent: AtomicU64,
    pub(super) acked: AtomicU64,
}

/// Starts the writers, each of which returns its receipts once it is told to stop and has every outcome. It fails if the producer
/// refuses a record, which a healthy run never sees.
pub(super) fn write(
    producer: &Producer,
    (partitions, record_bytes): (u32, usize),
    pace: &Arc<Pace>,
) -> JoinSet<Result<Vec<Ack>>> {
    let filler = "x".repeat(record_bytes.saturating_sub(RecordName::LEN));
    let writer = |writer| write_as(writer, producer.clone(), (partitions, filler.clone()), pace.clone());
    (0..WRITERS).map(writer).collect()
}

async fn write_as(
    writer: u32,
    producer: Producer,
    (partitions, filler): (u32, String),
    pace: Arc<Pace>,
) -> Result<Vec<Ack>> {
    let mut next = Instant::now();
    // In the order in which they come, so that a partition that stands still hides no other. The producer bounds how many are open.
    let (mut open, mut acks) = (JoinSet::new(), Vec::new());
    for number in 0_u64.. {
        if pace.stop.load(Ordering::Relaxed) {
            break;
        }
        match pace.rate.load(Ordering::Relaxed) {
            0 => next = Instant::now(),
            rate => {
                next += Duration::from_secs(1) * WRITERS / rate;
                tokio::time::sleep_until(next).await;
            }
        }
        let name = RecordName { writer, number };
        let partition = u32::try_from(number % u64::from(partitions)).unwrap_or(0);
        let value = Bytes::from(format!("{}{filler}", name.encode()));
        let record = ProducerRecord::new(TOPIC, value).partition(partition);
        let sent = Instant::now();
        let delivery = producer.send(record).await.context("the producer rejected a record")?;
        pace.sent.fetch_add(1, Ordering::Relaxed);
        let pace = pace.clone();
        open.spawn(async move {
            let receipt = delivery
                .await
                // Not acked, so nothing was promised; whether it was written is for the final read to see.
                .inspect_err(|error| tracing::warn!(%error, "record was not acknowledged"));
            let place = Place { partition, offset: receipt.ok()?.offset? };
            pace.acked.fetch_add(1, Ordering::Relaxed);
            Some(Ack { name, place, sent, acked: Instant::now() })
        });
        while let Some(ended) = open.try_join_next() {
            acks.extend(ended?);
        }
    }
    acks.extend(open.join_all().await.into_iter().flatten());
    Ok(acks)
}

/// Reads every partition from its start until `ends`, in order, with the names of its records.
///
/// # Errors
/// If a broker refuses, a record has no name, or nothing comes any more before the end.
pub(super) async fn read_all(
    client: &Client,
    partitions: u32,
    patience: Duration,
) -> Result<Vec<(RecordName, Place)>> {
    let partitions: Vec<TopicPartition> = (0..partitions)
        .map(|number| TopicPartition { topic: TOPIC.to_owned(), partition: number.into() })
        .collect();
    let mut consumer = client.consumer(client::ConsumerConfig::default())?;
    consumer.assign_topic(TOPIC).await?;
    let ends = consumer.end_offsets(&partitions).await.context("fetching the end offsets")?;
    let total: u64 = ends.values().sum();
    let mut read = Vec::new();
    let mut last_news = Instant::now();
    while (read.len() as u64) < total {
        let records = consumer.poll(Duration::from_millis(500)).await.context("reading back")?;
        if !records.is_empty() {
            last_news = Instant::now();
        }
        anyhow::ensure!(
            last_news.elapsed() < patience,
            "timed out after reading {} of {total} records",
            read.len()
        );
        for record in records {
            let name = record
                .value
                .as_deref()
                .and_then(RecordName::decode)
                .context("read a record that the demo did not write")?;
            read.push((name, Place { partition: record.partition, offset: record.offset }));
        }
    }
    Ok(read)
}
