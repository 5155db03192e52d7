//! The state that [`super::unclean_start`] keeps for a broker.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::sync::atomic::AtomicBool;

use disk::locked;
use wire::ids::RaftGroupId;

/// The replicas that may lack acknowledged records, and the state of the marker.
#[derive(Default)]
pub(crate) struct UncleanStartState {
    pub(super) unverified: Mutex<BTreeSet<RaftGroupId>>,
    /// Whether the marker existed at the start.
    pub(super) found_marker: AtomicBool,
    pub(super) has_marker: AtomicBool,
}

impl UncleanStartState {
    pub(super) fn may_lack_records(&self, group: RaftGroupId) -> bool {
        locked(&self.unverified).contains(&group)
    }

    pub(crate) fn is_resolved(&self) -> bool {
        locked(&self.unverified).is_empty()
    }

    /// Records that a replica needs no gap, or no further one.
    pub(super) fn resolve(&self, group: RaftGroupId) {
        locked(&self.unverified).remove(&group);
    }
}
