//! Disk usage and traffic, as last reported by the brokers to the metadata leader. The balancer uses this
//! data to weigh moves. It is not replicated, so it must not affect anything that has to be identical on
//! every broker.

use std::collections::BTreeMap;

use wire::ids::{BrokerId, RaftGroupId};

/// The reported load of brokers and partitions. A broker without a reported disk size is treated as average.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ClusterLoad {
    /// The disk size of each broker, in bytes.
    pub disk_sizes: BTreeMap<BrokerId, u64>,
    /// The free space of each broker in bytes, after reserving space for replica copies that have already
    /// started.
    pub free_bytes: BTreeMap<BrokerId, u64>,
    /// The load of each partition.
    pub partitions: BTreeMap<RaftGroupId, PartitionLoad>,
    /// True for a controller's first report, in which partitions with a new leader can still have a rate of zero.
    pub is_first_report: bool,
}

/// The size and throughput of a partition.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PartitionLoad {
    /// The size of one replica, in bytes.
    pub bytes: u64,
    /// The leader's combined produce and fetch throughput, in bytes per second.
    pub rate: u64,
}

impl ClusterLoad {
    /// Returns true once any broker has reported its load.
    pub(crate) fn is_known(&self) -> bool {
        *self != Self::default()
    }

    /// Completes this report with the previous one. A slow broker can miss a report, and a new leader reports a rate
    /// of zero at first. The balancer would move load to such a broker, and back after the next report.
    pub(crate) fn merged_with(&self, previous: &Self) -> Self {
        // The loads are reset when this broker stops being the controller.
        if !self.is_known() {
            return Self::default();
        }
        let mut merged = Self { is_first_report: !previous.is_known(), ..self.clone() };
        for (broker, bytes) in &previous.disk_sizes {
            merged.disk_sizes.entry(*broker).or_insert(*bytes);
        }
        for (group, earlier) in &previous.partitions {
            let load = merged.partitions.entry(*group).or_insert(*earlier);
            load.rate = load.rate.max(earlier.rate);
        }
        merged
    }

    /// Reserves disk space on `broker` for a replica that is being moved there.
    pub(crate) fn reserve_space(&mut self, group: RaftGroupId, broker: BrokerId) {
        let bytes = self.partition_load(group).bytes;
        if let Some(free_bytes) = self.free_bytes.get_mut(&broker) {
            *free_bytes = free_bytes.saturating_sub(bytes);
        }
    }

    /// Returns the load of a partition, or zero if it has not been reported.
    #[must_use]
    pub fn partition_load(&self, group: RaftGroupId) -> PartitionLoad {
        self.partitions.get(&group).copied().unwrap_or_default()
    }
}
