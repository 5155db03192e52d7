//! Protobuf conversions for topic requests and descriptions.

use std::time::Duration;

use api::{
    CreateTopicRequest, CreatedTopic, DeletedTopicDescription, NamedTopic, PartitionDescription,
    TopicDescription, UpdateTopicRequest,
};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::TopicId;
use wire::pb;

use super::numbers;

/// Converts a request to create a topic. `wait` is how long to wait for its partition leaders.
pub(crate) fn create(request: pb::CreateTopicRequest, wait: Duration) -> CreateTopicRequest {
    let pb::CreateTopicRequest { name, partitions, replication_factor, config, labels, .. } = request;
    let (protected, dry_run, wait) = (request.protected, request.dry_run, (!wait.is_zero()).then_some(wait));
    CreateTopicRequest { name, partitions, replication_factor, config, labels, protected, dry_run, wait }
}

pub(crate) fn created(created: CreatedTopic) -> pb::CreateTopicResponse {
    let ready = created.ready.map_or(0, |ready| ready.as_millis().max(1));
    pb::CreateTopicResponse {
        topic: Some(topic(created.topic)),
        warnings: created.warnings,
        ready_ms: u32::try_from(ready).unwrap_or(u32::MAX),
    }
}

pub(crate) fn update(request: pb::UpdateTopicRequest) -> UpdateTopicRequest {
    let pb::UpdateTopicRequest { name, partitions, set, reset, protected, dry_run, .. } = request;
    let removed = request.remove_labels.into_iter().map(|key| (key, None));
    let put = request.labels.into_iter().map(|(key, value)| (key, Some(value)));
    let labels = removed.chain(put).collect();
    UpdateTopicRequest { name, partitions, set, reset, labels, protected, dry_run }
}

/// Converts the description, or the error, of each requested topic.
pub(crate) fn named(topics: Vec<NamedTopic>) -> Vec<pb::TopicInfo> {
    let one = |NamedTopic { name, result }| match result {
        Ok(found) => topic(found),
        Err(error) => pb::TopicInfo { name, error: Some(error.into()), ..Default::default() },
    };
    topics.into_iter().map(one).collect()
}

/// Parses a topic ID.
pub(crate) fn id(text: &str) -> Result<TopicId, ApiError> {
    text.parse().map_err(|_| {
        let shown: String = text.chars().take(60).collect();
        ApiError::new(ErrorCode::InvalidRequest, format!("{shown:?} is not a valid topic ID"))
    })
}

pub(crate) fn deleted(deleted: DeletedTopicDescription) -> pb::DeletedTopicInfo {
    let DeletedTopicDescription { topic: found, deleted_ms, removed_ms, left_ms } = deleted;
    pb::DeletedTopicInfo { topic: Some(topic(found)), deleted_ms, removed_ms, left_ms }
}

pub(crate) fn topic(topic: TopicDescription) -> pb::TopicInfo {
    pb::TopicInfo {
        name: topic.name,
        topic_id: topic.id.map(|id| id.to_string()).unwrap_or_default(),
        error: None,
        replication_factor: topic.replication_factor,
        partitions: topic.partitions.iter().map(partition).collect(),
        config: topic.config,
        overridden: topic.overridden,
        labels: topic.labels,
        protected: topic.protected,
    }
}

fn partition(partition: &PartitionDescription) -> pb::PartitionInfo {
    pb::PartitionInfo {
        partition: partition.index.0,
        leader: partition.leader.map(|broker| broker.0),
        leader_epoch: partition.leader_epoch.0,
        preferred_leader: partition.preferred_leader.map_or(0, |broker| broker.0),
        replicas: numbers(&partition.replicas),
        isr: numbers(&partition.isr),
        raft_group: partition.raft_group.0,
    }
}
