//! Creates a backup run: copies new records and writes the manifest.

use std::collections::BTreeMap;
use std::sync::Arc;

use client::{Client, ClientError};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use wire::api_error::ApiError;
use wire::pb;
use wire::topic_name;
use wire::topic_pattern::TopicPattern;

use crate::chain;
use crate::cluster::Cluster;
use crate::copy::{Target, copy};
use crate::exclusions::Exclusions;
use crate::layout;
use crate::manifest::{
    Compaction, FORMAT, FORMAT_WITHOUT_TRANSACTIONS, FileCopy, PartitionCopy, Run, TopicCopy, is_compacted,
};
use crate::partition::Partition;
use crate::progress::Progress;
use crate::prune::prune;
use crate::runs::{self, KeptRun};
use crate::snapshot::{self, Snapshot};
use crate::store::Store;

/// Number of partitions that are copied concurrently. Limits memory use and the extra load on the brokers.
const AT_ONCE: usize = 4;
/// Maximum attempts if compaction changes a partition during the copy. Each attempt reuses the files that are
/// still valid.
const ATTEMPTS: u32 = 3;
const NOT_ATOMIC: &str =
    "the cluster was below feature level 12, so this backup may contain only a part of a transaction";

/// Options for creating a backup.
#[derive(Debug, Clone, Default)]
pub struct CreateWish {
    /// Name of the backup.
    pub name: String,
    /// Topic names or patterns. Empty means all topics.
    pub topics: Vec<String>,
    /// Retention in milliseconds: older runs are deleted after this run completes. `None` keeps all runs.
    pub keep_ms: Option<u64>,
    /// Report what the run would contain without writing anything.
    pub dry_run: bool,
}

/// The result of a completed backup run.
#[derive(Debug, Clone)]
pub struct Created {
    /// The new run.
    pub kept: KeptRun,
    /// Number of expired runs that were deleted.
    pub removed: usize,
}

/// Backs up the current state of the selected topics. If the call fails or is cancelled, no run is added, and
/// the next call reuses the files that were already copied.
///
/// # Errors
/// `UnknownTopic`, `BackupStore`, or any error from the cluster.
pub async fn create(
    cluster: &Cluster,
    store: &dyn Store,
    wish: &CreateWish,
    progress: &Progress,
) -> Result<Created, ApiError> {
    let mut known = runs::newest(store, &wish.name).await?.map(|kept| kept.run).unwrap_or_default();
    let mut attempts = 1..=ATTEMPTS;
    let run = loop {
        let (mut run, overtaken) = copy_run(cluster, store, wish, progress, &known).await?;
        if overtaken.is_empty() {
            break run;
        }
        if attempts.next() == Some(ATTEMPTS) {
            run.warnings.push(format!(
                "this backup may be missing keys or parts of transactions: compaction kept changing {} \
                     during the copy; increase min_compaction_lag_ms",
                overtaken.join(", ")
            ));
            break run;
        }
        known = Arc::new(run);
    };
    if wish.dry_run {
        return Ok(Created { kept: KeptRun { file: String::new(), run: Arc::new(run) }, removed: 0 });
    }
    let kept = runs::keep(store, &wish.name, run).await?;
    let removed = match wish.keep_ms {
        Some(keep_ms) => prune(store, &wish.name, &kept, keep_ms).await?,
        None => 0,
    };
    Ok(Created { kept, removed })
}

/// Copies the record files of a run. Also returns the partitions from which compaction may have removed
/// records that the run needs.
async fn copy_run(
    cluster: &Cluster,
    store: &dyn Store,
    wish: &CreateWish,
    progress: &Progress,
    known: &Run,
) -> Result<(Run, Vec<String>), ApiError> {
    let topics = resolve_topics(&cluster.client, &wish.topics).await?;
    let snapshot = snapshot::take(cluster, &topics).await?;
    // The cluster time is read after the end offsets, so every copied record is older than it.
    let status = cluster
        .client
        .admin()
        .cluster_status(pb::ClusterStatusRequest {})
        .await
        .map_err(ClientError::into_api)?;
    let (mut copies, mut overtaken) = (Vec::with_capacity(topics.len()), Vec::new());
    for topic in &topics {
        let folder = layout::topic(&wish.name, &topic.topic_id);
        let mut files: BTreeMap<u32, Vec<FileCopy>> = BTreeMap::new();
        for (index, file) in store
            .files(folder.clone())
            .await?
            .iter()
            .filter_map(|file| layout::read_records(&file.name, file.bytes))
        {
            files.entry(index).or_default().push(file);
        }
        let known = known.topics.iter().find(|copy| copy.id == topic.topic_id);
        let copier = TopicCopier {
            cluster,
            store,
            progress,
            snapshot: &snapshot,
            topic,
            known,
            folder,
            files,
            dry_run: wish.dry_run,
        };
        let each = topic.partitions.iter().map(|one| copier.copy_partition(one.partition));
        let copied: Vec<_> = stream::iter(each).buffered(AT_ONCE).try_collect().await?;
        let (partitions, names): (Vec<_>, Vec<_>) = copied.into_iter().unzip();
        overtaken.extend(names.into_iter().flatten());
        copies.push(described(topic.clone(), partitions));
    }
    let has_transactions = copies.iter().flat_map(|topic| &topic.partitions).any(|one| one.transactional);
    let run = Run {
        format: if has_transactions { FORMAT } else { FORMAT_WITHOUT_TRANSACTIONS },
        moment_ms: status.time_ms,
        cluster_id: status.cluster_id,
        cluster_name: status.cluster_name,
        topics: copies,
        groups: snapshot.groups,
        queues: snapshot.queues,
        warnings: snapshot.transactions.is_none().then(|| NOT_ATOMIC.to_owned()).into_iter().collect(),
        transactions: snapshot.transactions,
    };
    Ok((run, overtaken))
}

/// Copies the partitions of one topic up to a snapshot.
struct TopicCopier<'a> {
    cluster: &'a Cluster,
    store: &'a dyn Store,
    progress: &'a Progress,
    snapshot: &'a Snapshot<'a>,
    topic: &'a pb::TopicInfo,
    /// The topic as recorded in the latest run.
    known: Option<&'a TopicCopy>,
    folder: String,
    /// The existing record files in `topic_dir`, by partition.
    files: BTreeMap<u32, Vec<FileCopy>>,
    dry_run: bool,
}

impl TopicCopier<'_> {
    /// Returns the partition's backup, and also its name if compaction changed the partition during the copy.
    async fn copy_partition(&self, index: u32) -> Result<(PartitionCopy, Option<String>), ApiError> {
        let Self { store, progress, topic, .. } = *self;
        let mut partition = Partition::new(self.cluster, &topic.name, index);
        partition.reads_stored = self.snapshot.transactions.is_some();
        let start = partition.start().await?;
        let (stable, end) =
            self.snapshot.ends.get(&(topic.name.as_str(), index)).copied().unwrap_or_default();
        let (stable, end) = (stable.max(start), end.max(start));
        let before = if partition.reads_stored { Some(partition.state().await?.compaction) } else { None };
        let chain =
            chain::confirmed(self.reusable(index, before, start), &mut partition, (start, stable)).await?;
        progress.want(end.saturating_sub(chain.last().map_or(start, |file| file.end)));
        if self.dry_run {
            return Ok((PartitionCopy { start, end, files: chain, ..PartitionCopy::default() }, None));
        }
        let exclusions = match &self.snapshot.transactions {
            Some(decided) => snapshot::find_exclusions(&mut partition, decided, (stable, end)).await?,
            None => Exclusions::default(),
        };
        let (folder, topic_id) = (self.folder.as_str(), topic.topic_id.as_str());
        let target = Target { store, folder, topic_id, index, progress, stable, exclusions: &exclusions };
        let copied = copy(target, &mut partition, chain, (start, end)).await?;
        let Some(before) = before else { return Ok((copied, None)) };
        let state = partition.state().await?;
        let after = state.compaction;
        // A record after the end of the run may have superseded one in it, or compaction may have removed a
        // tombstone whose old value was copied.
        let is_overtaken = after.offset > stable || after.tombstones != before.tombstones;
        let compaction = Some(Compaction { running: before.running || before != after, ..after });
        let copied = PartitionCopy { transactional: state.transactional, compaction, ..copied };
        Ok((copied, is_overtaken.then(|| partition.name())))
    }

    /// The existing files of a partition that compaction has not changed.
    fn reusable(&self, index: u32, compaction: Option<Compaction>, start: u64) -> Vec<FileCopy> {
        let unknown = PartitionCopy::default();
        let known = self
            .known
            .and_then(|known| known.partitions.get(usize::try_from(index).ok()?))
            .unwrap_or(&unknown);
        let chain =
            chain::joined(&known.files, self.files.get(&index).map(Vec::as_slice).unwrap_or_default());
        let was_compacted = self.known.is_some_and(|known| is_compacted(&known.config));
        match compaction {
            Some(compaction) => chain::uncompacted(chain, known, compaction, start),
            None if was_compacted || is_compacted(&self.topic.config) => Vec::new(),
            None => chain,
        }
    }
}

fn described(topic: pb::TopicInfo, partitions: Vec<PartitionCopy>) -> TopicCopy {
    TopicCopy {
        name: topic.name,
        id: topic.topic_id,
        replication_factor: topic.replication_factor,
        config: topic.config,
        overridden: topic.overridden,
        labels: topic.labels.into_iter().collect(),
        protected: topic.protected,
        partitions,
    }
}

/// Resolves topic names and patterns to topic descriptions, sorted by name.
async fn resolve_topics(client: &Client, wanted: &[String]) -> Result<Vec<pb::TopicInfo>, ApiError> {
    let (patterns, names): (Vec<_>, Vec<_>) =
        wanted.iter().cloned().partition(|name| TopicPattern::is_pattern(name));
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
    if !patterns.is_empty() || wanted.is_empty() {
        let is_meant = |topic: &pb::TopicInfo| {
            let is_users = topic.error.is_none() && !topic_name::is_own(&topic.name);
            is_users && (wanted.is_empty() || patterns.iter().any(|pattern| pattern.matches(&topic.name)))
        };
        let all = describe(Vec::new()).await?.topics.into_iter().filter(is_meant);
        topics.extend(all.map(|topic| (topic.name.clone(), topic)));
    }
    Ok(topics.into_values().collect())
}
