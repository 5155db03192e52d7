//! `bench consume`: measures the throughput of reading a topic from beginning to end.

use std::collections::BTreeMap;
use std::time::Duration;

use client::{Client, Consumer, ConsumerConfig, TopicPartition};
use tokio::time::Instant;
use wire::collect_map::CollectMap;
use wire::error_code::ErrorCode;

use super::args::BenchConsumeCommandArgs;
use super::report::BenchCommandResult as BenchResult;
use super::resource_usage::CpuSnapshot;
use super::statistics::{BenchRecordStats, LiveThroughputDisplay, MeasurementWindow};
use super::topic_setup::BenchTopic;
use super::workload::{ProducerWorkload, StopCondition, WorkloadRunParams, producer_config, send};
use crate::command::consume::retain_unread;
use crate::context::CommandContext;
use crate::exit_codes::CommandFailure;

/// Maximum time for writing the records that the benchmark then reads.
const PRELOAD_TIMEOUT: Duration = Duration::from_secs(600);
/// Maximum time that one poll waits for records.
const POLL_TIMEOUT: Duration = Duration::from_millis(200);
/// Maximum number of records per poll.
const MAX_POLL_RECORDS: u32 = 10_000;

pub(super) async fn measure(
    context: &CommandContext,
    args: &BenchConsumeCommandArgs,
    topic: BenchTopic,
) -> Result<BenchResult, CommandFailure> {
    let meter = LiveThroughputDisplay::new(context, args.no_progress);
    if topic.is_temporary {
        meter.show_during("preloading records", preload(context, args, &topic, &meter)).await?;
    }
    let client = context.streaming_client()?;
    let consumer = client
        .consumer(ConsumerConfig { max_poll_records: MAX_POLL_RECORDS, ..ConsumerConfig::default() })?;
    let meter = LiveThroughputDisplay::new(context, args.no_progress);
    let before = CpuSnapshot::now();
    let work = read(&client, consumer, &topic, args.duration, &meter);
    let (stats, seconds) = meter.show_during("consume", work).await?;
    let usage = before.usage_since();
    let settings = topic.is_temporary.then(|| args.writing.clone());
    let (bench, arrived, corrected) = ("consume", None, false);
    Ok(BenchResult { bench, topic, settings, seconds, stats, arrived, corrected, usage })
}

async fn preload(
    context: &CommandContext,
    args: &BenchConsumeCommandArgs,
    topic: &BenchTopic,
    meter: &LiveThroughputDisplay,
) -> Result<(), CommandFailure> {
    let load = ProducerWorkload::new(&topic.name, topic.partitions, &args.writing, 0)?;
    let producer = context.streaming_client()?.producer(producer_config(&args.writing))?;
    let window = MeasurementWindow::after(Duration::ZERO, PRELOAD_TIMEOUT);
    let run = WorkloadRunParams { window, until: StopCondition::Bytes(args.preload), meter };
    let stats = send(&producer, &load, run).await?;
    if stats.failed + stats.unknown > 0 {
        let lost = stats.failed + stats.unknown;
        return Err(CommandFailure::new(
            ErrorCode::DeliveryExpired,
            format!("failed to write {lost} of the preload records"),
        ));
    }
    Ok(())
}

/// Reads up to the current end offsets, for at most `max_duration`. Returns the totals and the elapsed time
/// in seconds.
async fn read(
    client: &Client,
    mut consumer: Consumer,
    topic: &BenchTopic,
    max_duration: Duration,
    meter: &LiveThroughputDisplay,
) -> Result<(BenchRecordStats, f64), CommandFailure> {
    let partitions: Vec<TopicPartition> = (0..client.partitions(&topic.name).await?)
        .map(|partition| TopicPartition { topic: topic.name.clone(), partition: partition.into() })
        .collect();
    let end_offsets = consumer.end_offsets(&partitions).await?;
    let start_offsets = consumer.beginning_offsets(&partitions).await?;
    // End offsets of the partitions that still have unread records.
    let mut remaining: BTreeMap<u32, u64> = end_offsets
        .iter()
        .filter(|(partition, end)| **end > start_offsets.get(partition).copied().unwrap_or(0))
        .map(|(partition, end)| (partition.partition.0, *end))
        .collect_map();
    consumer.assign_topic(&topic.name).await?;
    let (started_at, mut stats) = (Instant::now(), BenchRecordStats::default());
    while !remaining.is_empty() && started_at.elapsed() < max_duration {
        let (mut records, mut bytes) = (0, 0);
        for record in consumer.poll(POLL_TIMEOUT).await? {
            records += 1;
            bytes += (record.value.as_ref().map_or(0, bytes::Bytes::len)
                + record.key.as_ref().map_or(0, bytes::Bytes::len)) as u64;
        }
        retain_unread(&mut remaining, &consumer);
        stats.records += records;
        stats.bytes += bytes;
        meter.count(records, bytes);
    }
    Ok((stats, started_at.elapsed().as_secs_f64()))
}
