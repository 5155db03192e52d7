//! The read-only view of topics that the group state machine needs.

use wire::ids::{TopicId, TopicIdPartition};

/// A topic's ID and partition count.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TopicShape {
    /// The topic ID.
    pub id: TopicId,
    /// Number of partitions; they are numbered from 0.
    pub partitions: u32,
}

/// Lookup of all topics that exist and are not deleted. Every replica sees the same topics when it applies a
/// given command.
// SEAM: implemented by the metadata image, and by an in-memory map in tests.
pub trait TopicCatalog {
    /// Looks up a topic by name.
    fn by_name(&self, name: &str) -> Option<TopicShape>;

    /// Looks up a topic by ID.
    fn by_id(&self, id: TopicId) -> Option<TopicShape>;

    /// Visits every topic, ordered by name.
    fn each(&self, visit: &mut dyn FnMut(&str, TopicShape));

    /// True if the partition exists.
    fn has(&self, at: TopicIdPartition) -> bool {
        self.by_id(at.topic).is_some_and(|topic| at.partition.0 < topic.partitions)
    }
}
