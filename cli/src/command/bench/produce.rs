//! `bench produce`: measures write throughput and acknowledgement latency.

use client::Producer;
use futures::future::try_join_all;

use super::args::BenchProduceCommandArgs;
use super::report::BenchCommandResult as BenchResult;
use super::resource_usage::{CpuSnapshot, ResourceUsage};
use super::statistics::{BenchRecordStats, LiveThroughputDisplay, MeasurementWindow};
use super::topic_setup::BenchTopic;
use super::workload::{ProducerWorkload, StopCondition, WorkloadRunParams, producer_config, send};
use crate::context::CommandContext;
use crate::exit_codes::CommandFailure;

pub(super) async fn measure(
    context: &CommandContext,
    args: &BenchProduceCommandArgs,
    topic: BenchTopic,
) -> Result<BenchResult, CommandFailure> {
    let load = ProducerWorkload::new(&topic.name, topic.partitions, &args.writing, args.rate)?;
    let load = match args.scenario {
        Some(scenario) => load.with_scenario(scenario, args.writing.producers),
        None => load,
    };
    let producers = create_producers(context, args)?;
    let meter = LiveThroughputDisplay::new(context, args.span.no_progress);
    let window = MeasurementWindow::after(args.span.warmup, args.span.duration);
    let run = WorkloadRunParams { window, until: StopCondition::WindowEnds, meter: &meter };
    let sends = producers.iter().map(|producer| send(producer, &load, run));
    let work = async { tokio::join!(try_join_all(sends), measure_usage(window)) };
    let (producer_stats, usage) = meter.show_during("produce", work).await;
    Ok(BenchResult {
        bench: "produce",
        settings: Some(args.writing.clone()),
        seconds: window.seconds(),
        stats: producer_stats?.iter().fold(BenchRecordStats::default(), BenchRecordStats::merge),
        arrived: None,
        corrected: load.is_rate_limited(),
        usage,
        topic,
    })
}

fn create_producers(
    context: &CommandContext,
    args: &BenchProduceCommandArgs,
) -> Result<Vec<Producer>, CommandFailure> {
    let config = producer_config(&args.writing);
    (0..args.writing.producers).map(|_| Ok(context.streaming_client()?.producer(config.clone())?)).collect()
}

/// Measures resource usage over the measurement window.
pub(super) async fn measure_usage(window: MeasurementWindow) -> ResourceUsage {
    tokio::time::sleep_until(window.from).await;
    let before = CpuSnapshot::now();
    tokio::time::sleep_until(window.to).await;
    before.usage_since()
}
