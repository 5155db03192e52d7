//! `bench e2e`: measures end-to-end latency. The producer and the consumer run in one process, so they share
//! a clock.

use std::time::Duration;

use client::{Client, Consumer, ConsumerConfig, Position};
use tokio::sync::watch;
use tokio::time::Instant;
use wire::error_code::ErrorCode;

use super::args::BenchE2eCommandArgs;
use super::produce::measure_usage;
use super::report::BenchCommandResult as BenchResult;
use super::statistics::{BenchRecordStats, ConsumedRecordStats, LiveThroughputDisplay, MeasurementWindow};
use super::topic_setup::BenchTopic;
use super::workload::{
    ProducerWorkload, SendTimeStampCodec, StopCondition, WorkloadRunParams, producer_config, send,
};
use crate::context::CommandContext;
use crate::exit_codes::CommandFailure;

/// Maximum time to wait for the last records to arrive.
const ARRIVAL_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum time that one poll waits for records.
const POLL_TIMEOUT: Duration = Duration::from_millis(100);

pub(super) async fn measure(
    context: &CommandContext,
    args: &BenchE2eCommandArgs,
    topic: BenchTopic,
) -> Result<BenchResult, CommandFailure> {
    let producer_args = super::args::ProducerTuningArgs { producers: 1, ..args.writing.clone() };
    let load = ProducerWorkload::new(&topic.name, topic.partitions, &producer_args, args.rate)?;
    let client = context.streaming_client()?;
    let consumer = consumer_at_end(&client, &topic).await?;
    let producer = context.streaming_client()?.producer(producer_config(&producer_args))?;
    let meter = LiveThroughputDisplay::new(context, args.span.no_progress);
    let stamp = SendTimeStampCodec::now();
    let load = load.with_stamp(stamp);
    let window = MeasurementWindow::after(args.span.warmup, args.span.duration);
    let run = WorkloadRunParams { window, until: StopCondition::WindowEnds, meter: &meter };
    let (expected_tx, expected) = watch::channel(None);
    let sending = async {
        let stats = send(&producer, &load, run).await?;
        expected_tx.send_replace(Some(stats.latencies.count()));
        Ok::<BenchRecordStats, CommandFailure>(stats)
    };
    let work = async {
        let both = async { tokio::try_join!(sending, read(consumer, stamp, window, expected)) };
        let (both, usage) = tokio::join!(both, measure_usage(window));
        both.map(|(acked, arrived)| (acked, arrived, usage))
    };
    let (stats, arrived, usage) = meter.show_during("end to end", Box::pin(work)).await?;
    Ok(BenchResult {
        bench: "e2e",
        topic,
        settings: Some(producer_args),
        seconds: window.seconds(),
        stats,
        arrived: Some(arrived),
        corrected: args.rate > 0,
        usage,
    })
}

/// Creates a consumer positioned at the end of every partition.
async fn consumer_at_end(client: &Client, topic: &BenchTopic) -> Result<Consumer, CommandFailure> {
    let mut consumer = client.consumer(ConsumerConfig::default())?;
    consumer.assign_topic(&topic.name).await?;
    consumer.seek_all(Position::Latest);
    // Positions are resolved lazily by a broker. Wait for them, or records sent in the meantime would be
    // missed.
    let started_at = Instant::now();
    while consumer.positions().values().any(Option::is_none) {
        if started_at.elapsed() >= ARRIVAL_TIMEOUT {
            let message =
                format!("failed to fetch the end offsets of {} within {ARRIVAL_TIMEOUT:?}", topic.name);
            return Err(CommandFailure::new(ErrorCode::Timeout, message));
        }
        consumer.poll(POLL_TIMEOUT).await?;
    }
    Ok(consumer)
}

/// Reads until every acknowledged record of the measurement window has arrived.
async fn read(
    mut consumer: Consumer,
    stamp: SendTimeStampCodec,
    window: MeasurementWindow,
    mut expected: watch::Receiver<Option<u64>>,
) -> Result<ConsumedRecordStats, CommandFailure> {
    let mut arrived = ConsumedRecordStats::default();
    let mut waiting_since = None;
    loop {
        let records = consumer.poll(POLL_TIMEOUT).await?;
        let in_window = window.contains(Instant::now());
        for value in records.iter().filter_map(|record| record.value.as_deref()) {
            if in_window {
                arrived.bytes += value.len() as u64;
            }
            if let Some(due) = stamp.decode(value).filter(|due| window.contains(*due)) {
                arrived.latencies.add(due.elapsed());
            }
        }
        let Some(count) = *expected.borrow_and_update() else { continue };
        if arrived.latencies.count() >= count {
            return Ok(arrived);
        }
        if waiting_since.get_or_insert_with(Instant::now).elapsed() >= ARRIVAL_TIMEOUT {
            let missing = count - arrived.latencies.count();
            let message = format!("{missing} acknowledged records did not arrive within {ARRIVAL_TIMEOUT:?}");
            return Err(CommandFailure::new(ErrorCode::Timeout, message));
        }
    }
}
