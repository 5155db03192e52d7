//! Creates a backup run: copies new records and writes the manifest.

use std::collections::BTreeMap;
use std::sync::Arc;

use client::{Client, ClientError};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use wire::api_error::ApiError;
use wire::collect_map::CollectMap;
use wire::error_code::ErrorCode;
use wire::limits::OFFSET_GAP_MIN;
use wire::pb;
use wire::place::time_text;
use wire::topic_name;
use wire::topic_pattern::TopicPattern;

use crate::backup_partition::{PartitionBackupParams, backup_partition};
use crate::cluster_clients::ClusterClients;
use crate::crons;
use crate::excluded_batches::ExcludedBatches;
use crate::file_naming;
use crate::hidden_resources;
use crate::manifest_format::{
    CompactionProgress, FORMAT_VERSION, FORMAT_WITHOUT_TRANSACTIONS, PartitionBackup, RecordFileMetadata,
    RunManifest, TopicBackup, is_compacted,
};
use crate::manifest_storage::{self, ManifestWithPath};
use crate::offset_snapshot::{self, ConsistentOffsetSnapshot};
use crate::partition_client::PartitionClient;
use crate::progress_counters::CopyProgress;
use crate::prune::prune;
use crate::registry_file;
use crate::registry_snapshot::RegistrySnapshot;
use crate::reusable_record_files;
use crate::store::{BackupStore, check_key, check_leftover_files, current_key};
use crate::tiering_settings;

/// Number of partitions that are copied concurrently. Limits memory use and the extra load on the brokers.
const MAX_CONCURRENT_PARTITIONS: usize = 4;
/// Maximum attempts if compaction changes a partition during the copy. Each attempt reuses the files that are
/// still valid.
const MAX_ATTEMPTS: u32 = 3;
const NOT_ATOMIC_WARNING: &str = "the cluster's upgrade was not finalized (its feature level was below 12), \
    so this backup may contain only a part of a transaction";

/// Options for creating a backup.
#[derive(Debug, Clone, Default)]
pub struct BackupOptions {
    /// Name of the backup.
    pub name: String,
    /// Topic names or patterns. Empty means all topics.
    pub topics: Vec<String>,
    /// Retention in milliseconds: older runs are deleted after this run completes. `None` keeps all runs.
    pub retention_ms: Option<u64>,
    /// Include the users, API tokens, ACLs and quotas.
    pub users: bool,
    /// Fail with `Conflict` if the backup already has a run.
    pub only_first_run: bool,
    /// Report what the run would contain without writing anything.
    pub dry_run: bool,
}

/// The result of a completed backup run.
#[derive(Debug, Clone)]
pub struct BackupResult {
    /// The new run.
    pub stored: ManifestWithPath,
    /// Number of expired runs that were deleted.
    pub pruned_runs: usize,
}

/// Backs up the current state of the selected topics. If the call fails or is cancelled, no run is added, and
/// the next call reuses the files that were already copied.
///
/// # Errors
/// `UnknownTopic`, `BackupStore`, or any error from the cluster.
pub async fn create(
    cluster: &ClusterClients,
    store: &BackupStore,
    options: &BackupOptions,
    progress: &CopyProgress,
) -> Result<BackupResult, ApiError> {
    let latest = manifest_storage::latest_run(store, &options.name).await?;
    if latest.is_none() {
        check_leftover_files(store, &options.name).await?;
    } else if let Some(stored) = latest.as_ref().filter(|_| options.only_first_run) {
        let message = format!("backup {:?} already exists", options.name);
        let reason = format!("the latest restore point is from {}", time_text(stored.run.moment_ms));
        return Err(ApiError::new(ErrorCode::Conflict, message).reason(reason));
    }
    // Read first, so that a missing permission stops the run before it copies records.
    let users = if options.users { Some(export_users(cluster).await?) } else { None };
    let mut previous = latest.map(|stored| stored.run).unwrap_or_default();
    let mut attempts = 1..=MAX_ATTEMPTS;
    let mut run = loop {
        let (mut run, compacted_during_copy) = copy_run(cluster, store, options, progress, &previous).await?;
        if compacted_during_copy.is_empty() {
            break run;
        }
        if attempts.next() == Some(MAX_ATTEMPTS) {
            run.warnings.push(format!(
                "{} was compacted repeatedly during the copy, so this backup may be missing keys or parts \
                 of transactions; increase the topic's min_compaction_lag_ms",
                compacted_during_copy.join(", ")
            ));
            break run;
        }
        previous = Arc::new(run);
    };
    run.users = users;
    crons::save(&cluster.client, &mut run.topics).await?;
    run.warnings.extend(hidden_resources::warnings(&cluster.client, &options.topics, &run.queues).await?);
    if options.dry_run {
        return Ok(BackupResult {
            stored: ManifestWithPath { file: String::new(), run: Arc::new(run) },
            pruned_runs: 0,
        });
    }
    // The registry is read after the records, so it has the id of every copied record.
    let registry = RegistrySnapshot::read(&cluster.client.schemas()).await?;
    run.warnings.extend(registry.missing_subjects().into_iter().map(|subject| {
        format!(
            "the user who ran this backup has no read permission on schema subject {subject:?}, so the \
             subject was not backed up. Schemas that reference the subject can be restored only into a \
             cluster that already has the subject. Grant the permission and run the backup again"
        )
    }));
    run.schemas = registry_file::save(store, &options.name, &registry).await?;
    let stored = manifest_storage::save_run(store, &options.name, run).await?;
    let pruned_runs = match options.retention_ms {
        Some(retention_ms) => prune(store, &options.name, &stored, retention_ms).await?,
        None => 0,
    };
    Ok(BackupResult { stored, pruned_runs })
}

async fn export_users(cluster: &ClusterClients) -> Result<BTreeMap<String, String>, ApiError> {
    let exported = cluster.bulk.security().export_users(pb::ExportUsersRequest::default()).await;
    Ok(exported.map_err(ClientError::into_api)?.entries)
}

/// Copies the record files of a run. Also returns the partitions from which compaction may have removed
/// records that the run needs.
async fn copy_run(
    cluster: &ClusterClients,
    store: &BackupStore,
    options: &BackupOptions,
    progress: &CopyProgress,
    previous: &RunManifest,
) -> Result<(RunManifest, Vec<String>), ApiError> {
    let topics = resolve_topics(&cluster.client, &options.topics).await?;
    let snapshot = offset_snapshot::take_snapshot(cluster, &topics).await?;
    // The cluster time is read after the end offsets, so every copied record is older than it.
    let status = cluster
        .client
        .admin()
        .cluster_status(pb::ClusterStatusRequest {})
        .await
        .map_err(ClientError::into_api)?;
    let (mut topic_backups, mut compacted_during_copy) = (Vec::with_capacity(topics.len()), Vec::new());
    for topic in &topics {
        let topic_dir = file_naming::topic_dir(&options.name, &topic.topic_id);
        let mut files: BTreeMap<u32, Vec<RecordFileMetadata>> = BTreeMap::new();
        for (index, file) in store
            .list_files(topic_dir.clone())
            .await?
            .iter()
            .filter_map(|file| file_naming::parse_record_file_name(&file.name, file.bytes))
            // A file whose key was removed is copied again with the current key.
            .filter(|(_, file)| check_key(store, &topic_dir, file.key).is_ok())
        {
            files.entry(index).or_default().push(file);
        }
        let previous = previous.topics.iter().find(|copy| copy.id == topic.topic_id);
        let copier = TopicCopier {
            cluster,
            store,
            progress,
            snapshot: &snapshot,
            topic,
            previous,
            topic_dir,
            files,
            dry_run: options.dry_run,
        };
        let tasks = topic.partitions.iter().map(|partition| copier.copy_partition(partition.partition));
        let copied: Vec<_> = stream::iter(tasks).buffered(MAX_CONCURRENT_PARTITIONS).try_collect().await?;
        let (partitions, names): (Vec<_>, Vec<_>) = copied.into_iter().unzip();
        compacted_during_copy.extend(names.into_iter().flatten());
        topic_backups.push(to_topic_backup(topic.clone(), partitions));
    }
    let has_transactions =
        topic_backups.iter().flat_map(|topic| &topic.partitions).any(|partition| partition.transactional);
    let run = RunManifest {
        format: if has_transactions { FORMAT_VERSION } else { FORMAT_WITHOUT_TRANSACTIONS },
        moment_ms: status.time_ms,
        cluster_id: status.cluster_id,
        cluster_name: status.cluster_name,
        topics: topic_backups,
        groups: snapshot.groups,
        queues: snapshot.queues,
        schemas: None,
        users: None,
        warnings: snapshot
            .transactions
            .is_none()
            .then(|| NOT_ATOMIC_WARNING.to_owned())
            .into_iter()
            .collect(),
        transactions: snapshot.transactions,
        key: current_key(store),
    };
    Ok((run, compacted_during_copy))
}

/// Copies the partitions of one topic up to a snapshot.
struct TopicCopier<'a> {
    cluster: &'a ClusterClients,
    store: &'a BackupStore,
    progress: &'a CopyProgress,
    snapshot: &'a ConsistentOffsetSnapshot<'a>,
    topic: &'a pb::TopicInfo,
    /// The topic as recorded in the latest run.
    previous: Option<&'a TopicBackup>,
    topic_dir: String,
    /// The existing record files in `topic_dir`, by partition.
    files: BTreeMap<u32, Vec<RecordFileMetadata>>,
    dry_run: bool,
}

impl TopicCopier<'_> {
    /// Returns the partition's backup, and also its name if compaction changed the partition during the copy.
    async fn copy_partition(&self, index: u32) -> Result<(PartitionBackup, Option<String>), ApiError> {
        let Self { store, progress, topic, .. } = *self;
        let mut partition = PartitionClient::new(self.cluster, &topic.name, index);
        partition.reads_raw_log = self.snapshot.transactions.is_some();
        let start = partition.start_offset().await?;
        let (stable, end) =
            self.snapshot.ends.get(&(topic.name.as_str(), index)).copied().unwrap_or_default();
        let (stable, end) = (stable.max(start), end.max(start));
        let before = if partition.reads_raw_log { Some(partition.state().await?.compaction) } else { None };
        let chain = reusable_record_files::trim_to_partition(
            store,
            self.reusable_files(index, before, start),
            &mut partition,
            start,
            stable,
        )
        .await?;
        let reused_end = chain.last().map_or(start, |file| file.end);
        let previous = self.previous.and_then(|previous| previous.partitions.get(index as usize));
        let gaps = previous.into_iter().flat_map(|previous| &previous.gaps);
        let gaps: Vec<_> =
            gaps.map(|gap| (gap.0.max(start), gap.1.min(reused_end))).filter(|gap| gap.0 < gap.1).collect();
        progress.add_to_total(end.saturating_sub(reused_end));
        if self.dry_run {
            return Ok((
                PartitionBackup { start, end, files: chain, gaps, ..PartitionBackup::default() },
                None,
            ));
        }
        let exclusions = match &self.snapshot.transactions {
            Some(decided) => offset_snapshot::find_exclusions(&mut partition, decided, stable, end).await?,
            None => ExcludedBatches::default(),
        };
        let (topic_dir, topic_id) = (self.topic_dir.as_str(), topic.topic_id.as_str());
        let target = PartitionBackupParams {
            store,
            topic_dir,
            topic_id,
            index,
            progress,
            stable_offset: stable,
            exclusions: &exclusions,
        };
        let mut copied = backup_partition(target, &mut partition, chain, start, end).await?;
        copied.gaps.splice(..0, gaps);
        let Some(before) = before else { return Ok((copied, None)) };
        let state = partition.state().await?;
        let after = state.compaction;
        // A record after the end of the run may have superseded one in it, or compaction may have removed a
        // tombstone whose old value was copied.
        let is_invalidated = after.offset > stable || after.tombstones != before.tombstones;
        let compaction = Some(CompactionProgress { running: before.running || before != after, ..after });
        let copied = PartitionBackup { transactional: state.transactional, compaction, ..copied };
        Ok((copied, is_invalidated.then(|| partition.name())))
    }

    /// The existing files of a partition that compaction has not changed.
    fn reusable_files(
        &self,
        index: u32,
        compaction: Option<CompactionProgress>,
        start: u64,
    ) -> Vec<RecordFileMetadata> {
        let empty = PartitionBackup::default();
        let previous = self
            .previous
            .and_then(|previous| previous.partitions.get(usize::try_from(index).ok()?))
            .unwrap_or(&empty);
        let mut chain = reusable_record_files::build_chain(
            &previous.files,
            self.files.get(&index).map(Vec::as_slice).unwrap_or_default(),
        );
        // No manifest lists the gaps in the files of an interrupted run.
        let has_known_gaps = |file: &&RecordFileMetadata| {
            file.end - file.first < OFFSET_GAP_MIN || previous.files.contains(file)
        };
        chain.truncate(chain.iter().take_while(has_known_gaps).count());
        let was_compacted = self.previous.is_some_and(|previous| is_compacted(&previous.config));
        match compaction {
            Some(compaction) => {
                reusable_record_files::truncate_at_compaction(chain, previous, compaction, start)
            }
            None if was_compacted || is_compacted(&self.topic.config) => Vec::new(),
            None => chain,
        }
    }
}

fn to_topic_backup(mut topic: pb::TopicInfo, partitions: Vec<PartitionBackup>) -> TopicBackup {
    let is_tiered = tiering_settings::is_tiered(&topic.config);
    tiering_settings::remove_unused(&mut topic.config, is_tiered);
    TopicBackup {
        name: topic.name,
        id: topic.topic_id,
        replication_factor: topic.replication_factor,
        config: topic.config,
        overridden: topic.overridden,
        labels: topic.labels.into_iter().collect_map(),
        protected: topic.protected,
        partitions,
        crons: Vec::new(),
    }
}

/// Resolves topic names and patterns to topic descriptions, sorted by name.
async fn resolve_topics(client: &Client, selectors: &[String]) -> Result<Vec<pb::TopicInfo>, ApiError> {
    let (patterns, names): (Vec<_>, Vec<_>) =
        selectors.iter().cloned().partition(|name| TopicPattern::is_pattern(name));
    let patterns = patterns.iter().map(|text| TopicPattern::parse(text)).collect::<Result<Vec<_>, _>>()?;
    let describe = async |names: Vec<String>| {
        let request = pb::DescribeTopicsRequest { names };
        client.admin().describe_topics(request).await.map_err(ClientError::into_api)
    };
    let mut topics = BTreeMap::new();
    if !names.is_empty() {
        for topic in describe(names).await?.topics {
            if let Some(error) = topic.error {
                return Err(error.into());
            }
            topics.insert(topic.name.clone(), topic);
        }
    }
    if !patterns.is_empty() || selectors.is_empty() {
        let is_selected = |topic: &pb::TopicInfo| {
            let is_user_topic = topic.error.is_none() && !topic_name::is_internal(&topic.name);
            is_user_topic
                && (selectors.is_empty() || patterns.iter().any(|pattern| pattern.matches(&topic.name)))
        };
        let all = describe(Vec::new()).await?.topics.into_iter().filter(is_selected);
        topics.extend(all.map(|topic| (topic.name.clone(), topic)));
    }
    Ok(topics.into_values().collect())
}
