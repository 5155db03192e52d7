//! The local and remote offsets that `topic describe` shows for a tiered topic.

use serde_json::Value;
use wire::pb;

use crate::command::partition;
use crate::context::CommandContext;
use crate::output::{Row, kind, render};

kind! {
    TIERS = "partitions" [
        partition "PARTITION" Number, log_start_offset "START" Number, local_start_offset "LOCAL START" Number,
        remote_end_offset "REMOTE END" Number, high_watermark "END" Number, size_bytes "LOCAL SIZE" Size,
        remote_bytes "REMOTE SIZE" Size
    ]
}

/// Adds the leaders' offsets to the partitions in `row`, and returns them as a table. Returns `None` if the
/// topic is not tiered or the request fails, because the rest of the description is useful without them.
pub(super) async fn describe(
    context: &CommandContext,
    topic: &pb::TopicInfo,
    row: &mut Row,
) -> Option<String> {
    topic.config.get("remote_storage_enable").filter(|value| *value == "true")?;
    let reported = partition::rows(context, Some(&topic.name)).await.ok()?;
    let partitions = row.json.get_mut("partitions")?.as_array_mut()?;
    for (fields, reported) in partitions.iter_mut().filter_map(Value::as_object_mut).zip(&reported) {
        for key in ["local_start_offset", "remote_end_offset", "remote_bytes"] {
            fields.insert(key.to_owned(), reported.json.get(key).cloned().unwrap_or_default());
        }
    }
    let rows: Vec<Row> = reported.into_iter().map(|row| Row::from_json(&TIERS, row.json)).collect();
    Some(render(&TIERS, &rows, false))
}
