//! The planner's load model: the weighted replica load and leader load of each broker, updated as moves are
//! planned.

use std::collections::BTreeMap;

use wire::ids::{BrokerId, RaftGroupId, TopicId};

use crate::metadata::image::{MetadataImage, Partition};
use crate::metadata::loads::Loads;
use crate::metadata::replica_limit::ReplicaCounts;

/// Base weight of a replica. Even an empty partition costs memory and CPU time.
const UNIT: u64 = 1_000;
/// Additional weight for the data of an average-sized partition. It exceeds the base weight because disk
/// usage depends on data, not on the partition count.
const RECORDS: u64 = 4_000;
/// Lower bound for the mean partition size, so that partitions much smaller than this have almost the same
/// weight.
const BYTES_LEAST: u64 = 64 << 20;
/// Lower bound for the mean partition throughput in bytes per second, so that leaders with much less traffic
/// have almost the same weight.
const RATE_LEAST: u64 = 1 << 20;

/// Computes partition weights and tracks the resulting load of each broker.
pub(super) struct Weights<'a> {
    loads: &'a Loads,
    replica_counts: ReplicaCounts<'a>,
    /// Mean partition size and mean partition throughput.
    mean: (u64, u64),
    /// Mean disk size, in bytes.
    disk: u64,
    carried: BTreeMap<BrokerId, u64>,
    led: BTreeMap<BrokerId, u64>,
    topics: BTreeMap<(TopicId, BrokerId), u32>,
    /// For each broker, the number of incoming replicas and the bytes of those added by this plan. The space
    /// for earlier moves is already reserved.
    arriving: BTreeMap<BrokerId, (usize, u64)>,
}

impl<'a> Weights<'a> {
    pub(super) fn new(image: &'a MetadataImage, loads: &'a Loads) -> Self {
        let mean = |of: fn(&crate::metadata::loads::PartitionLoad) -> u64, least: u64| {
            let all = loads.partitions.values().map(of).sum::<u64>();
            (all / (loads.partitions.len() as u64).max(1)).max(least)
        };
        let disks = loads.disks.values().filter(|bytes| **bytes > 0);
        let mut weights = Self {
            loads,
            replica_counts: ReplicaCounts::new(image),
            mean: (mean(|load| load.bytes, BYTES_LEAST), mean(|load| load.rate, RATE_LEAST)),
            disk: disks.clone().sum::<u64>() / (disks.count() as u64).max(1),
            carried: image.brokers.keys().map(|broker| (*broker, 0)).collect(),
            led: image.brokers.keys().map(|broker| (*broker, 0)).collect(),
            topics: BTreeMap::new(),
            arriving: BTreeMap::new(),
        };
        for topic in image.live_topics() {
            for partition in &topic.partitions {
                for replica in
                    partition.all_replicas().filter(|replica| partition.removing != Some(replica.id))
                {
                    weights.add(partition.group, replica.broker);
                    *weights.topics.entry((topic.id, replica.broker)).or_default() += 1;
                }
                // A replica that exceeds the reported free space is either waiting for space or using the
                // last of it. It is not counted, so that smaller replicas can overtake it.
                if let Some(adding) = partition.adding
                    && weights.has_room(partition.group, adding.broker)
                {
                    weights.arriving.entry(adding.broker).or_default().0 += 1;
                }
                if let Some(leader) = leads(partition) {
                    *weights.led.entry(leader).or_default() += weights.of_leader(partition.group);
                }
            }
        }
        weights
    }

    /// Returns the weight of a replica on `broker`. The weight is lower on a larger disk.
    pub(super) fn on(&self, group: RaftGroupId, broker: BrokerId) -> u64 {
        let weight = UNIT + scaled_by(RECORDS, self.loads.of(group).bytes, self.mean.0);
        match self.loads.disks.get(&broker) {
            Some(disk) if *disk > 0 && self.disk > 0 => scaled_by(weight, self.disk, *disk),
            _ => weight,
        }
    }

    /// Returns the weight of leading a partition.
    pub(super) fn of_leader(&self, group: RaftGroupId) -> u64 {
        UNIT + scaled_by(UNIT, self.loads.of(group).rate, self.mean.1)
    }

    /// Returns the total weight of the replicas on `broker`.
    pub(super) fn load(&self, broker: BrokerId) -> u64 {
        self.carried.get(&broker).copied().unwrap_or(0)
    }

    /// Returns the total weight of the partitions whose preferred leader is on `broker`.
    pub(super) fn led(&self, broker: BrokerId) -> u64 {
        self.led.get(&broker).copied().unwrap_or(0)
    }

    /// Returns the number of replicas of `topic` on `broker`.
    pub(super) fn of_topic(&self, topic: TopicId, broker: BrokerId) -> u32 {
        self.topics.get(&(topic, broker)).copied().unwrap_or(0)
    }

    /// Returns the number of replicas moving to `broker` that are not waiting for disk space.
    pub(super) fn arriving(&self, broker: BrokerId) -> usize {
        self.arriving.get(&broker).map_or(0, |(count, _)| *count)
    }

    /// Returns true if `broker` has disk space for a replica of `group`, in addition to the replicas already
    /// planned.
    pub(super) fn has_room(&self, group: RaftGroupId, broker: BrokerId) -> bool {
        let arriving = self.arriving.get(&broker).map_or(0, |(_, bytes)| *bytes);
        let needed = arriving.saturating_add(self.loads.of(group).bytes);
        self.loads.room.get(&broker).is_none_or(|room| needed <= *room)
    }

    /// True if a broker is below its replica limit, counting the replicas planned here.
    pub(super) fn is_below_replica_limit(&self, broker: BrokerId) -> bool {
        self.replica_counts.free(broker) > 0
    }

    /// True if a broker has both disk space and capacity for an additional replica.
    pub(super) fn can_add(&self, group: RaftGroupId, broker: BrokerId) -> bool {
        self.has_room(group, broker) && self.is_below_replica_limit(broker)
    }

    /// Records a planned addition of a replica to broker `to`.
    pub(super) fn arrives(&mut self, (topic, group): (TopicId, RaftGroupId), to: BrokerId) {
        self.add(group, to);
        self.replica_counts.add(to);
        *self.topics.entry((topic, to)).or_default() += 1;
        let (count, bytes) = self.arriving.entry(to).or_default();
        *count += 1;
        *bytes = bytes.saturating_add(self.loads.of(group).bytes);
    }

    /// Records a planned removal of a replica from broker `from`.
    pub(super) fn leaves(&mut self, (topic, group): (TopicId, RaftGroupId), from: BrokerId) {
        let weight = self.on(group, from);
        let carried = self.carried.entry(from).or_default();
        *carried = carried.saturating_sub(weight);
        let of_topic = self.topics.entry((topic, from)).or_default();
        *of_topic = of_topic.saturating_sub(1);
    }

    /// Records a planned change of the preferred leader.
    pub(super) fn hands_over(&mut self, group: RaftGroupId, from: BrokerId, to: BrokerId) {
        let weight = self.of_leader(group);
        let led = self.led.entry(from).or_default();
        *led = led.saturating_sub(weight);
        *self.led.entry(to).or_default() += weight;
    }

    fn add(&mut self, group: RaftGroupId, broker: BrokerId) {
        let weight = self.on(group, broker);
        *self.carried.entry(broker).or_default() += weight;
    }
}

/// Returns the broker that hosts the partition's preferred leader.
pub(super) fn leads(partition: &Partition) -> Option<BrokerId> {
    partition.replica(partition.preferred).map(|replica| replica.broker)
}

fn scaled_by(value: u64, by: u64, of: u64) -> u64 {
    u64::try_from(u128::from(value) * u128::from(by) / u128::from(of.max(1))).unwrap_or(u64::MAX >> 20)
}
