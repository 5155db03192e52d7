//! Keyed queues suspend automatic partition growth. They order the records of a key only within a partition,
//! and growth moves keys to other partitions.

use std::collections::BTreeSet;

use engine::metadata::image::MetadataImage;
use engine::metadata::topic::auto_partitions::AutoPartitionPolicy;
use engine::queue::{QueueMode, QueueSettings};

/// True if a keyed queue, an ordered webhook or an ordered route reads the topic.
pub(crate) fn has_keyed_queue(image: &MetadataImage, topic: &str) -> bool {
    let mut queues = image.queues.values().map(|queue| &queue.settings);
    queues.any(|settings| settings.mode == QueueMode::KeyedQueue && settings.topics.covers(topic))
}

/// Returns a warning if a topic with these settings would grow but for an existing queue.
pub(super) fn topic_warning(
    image: &MetadataImage,
    topic: &str,
    overridden: &BTreeSet<String>,
) -> Option<String> {
    growth_warning(topic, overridden).filter(|_| has_keyed_queue(image, topic))
}

/// Returns a warning for each topic whose growth a queue with these settings suspends.
pub(crate) fn queue_warnings(image: &MetadataImage, settings: &QueueSettings) -> Vec<String> {
    if settings.mode != QueueMode::KeyedQueue {
        return Vec::new();
    }
    let topics = image.covered_topics(&settings.topics);
    topics.into_iter().filter_map(|topic| growth_warning(&topic.name, &topic.overridden)).collect()
}

fn growth_warning(topic: &str, overridden: &BTreeSet<String>) -> Option<String> {
    AutoPartitionPolicy::from_overrides(overridden).map(|_| {
        format!(
            "automatic partition growth of topic {topic:?} is suspended while a keyed queue or an ordered \
             subscription reads it, because adding partitions would reorder the records of a key"
        )
    })
}
