//! `TargetTopic`: creates the topic that a restore writes, and opens it afterwards.
//!
//! Until a topic is complete, the brokers reject reads and writes from other clients, and the topic's
//! description names the source. Repeating the same restore resumes where the previous attempt stopped. The
//! topic's settings are applied last, in the same update that opens it: retention must not delete the records
//! just written, and an old batch may exceed the topic's current size limit. Only tiered storage is enabled
//! first, because the records may not fit on the brokers' disks.

use std::collections::BTreeMap;
use std::time::Duration;

use client::ClientError;
use tokio::time::{Instant, sleep};
use wire::api_error::ApiError;
use wire::collect_map::CollectMap;
use wire::error_code::ErrorCode;
use wire::limits::BATCH_BYTES_MAX;
use wire::pb;

use crate::cluster_clients::ClusterClients;
use crate::manifest_format::TopicBackup;
use crate::tiering_settings;

/// The topic setting that closes a topic to all clients except a restore.
pub(crate) const RESTORING_SETTING: &str = "restoring";
/// Precedes the part of a description that identifies the other topics. See [`crate::earlier_attempts`].
pub(crate) const CHECKSUM_SEPARATOR: &str = "; restore checksum ";
/// How long to wait for the partitions of a new topic to elect leaders, in milliseconds.
const LEADER_TIMEOUT_MS: u32 = 30_000;
const RETRY_BACKOFF: Duration = Duration::from_millis(200);
/// The largest `max_batch_bytes` that every version of the broker accepts.
const BASELINE_BATCH_BYTES_MAX: usize = 8 << 20;

/// The state in which a restore finds one of its topics.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RestoreStage {
    Missing,
    /// An earlier attempt has created the topic, which may be incomplete.
    Closed,
    /// An earlier attempt has completed the topic. Clients may have used it since, so it must not be changed.
    Opened,
}

pub(crate) struct TargetTopic<'a> {
    pub cluster: &'a ClusterClients,
    /// The name of the topic in the target cluster.
    pub name: String,
    /// The topic's description while the restore is incomplete. Identifies the restore when it is resumed.
    pub restore_description: String,
    /// Replaces the replication factor of `source`.
    pub replication_factor: Option<u32>,
    pub source: TopicBackup,
}

impl TargetTopic<'_> {
    /// Removes the settings of a tiered topic that this cluster cannot tier, and returns a note about that.
    pub(crate) async fn drop_unavailable_tiering(&mut self) -> Result<Option<String>, ApiError> {
        if !tiering_settings::is_tiered(&self.source.config) {
            return Ok(None);
        }
        let reason = match self.describe().await? {
            Some(existing) if tiering_settings::is_tiered(&existing.config) => return Ok(None),
            Some(_) => "the interrupted restore did not use it".to_owned(),
            None => match self.create(tiering_settings::probe(), true).await {
                Err(error) if matches!(error.code, ErrorCode::InvalidConfig | ErrorCode::NotSupported) => {
                    error.message
                }
                result => return result.map(|_| None),
            },
        };
        tiering_settings::remove_unused(&mut self.source.config, false);
        Ok(Some(format!("{} is restored to the brokers' disks, without tiered storage: {reason}", self.name)))
    }

    /// Fails with `TopicExists` unless an attempt of this restore has created the topic.
    pub(crate) fn check_resumable(&self, existing: &pb::TopicInfo) -> Result<(), ApiError> {
        let description = closed_topic_description(existing).map(without_checksum);
        if description == Some(&self.restore_description)
            && existing.partitions.len() == self.source.partitions.len()
        {
            return Ok(());
        }
        let exists = ApiError::new(ErrorCode::TopicExists, format!("topic {:?} already exists", self.name));
        Err(match description {
            Some(description) => exists
                .reason(format!("the topic is {description}"))
                .hint("finish that restore with the same point in time, or delete the topic first"),
            None => exists.hint(
                "restore the topic under another name, or delete the existing topic first. If you have already \
                 restored it, select the other topics with --topic",
            ),
        })
    }

    /// Describes the topic that this restore has created. Fails if someone has deleted, replaced or opened it.
    pub(crate) async fn describe_closed(&self) -> Result<pb::TopicInfo, ApiError> {
        let existing = self.describe().await?.ok_or_else(|| {
            let message = format!("topic {:?} was deleted during the restore", self.name);
            ApiError::new(ErrorCode::UnknownTopic, message).hint("repeat the restore")
        })?;
        self.check_resumable(&existing).map(|()| existing)
    }

    /// Checks with dry runs that the cluster accepts the topic, and the settings that the last step applies.
    pub(crate) async fn check_settings(&self) -> Result<(), ApiError> {
        let defaults = self.create(BTreeMap::new(), true).await?.config;
        let mut config = self.source.config.clone();
        config.retain(|key, value| defaults.get(key).is_some_and(|default| *default != *value));
        if self.exceeded_size_limit().is_some() {
            config.insert("retention_bytes".to_owned(), "none".to_owned());
        }
        config.insert(RESTORING_SETTING.to_owned(), "true".to_owned());
        self.create(config, true).await.map(drop).map_err(|error| {
            let message = format!("cannot restore topic {:?}: {}", self.name, error.message);
            ApiError { message, ..error }
        })
    }

    /// The topic's `retention_bytes`, if a partition is larger. A restored partition has different segment
    /// boundaries, so size-based retention could delete its oldest records immediately.
    fn exceeded_size_limit(&self) -> Option<u64> {
        let TopicBackup { config, partitions, .. } = &self.source;
        let limit: u64 = config.get("retention_bytes")?.parse().ok()?;
        let mut sizes =
            partitions.iter().map(|partition| partition.files.iter().map(|file| file.bytes).sum::<u64>());
        sizes.any(|bytes| bytes > limit).then_some(limit)
    }

    /// Describes the existing topic with the target name, if there is one.
    pub(crate) async fn describe(&self) -> Result<Option<pb::TopicInfo>, ApiError> {
        let request = pb::DescribeTopicsRequest { names: vec![self.name.clone()] };
        let response =
            self.cluster.client.admin().describe_topics(request).await.map_err(ClientError::into_api)?;
        match response.topics.into_iter().next().map(|mut topic| (topic.error.take(), topic)) {
            None => Ok(None),
            Some((None, topic)) => Ok(Some(topic)),
            Some((Some(error), _)) => match ApiError::from(error) {
                error if error.code == ErrorCode::UnknownTopic => Ok(None),
                error => Err(error),
            },
        }
    }

    async fn create(
        &self,
        config: BTreeMap<String, String>,
        dry_run: bool,
    ) -> Result<pb::TopicInfo, ApiError> {
        let backup = &self.source;
        let request = pb::CreateTopicRequest {
            name: self.name.clone(),
            partitions: u32::try_from(backup.partitions.len()).unwrap_or(u32::MAX),
            replication_factor: self.replication_factor.unwrap_or(backup.replication_factor),
            config,
            dry_run,
            wait_ms: if dry_run { 0 } else { LEADER_TIMEOUT_MS },
            ..pb::CreateTopicRequest::default()
        };
        let created =
            self.cluster.client.admin().create_topic(request).await.map_err(ClientError::into_api)?;
        Ok(created.topic.unwrap_or_default())
    }

    /// Creates the topic with the settings that it has during the restore. The request waits for the leaders, so it
    /// is likely to be in progress when a broker fails.
    pub(crate) async fn create_closed(&self, description: &str) -> Result<(), ApiError> {
        let mut result = self.request_closed_topic(description).await;
        if !result.as_ref().is_err_and(|error| error.retriable() && !error.definite()) {
            return result;
        }
        let deadline = Instant::now() + self.cluster.timeout;
        // `TopicExists` is retried too, because the broker that describes the topic may not have applied it yet.
        let is_retried = |error: &ApiError| error.retriable() || error.code == ErrorCode::TopicExists;
        while result.as_ref().is_err_and(is_retried) && Instant::now() < deadline {
            sleep(RETRY_BACKOFF).await;
            result = match self.describe().await {
                Ok(Some(existing)) => return self.check_resumable(&existing),
                Ok(None) => self.request_closed_topic(description).await,
                Err(error) => Err(error),
            };
        }
        result
    }

    async fn request_closed_topic(&self, description: &str) -> Result<(), ApiError> {
        let backup = &self.source;
        let none = |key: &str| (key.to_owned(), "none".to_owned());
        let temporary_config = |max_batch_bytes: usize| {
            let mut config = tiering_settings::while_restoring(backup);
            config.extend([
                none("retention_ms"),
                none("retention_bytes"),
                (RESTORING_SETTING.to_owned(), "true".to_owned()),
                ("max_batch_bytes".to_owned(), max_batch_bytes.to_string()),
                ("description".to_owned(), description.to_owned()),
            ]);
            config
        };
        match self.create(temporary_config(BATCH_BYTES_MAX), false).await {
            Err(error) if matches!(error.code, ErrorCode::InvalidConfig | ErrorCode::NotSupported) => {
                self.create(temporary_config(BASELINE_BATCH_BYTES_MAX), false).await?
            }
            created => created?,
        };
        Ok(())
    }

    /// Returns a note for the operator if the restore skips the topic.
    pub(crate) fn skipped_note(&self, stage: RestoreStage) -> Option<String> {
        (stage == RestoreStage::Opened)
            .then(|| format!("topic {} was restored by an earlier attempt, and is unchanged", self.name))
    }

    /// Applies the topic's saved settings and opens it to clients. Returns notes for the operator.
    pub(crate) async fn finish(
        &self,
        stage: RestoreStage,
        defaults: &BTreeMap<String, String>,
    ) -> Result<Vec<String>, ApiError> {
        let backup = &self.source;
        let notes =
            Vec::from_iter(self.exceeded_size_limit().map(|limit| removed_limit_note(&self.name, limit)));
        if stage == RestoreStage::Opened {
            return Ok(notes);
        }
        let pb::TopicInfo { config: current, overridden, .. } = self.describe_closed().await?;
        let (mut set, mut reset) = (BTreeMap::new(), vec![RESTORING_SETTING.to_owned()]);
        // Skip settings from a newer version that this cluster does not support.
        for (key, value) in backup.config.iter().filter(|(key, _)| current.contains_key(*key)) {
            let inherited = current.get(key).filter(|_| !overridden.contains(key));
            if defaults.get(key).or(inherited) == Some(value) && !backup.overridden.contains(key) {
                reset.push(key.clone());
            } else {
                set.insert(key.clone(), value.clone());
            }
        }
        if self.exceeded_size_limit().is_some() {
            reset.retain(|key| key != "retention_bytes");
            set.insert("retention_bytes".to_owned(), "none".to_owned());
        }
        let request = pb::UpdateTopicRequest {
            name: self.name.clone(),
            set,
            reset,
            labels: backup.labels.clone().into_iter().collect_map(),
            protected: backup.protected.then_some(true),
            ..pb::UpdateTopicRequest::default()
        };
        self.cluster.client.admin().update_topic(request).await.map_err(ClientError::into_api)?;
        Ok(notes)
    }

    /// The default settings of a new topic. Empty if the user may not read them, or if the brokers are at their replica limit.
    pub(crate) async fn defaults(&self) -> Result<BTreeMap<String, String>, ApiError> {
        let request = pb::CreateTopicRequest {
            // A dry run creates no topic, but it still rejects a name that is in use.
            name: format!(
                "{}.defaults-{}",
                self.name.chars().take(200).collect::<String>(),
                std::process::id()
            ),
            partitions: 1,
            replication_factor: 1,
            dry_run: true,
            ..Default::default()
        };
        match self.cluster.client.admin().create_topic(request).await {
            Ok(planned) => Ok(planned.topic.unwrap_or_default().config),
            Err(error) if matches!(error.code(), ErrorCode::Denied | ErrorCode::InvalidPartitionCount) => {
                Ok(BTreeMap::new())
            }
            Err(error) => Err(error.into_api()),
        }
    }
}

/// Returns the description of a topic, if the topic is being restored.
pub(crate) fn closed_topic_description(topic: &pb::TopicInfo) -> Option<&str> {
    let is_restoring = topic.overridden.iter().any(|key| key == RESTORING_SETTING);
    is_restoring.then(|| topic.config.get("description").map(String::as_str).unwrap_or_default())
}

/// A restore may be resumed with other topics than it was started with.
fn without_checksum(description: &str) -> &str {
    description.split_once(CHECKSUM_SEPARATOR).map_or(description, |(source, _)| source)
}

/// Explains how to apply a size limit that the restore has removed.
fn removed_limit_note(topic: &str, limit: u64) -> String {
    let action = match limit {
        0 => "set retention.bytes=0 with a Kafka client".to_owned(),
        _ => format!("altair-cli topic update {topic} --retention-bytes {limit}"),
    };
    format!(
        "the restored data of {topic} exceeds the topic's retention limit of {limit} bytes per partition, so \
         the limit was removed. To apply the limit again and delete the oldest records: {action}"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn note_suggests_the_cli_only_for_a_limit_that_it_can_set() {
        assert!(removed_limit_note("t", 1).ends_with("altair-cli topic update t --retention-bytes 1"));
        assert!(removed_limit_note("t", 0).ends_with("set retention.bytes=0 with a Kafka client"));
    }
}
