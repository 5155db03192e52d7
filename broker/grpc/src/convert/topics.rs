//! Protobuf conversions for topic requests and descriptions.

use std::time::Duration;

use api::{
    CreateOrUpdateTopicResult, CreateTopicRequest, DeletedTopicDescription, DescribeTopicResult,
    PartitionDescription, TopicDescription, UpdateTopicRequest,
};
use engine::metadata::feature_level::MIRRORS;
use engine::metadata::topic::setting_table::find_setting;
use wire::api_error::ApiError;
use wire::collect_map::CollectMap;
use wire::error_code::ErrorCode;
use wire::ids::TopicId;
use wire::pb;

use super::broker_ids;

/// Converts a request to create a topic. `wait` is how long to wait for its partition leaders.
pub(crate) fn create_request(request: pb::CreateTopicRequest, wait: Duration) -> CreateTopicRequest {
    let pb::CreateTopicRequest { name, partitions, replication_factor, config, labels, .. } = request;
    let (protected, dry_run, wait) = (request.protected, request.dry_run, (!wait.is_zero()).then_some(wait));
    CreateTopicRequest {
        name,
        partitions,
        replication_factor,
        config,
        labels,
        protected,
        dry_run,
        wait,
        accepts_kafka_values: false,
        assignment: Vec::new(),
    }
}

pub(crate) fn created_topic(created_topic: CreateOrUpdateTopicResult) -> pb::CreateTopicResponse {
    let ready = created_topic.ready_after.map_or(0, |ready| ready.as_millis().max(1));
    pb::CreateTopicResponse {
        topic: Some(topic(created_topic.topic)),
        warnings: created_topic.warnings,
        ready_ms: u32::try_from(ready).unwrap_or(u32::MAX),
    }
}

pub(crate) fn update_request(request: pb::UpdateTopicRequest) -> UpdateTopicRequest {
    let pb::UpdateTopicRequest { name, partitions, set, reset, protected, dry_run, .. } = request;
    let removed = request.remove_labels.into_iter().map(|key| (key, None));
    let added = request.labels.into_iter().map(|(key, value)| (key, Some(value)));
    let labels = removed.chain(added).collect_map();
    UpdateTopicRequest {
        name,
        partitions,
        set,
        reset,
        labels,
        protected,
        dry_run,
        accepts_kafka_values: false,
        assignment: Vec::new(),
    }
}

/// Converts the description, or the error, of each requested topic.
pub(crate) fn topics_to_proto(topics: Vec<DescribeTopicResult>) -> Vec<pb::TopicInfo> {
    let to_proto = |DescribeTopicResult { name, result }| match result {
        Ok(description) => topic(description),
        Err(error) => pb::TopicInfo { name, error: Some(error.into()), ..Default::default() },
    };
    topics.into_iter().map(to_proto).collect()
}

/// Removes the settings that are newer than mirrors, unless the topic overrides their default value. The first release
/// with mirrors reads settings from `GetMetadata`, and cannot copy a topic with a setting that it does not know.
pub(crate) fn omit_newer_defaults(topic: &mut pb::TopicInfo) {
    topic.config.retain(|key, value| {
        find_setting(key).is_none_or(|setting| {
            setting.level <= MIRRORS || (setting.default != value.as_str() && topic.overridden.contains(key))
        })
    });
}

/// Parses a topic ID.
pub(crate) fn parse_id(text: &str) -> Result<TopicId, ApiError> {
    text.parse().map_err(|_| {
        let truncated: String = text.chars().take(60).collect();
        ApiError::new(ErrorCode::InvalidRequest, format!("{truncated:?} is not a valid topic ID"))
    })
}

pub(crate) fn deleted_topic(deleted_topic: DeletedTopicDescription) -> pb::DeletedTopicInfo {
    let DeletedTopicDescription {
        topic: description,
        deleted_ms,
        purge_at_ms: removed_ms,
        remaining_ms: left_ms,
    } = deleted_topic;
    pb::DeletedTopicInfo { topic: Some(topic(description)), deleted_ms, removed_ms, left_ms }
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
        replicas: broker_ids(&partition.replicas),
        isr: broker_ids(&partition.isr),
        raft_group: partition.raft_group.0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tiering_settings_without_effect_are_hidden_from_older_mirrors() {
        let config = [("local_retention_ms".to_owned(), "5".to_owned())].into();
        let mut topic = pb::TopicInfo { config, ..Default::default() };
        omit_newer_defaults(&mut topic);
        assert!(topic.config.is_empty());
    }
}
