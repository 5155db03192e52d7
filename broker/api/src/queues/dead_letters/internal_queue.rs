//! The internal queue on each dead-letter topic. A dead letter that was redriven or dropped is acknowledged in
//! that queue and remains in the topic.

use std::sync::Arc;

use engine::group::Subscription;
use engine::metadata::image::{MetadataImage, Topic};
use engine::queue::{QueueDefinition, QueueId, QueueSettings};
use uuid::Uuid;
use wire::ids::{GroupId, TopicId};

/// Name prefix of the internal queues on dead-letter topics.
const QUEUE_NAME_PREFIX: &str = "__letters/";
/// XOR mask that derives the id of the internal queue from the id of its dead-letter topic.
const QUEUE_ID_MASK: u128 = 0x6c65_7474_6572_7300_0000_0000_0000_0001;

/// The internal queues of all dead-letter topics that are in use.
pub(crate) fn dlq_queues(image: &MetadataImage) -> Vec<Arc<QueueDefinition>> {
    let mut names: Vec<&String> =
        image.queues.values().filter_map(|queue| queue.settings.dead_letters.as_ref()).collect();
    names.sort_unstable();
    names.dedup();
    names.into_iter().filter_map(|name| image.topic(name)).map(|topic| dlq_queue(topic)).collect()
}

/// The internal queue on a dead-letter topic. It tracks which dead letters are settled for as long as the
/// topic exists.
pub(crate) fn dlq_queue(topic: &Topic) -> Arc<QueueDefinition> {
    let topics = Subscription { topics: [topic.name.clone()].into(), ..Subscription::default() };
    Arc::new(QueueDefinition {
        id: queue_id(topic.id),
        name: GroupId(format!("{QUEUE_NAME_PREFIX}{}", topic.name)),
        version: 1,
        created_ms: topic.created_ms,
        settings: QueueSettings { topics, ..QueueSettings::default() },
    })
}

/// The id of the internal queue on a dead-letter topic.
pub(crate) fn queue_id(topic: TopicId) -> QueueId {
    QueueId(Uuid::from_u128(topic.0.as_u128() ^ QUEUE_ID_MASK))
}

/// Looks up the internal queue on a dead-letter topic by its queue name.
pub(crate) fn dlq_queue_by_name(image: &MetadataImage, name: &str) -> Option<Arc<QueueDefinition>> {
    image.topic(name.strip_prefix(QUEUE_NAME_PREFIX)?).map(|topic| dlq_queue(topic))
}
