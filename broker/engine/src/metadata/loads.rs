//! Disk usage and traffic, as last reported by the brokers to the metadata leader. The balancer uses this
//! data to weigh moves. It is not replicated, so it must not affect anything that has to be identical on
//! every broker.

use std::collections::BTreeMap;

use wire::ids::{BrokerId, RaftGroupId};

/// The reported load of brokers and partitions. A broker without a reported disk size is treated as average.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Loads {
    /// The disk size of each broker, in bytes.
    pub disks: BTreeMap<BrokerId, u64>,
    /// The free space of each broker in bytes, after reserving space for replica copies that have already
    /// started.
    pub room: BTreeMap<BrokerId, u64>,
    /// The load of each partition.
    pub partitions: BTreeMap<RaftGroupId, PartitionLoad>,
}

/// The size and throughput of a partition.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PartitionLoad {
    /// The size of one replica, in bytes.
    pub bytes: u64,
    /// The leader's combined produce and fetch throughput, in bytes per second.
    pub rate: u64,
}

impl Loads {
    /// Returns true once any broker has reported its load.
    pub(crate) fn are_known(&self) -> bool {
        *self != Self::default()
    }

    /// Reserves disk space on `broker` for a replica that is being moved there.
    pub(crate) fn take_room(&mut self, group: RaftGroupId, on: BrokerId) {
        let bytes = self.of(group).bytes;
        if let Some(room) = self.room.get_mut(&on) {
            *room = room.saturating_sub(bytes);
        }
    }

    /// Returns the load of a partition, or zero if it has not been reported.
    #[must_use]
    pub fn of(&self, group: RaftGroupId) -> PartitionLoad {
        self.partitions.get(&group).copied().unwrap_or_default()
    }
}
