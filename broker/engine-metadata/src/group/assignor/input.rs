//! The input shared by all assignors.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use wire::ids::{MemberId, PartitionIndex, TopicId, TopicIdPartition};

/// The members, topics and current owners from which an assignment is computed.
#[derive(Debug)]
pub(in crate::group) struct AssignorInput<'a> {
    /// The members in join order, each with its subscribed topics. Members with equal subscriptions share the set.
    pub(in crate::group) members: &'a [(MemberId, Rc<BTreeSet<TopicId>>)],
    /// The partition count of every topic that has a subscriber.
    pub(in crate::group) topics: &'a BTreeMap<TopicId, u32>,
    /// The current owner of each partition.
    pub(in crate::group) current_owners: &'a BTreeMap<TopicIdPartition, MemberId>,
}

impl AssignorInput<'_> {
    /// All partitions, in order.
    pub(super) fn partitions(&self) -> impl Iterator<Item = TopicIdPartition> + '_ {
        self.topics.iter().flat_map(|(topic, count)| {
            (0..*count).map(|n| TopicIdPartition { topic: *topic, partition: PartitionIndex(n) })
        })
    }
}
