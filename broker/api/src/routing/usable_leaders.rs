//! Decides whether a partition has a leader that clients can use, for the metadata and for every report.

use std::collections::BTreeSet;

use engine::metadata::image::{MetadataImage, Partition};
use engine::raft::ServiceState;
use wire::ids::BrokerId;

use super::RoutingLayer;

/// The brokers that serve no clients. Such a broker can still be a Raft leader, and report that to the controller.
#[derive(Debug, Default)]
pub(crate) struct UnusableBrokers(BTreeSet<BrokerId>);

impl UnusableBrokers {
    pub(crate) fn contains(&self, broker: BrokerId) -> bool {
        self.0.contains(&broker)
    }

    /// Returns the leader of a partition, or `None` if the partition is offline.
    pub(crate) fn usable_leader(&self, partition: &Partition) -> Option<BrokerId> {
        partition.leader_broker().filter(|leader| !self.contains(*leader))
    }
}

impl RoutingLayer {
    /// Returns the brokers that are fenced, have withdrawn or are dead. Without a quorum, this broker may be the one that
    /// is cut off, so it does not count the peers that only look dead from here.
    pub(crate) fn unusable_brokers(&self, image: &MetadataImage) -> UnusableBrokers {
        let deps = self.access.deps();
        let has_quorum = deps.metadata.quorum().lost_for.is_none();
        let unusable = image.brokers.values().filter(|broker| {
            let state = deps.groups.peers().service_state(broker.id);
            broker.fenced || state.withdrawal().is_some() || state == ServiceState::Dead && has_quorum
        });
        UnusableBrokers(unusable.map(|broker| broker.id).collect())
    }

    /// Like [`RoutingLayer::unusable_brokers`], for listings and metrics. A broker that has withdrawn relies on fencing
    /// alone: its own links say nothing about the cluster, and it still returns the records of its partitions.
    pub(crate) fn listed_unusable_brokers(&self, image: &MetadataImage) -> UnusableBrokers {
        if self.access.withdrawal().is_none() {
            return self.unusable_brokers(image);
        }
        UnusableBrokers(
            image.brokers.values().filter(|broker| broker.fenced).map(|broker| broker.id).collect(),
        )
    }
}
