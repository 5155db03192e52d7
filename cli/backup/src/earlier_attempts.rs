//! Finds out how far earlier attempts of a restore got with each topic.
//!
//! A restore creates its topics in order, and opens them in the same order. An open topic looks like any other,
//! so the description of the last topic identifies the set of topics. While that one is closed, it shows that the
//! restore has created every older topic of the set.

use wire::api_error::ApiError;
use wire::pb;

use crate::target_topic::{RestoreStage, SELECTION_SEPARATOR, TargetTopic, restore_description};

/// Checks that the topics can be restored, and returns the stage of each. Adds the identity of the set to the
/// description of the last one.
///
/// # Errors
/// `TopicExists` if a name belongs to another topic, or the error of a dry-run creation.
pub(crate) async fn find_stages(
    mut targets: Vec<&mut TargetTopic<'_>>,
) -> Result<Vec<RestoreStage>, ApiError> {
    let names = Vec::from_iter(targets.iter().map(|target| target.name.as_str())).join(",");
    let selection = format!("{} topics ({:08x})", targets.len(), crc32c::crc32c(names.as_bytes()));
    let mut closed_last = None;
    if let [_, .., last] = targets.as_mut_slice() {
        last.restore_description = format!("{}{SELECTION_SEPARATOR}{selection}", last.restore_description);
        let existing = last.describe().await?;
        closed_last = existing.filter(|topic| restore_description(topic) == Some(&last.restore_description));
    }
    let is_opened = |topic: &pb::TopicInfo| {
        restore_description(topic).is_none() && closed_last.as_ref().is_some_and(|last| is_older(topic, last))
    };
    let mut stages = Vec::with_capacity(targets.len());
    for target in targets {
        stages.push(match target.describe().await? {
            None => target.check_settings().await.map(|()| RestoreStage::Missing)?,
            Some(existing) if is_opened(&existing) => RestoreStage::Opened,
            Some(existing) => target.check_resumable(&existing).map(|()| RestoreStage::Closed)?,
        });
    }
    Ok(stages)
}

/// A cluster assigns the IDs of Raft groups in ascending order.
fn is_older(topic: &pb::TopicInfo, other: &pb::TopicInfo) -> bool {
    let first_partitions = topic.partitions.first().zip(other.partitions.first());
    first_partitions.is_some_and(|(own, other)| own.raft_group < other.raft_group)
}
