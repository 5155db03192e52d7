//! Purges deleted topics (`topic purge`).

use serde_json::json;
use wire::pb;

use super::args::TopicPurgeArgs;
use super::output_format::TOPICS;
use crate::context::CommandContext;
use crate::exit_codes::CommandFailure;
use crate::output::{CommandOutput, Row};
use crate::stderr_messages;

pub(super) async fn purge(context: &CommandContext, args: &TopicPurgeArgs) -> Result<(), CommandFailure> {
    let TopicPurgeArgs { names, id, yes, dry_run } = args;
    if id.is_some() && names.len() > 1 {
        return Err(CommandFailure::usage("--id applies to a single topic", "specify exactly one topic"));
    }
    if !dry_run {
        let selection = match id {
            Some(id) => format!("the deleted topic {} ({id})", names.join(", ")),
            None => format!("every deleted topic named {}", names.join(", ")),
        };
        let question = format!("permanently remove {selection} and all records");
        stderr_messages::confirm(&question, *yes, "use --dry-run to preview the result")?;
    }
    let admin = context.client()?.admin();
    let purge = async |name: &str| {
        let mut request = pb::PurgeTopicRequest::default();
        (request.name, request.topic_id) = (name.to_owned(), id.clone().unwrap_or_default());
        request.dry_run = *dry_run;
        let response = admin.purge_topic(context.log_request("Admin/PurgeTopic", request)).await?;
        let status = if *dry_run { "would be purged" } else { "purged" };
        let row = |id: &String| {
            Row::from_json(
                &TOPICS,
                json!({ "name": name, "topic_id": id, "status": status, "dry_run": dry_run }),
            )
        };
        Ok(response.topic_ids.iter().map(row).collect::<Vec<_>>())
    };
    let (rows, outcome) = context.for_each_name(names, purge).await;
    if rows.is_empty() {
        return outcome.and_then(|()| context.show_empty(&TOPICS));
    }
    context.out.show(CommandOutput::list(&TOPICS, rows.into_iter().flatten().collect()))?;
    outcome
}
