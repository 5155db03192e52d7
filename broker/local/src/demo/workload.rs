//! The demo's workload: concurrent writers, and a consumer that reads everything back.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, Result};
use bytes::Bytes;
use client::{Client, Producer, ProducerRecord, TopicPartition};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::ack_latency_stats::AckedRecordTiming;
use super::verify::{RecordPosition, WriterSequenceId};

/// The topic that the demo writes to.
pub(super) const TOPIC: &str = "demo";
const WRITERS: u32 = 4;

/// Controls and counters shared between the demo and its writers.
#[derive(Debug, Default)]
pub(super) struct WorkloadControl {
    /// Target rate of all writers combined, in records per second. 0 means unthrottled.
    pub(super) rate: AtomicU32,
    /// Set to make the writers stop.
    pub(super) stop: AtomicBool,
    pub(super) sent: AtomicU64,
    pub(super) acked: AtomicU64,
}

/// Spawns the writers. After `stop` is set, each writer waits for its in-flight records and returns its acks.
/// A writer fails if the producer rejects a record, which does not happen in a healthy run.
pub(super) fn spawn_writers(
    producer: &Producer,
    partitions: u32,
    record_bytes: usize,
    control: &Arc<WorkloadControl>,
) -> JoinSet<Result<Vec<AckedRecordTiming>>> {
    let filler = "x".repeat(record_bytes.saturating_sub(WriterSequenceId::LEN));
    let writer = |writer| run_writer(writer, producer.clone(), partitions, filler.clone(), control.clone());
    (0..WRITERS).map(writer).collect()
}

async fn run_writer(
    writer: u32,
    producer: Producer,
    partitions: u32,
    filler: String,
    control: Arc<WorkloadControl>,
) -> Result<Vec<AckedRecordTiming>> {
    let mut next_send_at = Instant::now();
    // Acks are collected in completion order, so that a stalled partition does not delay the measurements of
    // the others. The producer limits the number of records in flight.
    let (mut in_flight, mut acks) = (JoinSet::new(), Vec::new());
    for number in 0_u64.. {
        if control.stop.load(Ordering::Relaxed) {
            break;
        }
        match control.rate.load(Ordering::Relaxed) {
            0 => next_send_at = Instant::now(),
            rate => {
                next_send_at += Duration::from_secs(1) * WRITERS / rate;
                tokio::time::sleep_until(next_send_at).await;
            }
        }
        let id = WriterSequenceId { writer, sequence: number };
        let partition = u32::try_from(number % u64::from(partitions)).unwrap_or(0);
        let value = Bytes::from(format!("{}{filler}", id.encode()));
        let record = ProducerRecord::new(TOPIC, value).partition(partition);
        let sent = Instant::now();
        let delivery = producer.send(record).await.context("the producer rejected a record")?;
        control.sent.fetch_add(1, Ordering::Relaxed);
        let control = control.clone();
        in_flight.spawn(async move {
            let receipt = delivery
                .await
                // The record was not acknowledged, so no guarantee applies. The final read shows whether it
                // was written.
                .inspect_err(|error| tracing::warn!(%error, "record was not acknowledged"));
            let position = RecordPosition { partition, offset: receipt.ok()?.offset? };
            control.acked.fetch_add(1, Ordering::Relaxed);
            Some(AckedRecordTiming { id, position, sent, acked: Instant::now() })
        });
        while let Some(joined) = in_flight.try_join_next() {
            acks.extend(joined?);
        }
    }
    acks.extend(in_flight.join_all().await.into_iter().flatten());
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
    idle_timeout: Duration,
) -> Result<Vec<(WriterSequenceId, RecordPosition)>> {
    let partitions: Vec<TopicPartition> = (0..partitions)
        .map(|number| TopicPartition { topic: TOPIC.to_owned(), partition: number.into() })
        .collect();
    let mut consumer = client.consumer(client::ConsumerConfig::default())?;
    consumer.assign_topic(TOPIC).await?;
    let end_offsets = consumer.end_offsets(&partitions).await.context("fetching the end offsets")?;
    let total: u64 = end_offsets.values().sum();
    let mut read = Vec::new();
    let mut last_progress = Instant::now();
    while (read.len() as u64) < total {
        let records = consumer.poll(Duration::from_millis(500)).await.context("reading back")?;
        if !records.is_empty() {
            last_progress = Instant::now();
        }
        anyhow::ensure!(
            last_progress.elapsed() < idle_timeout,
            "timed out after reading {} of {total} records",
            read.len()
        );
        for record in records {
            let id = record
                .value
                .as_deref()
                .and_then(WriterSequenceId::decode)
                .context("read a record that the demo did not write")?;
            read.push((id, RecordPosition { partition: record.partition, offset: record.offset }));
        }
    }
    Ok(read)
}
