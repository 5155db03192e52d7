//! Confirmations before topic commands delete records.

use std::io::{self, IsTerminal as _};
use std::time::Duration;

use wire::pb;

use crate::context::CommandContext;
use crate::exit_codes::CommandFailure;
use crate::stderr_messages;

/// Prefix of the broker's warnings that an update would delete existing records.
const DATA_LOSS_PREFIX: &str = "data loss: ";
/// Limits how much later a deletion reports that the cluster is unavailable.
const CRON_LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// On a terminal, shows how many records an update would delete and asks for confirmation. Scripts are never asked. Returns true if
/// the user confirmed a data loss.
pub(super) async fn update(
    context: &CommandContext,
    request: &pb::UpdateTopicRequest,
) -> Result<bool, CommandFailure> {
    let changes_settings = !request.set.is_empty() || !request.reset.is_empty();
    if request.dry_run || !changes_settings || !is_interactive() {
        return Ok(false);
    }
    let dry_run =
        context.log_request("Admin/UpdateTopic", pb::UpdateTopicRequest { dry_run: true, ..request.clone() });
    let mut warnings = context.client()?.admin().update_topic(dry_run).await?.warnings;
    warnings.retain(|warning| is_data_loss(warning));
    if warnings.is_empty() {
        return Ok(false);
    }
    stderr_messages::warn(&warnings);
    stderr_messages::confirm(
        &format!("change {} and delete these records permanently", request.name),
        false,
        "",
    )?;
    Ok(true)
}

pub(super) fn is_data_loss(warning: &str) -> bool {
    warning.starts_with(DATA_LOSS_PREFIX)
}

/// Asks for confirmation before topics are deleted. On a terminal, first warns about each topic whose
/// deletion could not be undone.
pub(super) async fn delete(
    context: &CommandContext,
    names: &[String],
    yes: bool,
) -> Result<(), CommandFailure> {
    if yes || is_interactive() {
        warn_about_crons(context, names).await;
    }
    if !yes && is_interactive() {
        let admin = context.client()?.admin();
        for name in names {
            let request = pb::DeleteTopicRequest { name: name.clone(), dry_run: true };
            // The deletion itself reports errors.
            let Ok(response) = admin.delete_topic(context.log_request("Admin/DeleteTopic", request)).await
            else {
                break;
            };
            if response.removed_after_ms == 0 {
                stderr_messages::note(&no_undo_warning(name));
            }
        }
    }
    let question = format!("delete {} and all records", names.join(", "));
    stderr_messages::confirm(&question, yes, "use --dry-run to preview the result")
}

/// Names the cron schedules of topics that are about to be deleted. The deletion itself reports errors.
pub(super) async fn warn_about_crons(context: &CommandContext, topics: &[String]) {
    let Ok(client) = context.client() else { return };
    let admin = client.crons();
    let Ok(Ok(crons)) = tokio::time::timeout(CRON_LOOKUP_TIMEOUT, admin.list()).await else { return };
    for pb::Cron { name, settings, .. } in crons {
        if let Some(topic) = settings.map(|settings| settings.topic).filter(|topic| topics.contains(topic)) {
            stderr_messages::warn(&[format!(
                "cron schedule {name} skips its ticks while topic {topic} is deleted; to delete it too: altair-cli \
                 cron delete {name}"
            )]);
        }
    }
}

pub(super) fn no_undo_warning(name: &str) -> String {
    format!(
        "the deletion of {name} cannot be undone: its data is removed immediately, because a disk is nearly \
         full or topics.delete_retention_ms is 0"
    )
}

/// True if a user can both see a question and answer it.
fn is_interactive() -> bool {
    io::stdin().is_terminal() && io::stderr().is_terminal()
}
