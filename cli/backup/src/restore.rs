//! Restores topics from a backup.

use std::collections::BTreeSet;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::place::time_text;
use wire::topic_name;

use crate::cluster_clients::ClusterClients;
use crate::crons;
use crate::earlier_attempts::{create_closed, find_stages};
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
use crate::target_topic::{RestoreStage, TargetTopic};

/// Number of partitions that are restored concurrently. Limits memory use.
pub(crate) const MAX_CONCURRENT_PARTITIONS: usize = 4;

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
    check_rename(options.rename.as_deref(), selected.len())?;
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
        let (replication_factor, source) = (options.replication_factor, selected.topic.clone());
        let mut target = TargetTopic { cluster, name, restore_description, replication_factor, source };
        notes.push(Vec::from_iter(target.drop_unavailable_tiering().await?));
        topics.push(TopicRestorer { store, options, progress, target, selected });
    }
    let stages = find_stages(&Vec::from_iter(topics.iter().map(|topic| &topic.target))).await?;
    let topics = Vec::from_iter(topics.into_iter().zip(stages));
    for ((topic, stage), notes) in topics.iter().zip(&mut notes) {
        notes.extend(topic.target.skipped_note(*stage));
    }
    let points: Vec<&TopicRestorePoint> = topics.iter().map(|(topic, _)| &topic.selected).collect();
    // Schemas come first, so that a conflict stops the restore before any record could be misread.
    let schema_note = restore_schemas(cluster, store, options, &points).await?;
    notes.iter_mut().take(1).for_each(|notes| notes.extend(schema_note.clone()));
    if !options.dry_run {
        restore_topics(&topics, &mut notes).await?;
    }
    let restored = topics.into_iter().zip(notes).map(|((topic, _), notes)| {
        let TopicRestorePoint { time_ms, mut warnings, run, .. } = topic.selected;
        if topic.target.source.config.get("key_index").is_some_and(|value| value == "true") {
            warnings.push(format!(
                "new records of topic {:?} reuse the offsets that were assigned after the backup: run \
                 `partition skip-offsets`, or clients must discard their ETags and fencing tokens",
                topic.target.name
            ));
        }
        TopicRestoreResult {
            name: topic.target.name,
            source: topic.target.source,
            time_ms,
            has_users: run.users.is_some(),
            notes,
            warnings,
        }
    });
    Ok(restored.collect())
}

/// Copies the records of all topics, restores their consumers, and opens them. `notes` has one list per topic.
async fn restore_topics(
    topics: &[(TopicRestorer<'_>, RestoreStage)],
    notes: &mut [Vec<String>],
) -> Result<(), ApiError> {
    let unfinished = || topics.iter().filter(|(_, stage)| *stage != RestoreStage::Opened);
    unfinished().for_each(|(topic, _)| topic.progress.add_to_total(topic.selected.topic.records()));
    // Read first: once the topics exist, the brokers may have no capacity left even for a dry run.
    let mut defaults = Vec::with_capacity(topics.len());
    for (topic, _) in topics {
        defaults.push(topic.target.defaults().await?);
    }
    let targets = Vec::from_iter(topics.iter().map(|(topic, _)| &topic.target));
    for (topic, stage) in unfinished() {
        if *stage == RestoreStage::Missing {
            create_closed(&targets, &topic.target).await?;
        }
        topic.restore_records().await?;
    }
    let mut queue_notes = BTreeSet::new();
    for (topic, stage) in topics.iter().filter(|(_, stage)| *stage != RestoreStage::Missing) {
        queue_notes.extend(topic.offset_restorer().describe_unfinished_queues(*stage).await?);
    }
    notes.iter_mut().take(1).for_each(|notes| notes.extend(queue_notes.clone()));
    // Restore queues after all topics exist, because a queue's dead-letter topic and log topic may be part
    // of the same restore.
    for ((topic, stage), notes) in topics.iter().zip(&mut *notes) {
        if *stage != RestoreStage::Opened {
            // The saved offsets must not be applied to a topic that has replaced this one.
            topic.target.describe_closed().await?;
            notes.extend(topic.offset_restorer().restore().await?);
        }
        notes.extend(
            crons::restore(
                &topic.target.cluster.client,
                &topic.selected.topic.crons,
                &topic.target.name,
                *stage,
            )
            .await?,
        );
    }
    for (((topic, stage), notes), defaults) in topics.iter().zip(&mut *notes).zip(&defaults) {
        notes.extend(topic.target.finish(*stage, defaults).await?);
    }
    Ok(())
}

/// Checks that `topics` topics can get the new name, if there is one.
pub(crate) fn check_rename(rename: Option<&str>, topics: usize) -> Result<(), ApiError> {
    if let Some(name) = rename {
        topic_name::validate(name)?;
        if topics != 1 {
            let message = format!("cannot restore {topics} topics under a single new name");
            return Err(ApiError::new(ErrorCode::InvalidRequest, message).hint("restore one topic at a time"));
        }
    }
    Ok(())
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
    store: &'a BackupStore,
    options: &'a RestoreOptions,
    progress: &'a CopyProgress,
    target: TargetTopic<'a>,
    selected: TopicRestorePoint,
}

impl TopicRestorer<'_> {
    async fn restore_records(&self) -> Result<(), ApiError> {
        let backup = &self.selected.topic;
        let topic_dir = file_naming::topic_dir(&self.options.name, &backup.id);
        let producer =
            PartitionClient::new(self.target.cluster, &self.target.name, 0).init_producer().await?;
        let none = ExcludedBatches::default();
        let tasks = (0..).zip(&backup.partitions).map(|(index, partition)| {
            let partition = (partition, self.selected.exclusions.get(&index).unwrap_or(&none));
            let source =
                RecordFileReader { store: self.store, topic_dir: &topic_dir, index, progress: self.progress };
            async move {
                restore_partition(
                    source,
                    &mut PartitionClient::new(self.target.cluster, &self.target.name, index),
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
        let (run, include_groups) = (&self.selected.run, self.options.groups || *name == self.target.name);
        OffsetRestorer {
            client: &self.target.cluster.client,
            run,
            source_topic: name,
            target_topic: &self.target.name,
            partitions,
            include_groups,
        }
    }
}
