//! The demo's workload: concurrent writers, and a consumer that reads everything back.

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

/// The topic that the demo writes to.
pub(super) const TOPIC: &str = "demo";
const WRITERS: u32 = 4;

/// Controls and counters shared between the demo and its writers.
#[derive(Debug, Default)]
pub(super) struct Pace {
    /// Target rate of all writers combined, in records per second. 0 means unthrottled.
    pub(super) rate: AtomicU32,
    /// Set to make the writers stop.
    pub(super) stop: AtomicBool,
    pub(super) sent: AtomicU64,
    pub(super) acked: AtomicU64,
}

/// Spawns the writers. After `stop` is set, each writer waits for its in-flight records and returns its acks.
/// A writer fails if the producer rejects a record, which does not happen in a healthy run.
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
    // Acks are collected in completion order, so that a stalled partition does not delay the measurements of
    // the others. The producer limits the number of records in flight.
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
                // The record was not acknowledged, so no guarantee applies. The final read shows whether it
                // was written.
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

/// Reads every partition in order, from the beginning to its end offset, and returns the ID and position of
/// each record.
///
/// # Errors
/// Fails if a broker returns an error, a record has no valid ID, or no record arrives for `idle_timeout`
/// before the end is reached.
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
