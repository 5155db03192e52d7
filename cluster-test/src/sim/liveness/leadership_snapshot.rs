//! Distinguishes the leader changes that the balancer has planned from all others.

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::{Context, Result};
use engine::metadata::image::MetadataImage;
use wire::ids::RaftGroupId;

use crate::sim::world::World;

/// The elections so far, and the controller's metadata at that time.
pub(super) struct LeadershipSnapshot {
    elections: BTreeMap<u64, u64>,
    image: Arc<MetadataImage>,
}

impl LeadershipSnapshot {
    pub(super) fn take(world: &World) -> Result<Self> {
        let image = world.monitor.metadata_leader().and_then(|id| world.machine(id).image());
        Ok(Self { elections: world.monitor.elections(), image: image.context("there is no controller")? })
    }

    /// Returns the groups that have changed their leader since `before` more often than the balancer has asked for.
    pub(super) fn find_unplanned_changes(&self, before: &Self) -> Vec<u64> {
        let is_unplanned = |(group, count): &(&u64, &u64)| {
            // The first election of a new group is no change.
            let changes = **count - before.elections.get(group).unwrap_or(&1);
            changes > self.count_planned_changes(before, RaftGroupId(**group))
        };
        self.elections.iter().filter(is_unplanned).map(|(group, _)| *group).collect()
    }

    /// Leadership is transferred when the leader's replica moves, and when the preferred replica can take over.
    fn count_planned_changes(&self, before: &Self, group: RaftGroupId) -> u64 {
        let Some((_, current)) = self.image.group(group) else { return 0 };
        let Some((_, earlier)) = before.image.group(group) else {
            let initial_leader = current.initial_members.first().map(|replica| replica.id);
            let has_moved = current.is_moving() || current.replicas != current.initial_members;
            return u64::from(has_moved) + u64::from(initial_leader != Some(current.preferred));
        };
        let has_moved = current.is_moving() || current.replicas != earlier.replicas;
        let is_transfer_due =
            earlier.leader != Some(current.preferred) && current.isr.contains(&current.preferred);
        u64::from(has_moved) + u64::from(is_transfer_due)
    }
}
