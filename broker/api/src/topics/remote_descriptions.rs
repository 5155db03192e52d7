//! Keeps the names and settings of tiered topics in remote storage, for a restore. Runs on the metadata leader.

use std::collections::BTreeMap;
use std::sync::Arc;

use engine::metadata::image::Topic;
use engine::partition::RemoteTopicDescription;
use engine::runtime::{TaskInterval, TaskScope};
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::collect_map::CollectMap;
use wire::ids::TopicId;

use crate::topics::{TopicDescription, TopicLayer};

/// The topics as this broker has last described them. `None` stands for a purged topic.
type DescribedTopics = BTreeMap<TopicId, Option<Arc<Topic>>>;

impl TopicLayer {
    /// Starts the task that describes each changed topic, and all topics daily and after a key rotation.
    pub fn spawn_remote_description_writer(self: &Arc<Self>, tasks: &TaskScope) {
        let remote = self.access.deps().partitions.remote_storage().clone();
        if !remote.is_configured() {
            return;
        }
        let tuning = self.access.deps().env.remote_tuning;
        let interval = TaskInterval::new(tuning.upload_check_interval).cancel_safe();
        let (mut key, mut since) = (None, Instant::now());
        let state = (self.clone(), DescribedTopics::new());
        tasks.every("describing topics in remote storage", interval, state, move |(layer, described)| {
            if key != remote.key_id() || since.elapsed() >= tuning.cleanup_interval {
                (*described, key, since) = (DescribedTopics::new(), remote.key_id(), Instant::now());
            }
            Box::pin(async move {
                layer.describe_changed_topics(described).await.map_err(|error| error.to_string())
            })
        });
    }

    async fn describe_changed_topics(&self, described: &mut DescribedTopics) -> Result<(), ApiError> {
        let deps = self.access.deps();
        let (image, remote) = (deps.metadata.image(), deps.partitions.remote_storage());
        let has_location =
            image.remote_storage.location.as_ref().is_some_and(|stored| stored.url == remote.url());
        if !deps.metadata.is_leader() || !remote.stores_descriptions() || !has_location {
            described.clear();
            return Ok(());
        }
        let tiered = image.topics.values().filter(|topic| topic.tiering().epoch > 0);
        let mut current: DescribedTopics = tiered.map(|topic| (topic.id, Some(topic.clone()))).collect_map();
        current.extend(image.remote_storage.purged_topics.iter().map(|id| (*id, None)));
        described.retain(|id, _| current.contains_key(id));
        for (id, topic) in current {
            let is_unchanged = match (described.get(&id), &topic) {
                (Some(Some(old)), Some(new)) => Arc::ptr_eq(old, new) || describe(old) == describe(new),
                (old, _) => matches!(old, Some(None)),
            };
            if !is_unchanged {
                // A failed request may still take effect.
                described.remove(&id);
                remote.describe_topic(id, topic.as_deref().map(describe)).await?;
            }
            described.insert(id, topic);
        }
        Ok(())
    }
}

fn describe(topic: &Topic) -> RemoteTopicDescription {
    let TopicDescription { name, replication_factor, config, overridden, labels, protected, .. } =
        topic.into();
    RemoteTopicDescription {
        name,
        created_ms: topic.created_ms,
        is_deleted: topic.deleted_ms.is_some(),
        partitions: u32::try_from(topic.partitions.len()).unwrap_or(u32::MAX),
        replication_factor,
        config,
        overridden,
        labels,
        protected,
    }
}
