//! Compares topics.

use std::collections::BTreeMap;

use wire::pb;

use super::comparison::{Comparison, has_cleanup_policy};
use crate::cluster_state::{EffectiveConfig, INHERITED_SETTINGS};
use crate::file_fields;
use crate::model::{ResourceId, ResourceKind, TopicSpec};
use crate::plan::{Operation, Phase, ResourceChange};

pub(super) fn compare(comparison: &mut Comparison<'_>) {
    let (declared, state) = (comparison.declared, comparison.state);
    for (name, topic) in &declared.topics {
        let id = ResourceKind::Topic.id(name);
        let change = if let Some(current) = state.resources.topics.get(name) {
            let mut topic = with_kept_fields(topic, current);
            for (key, _) in INHERITED_SETTINGS {
                // An inherited value never changes, so declaring it is no difference.
                let effective = state.topic_configs.get(name).and_then(|config| config.get(key));
                if !current.config.contains_key(key) && topic.config.get(key) == effective {
                    topic.config.remove(key);
                }
            }
            update(comparison, &id, current, &topic)
        } else {
            let mut request = topic.create_request(name);
            request.config.extend(topic.kafka_values_option());
            comparison.schedule(Phase::Topics, &id, Operation::CreateTopic(request));
            ResourceChange::from_fields(&id, None, file_fields::topic(topic))
        };
        comparison.record(change, None);
    }
}

/// Completes a declaration with the current values of the fields that it leaves to the cluster.
fn with_kept_fields(topic: &TopicSpec, current: &TopicSpec) -> TopicSpec {
    let grows = topic.config.get("auto_partitions_max").is_some_and(|max| max != "0");
    TopicSpec {
        partitions: if grows {
            topic.partitions.max(current.partitions)
        } else {
            topic.partitions.or(current.partitions)
        },
        replication_factor: topic.replication_factor.or(current.replication_factor),
        protected: topic.protected.or(current.protected),
        ..topic.clone()
    }
}

fn update(
    comparison: &mut Comparison<'_>,
    id: &ResourceId,
    current: &TopicSpec,
    topic: &TopicSpec,
) -> ResourceChange {
    let mut change =
        ResourceChange::from_fields(id, Some(file_fields::topic(current)), file_fields::topic(topic));
    let (count, new_count) = (current.partitions.unwrap_or(0), topic.partitions.unwrap_or(0));
    if new_count < count {
        let message =
            format!("it has {count} partitions and cannot have {new_count}: partitions can only be added");
        comparison.reject(id, message, "declare the current number of partitions, or a new topic");
    }
    let (set, reset) = map_changes(&current.config, &topic.config);
    let (labels, remove_labels) = map_changes(&current.labels, &topic.labels);
    let before = comparison.state.topic_configs.get(&id.name).cloned().unwrap_or_default();
    // A setting that is never overridden keeps the default from the time of the topic's creation.
    let mut after = before.clone();
    let resolved = comparison.topic_config(&id.name).cloned().unwrap_or_default();
    after.extend(resolved.into_iter().filter(|(key, _)| set.contains_key(key) || reset.contains(key)));
    change.loss = record_loss(&before, &after);
    let request = pb::UpdateTopicRequest {
        partitions: if new_count > count { new_count } else { 0 },
        protected: topic.protected.filter(|_| topic.protected != current.protected),
        set,
        reset,
        labels,
        remove_labels,
        ..Default::default()
    };
    if request != pb::UpdateTopicRequest::default() {
        let mut request = pb::UpdateTopicRequest { name: id.name.clone(), ..request };
        request.set.extend(topic.kafka_values_option());
        comparison.schedule(Phase::Topics, id, Operation::UpdateTopic(request));
    }
    if let Some(factor) =
        topic.replication_factor.filter(|factor| Some(*factor) != current.replication_factor)
    {
        if number(&after, "min_insync_replicas").is_some_and(|min| min > u64::from(factor)) {
            comparison.reject(
                id,
                "min_insync_replicas exceeds the replication factor",
                "lower min_insync_replicas",
            );
        }
        let shrinks = Some(factor) < current.replication_factor;
        change.loss = change.loss.or(shrinks.then_some("deletes replicas of the records"));
        let phase = if shrinks { Phase::RemoveReplicas } else { Phase::AddReplicas };
        comparison.schedule(phase, id, Operation::SetReplicationFactor(factor));
        comparison.warn(id, "the replicas change in the background; to follow them: altair-cli job list");
    }
    change
}

/// Returns the entries to set and the keys to remove.
fn map_changes(
    before: &BTreeMap<String, String>,
    after: &BTreeMap<String, String>,
) -> (BTreeMap<String, String>, Vec<String>) {
    let mut set = after.clone();
    set.retain(|key, value| before.get(key) != Some(&*value));
    (set, before.keys().filter(|key| !after.contains_key(*key)).cloned().collect())
}

/// Depends only on the settings, because records can arrive between the plan and its execution.
fn record_loss(before: &EffectiveConfig, after: &EffectiveConfig) -> Option<&'static str> {
    let limit = |config: &EffectiveConfig, policy: &str, key: &str| {
        number(config, key).filter(|_| has_cleanup_policy(config, policy)).unwrap_or(u64::MAX)
    };
    let is_lowered = |policy: &str, keys: &[&str]| {
        keys.iter().any(|key| limit(after, policy, key) < limit(before, policy, key))
    };
    let is_tiered =
        |config: &EffectiveConfig| config.get("remote_storage_enable").is_some_and(|value| value == "true");
    if is_tiered(before) && !is_tiered(after) {
        return Some("deletes the records that are only in remote storage");
    }
    if is_lowered("delete", &["retention_ms", "retention_bytes"]) {
        return Some("deletes the records that exceed the new retention");
    }
    is_lowered("compact", &["min_compaction_lag_ms", "delete_retention_ms"])
        .then_some("compaction deletes records that the current settings keep")
}

fn number(config: &EffectiveConfig, key: &str) -> Option<u64> {
    config.get(key)?.parse().ok()
}
