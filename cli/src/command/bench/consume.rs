//! `bench consume`: measures the throughput of reading a topic from beginning to end.

use std::collections::BTreeMap;
use std::time::Duration;

use client::{Client, Consumer, ConsumerConfig, TopicPartition};
use tokio::time::Instant;
use wire::error_code::ErrorCode;

use super::args::ConsumeBench;
use super::load::{Course, Load, Until, producer_config, send};
use super::measure::{Meter, Tally, Window};
use super::process::Spent;
use super::report::Result as BenchResult;
use super::topic::Stage;
use crate::context::Context;
use crate::exit::Failure;

/// Maximum time for writing the records that the benchmark then reads.
const PRELOAD_WITHIN: Duration = Duration::from_secs(600);
/// Maximum time that one poll waits for records.
const POLL: Duration = Duration::from_millis(200);
/// Maximum number of records per poll.
const POLL_RECORDS: u32 = 10_000;

pub(super) async fn measure(
    context: &Context,
    args: &ConsumeBench,
    stage: Stage,
) -> Result<BenchResult, Failure> {
    let meter = Meter::new(context, args.no_progress);
    if stage.own {
        meter.over("preloading records", preload(context, args, &stage, &meter)).await?;
    }
    let client = context.patient_client()?;
    let consumer =
        client.consumer(ConsumerConfig { max_poll_records: POLL_RECORDS, ..ConsumerConfig::default() })?;
    let meter = Meter::new(context, args.no_progress);
    let before = Spent::now();
    let work = read(&client, consumer, &stage, args.duration, &meter);
    let (tally, seconds) = meter.over("consume", work).await?;
    let cost = before.cost();
    let settings = stage.own.then(|| args.writing.clone());
    let (bench, arrived, corrected) = ("consume", None, false);
    Ok(BenchResult { bench, stage, settings, seconds, tally, arrived, corrected, cost })
}

async fn preload(
    context: &Context,
    args: &ConsumeBench,
    stage: &Stage,
    meter: &Meter,
) -> Result<(), Failure> {
    let load = Load::new(&stage.name, stage.partitions, &args.writing, 0)?;
    let producer = context.patient_client()?.producer(producer_config(&args.writing))?;
    let window = Window::after(Duration::ZERO, PRELOAD_WITHIN);
    let course = Course { window, until: Until::Bytes(args.preload), meter };
    let tally = send(&producer, &load, course).await?;
    if tally.failed + tally.unknown > 0 {
        let lost = tally.failed + tally.unknown;
        return Err(Failure::new(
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
    stage: &Stage,
    at_most: Duration,
    meter: &Meter,
) -> Result<(Tally, f64), Failure> {
    let all: Vec<TopicPartition> = (0..client.partitions(&stage.name).await?)
        .map(|partition| TopicPartition { topic: stage.name.clone(), partition: partition.into() })
        .collect();
    let ends = consumer.end_offsets(&all).await?;
    let begins = consumer.beginning_offsets(&all).await?;
    // End offsets of the partitions that still have unread records. Offset gaps, as in a compacted log, are
    // assumed not to occur.
    let mut left: BTreeMap<u32, u64> = ends
        .iter()
        .filter(|(partition, end)| **end > begins.get(partition).copied().unwrap_or(0))
        .map(|(partition, end)| (partition.partition.0, *end))
        .collect();
    consumer.assign_topic(&stage.name).await?;
    let (begun, mut tally) = (Instant::now(), Tally::default());
    while !left.is_empty() && begun.elapsed() < at_most {
        let (mut records, mut bytes) = (0, 0);
        for record in consumer.poll(POLL).await? {
            records += 1;
            bytes += (record.value.as_ref().map_or(0, bytes::Bytes::len)
                + record.key.as_ref().map_or(0, bytes::Bytes::len)) as u64;
            if left.get(&record.partition).is_some_and(|end| record.offset + 1 >= *end) {
                left.remove(&record.partition);
            }
        }
        tally.records += records;
        tally.bytes += bytes;
        meter.count(records, bytes);
    }
    Ok((tally, begun.elapsed().as_secs_f64()))
}
