//! What each broker carries, while moves are planned.

use std::collections::BTreeMap;

use wire::ids::{BrokerId, RaftGroupId, TopicId};

use crate::metadata::image::{MetadataImage, Partition};
use crate::metadata::loads::Loads;
use crate::metadata::replica_limit::ReplicaCounts;

/// Weight of a replica without any records: partitions cost memory and time, however small they are.
const UNIT: u64 = 1_000;
/// Weight of the records of an average partition: disks fill up with records, not with partitions.
const RECORDS: u64 = 4_000;
/// Partitions below this size weigh nearly the same.
const BYTES_LEAST: u64 = 64 << 20;
/// Partitions with less traffic a second are led at nearly the same cost.
const RATE_LEAST: u64 = 1 << 20;

/// Weights of brokers and partitions.
pub(super) struct Weights<'a> {
    loads: &'a Loads,
    replica_counts: ReplicaCounts<'a>,
    /// Size and traffic of the average partition.
    mean: (u64, u64),
    /// Size of the average disk.
    disk: u64,
    carried: BTreeMap<BrokerId, u64>,
    led: BTreeMap<BrokerId, u64>,
    topics: BTreeMap<(TopicId, BrokerId), u32>,
    /// Replicas on their way, and the bytes of those planned here: the room of the others is taken already.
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
                // One that is larger than what is left waits for room, or takes the last of it: smaller ones go past it.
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

    /// What a replica costs a broker; a larger disk bears more.
    pub(super) fn on(&self, group: RaftGroupId, broker: BrokerId) -> u64 {
        let weight = UNIT + scaled_by(RECORDS, self.loads.of(group).bytes, self.mean.0);
        match self.loads.disks.get(&broker) {
            Some(disk) if *disk > 0 && self.disk > 0 => scaled_by(weight, self.disk, *disk),
            _ => weight,
        }
    }

    /// What leading a partition costs.
    pub(super) fn of_leader(&self, group: RaftGroupId) -> u64 {
        UNIT + scaled_by(UNIT, self.loads.of(group).rate, self.mean.1)
    }

    /// What a broker carries.
    pub(super) fn load(&self, broker: BrokerId) -> u64 {
        self.carried.get(&broker).copied().unwrap_or(0)
    }

    /// What a broker leads when all is well.
    pub(super) fn led(&self, broker: BrokerId) -> u64 {
        self.led.get(&broker).copied().unwrap_or(0)
    }

    /// Replicas of a topic on a broker.
    pub(super) fn of_topic(&self, topic: TopicId, broker: BrokerId) -> u32 {
        self.topics.get(&(topic, broker)).copied().unwrap_or(0)
    }

    /// Replicas on their way to a broker that do not wait for room.
    pub(super) fn arriving(&self, broker: BrokerId) -> usize {
        self.arriving.get(&broker).map_or(0, |(count, _)| *count)
    }

    /// True if a broker has room for a replica beside those planned here.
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

    /// A replica will go to a broker.
    pub(super) fn arrives(&mut self, (topic, group): (TopicId, RaftGroupId), to: BrokerId) {
        self.add(group, to);
        self.replica_counts.add(to);
        *self.topics.entry((topic, to)).or_default() += 1;
        let (count, bytes) = self.arriving.entry(to).or_default();
        *count += 1;
        *bytes = bytes.saturating_add(self.loads.of(group).bytes);
    }

    /// A replica will leave a broker.
    pub(super) fn leaves(&mut self, (topic, group): (TopicId, RaftGroupId), from: BrokerId) {
        let weight = self.on(group, from);
        let carried = self.carried.entry(from).or_default();
        *carried = carried.saturating_sub(weight);
        let of_topic = self.topics.entry((topic, from)).or_default();
        *of_topic = of_topic.saturating_sub(1);
    }

    /// A leadership will move.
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

/// The broker that leads a partition when all is well.
pub(super) fn leads(partition: &Partition) -> Option<BrokerId> {
    partition.replica(partition.preferred).map(|replica| replica.broker)
}

fn scaled_by(value: u64, by: u64, of: u64) -> u64 {
    u64::try_from(u128::from(value) * u128::from(by) / u128::from(of.max(1))).unwrap_or(u64::MAX >> 20)
}
