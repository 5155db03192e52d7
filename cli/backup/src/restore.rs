//! Restores topics from a backup.
//!
//! Until a topic is complete, the brokers reject reads and writes from other clients, and the topic's
//! description names the backup. Repeating the same restore resumes where the previous attempt stopped. The
//! topic's settings are applied last, in the same update that opens it: retention must not delete the records
//! just written, and an old batch may exceed the topic's current size limit. Only tiered storage is enabled
//! first, because the records may not fit on the brokers' disks.

use std::collections::BTreeMap;

use client::ClientError;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::limits::BATCH_BYTES_MAX;
use wire::pb;
use wire::place::time_text;
use wire::topic_name;

use crate::cluster_clients::ClusterClients;
use crate::excluded_batches::ExcludedBatches;
use crate::file_naming;
use crate::manifest_format::TopicBackup;
use crate::manifest_storage;
use crate::partition_client::PartitionClient;
use crate::point_in_time_restore::TopicRestorePoint;
use crate::progress_counters::CopyProgress;
use crate::registry_file;
use crate::restore_offsets::OffsetRestorer;
use crate::restore_partition::{RecordFileReader, restore_partition};
use crate::restore_point_search::select_topics;
use crate::store::BackupStore;
use crate::tiering_settings;

/// Number of partitions that are restored concurrently. Limits memory use.
const MAX_CONCURRENT_PARTITIONS: usize = 4;
/// The topic setting that closes a topic to all clients except a restore.
const RESTORING_SETTING: &str = "restoring";
/// How long to wait for the partitions of a new topic to elect leaders, in milliseconds.
const LEADER_TIMEOUT_MS: u32 = 30_000;
/// The largest `max_batch_bytes` that every version of the broker accepts.
const BASELINE_BATCH_BYTES_MAX: usize = 8 << 20;

const MISSING_FILE_HINT: &str =
    "restore to an earlier time, or recover the file from another copy of the backup";

/// Options for a restore.
#[derive(Debug, Clone, Default)]
pub struct RestoreOptions {
    /// Name of the backup.
    pub name: String,
    /// Topic names. Empty means all topics.
    pub topics: Vec<String>,
    /// A new name for the topic. Valid only if a single topic is restored.
    pub rename: Option<String>,
    /// Also restore consumer group offsets in a renamed topic. They are always restored if the topic keeps
    /// its name.
    pub groups: bool,
    /// The point in time to restore to, in Unix milliseconds. `None` means the latest run.
    pub until_ms: Option<i64>,
    /// Number of replicas per partition. `None` keeps the value from the backup.
    pub replication_factor: Option<u32>,
    /// Do not restore the schema registry.
    pub skip_schemas: bool,
    /// Report what would be restored without changing anything.
    pub dry_run: bool,
}

/// The result of restoring one topic.
#[derive(Debug, Clone)]
pub struct TopicRestoreResult {
    /// The topic's name in the cluster.
    pub name: String,
    /// The topic as recorded in the backup.
    pub source: TopicBackup,
    /// The point in time that was restored, in Unix milliseconds.
    pub time_ms: i64,
    /// True if the restore point also contains users.
    pub has_users: bool,
    /// Notes for the operator, such as follow-up steps.
    pub notes: Vec<String>,
    /// Reasons why the topic may be incomplete, or older than requested.
    pub warnings: Vec<String>,
}

/// Recreates topics with their original records, offsets and settings. If the call fails or is cancelled,
/// calling it again with the same options resumes the restore.
///
/// # Errors
/// `UnknownBackup`, `DamagedBackup`, `BackupStore`, `TopicExists` (before anything is changed), or any other
/// error from the cluster.
pub async fn restore(
    cluster: &ClusterClients,
    store: &BackupStore,
    options: &RestoreOptions,
    progress: &CopyProgress,
) -> Result<Vec<TopicRestoreResult>, ApiError> {
    let selected = select_topics(store, &options.name, &options.topics, options.until_ms).await?;
    if let Some(name) = &options.rename {
        topic_name::validate(name)?;
        if selected.len() != 1 {
            let message = format!("cannot restore {} topics under a single new name", selected.len());
            return Err(ApiError::new(ErrorCode::InvalidRequest, message).hint("restore one topic at a time"));
        }
    }
    let (mut topics, mut notes) = (Vec::new(), Vec::new());
    for selected in selected {
        let name = options.rename.clone().unwrap_or_else(|| selected.topic.name.clone());
        let restore_description = format!(
            "being restored from backup {} of {}, and not whole yet",
            options.name,
            time_text(selected.time_ms)
        );
        if let Some(bad_file) = manifest_storage::find_bad_file(store, &options.name, &selected.topic).await?
        {
            let file = format!("{}/{bad_file}", file_naming::topic_dir(&options.name, &selected.topic.id));
            return Err(crate::store::corrupt_file_error(&file, "the file is missing or truncated")
                .hint(MISSING_FILE_HINT));
        }
        let mut topic =
            TopicRestorer { cluster, store, options, progress, name, restore_description, selected };
        notes.push(Vec::from_iter(topic.drop_unavailable_tiering().await?));
        let is_resumed = topic.check_target().await?;
        topics.push((topic, is_resumed));
    }
    let points: Vec<&TopicRestorePoint> = topics.iter().map(|(topic, _)| &topic.selected).collect();
    // Schemas come first, so that a conflict stops the restore before any record could be misread.
    let schema_note = restore_schemas(cluster, store, options, &points).await?;
    notes.iter_mut().take(1).for_each(|notes| notes.extend(schema_note.clone()));
    if !options.dry_run {
        topics.iter().for_each(|(topic, _)| progress.add_to_total(topic.selected.topic.records()));
        // Read first: once the topics exist, the brokers may have no capacity left even for a dry run.
        let mut defaults = Vec::with_capacity(topics.len());
        for (topic, _) in &topics {
            defaults.push(topic.defaults().await?);
        }
        for (topic, is_resumed) in &topics {
            topic.restore_records(*is_resumed).await?;
        }
        // Restore queues after all topics exist, because a queue's dead-letter topic may be part of the same
        // restore.
        for ((topic, _), notes) in topics.iter().zip(&mut notes) {
            notes.extend(topic.offset_restorer().restore().await?);
        }
        for (((topic, _), notes), defaults) in topics.iter().zip(&mut notes).zip(&defaults) {
            notes.extend(topic.finish(defaults).await?);
        }
    }
    let restored = topics.into_iter().zip(notes).map(|((topic, _), notes)| {
        let TopicRestorePoint { topic: source, time_ms, warnings, run, .. } = topic.selected;
        TopicRestoreResult {
            name: topic.name,
            source,
            time_ms,
            has_users: run.users.is_some(),
            notes,
            warnings,
        }
    });
    Ok(restored.collect())
}

/// Imports the schemas that the restored records can refer to. Returns a note if any were missing.
async fn restore_schemas(
    cluster: &ClusterClients,
    store: &BackupStore,
    options: &RestoreOptions,
    points: &[&TopicRestorePoint],
) -> Result<Option<String>, ApiError> {
    if options.skip_schemas {
        return Ok(None);
    }
    let mut runs: Vec<_> = points.iter().map(|point| point.run.clone()).collect();
    // The first copy of a version or setting is the one that is kept.
    runs.sort_by_key(|run| std::cmp::Reverse(run.moment_ms));
    if let Some(until_ms) = options.until_ms {
        // The first run after the requested time supplies the records up to that time.
        let names = manifest_storage::manifest_names(store, &options.name).await?;
        if let Some(next) = names.into_iter().find(|name| name.is_after(until_ms)) {
            runs.push(manifest_storage::read_run(store, &options.name, next).await?.run);
        }
    }
    let mut files: Vec<&String> = runs.iter().filter_map(|run| run.schemas.as_ref()).collect();
    files.dedup();
    let mut imported = 0;
    for file in files {
        let snapshot = registry_file::read(store, &options.name, file).await?;
        imported +=
            snapshot.apply(&cluster.client, options.dry_run).await.map_err(|error| match error.code {
                ErrorCode::SchemaConflict => error.hint(
                    "restore into a cluster whose registry has not assigned these ids, or add --no-schemas",
                ),
                ErrorCode::InvalidSchema => {
                    error.hint("import the subjects that the schema references first, or add --no-schemas")
                }
                _ => error,
            })?;
    }
    let verb = if options.dry_run { "to restore" } else { "restored" };
    Ok((imported > 0).then(|| format!("schema versions {verb}: {imported}")))
}

struct TopicRestorer<'a> {
    cluster: &'a ClusterClients,
    store: &'a BackupStore,
    options: &'a RestoreOptions,
    progress: &'a CopyProgress,
    /// The name of the topic in the target cluster.
    name: String,
    /// The topic's description while the restore is incomplete. Identifies the restore when it is resumed.
    restore_description: String,
    selected: TopicRestorePoint,
}

impl TopicRestorer<'_> {
    /// Removes the settings of a tiered topic that this cluster cannot tier, and returns a note about that.
    async fn drop_unavailable_tiering(&mut self) -> Result<Option<String>, ApiError> {
        if !tiering_settings::is_tiered(&self.selected.topic.config) {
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
        tiering_settings::remove_unused(&mut self.selected.topic.config, false);
        Ok(Some(format!("{} is restored to the brokers' disks, without tiered storage: {reason}", self.name)))
    }

    /// Checks that the topic can be restored. Returns true if an earlier attempt has already created it.
    ///
    /// # Errors
    /// `TopicExists` if the name belongs to another topic, or the error of a dry-run creation.
    async fn check_target(&self) -> Result<bool, ApiError> {
        let Some(existing) = self.describe().await? else {
            self.check_settings().await?;
            return Ok(false);
        };
        let is_restoring = existing.overridden.iter().any(|key| key == RESTORING_SETTING);
        let description = existing.config.get("description").map(String::as_str).unwrap_or_default();
        if is_restoring
            && description == self.restore_description
            && existing.partitions.len() == self.selected.topic.partitions.len()
        {
            return Ok(true);
        }
        let exists = ApiError::new(ErrorCode::TopicExists, format!("topic {:?} already exists", self.name));
        Err(match is_restoring {
            true => exists
                .reason(format!("the topic is {description}"))
                .hint("finish that restore with the same point in time, or delete the topic first"),
            false => exists.hint("restore the topic under another name, or delete the existing topic first"),
        })
    }

    /// Checks with dry runs that the cluster accepts the topic, and the settings that the last step applies.
    async fn check_settings(&self) -> Result<(), ApiError> {
        let defaults = self.create(BTreeMap::new(), true).await?.config;
        let mut config = self.selected.topic.config.clone();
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
        let TopicBackup { config, partitions, .. } = &self.selected.topic;
        let limit: u64 = config.get("retention_bytes")?.parse().ok()?;
        let mut sizes =
            partitions.iter().map(|partition| partition.files.iter().map(|file| file.bytes).sum::<u64>());
        sizes.any(|bytes| bytes > limit).then_some(limit)
    }

    /// Describes the existing topic with the target name, if there is one.
    async fn describe(&self) -> Result<Option<pb::TopicInfo>, ApiError> {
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
        let backup = &self.selected.topic;
        let request = pb::CreateTopicRequest {
            name: self.name.clone(),
            partitions: u32::try_from(backup.partitions.len()).unwrap_or(u32::MAX),
            replication_factor: self.options.replication_factor.unwrap_or(backup.replication_factor),
            config,
            dry_run,
            wait_ms: if dry_run { 0 } else { LEADER_TIMEOUT_MS },
            ..pb::CreateTopicRequest::default()
        };
        let created =
            self.cluster.client.admin().create_topic(request).await.map_err(ClientError::into_api)?;
        Ok(created.topic.unwrap_or_default())
    }

    /// Creates the topic, unless the restore is being resumed, and writes all records.
    async fn restore_records(&self, is_resumed: bool) -> Result<(), ApiError> {
        let backup = &self.selected.topic;
        if !is_resumed {
            let none = |key: &str| (key.to_owned(), "none".to_owned());
            let temporary_config = |max_batch_bytes: usize| {
                let mut config = tiering_settings::while_restoring(backup);
                config.extend([
                    none("retention_ms"),
                    none("retention_bytes"),
                    (RESTORING_SETTING.to_owned(), "true".to_owned()),
                    ("max_batch_bytes".to_owned(), max_batch_bytes.to_string()),
                    ("description".to_owned(), self.restore_description.clone()),
                ]);
                config
            };
            match self.create(temporary_config(BATCH_BYTES_MAX), false).await {
                Err(error) if matches!(error.code, ErrorCode::InvalidConfig | ErrorCode::NotSupported) => {
                    self.create(temporary_config(BASELINE_BATCH_BYTES_MAX), false).await?
                }
                created => created?,
            };
        }
        let topic_dir = file_naming::topic_dir(&self.options.name, &backup.id);
        let producer = PartitionClient::new(self.cluster, &self.name, 0).init_producer().await?;
        let none = ExcludedBatches::default();
        let tasks = (0..).zip(&backup.partitions).map(|(index, partition)| {
            let partition = (partition, self.selected.exclusions.get(&index).unwrap_or(&none));
            let source =
                RecordFileReader { store: self.store, topic_dir: &topic_dir, index, progress: self.progress };
            async move {
                restore_partition(
                    source,
                    &mut PartitionClient::new(self.cluster, &self.name, index),
                    partition,
                    producer,
                )
                .await
            }
        });
        stream::iter(tasks).buffer_unordered(MAX_CONCURRENT_PARTITIONS).try_collect().await
    }

    fn offset_restorer(&self) -> OffsetRestorer<'_> {
        let TopicBackup { name, partitions, .. } = &self.selected.topic;
        let (run, include_groups) = (&self.selected.run, self.options.groups || *name == self.name);
        OffsetRestorer {
            client: &self.cluster.client,
            run,
            source_topic: name,
            target_topic: &self.name,
            partitions,
            include_groups,
        }
    }

    /// Applies the topic's saved settings and opens it to clients. Returns notes for the operator.
    async fn finish(&self, defaults: &BTreeMap<String, String>) -> Result<Vec<String>, ApiError> {
        let backup = &self.selected.topic;
        let mut notes = Vec::new();
        let pb::TopicInfo { config: current, overridden, .. } = self.describe().await?.unwrap_or_default();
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
        if let Some(limit) = self.exceeded_size_limit() {
            reset.retain(|key| key != "retention_bytes");
            set.insert("retention_bytes".to_owned(), "none".to_owned());
            notes.push(removed_limit_note(&self.name, limit));
        }
        let request = pb::UpdateTopicRequest {
            name: self.name.clone(),
            set,
            reset,
            labels: backup.labels.clone().into_iter().collect(),
            protected: backup.protected.then_some(true),
            ..pb::UpdateTopicRequest::default()
        };
        self.cluster.client.admin().update_topic(request).await.map_err(ClientError::into_api)?;
        Ok(notes)
    }

    /// The default settings of a new topic. Empty if the user may not read them, or if the brokers are at their replica limit.
    async fn defaults(&self) -> Result<BTreeMap<String, String>, ApiError> {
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
