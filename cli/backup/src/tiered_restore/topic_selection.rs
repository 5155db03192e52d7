//! Finds the topics in remote storage, and chooses those to restore.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use remote_log::{RemoteTopicDescription, description_object, topic_dir};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::TopicId;
use wire::topic_name::is_internal;

use super::source_cluster::SourceCluster;
use crate::target_topic::RESTORING_SETTING;
use crate::tiering_settings::is_tiered;

pub(super) struct SelectedTopic {
    pub id: TopicId,
    pub description: RemoteTopicDescription,
    /// False if the description was made up from the listing.
    pub is_described: bool,
}

/// An ID selects any topic. A name selects the newest topic of that name, unless it is obsolete.
pub(super) async fn select_topics(source: &SourceCluster<'_>) -> Result<Vec<SelectedTopic>, ApiError> {
    let (requested, mut found) = (&source.options.topics, Vec::new());
    for id in source.list_dirs(source.id.clone()).await?.iter().filter_map(|dir| dir.parse().ok()) {
        found.extend(read_topic(source, id).await?);
    }
    found.sort_by_key(|SelectedTopic { description, .. }| {
        (description.name.clone(), description.is_deleted, Reverse(description.created_ms))
    });
    let mut names = BTreeSet::new();
    found.retain(|SelectedTopic { id, description, .. }| {
        let name = &description.name;
        let is_newest = names.insert(name.clone());
        let reason = match description {
            _ if requested.contains(&id.to_string()) => return true,
            _ if !requested.is_empty() && !requested.contains(name) => return false,
            topic if topic.is_deleted || !is_newest => "was deleted",
            topic if !is_tiered(&topic.config) => "is not tiered any more",
            topic if topic.overridden.iter().any(|key| key == RESTORING_SETTING) => {
                "was still being restored"
            }
            _ if is_internal(name) => "is internal",
            _ => return true,
        };
        source.notify(format!("skipped a topic {name:?} that {reason}; {}", select_by_id(*id)));
        false
    });
    let is_found = |text: &&String| {
        found.iter().any(|topic| topic.description.name == **text || topic.id.to_string() == **text)
    };
    if let Some(missing) = requested.iter().find(|text| !is_found(text)) {
        let message = format!("the remote storage of cluster {} has no topic {missing:?}", source.id);
        return Err(ApiError::new(ErrorCode::UnknownBackup, message)
            .hint("list the topics with --dry-run and without --topic"));
    }
    if let Some(pair) = found.windows(2).find(|pair| pair[0].description.name == pair[1].description.name) {
        let message = format!("two of the topics have the name {:?}", pair[0].description.name);
        return Err(ApiError::new(ErrorCode::InvalidRequest, message)
            .hint("restore one of them separately, with --as"));
    }
    found.iter_mut().for_each(|topic| _ = topic.description.config.remove(RESTORING_SETTING));
    Ok(found)
}

async fn read_topic(source: &SourceCluster<'_>, id: TopicId) -> Result<Option<SelectedTopic>, ApiError> {
    let dirs = source.list_dirs(topic_dir(&source.id, id)).await?;
    let stored =
        dirs.iter().filter_map(|dir| dir.parse::<u16>().ok()).max().map_or(0, |last| u32::from(last) + 1);
    let (mut description, is_described) = match source
        .read_description(&description_object(&source.id, id, None))
        .await?
    {
        Ok(description) => (description, true),
        Err(_) if stored == 0 => return Ok(None),
        Err(problem) if source.options.topics.contains(&id.to_string()) => {
            source.notify(format!("{problem}, so the topic gets unlimited retention, default settings, and partitions up to the last that has objects"));
            (RemoteTopicDescription { name: id.to_string(), ..Default::default() }, false)
        }
        Err(problem) if source.options.topics.is_empty() => {
            return source
                .report_damage(format!("the name of a topic is unknown: {problem}; {}", select_by_id(id)))
                .map(|()| None);
        }
        Err(_) => return Ok(None),
    };
    description.partitions = description.partitions.max(stored);
    Ok(Some(SelectedTopic { id, description, is_described }))
}

fn select_by_id(id: TopicId) -> String {
    format!("restore it with --topic {id} --as NAME")
}
