//! Restores tiered topics from the remote storage of a cluster, which need not exist any more. The records are
//! copied like those of a backup, and the source is only read.

mod options;
mod partition_copy;
mod partition_plan;
mod source_cluster;
mod topic_selection;

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use object_storage::ObjectStore;
use wire::api_error::ApiError;

pub use self::options::{RestoreFinding, TieredRestoreOptions};
use self::partition_copy::copy_partition;
use self::partition_plan::PartitionPlan;
use self::source_cluster::SourceCluster;
use self::topic_selection::{SelectedTopic, select_topics};
use crate::cluster_clients::ClusterClients;
use crate::earlier_attempts::{create_closed, find_stages};
use crate::manifest_format::TopicBackup;
use crate::partition_client::PartitionClient;
use crate::progress_counters::CopyProgress;
use crate::restore::{MAX_CONCURRENT_PARTITIONS, check_rename};
use crate::target_topic::{RestoreStage, TargetTopic};
use crate::tiering_settings;

/// A topic that was restored from remote storage.
#[derive(Debug, Clone)]
pub struct RestoredTieredTopic {
    /// The topic's name in the target cluster.
    pub name: String,
    /// The ID of the source cluster.
    pub source_cluster: String,
    /// The settings and offset ranges that were found.
    pub source: TopicBackup,
}

/// Recreates tiered topics with their records, offsets and settings. If the call fails or is cancelled, calling it
/// again resumes the restore.
///
/// # Errors
/// `UnknownBackup`, `BackupKey`, `BackupStore`, `DamagedBackup`, `TopicExists`, or any other error from the cluster.
pub async fn restore_tiered(
    cluster: &ClusterClients,
    store: Arc<dyn ObjectStore>,
    options: &TieredRestoreOptions,
    progress: &CopyProgress,
    report: &(dyn Fn(RestoreFinding) + Sync),
) -> Result<Vec<RestoredTieredTopic>, ApiError> {
    let source = &SourceCluster::open(cluster, store, options, report).await?;
    let selected = select_topics(source).await?;
    check_rename(options.rename.as_deref(), selected.len())?;
    let mut topics = Vec::new();
    for topic in selected {
        topics.push(plan_topic(cluster, source, topic).await?);
    }
    let targets = Vec::from_iter(topics.iter().map(|topic| &topic.target));
    let stages = find_stages(&targets).await?;
    let skipped_notes = targets.iter().zip(&stages).filter_map(|(target, stage)| target.skipped_note(*stage));
    skipped_notes.for_each(|note| source.notify(note));
    if !options.dry_run {
        let unfinished = || topics.iter().zip(&stages).filter(|(_, stage)| **stage != RestoreStage::Opened);
        unfinished().for_each(|(topic, _)| progress.add_to_total(topic.target.source.records()));
        for (TopicPlan { target, partitions, .. }, stage) in unfinished() {
            if *stage == RestoreStage::Missing {
                create_closed(&targets, target).await?;
            }
            let producer = PartitionClient::new(cluster, &target.name, 0).init_producer().await?;
            let copies = (0..).zip(partitions).map(|(index, plan)| {
                copy_partition(
                    source,
                    plan,
                    PartitionClient::new(cluster, &target.name, index),
                    producer,
                    progress,
                )
            });
            stream::iter(copies).buffer_unordered(MAX_CONCURRENT_PARTITIONS).try_collect::<()>().await?;
        }
        for (topic, stage) in topics.iter().zip(stages) {
            let notes = topic.target.finish(stage, &topic.defaults).await?;
            notes.into_iter().for_each(|note| source.notify(note));
        }
    }
    let result = |TopicPlan { target, .. }| RestoredTieredTopic {
        name: target.name,
        source_cluster: source.id.clone(),
        source: target.source,
    };
    Ok(topics.into_iter().map(result).collect())
}

struct TopicPlan<'a> {
    target: TargetTopic<'a>,
    partitions: Vec<PartitionPlan>,
    /// The target cluster's default settings.
    defaults: BTreeMap<String, String>,
}

async fn plan_topic<'a>(
    cluster: &'a ClusterClients,
    source: &SourceCluster<'_>,
    topic: SelectedTopic,
) -> Result<TopicPlan<'a>, ApiError> {
    let plans = (0..topic.description.partitions).map(|index| PartitionPlan::read(source, &topic, index));
    let partitions: Vec<_> = stream::iter(plans).buffered(MAX_CONCURRENT_PARTITIONS).try_collect().await?;
    let SelectedTopic { id, description, is_described } = topic;
    let mut target = TargetTopic {
        cluster,
        name: source.options.rename.clone().unwrap_or_else(|| description.name.clone()),
        restore_description: format!("being restored from the remote storage of topic {id}, and incomplete"),
        replication_factor: source.options.replication_factor,
        source: TopicBackup {
            name: description.name,
            id: id.to_string(),
            replication_factor: description.replication_factor,
            config: description.config,
            overridden: description.overridden,
            labels: description.labels,
            protected: description.protected,
            partitions: partitions.iter().map(PartitionPlan::summary).collect(),
            crons: Vec::new(),
        },
    };
    let (defaults, config) = (target.defaults().await?, &mut target.source.config);
    if !is_described {
        config.extend(defaults.clone().into_iter().chain(tiering_settings::probe()));
        config.extend(["retention_ms", "retention_bytes"].map(|key| (key.to_owned(), "none".to_owned())));
        tiering_settings::minimize_local_retention(config);
    }
    let is_tiered = tiering_settings::is_tiered(config);
    tiering_settings::remove_unused(config, is_tiered);
    target.drop_unavailable_tiering().await?.into_iter().for_each(|note| source.notify(note));
    Ok(TopicPlan { target, partitions, defaults })
}
