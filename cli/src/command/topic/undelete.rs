//! Lists deleted topics that can still be restored, and restores them (`topic undelete`).

use serde_json::json;
use wire::pb;
use wire::topic_label::Selector;

use super::args::TopicUndeleteArgs;
use super::output_format::{TOPICS, description, matches_filter, topic_row};
use crate::context::CommandContext;
use crate::exit_codes::CommandFailure;
use crate::output::{CommandOutput, OutputSchema, Row, columns};
use crate::value_syntax;

const DELETED_TOPICS: OutputSchema = OutputSchema {
    columns: columns![
        name "TOPIC", partition_count "PARTITIONS" Number, deleted_ms "DELETED" Time, "TIME LEFT", topic_id "ID",
        labels "LABELS" + wide, "DESCRIPTION" + wide
    ],
    ..TOPICS
};

pub(super) async fn list(
    context: &CommandContext,
    filter: Option<&str>,
    labels: &[Selector],
) -> Result<(), CommandFailure> {
    let request = context.log_request("Admin/ListDeletedTopics", pb::ListDeletedTopicsRequest {});
    let mut topics = context.client()?.admin().list_deleted_topics(request).await?.topics;
    topics.retain(|entry| entry.topic.as_ref().is_some_and(|topic| matches_filter(topic, filter, labels)));
    let view = CommandOutput::list(&DELETED_TOPICS, topics.iter().map(row).collect());
    let names: Vec<&str> =
        topics.iter().filter_map(|entry| Some(entry.topic.as_ref()?.name.as_str())).collect();
    let Some(first) = names.first() else {
        return context.out.show(view.note("no restorable deleted topics"));
    };
    let view = view.note(format!("next: altair-cli topic undelete {first}"));
    let duplicate =
        names.iter().enumerate().find(|(index, name)| names.iter().take(*index).any(|entry| entry == *name));
    context.out.show(match duplicate {
        Some((_, name)) => view.note(format!(
            "several deleted topics are named {name}: undelete restores the most recently deleted one, \
                 unless you pass --id ID"
        )),
        None => view,
    })
}

fn row(deleted: &pb::DeletedTopicInfo) -> Row {
    let topic = deleted.topic.clone().unwrap_or_default();
    let until = value_syntax::time_text(deleted.removed_ms);
    let mut json = topic_row(&topic).json;
    json["status"] = json!(format!("deleted, data until {until}"));
    json["deleted_ms"] = json!(deleted.deleted_ms);
    json["removed_ms"] = json!(deleted.removed_ms);
    json["left_ms"] = json!(deleted.left_ms);
    let cell_overrides =
        [("TIME LEFT", format_time_left(deleted.left_ms)), ("DESCRIPTION", description(&topic))];
    Row::from_json_with_cells(&DELETED_TOPICS, json, cell_overrides)
}

/// Formats the remaining time in whole minutes, or in seconds if less than a minute is left.
fn format_time_left(ms: u64) -> String {
    const MINUTE_MS: u64 = 60_000;
    match ms {
        0 => "none".to_owned(),
        ms if ms >= MINUTE_MS => value_syntax::format_duration_ms(ms - ms % MINUTE_MS),
        ms => value_syntax::format_duration_ms((ms - ms % 1000).max(1000)),
    }
}

pub(super) async fn undelete(
    context: &CommandContext,
    args: &TopicUndeleteArgs,
) -> Result<(), CommandFailure> {
    let TopicUndeleteArgs { names, id, new_name, dry_run } = args;
    if (id.is_some() || new_name.is_some()) && names.len() > 1 {
        return Err(CommandFailure::usage(
            "--id and --as apply to a single topic",
            "specify exactly one topic",
        ));
    }
    let admin = context.client()?.admin();
    let undelete = async |name: &str| {
        let request = pb::UndeleteTopicRequest {
            name: name.to_owned(),
            topic_id: id.clone().unwrap_or_default(),
            dry_run: *dry_run,
            new_name: new_name.clone().unwrap_or_default(),
        };
        let response = admin.undelete_topic(context.log_request("Admin/UndeleteTopic", request)).await?;
        let mut row = topic_row(&response.topic.unwrap_or_default());
        row.add("dry_run", json!(dry_run));
        if *dry_run {
            row.set_status("would come back".to_owned());
        }
        Ok(row)
    };
    let (rows, outcome) = context.for_each_name(names, undelete).await;
    let Some(first) = rows.first().map(|row| row.name.clone()) else { return outcome };
    let next = format!("altair-cli topic describe {first}");
    context.out.show(CommandOutput::list(&TOPICS, rows).suggest_next("changed", *dry_run, next))?;
    outcome
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_left_is_rounded_to_minutes_or_seconds() {
        let formatted = [0, 400, 59_999, 60_000, 3_599_999, 7_200_000].map(format_time_left);
        assert_eq!(formatted, ["none", "1s", "59s", "1m", "59m", "2h"]);
    }

    #[test]
    fn deleted_topic_row_shows_remaining_restore_time() {
        let topic = pb::TopicInfo {
            name: "orders".into(),
            topic_id: "id".into(),
            labels: [("team".to_owned(), "shop".to_owned())].into(),
            ..Default::default()
        };
        let (deleted_ms, removed_ms) = (1_795_255_320_000, 1_795_258_920_000);
        let row =
            row(&pb::DeletedTopicInfo { topic: Some(topic), deleted_ms, removed_ms, left_ms: 3_000_000 });
        assert_eq!((row.cells.len(), row.cells[3].as_str()), (DELETED_TOPICS.columns.len(), "50m"));
        assert_eq!((&row.json["left_ms"], &row.json["labels"]["team"]), (&json!(3_000_000), &json!("shop")));
    }
}
