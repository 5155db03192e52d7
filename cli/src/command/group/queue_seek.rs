//! Resets the position of a queue, for `group seek` and `sub replay`.

use serde_json::json;
use wire::pb;
use wire::pb::seek_queue_request::To;
use wire::place::Place;

use super::super::shown::checked;
use super::super::sub::args::SubReplay;
use super::shown::SEEKS;
use crate::advice::word;
use crate::brokers_time;
use crate::context::Context;
use crate::convert::counted;
use crate::exit::Failure;
use crate::output::{Row, View};
use crate::terminal;

pub(crate) async fn run(context: &Context, seek: &SubReplay) -> Result<(), Failure> {
    context.out.explained(&SEEKS)?;
    let to = target(context, seek.from).await?;
    let mut moved = sought(context, seek, (to, true)).await?;
    if !seek.dry_run {
        // Fail before changing anything: a partially reset queue is worse than an unchanged one.
        for at in &moved {
            checked(at.error.clone())?;
        }
        let partitions = counted(moved.len() as u64, "partition");
        let question = format!("reset the offsets of group {} in {partitions} to {}", seek.name, seek.from);
        terminal::confirm(&question, seek.yes, "use --dry-run to preview the new offsets")?;
        moved = sought(context, seek, (to, false)).await?;
    }
    let rows = moved.iter().filter(|at| at.error.is_none()).map(|at| row(at, seek.dry_run)).collect();
    let next = format!("altair-cli group describe {}", word(&seek.name).unwrap_or_default());
    context.out.show(View::list(&SEEKS, rows).next("changed", seek.dry_run, next))?;
    moved.into_iter().try_for_each(|at| checked(at.error))
}

/// Sends the seek requests to position `to`, and returns the old and new offset of each partition. With
/// `dry_run`, nothing is changed.
async fn sought(
    context: &Context,
    seek: &SubReplay,
    (to, dry_run): (To, bool),
) -> Result<Vec<pb::SoughtPartition>, Failure> {
    let queues = context.client()?.queues();
    let all = [String::new()];
    let mut moved = Vec::new();
    for topic in if seek.topic.is_empty() { &all[..] } else { &seek.topic } {
        let request =
            pb::SeekQueueRequest { name: seek.name.clone(), topic: topic.clone(), to: Some(to), dry_run };
        moved.extend(queues.seek_queue(context.call("Queues/SeekQueue", request)).await?.partitions);
    }
    Ok(moved)
}

async fn target(context: &Context, place: Place) -> Result<To, Failure> {
    Ok(match place {
        Place::Earliest => To::Earliest(true),
        Place::Latest => To::Latest(true),
        Place::Offset(offset) => To::Offset(offset),
        Place::Before(count) => To::BeforeEnd(count),
        Place::Time(ms) => To::TimestampMs(ms),
        Place::Ago(ms) => To::TimestampMs(brokers_time::ago(&context.client()?, ms).await?),
    })
}

fn row(at: &pb::SoughtPartition, dry_run: bool) -> Row {
    Row::of(
        &SEEKS,
        json!({
            "topic": at.topic, "partition": at.partition, "before": at.before, "after": at.after,
            "log_start_offset": at.log_start_offset, "high_watermark": at.high_watermark, "dry_run": dry_run,
        }),
    )
}
