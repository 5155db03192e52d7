//! Finds the replicas that need a table in the key index.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use key_index::ReplicaKey;
use wire::collect_map::CollectMap;
use wire::ids::Offset;

use crate::partition::manager_context::PartitionManagerContext;
use crate::partition::replica::Replica;

pub(super) fn replica_key(replica: &Replica) -> ReplicaKey {
    let (topic, image) = (replica.core().topic, replica.core().metadata.image());
    let partitions = image.topic_by_id(topic).map_or(1, |topic| topic.partitions.len());
    let partition_count = u32::try_from(partitions).unwrap_or(u32::MAX);
    ReplicaKey { topic: topic.0.as_u128(), replica: replica.id().0, partition_count }
}

pub(super) fn indexed_replicas(shared: &PartitionManagerContext) -> BTreeMap<ReplicaKey, Arc<Replica>> {
    let is_indexed = |replica: &Arc<Replica>| {
        replica.cleanup_policy().has_key_index && !replica.core().deleted.load(Ordering::Relaxed)
    };
    let with_key = |replica: Arc<Replica>| (replica_key(&replica), replica);
    shared.replicas.all_by_group().into_iter().filter(is_indexed).map(with_key).collect_map()
}

/// Returns the first offset that a lookup must scan.
pub(super) fn unindexed_start(replica: &Replica) -> Offset {
    let indexed_end = replica.core().indexed.borrow().as_ref().map_or(Offset(0), |indexed| indexed.end);
    indexed_end.max(replica.log_start())
}
