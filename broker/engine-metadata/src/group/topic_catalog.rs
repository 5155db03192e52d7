//! The read-only view of topics that the group state machine needs.

use wire::ids::{TopicId, TopicIdPartition};

/// A topic's ID and partition count.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CatalogTopic {
    /// The topic ID.
    pub id: TopicId,
    /// Number of partitions; they are numbered from 0.
    pub partitions: u32,
}

/// Lookup of all topics that exist and are not deleted. Every replica sees the same topics when it applies a
/// given command.
// Implemented by the metadata image, and by an in-memory map in tests.
pub trait TopicCatalog {
    /// Looks up a topic by name.
    fn by_name(&self, name: &str) -> Option<CatalogTopic>;

    /// Looks up a topic by ID.
    fn by_id(&self, id: TopicId) -> Option<CatalogTopic>;

    /// Visits every topic that a pattern can match, ordered by name.
    fn for_each_topic(&self, visit: &mut dyn FnMut(&str, CatalogTopic));

    /// True if the partition exists.
    fn has_partition(&self, tp: TopicIdPartition) -> bool {
        self.by_id(tp.topic).is_some_and(|topic| tp.partition.0 < topic.partitions)
    }
}
