//! Restores topics from a backup.
//!
//! Until a topic is complete, the brokers reject reads and writes from other clients, and the topic's
//! description names the backup. Repeating the same restore resumes where the previous attempt stopped. The
//! topic's settings are applied last, in the same update that opens it: retention must not delete the records
//! just written, and an old batch may exceed the topic's current size limit.

use std::collections::BTreeMap;

use client::ClientError;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::limits::BATCH_BYTES_MAX;
use wire::pb;
use wire::place::time_text;
use wire::topic_name;

use crate::cluster::Cluster;
use crate::exclusions::Exclusions;
use crate::layout;
use crate::manifest::TopicCopy;
use crate::partition::Partition;
use crate::pick::pick;
use crate::places::Places;
use crate::point_in_time::Picked;
use crate::progress::Progress;
use crate::runs;
use crate::store::Store;
use crate::write::{Source, write};

/// Number of partitions that are restored concurrently. Limits memory use.
const AT_ONCE: usize = 4;
/// The topic setting that closes a topic to all clients except a restore.
const RESTORING: &str = "restoring";
/// How long to wait for the partitions of a new topic to elect leaders, in milliseconds.
const LED_WITHIN_MS: u32 = 30_000;

const EARLIER: &str = "restore to an earlier time, or recover the file from another copy of the backup";

/// Options for a restore.
#[derive(Debug, Clone, Default)]
pub struct RestoreWish {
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
    /// Report what would be restored without changing anything.
    pub dry_run: bool,
}

/// The result of restoring one topic.
#[derive(Debug, Clone)]
pub struct Restored {
    /// The topic's name in the cluster.
    pub name: String,
    /// The topic as recorded in the backup.
    pub from: TopicCopy,
    /// The point in time that was restored, in Unix milliseconds.
    pub moment_ms: i64,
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
    cluster: &Cluster,
    store: &dyn Store,
    wish: &RestoreWish,
    progress: &Progress,
) -> Result<Vec<Restored>, ApiError> {
    let picked = pick(store, &wish.name, &wish.topics, wish.until_ms).await?;
    if let Some(name) = &wish.rename {
        topic_name::validate(name)?;
        if picked.len() != 1 {
            let message = format!("cannot restore {} topics under a single new name", picked.len());
            return Err(ApiError::new(ErrorCode::InvalidRequest, message).hint("restore one topic at a time"));
        }
    }
    let mut topics = Vec::with_capacity(picked.len());
    for picked in picked {
        let name = wish.rename.clone().unwrap_or_else(|| picked.topic.name.clone());
        let mark = format!(
            "being restored from backup {} of {}, and not whole yet",
            wish.name,
            time_text(picked.moment_ms)
        );
        if let Some(unfit) = runs::unfit(store, &wish.name, &picked.topic).await? {
            let file = format!("{}/{unfit}", layout::topic(&wish.name, &picked.topic.id));
            return Err(runs::damaged(&file, "the file is missing or truncated").hint(EARLIER));
        }
        let topic = Topic { cluster, store, wish, progress, name, mark, picked };
        let begun = topic.find().await?;
        topics.push((topic, begun));
    }
    let mut notes = vec![Vec::new(); topics.len()];
    if !wish.dry_run {
        topics.iter().for_each(|(topic, _)| progress.want(topic.picked.topic.records()));
        // Read first: once the topics exist, the brokers may have no capacity left even for a dry run.
        let mut defaults = Vec::with_capacity(topics.len());
        for (topic, _) in &topics {
            defaults.push(topic.defaults().await?);
        }
        for (topic, begun) in &topics {
            topic.fill(*begun).await?;
        }
        // Restore queues after all topics exist, because a queue's dead-letter topic may be part of the same
        // restore.
        for ((topic, _), notes) in topics.iter().zip(&mut notes) {
            notes.extend(topic.places().put_back().await?);
        }
        for (((topic, _), notes), defaults) in topics.iter().zip(&mut notes).zip(&defaults) {
            notes.extend(topic.open(defaults).await?);
        }
    }
    let told = topics.into_iter().zip(notes).map(|((topic, _), notes)| {
        let Picked { topic: from, moment_ms, warnings, .. } = topic.picked;
        Restored { name: topic.name, from, moment_ms, notes, warnings }
    });
    Ok(told.collect())
}

struct Topic<'a> {
    cluster: &'a Cluster,
    store: &'a dyn Store,
    wish: &'a RestoreWish,
    progress: &'a Progress,
    /// The name of the topic in the target cluster.
    name: String,
    /// The topic's description while the restore is incomplete. Identifies the restore when it is resumed.
    mark: String,
    picked: Picked,
}

impl Topic<'_> {
    /// Checks that the topic can be restored. Returns true if an earlier attempt has already created it.
    ///
    /// # Errors
    /// `TopicExists` if the name belongs to another topic, or the error of a dry-run creation.
    async fn find(&self) -> Result<bool, ApiError> {
        let Some(known) = self.describe().await? else {
            let own = |key: &str| Some((key.to_owned(), self.picked.topic.config.get(key)?.clone()));
            self.create(own("cleanup_policy").into_iter().collect(), true).await?;
            return Ok(false);
        };
        let is_restoring = known.overridden.iter().any(|key| key == RESTORING);
        let description = known.config.get("description").map(String::as_str).unwrap_or_default();
        if is_restoring
            && description == self.mark
            && known.partitions.len() == self.picked.topic.partitions.len()
        {
            return Ok(true);
        }
        let exists = ApiError::new(ErrorCode::TopicExists, format!("topic {:?} already exists", self.name));
        Err(match is_restoring {
            true => exists
                .reason(format!("the topic is {description}"))
                .hint("finish that restore with the same point in time, or delete the topic first"),
            false => exists.hint("restore it under another name, or delete the topic first"),
        })
    }

    /// Describes the existing topic with the target name, if there is one.
    async fn describe(&self) -> Result<Option<pb::TopicInfo>, ApiError> {
        let request = pb::DescribeTopicsRequest { names: vec![self.name.clone()] };
        let known =
            self.cluster.client.admin().describe_topics(request).await.map_err(ClientError::into_api)?;
        match known.topics.into_iter().next().map(|mut topic| (topic.error.take(), topic)) {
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
        let copy = &self.picked.topic;
        let request = pb::CreateTopicRequest {
            name: self.name.clone(),
            partitions: u32::try_from(copy.partitions.len()).unwrap_or(u32::MAX),
            replication_factor: self.wish.replication_factor.unwrap_or(copy.replication_factor),
            config,
            dry_run,
            wait_ms: if dry_run { 0 } else { LED_WITHIN_MS },
            ..pb::CreateTopicRequest::default()
        };
        let created =
            self.cluster.client.admin().create_topic(request).await.map_err(ClientError::into_api)?;
        Ok(created.topic.unwrap_or_default())
    }

    /// Creates the topic, unless the restore is being resumed, and writes all records.
    async fn fill(&self, begun: bool) -> Result<(), ApiError> {
        let copy = &self.picked.topic;
        if !begun {
            let none = |key: &str| (key.to_owned(), "none".to_owned());
            let meanwhile = BTreeMap::from([
                none("retention_ms"),
                none("retention_bytes"),
                (RESTORING.to_owned(), "true".to_owned()),
                ("max_batch_bytes".to_owned(), BATCH_BYTES_MAX.to_string()),
                ("description".to_owned(), self.mark.clone()),
            ]);
            self.create(meanwhile, false).await?;
        }
        let folder = layout::topic(&self.wish.name, &copy.id);
        let producer = Partition::new(self.cluster, &self.name, 0).producer().await?;
        let none = Exclusions::default();
        let each = (0..).zip(&copy.partitions).map(|(index, partition)| {
            let partition = (partition, self.picked.exclusions.get(&index).unwrap_or(&none));
            let source = Source { store: self.store, folder: &folder, index, progress: self.progress };
            async move {
                write(source, &mut Partition::new(self.cluster, &self.name, index), partition, producer).await
            }
        });
        stream::iter(each).buffer_unordered(AT_ONCE).try_collect().await
    }

    fn places(&self) -> Places<'_> {
        let TopicCopy { name, partitions, .. } = &self.picked.topic;
        let (run, has_groups) = (&self.picked.run, self.wish.groups || *name == self.name);
        Places { client: &self.cluster.client, run, was: name, is: &self.name, partitions, has_groups }
    }

    /// Applies the topic's saved settings and opens it to clients. Returns notes for the operator.
    async fn open(&self, defaults: &BTreeMap<String, String>) -> Result<Vec<String>, ApiError> {
        let copy = &self.picked.topic;
        let mut notes = Vec::new();
        let pb::TopicInfo { config: known, overridden, .. } = self.describe().await?.unwrap_or_default();
        let (mut set, mut reset) = (BTreeMap::new(), vec![RESTORING.to_owned()]);
        // Skip settings from a newer version that this cluster does not support.
        for (key, wanted) in copy.config.iter().filter(|(key, _)| known.contains_key(*key)) {
            let inherited = known.get(key).filter(|_| !overridden.contains(key));
            if defaults.get(key).or(inherited) == Some(wanted) && !copy.overridden.contains(key) {
                reset.push(key.clone());
            } else {
                set.insert(key.clone(), wanted.clone());
            }
        }
        // A restored partition has different segment boundaries, so size-based retention could delete its
        // oldest records immediately.
        let largest =
            copy.partitions.iter().map(|one| one.files.iter().map(|file| file.bytes).sum::<u64>()).max();
        if let Some(limit) = copy.config.get("retention_bytes").and_then(|limit| limit.parse::<u64>().ok())
            && largest > Some(limit)
        {
            reset.retain(|key| key != "retention_bytes");
            set.insert("retention_bytes".to_owned(), "none".to_owned());
            notes.push(format!(
                "{0} had a retention limit of {limit} bytes per partition, which the restored data exceeds, \
                 so the limit was removed. To apply it and delete the oldest records: \
                 altair-cli topic update {0} --retention-bytes {limit}",
                self.name
            ));
        }
        let request = pb::UpdateTopicRequest {
            name: self.name.clone(),
            set,
            reset,
            labels: copy.labels.clone().into_iter().collect(),
            protected: copy.protected.then_some(true),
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
