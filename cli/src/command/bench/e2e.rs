//! `bench e2e`: measures end-to-end latency. The producer and the consumer run in one process, so they share
//! a clock.

use std::time::Duration;

use client::{Client, Consumer, ConsumerConfig, Position};
use tokio::sync::watch;
use tokio::time::Instant;
use wire::error_code::ErrorCode;

use super::args::E2eBench;
use super::load::{Course, Load, Stamp, Until, producer_config, send};
use super::measure::{Arrivals, Meter, Tally, Window};
use super::produce::cost_of;
use super::report::Result as BenchResult;
use super::topic::Stage;
use crate::context::Context;
use crate::exit::Failure;

/// Maximum time to wait for the last records to arrive.
const ARRIVE_WITHIN: Duration = Duration::from_secs(30);
/// Maximum time that one poll waits for records.
const POLL: Duration = Duration::from_millis(100);

pub(super) async fn measure(
    context: &Context,
    args: &E2eBench,
    stage: Stage,
) -> Result<BenchResult, Failure> {
    let writing = super::args::Writing { producers: 1, ..args.writing.clone() };
    let load = Load::new(&stage.name, stage.partitions, &writing, args.rate)?;
    let client = context.patient_client()?;
    let consumer = tail(&client, &stage).await?;
    let producer = context.patient_client()?.producer(producer_config(&writing))?;
    let meter = Meter::new(context, args.span.no_progress);
    let stamp = Stamp::now();
    let load = load.stamped(stamp);
    let window = Window::after(args.span.warmup, args.span.duration);
    let course = Course { window, until: Until::WindowEnds, meter: &meter };
    let (expect, expected) = watch::channel(None);
    let sending = async {
        let tally = send(&producer, &load, course).await?;
        expect.send_replace(Some(tally.times.count()));
        Ok::<Tally, Failure>(tally)
    };
    let work = async {
        let both = async { tokio::try_join!(sending, read(consumer, stamp, window, expected)) };
        let (both, cost) = tokio::join!(both, cost_of(window));
        both.map(|(acked, arrived)| (acked, arrived, cost))
    };
    let (tally, arrived, cost) = meter.over("end to end", Box::pin(work)).await?;
    Ok(BenchResult {
        bench: "e2e",
        stage,
        settings: Some(writing),
        seconds: window.seconds(),
        tally,
        arrived: Some(arrived),
        corrected: args.rate > 0,
        cost,
    })
}

/// Creates a consumer positioned at the end of every partition.
async fn tail(client: &Client, stage: &Stage) -> Result<Consumer, Failure> {
    let mut consumer = client.consumer(ConsumerConfig::default())?;
    consumer.assign_topic(&stage.name).await?;
    consumer.seek_all(Position::Latest);
    // Positions are resolved lazily by a broker. Wait for them, or records sent in the meantime would be
    // missed.
    let begun = Instant::now();
    while consumer.positions().values().any(Option::is_none) {
        if begun.elapsed() >= ARRIVE_WITHIN {
            let message =
                format!("failed to fetch the end offsets of {} within {ARRIVE_WITHIN:?}", stage.name);
            return Err(Failure::new(ErrorCode::Timeout, message));
        }
        consumer.poll(POLL).await?;
    }
    Ok(consumer)
}

/// Reads until every acknowledged record of the measurement window has arrived.
async fn read(
    mut consumer: Consumer,
    stamp: Stamp,
    window: Window,
    mut expected: watch::Receiver<Option<u64>>,
) -> Result<Arrivals, Failure> {
    let mut arrived = Arrivals::default();
    let mut last = None;
    loop {
        let records = consumer.poll(POLL).await?;
        let in_time = window.holds(Instant::now());
        for value in records.iter().filter_map(|record| record.value.as_deref()) {
            if in_time {
                arrived.bytes += value.len() as u64;
            }
            if let Some(due) = stamp.due(value).filter(|due| window.holds(*due)) {
                arrived.times.add(due.elapsed());
            }
        }
        let Some(count) = *expected.borrow_and_update() else { continue };
        if arrived.times.count() >= count {
            return Ok(arrived);
        }
        if last.get_or_insert_with(Instant::now).elapsed() >= ARRIVE_WITHIN {
            let missing = count - arrived.times.count();
            let message = format!("{missing} acknowledged records did not arrive within {ARRIVE_WITHIN:?}");
            return Err(Failure::new(ErrorCode::Timeout, message));
        }
    }
}
