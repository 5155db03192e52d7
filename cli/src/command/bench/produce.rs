//! `bench produce`: measures write throughput and acknowledgement latency.

use std::sync::Arc;

use client::Producer;
use tokio::task::JoinSet;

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
    let meter = Arc::new(LiveThroughputDisplay::new(context, args.span.no_progress));
    let window = MeasurementWindow::after(args.span.warmup, args.span.duration);
    // Each producer has a task of its own, so that several of them can use several cores.
    let mut sends = JoinSet::new();
    for producer in producers {
        let (load, meter) = (load.clone(), meter.clone());
        sends.spawn(async move {
            send(
                &producer,
                &load,
                WorkloadRunParams { window, until: StopCondition::WindowEnds, meter: &meter },
            )
            .await
        });
    }
    let collect = async move {
        let mut total = BenchRecordStats::default();
        while let Some(stats) = sends.join_next().await {
            total =
                total.merge(&stats.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()))?);
        }
        Ok::<_, CommandFailure>(total)
    };
    let work = async { tokio::join!(collect, measure_usage(window)) };
    let (producer_stats, usage) = meter.show_during("produce", work).await;
    Ok(BenchResult {
        bench: "produce",
        settings: Some(args.writing.clone()),
        seconds: window.seconds(),
        stats: producer_stats?,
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
