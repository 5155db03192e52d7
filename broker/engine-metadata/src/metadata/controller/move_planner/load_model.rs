//! The planner's load model: the weighted replica load and leader load of each broker, updated as moves are
//! planned.

use std::collections::BTreeMap;

use wire::collect_map::CollectMap;
use wire::ids::{BrokerId, RaftGroupId, TopicId};

use crate::metadata::controller::broker_load::ClusterLoad;
use crate::metadata::image::{MetadataImage, Partition};
use crate::metadata::replica_limit::ReplicaCountsByBroker;

/// Base weight of a replica. Even an empty partition costs memory and CPU time.
const BASE_WEIGHT: u64 = 1_000;
/// Additional weight for the data of an average-sized partition. It exceeds the base weight because disk
/// usage depends on data, not on the partition count.
const DATA_WEIGHT: u64 = 4_000;
/// Lower bound for the mean partition size, so that partitions much smaller than this have almost the same
/// weight.
const MIN_MEAN_BYTES: u64 = 64 << 20;
/// Lower bound for the mean partition throughput in bytes per second, so that leaders with much less traffic
/// have almost the same weight.
const MIN_MEAN_RATE: u64 = 1 << 20;

/// Computes partition weights and tracks the resulting load of each broker.
pub(super) struct LoadModel<'a> {
    loads: &'a ClusterLoad,
    replica_counts: ReplicaCountsByBroker<'a>,
    /// Mean partition size and mean partition throughput.
    mean: (u64, u64),
    /// Mean disk size, in bytes.
    mean_disk_size: u64,
    replica_loads: BTreeMap<BrokerId, u64>,
    leader_loads: BTreeMap<BrokerId, u64>,
    topic_replicas: BTreeMap<(TopicId, BrokerId), u32>,
    /// For each broker, the number of incoming replicas and the bytes of those added by this plan. The space
    /// for earlier moves is already reserved.
    incoming: BTreeMap<BrokerId, (usize, u64)>,
}

impl<'a> LoadModel<'a> {
    pub(super) fn new(image: &'a MetadataImage, loads: &'a ClusterLoad) -> Self {
        let mean = |metric: fn(&crate::metadata::controller::broker_load::PartitionLoad) -> u64, min: u64| {
            let total = loads.partitions.values().map(metric).sum::<u64>();
            (total / (loads.partitions.len() as u64).max(1)).max(min)
        };
        let disks = loads.disk_sizes.values().filter(|bytes| **bytes > 0);
        let mut model = Self {
            loads,
            replica_counts: ReplicaCountsByBroker::without_purgeable(image),
            mean: (mean(|load| load.bytes, MIN_MEAN_BYTES), mean(|load| load.rate, MIN_MEAN_RATE)),
            mean_disk_size: disks.clone().sum::<u64>() / (disks.count() as u64).max(1),
            replica_loads: image.brokers.keys().map(|broker| (*broker, 0)).collect_map(),
            leader_loads: image.brokers.keys().map(|broker| (*broker, 0)).collect_map(),
            topic_replicas: BTreeMap::new(),
            incoming: BTreeMap::new(),
        };
        for topic in image.live_topics() {
            for partition in &topic.partitions {
                for replica in
                    partition.all_replicas().filter(|replica| partition.removing != Some(replica.id))
                {
                    model.add_replica_load(partition.group, replica.broker);
                    *model.topic_replicas.entry((topic.id, replica.broker)).or_default() += 1;
                }
                // A replica that exceeds the reported free space is either waiting for space or using the
                // last of it. It is not counted, so that smaller replicas can overtake it.
                if let Some(adding) = partition.adding
                    && model.has_disk_space(partition.group, adding.broker)
                {
                    model.incoming.entry(adding.broker).or_default().0 += 1;
                }
                if let Some(leader) = preferred_leader_broker(partition) {
                    *model.leader_loads.entry(leader).or_default() += model.leader_weight(partition.group);
                }
            }
        }
        model
    }

    /// Returns the weight of a replica on `broker`. The weight is lower on a larger disk.
    pub(super) fn replica_weight(&self, group: RaftGroupId, broker: BrokerId) -> u64 {
        let weight = BASE_WEIGHT + scale(DATA_WEIGHT, self.loads.partition_load(group).bytes, self.mean.0);
        match self.loads.disk_sizes.get(&broker) {
            Some(disk) if *disk > 0 && self.mean_disk_size > 0 => scale(weight, self.mean_disk_size, *disk),
            _ => weight,
        }
    }

    /// Returns the weight of leading a partition.
    pub(super) fn leader_weight(&self, group: RaftGroupId) -> u64 {
        BASE_WEIGHT + scale(BASE_WEIGHT, self.loads.partition_load(group).rate, self.mean.1)
    }

    /// Returns the total weight of the replicas on `broker`.
    pub(super) fn replica_load(&self, broker: BrokerId) -> u64 {
        self.replica_loads.get(&broker).copied().unwrap_or(0)
    }

    /// Returns the total weight of the partitions whose preferred leader is on `broker`.
    pub(super) fn leader_load(&self, broker: BrokerId) -> u64 {
        self.leader_loads.get(&broker).copied().unwrap_or(0)
    }

    /// Returns the number of replicas of `topic` on `broker`.
    pub(super) fn topic_replica_count(&self, topic: TopicId, broker: BrokerId) -> u32 {
        self.topic_replicas.get(&(topic, broker)).copied().unwrap_or(0)
    }

    /// Returns the number of replicas moving to `broker` that are not waiting for disk space.
    pub(super) fn incoming_count(&self, broker: BrokerId) -> usize {
        self.incoming.get(&broker).map_or(0, |(count, _)| *count)
    }

    /// Returns true if `broker` has disk space for a replica of `group`, in addition to the replicas already
    /// planned.
    pub(super) fn has_disk_space(&self, group: RaftGroupId, broker: BrokerId) -> bool {
        let incoming_bytes = self.incoming.get(&broker).map_or(0, |(_, bytes)| *bytes);
        let needed = incoming_bytes.saturating_add(self.loads.partition_load(group).bytes);
        self.loads.free_bytes.get(&broker).is_none_or(|free_bytes| needed <= *free_bytes)
    }

    /// True if a broker is below its replica limit, counting the replicas planned here.
    pub(super) fn is_below_replica_limit(&self, broker: BrokerId) -> bool {
        self.replica_counts.remaining_capacity(broker) > 0
    }

    /// True if a broker has both disk space and capacity for an additional replica.
    pub(super) fn can_add(&self, group: RaftGroupId, broker: BrokerId) -> bool {
        self.has_disk_space(group, broker) && self.is_below_replica_limit(broker)
    }

    /// Records a planned addition of a replica to broker `to`.
    pub(super) fn record_incoming(&mut self, topic: TopicId, group: RaftGroupId, to: BrokerId) {
        self.add_replica_load(group, to);
        self.replica_counts.add(to);
        *self.topic_replicas.entry((topic, to)).or_default() += 1;
        let (count, bytes) = self.incoming.entry(to).or_default();
        *count += 1;
        *bytes = bytes.saturating_add(self.loads.partition_load(group).bytes);
    }

    /// Records a planned removal of a replica from broker `from`.
    pub(super) fn record_outgoing(&mut self, topic: TopicId, group: RaftGroupId, from: BrokerId) {
        let weight = self.replica_weight(group, from);
        let load = self.replica_loads.entry(from).or_default();
        *load = load.saturating_sub(weight);
        let count = self.topic_replicas.entry((topic, from)).or_default();
        *count = count.saturating_sub(1);
    }

    /// Records a planned change of the preferred leader.
    pub(super) fn record_leader_change(&mut self, group: RaftGroupId, from: BrokerId, to: BrokerId) {
        let weight = self.leader_weight(group);
        let load = self.leader_loads.entry(from).or_default();
        *load = load.saturating_sub(weight);
        *self.leader_loads.entry(to).or_default() += weight;
    }

    fn add_replica_load(&mut self, group: RaftGroupId, broker: BrokerId) {
        let weight = self.replica_weight(group, broker);
        *self.replica_loads.entry(broker).or_default() += weight;
    }
}

/// Returns the broker that hosts the partition's preferred leader.
pub(super) fn preferred_leader_broker(partition: &Partition) -> Option<BrokerId> {
    partition.replica(partition.preferred).map(|replica| replica.broker)
}

fn scale(value: u64, numerator: u64, denominator: u64) -> u64 {
    u64::try_from(u128::from(value) * u128::from(numerator) / u128::from(denominator.max(1)))
        .unwrap_or(u64::MAX >> 20)
}
