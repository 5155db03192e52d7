//! Finds out how far earlier attempts of a restore got with each topic.
//!
//! A restore creates its topics in order, and opens them in the same order. An open topic looks like any other,
//! so the description of the last topic has a checksum of the IDs and sources of the preceding ones. While the last
//! topic is closed, a matching checksum shows that this restore has created them.

use wire::api_error::ApiError;

use crate::target_topic::{CHECKSUM_SEPARATOR, RestoreStage, TargetTopic, closed_topic_description};

/// Checks that the topics can be restored, and returns the stage of each.
///
/// # Errors
/// `TopicExists` if a name belongs to another topic, or the error of a dry-run creation.
pub(crate) async fn find_stages(targets: &[&TargetTopic<'_>]) -> Result<Vec<RestoreStage>, ApiError> {
    let mut has_created_all = false;
    if let Some((last, preceding)) = targets.split_last()
        && let Some(existing) = last.describe().await?
        && let Some(description) = closed_topic_description(&existing)
    {
        // If the restore point has changed, only the error for a closed topic can say so.
        last.check_resumable(&existing)?;
        let mut ids = Vec::with_capacity(preceding.len());
        for target in preceding {
            ids.push(target.describe().await?.unwrap_or_default().topic_id);
        }
        has_created_all = description == description_with_checksum(last, preceding, &ids);
    }
    let mut stages = Vec::with_capacity(targets.len());
    for target in targets {
        stages.push(match target.describe().await? {
            None => target.check_settings().await.map(|()| RestoreStage::Missing)?,
            Some(existing) if has_created_all && closed_topic_description(&existing).is_none() => {
                RestoreStage::Opened
            }
            Some(existing) => target.check_resumable(&existing).map(|()| RestoreStage::Closed)?,
        });
    }
    Ok(stages)
}

/// Creates `target`, which is one of `targets`. The topics that precede it must exist.
pub(crate) async fn create_closed(
    targets: &[&TargetTopic<'_>],
    target: &TargetTopic<'_>,
) -> Result<(), ApiError> {
    match targets.split_last() {
        Some((last, preceding @ [_, ..])) if last.name == target.name => {
            let mut ids = Vec::with_capacity(preceding.len());
            for target in preceding {
                ids.push(target.describe_closed().await?.topic_id);
            }
            last.create_closed(&description_with_checksum(last, preceding, &ids)).await
        }
        _ => target.create_closed(&target.restore_description).await,
    }
}

/// Returns the description that the last topic has while it is closed. `ids` are those of the preceding topics.
fn description_with_checksum(
    last: &TargetTopic<'_>,
    preceding: &[&TargetTopic<'_>],
    ids: &[String],
) -> String {
    let checksum = preceding.iter().zip(ids).fold(0, |checksum, (target, id)| {
        crc32c::crc32c_append(checksum, format!("{id} {}", target.restore_description).as_bytes())
    });
    format!("{}{CHECKSUM_SEPARATOR}{checksum:08x}", last.restore_description)
}
