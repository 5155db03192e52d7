//! Waits for new partitions to elect their leaders.

use std::sync::Arc;

use engine::metadata::image::{MetadataImage, Topic};
use futures::future::BoxFuture;
use tokio::time::Instant;
use wire::ids::TopicId;

use super::TopicLayer;

pub(super) const NO_LEADER_WARNING: &str = "not every partition has a leader yet";

impl TopicLayer {
    /// Waits until the topic has at least `partitions` partitions and each has a leader. Returns `None` on
    /// timeout, or if the topic is deleted.
    pub fn wait_for_partition_leaders(
        &self,
        id: TopicId,
        partitions: u32,
        until: Instant,
    ) -> BoxFuture<'_, Option<Arc<Topic>>> {
        let has_all_leaders = move |topic: &&Arc<Topic>| {
            let leader_count = topic.partitions.iter().filter(|partition| partition.leader.is_some()).count();
            leader_count == topic.partitions.len()
                && u32::try_from(leader_count).is_ok_and(|leader_count| leader_count >= partitions)
        };
        let outcome = move |image: &MetadataImage| match image.topic_by_id(id) {
            Some(topic) if topic.deleted_ms.is_none() => has_all_leaders(&topic).then(|| Some(topic.clone())),
            _ => Some(None),
        };
        Box::pin(async move { self.routing.wait_for_image(until, outcome).await.flatten() })
    }
}
