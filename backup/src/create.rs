//! Makes a run of a backup.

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
use crate::groups;
use crate::layout;
use crate::manifest::{FORMAT, FileCopy, PartitionCopy, Run, TopicCopy};
use crate::partition::Partition;
use crate::progress::Progress;
use crate::prune::prune;
use crate::runs::{self, KeptRun};
use crate::store::Store;

/// Partitions that are copied at the same time: bounds the memory, and what the brokers are asked beside their other work.
const AT_ONCE: usize = 4;
/// Partitions that are asked for their ends at the same time.
const ASKED_AT_ONCE: usize = 32;

/// What is wanted of a backup.
#[derive(Debug, Clone, Default)]
pub struct CreateWish {
    /// Its name.
    pub name: String,
    /// Topics by name or pattern; empty = all.
    pub topics: Vec<String>,
    /// Runs that are older go, once this one is made; `None` = none. Unit: ms.
    pub keep_ms: Option<u64>,
    /// Say what would be in the run, and write nothing.
    pub dry_run: bool,
}

/// A run that was made.
#[derive(Debug, Clone)]
pub struct Created {
    /// The run.
    pub kept: KeptRun,
    /// Old runs that went.
    pub removed: usize,
}

/// Copies topics as they are now. Whoever drops the future, or fails, has no new run; the next one uses what was copied.
///
/// # Errors
/// `UnknownTopic`, `BackupStore`, and whatever the cluster says.
pub async fn create(
    cluster: &Cluster,
    store: &dyn Store,
    wish: &CreateWish,
    progress: &Progress,
) -> Result<Created, ApiError> {
    let client = &cluster.client;
    let newest = runs::newest(store, &wish.name).await?;
    let topics = wanted(client, &wish.topics).await?;
    let names = topics.iter().map(|topic| topic.name.as_str()).collect();
    // Before the ends: no group may be behind the records that are copied.
    let (groups, queues) = (groups::groups(client, &names).await?, groups::queues(client, &names).await?);
    let ends = ends(cluster, &topics).await?;
    // Taken behind the ends: every record below them is older.
    let status =
        client.admin().cluster_status(pb::ClusterStatusRequest {}).await.map_err(ClientError::into_api)?;
    let before = newest.as_ref().map(|kept| kept.run.topics.as_slice()).unwrap_or_default();
    let mut copies = Vec::with_capacity(topics.len());
    for topic in &topics {
        let folder = layout::topic(&wish.name, &topic.topic_id);
        let left = store.files(folder.clone()).await?;
        let left = left.iter().filter_map(|file| layout::read_records(&file.name, file.bytes));
        let mut files: BTreeMap<u32, Vec<FileCopy>> = BTreeMap::new();
        left.for_each(|(partition, file)| files.entry(partition).or_default().push(file));
        let known = before.iter().find(|copy| copy.id == topic.topic_id);
        let known = known.map(|copy| copy.partitions.as_slice()).unwrap_or_default();
        let each = topic.partitions.iter().map(|one| one.partition).map(|index| {
            let (files, ends, folder) = (&files, &ends, folder.as_str());
            async move {
                let known = usize::try_from(index).ok().and_then(|at| known.get(at));
                let known = known.map(|copy| copy.files.as_slice()).unwrap_or_default();
                let left = files.get(&index).map(Vec::as_slice).unwrap_or_default();
                let end = ends.get(&(topic.name.as_str(), index)).copied().unwrap_or_default();
                let mut partition = Partition::new(cluster, &topic.name, index);
                let start = partition.start().await?;
                let range = (start, end.max(start));
                let chain = match is_compacted(topic) {
                    // Deletions may be over since the last run, and deleted keys would come back.
                    true => Vec::new(),
                    false => chain::confirmed(chain::joined(known, left), &mut partition, range).await?,
                };
                let at = chain.last().map_or(start, |file| file.end);
                progress.want(range.1.saturating_sub(at));
                if wish.dry_run {
                    return Ok(PartitionCopy { start, end: range.1, files: chain });
                }
                let target = Target { store, folder, topic_id: &topic.topic_id, index, progress };
                copy(target, &mut partition, chain, range).await
            }
        });
        let partitions: Vec<PartitionCopy> = stream::iter(each).buffered(AT_ONCE).try_collect().await?;
        copies.push(described(topic.clone(), partitions));
    }
    let run = Run {
        format: FORMAT,
        moment_ms: status.time_ms,
        cluster_id: status.cluster_id,
        cluster_name: status.cluster_name,
        topics: copies,
        groups,
        queues,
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

fn is_compacted(topic: &pb::TopicInfo) -> bool {
    topic.config.get("cleanup_policy").is_some_and(|policy| policy.contains("compact"))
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

/// The topics that are meant, by name.
async fn wanted(client: &Client, wanted: &[String]) -> Result<Vec<pb::TopicInfo>, ApiError> {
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

/// The ends of all partitions, as close together as they can be had.
async fn ends<'a>(
    cluster: &Cluster,
    topics: &'a [pb::TopicInfo],
) -> Result<BTreeMap<(&'a str, u32), u64>, ApiError> {
    let each = topics
        .iter()
        .flat_map(|topic| topic.partitions.iter().map(|one| (topic.name.as_str(), one.partition)));
    let asked = each.map(|(topic, index)| async move {
        Partition::new(cluster, topic, index).end().await.map(|end| ((topic, index), end))
    });
    stream::iter(asked).buffer_unordered(ASKED_AT_ONCE).try_collect().await
}
