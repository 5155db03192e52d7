//! `bench produce`: measures write throughput and acknowledgement latency.

use client::Producer;
use futures::future::try_join_all;

use super::args::ProduceBench;
use super::load::{Course, Load, Until, producer_config, send};
use super::measure::{Meter, Tally, Window};
use super::process::{Cost, Spent};
use super::report::Result as BenchResult;
use super::topic::Stage;
use crate::context::Context;
use crate::exit::Failure;

pub(super) async fn measure(
    context: &Context,
    args: &ProduceBench,
    stage: Stage,
) -> Result<BenchResult, Failure> {
    let load = Load::new(&stage.name, stage.partitions, &args.writing, args.rate)?;
    let load = match args.scenario {
        Some(scenario) => load.scenario(scenario, args.writing.producers),
        None => load,
    };
    let producers = producers(context, args)?;
    let meter = Meter::new(context, args.span.no_progress);
    let window = Window::after(args.span.warmup, args.span.duration);
    let course = Course { window, until: Until::WindowEnds, meter: &meter };
    let sends = producers.iter().map(|producer| send(producer, &load, course));
    let work = async { tokio::join!(try_join_all(sends), cost_of(window)) };
    let (tallies, cost) = meter.over("produce", work).await;
    Ok(BenchResult {
        bench: "produce",
        settings: Some(args.writing.clone()),
        seconds: window.seconds(),
        tally: tallies?.iter().fold(Tally::default(), Tally::merge),
        arrived: None,
        corrected: load.is_paced(),
        cost,
        stage,
    })
}

fn producers(context: &Context, args: &ProduceBench) -> Result<Vec<Producer>, Failure> {
    let config = producer_config(&args.writing);
    (0..args.writing.producers).map(|_| Ok(context.patient_client()?.producer(config.clone())?)).collect()
}

/// Measures resource usage over the measurement window.
pub(super) async fn cost_of(window: Window) -> Cost {
    tokio::time::sleep_until(window.from).await;
    let before = Spent::now();
    tokio::time::sleep_until(window.to).await;
    before.cost()
}
