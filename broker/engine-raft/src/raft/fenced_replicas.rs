//! Fenced replicas: replicas that an unclean recovery excluded from their group, possibly without their
//! knowledge.
//!
//! **Invariant (I10):** once a group has been recovered without its majority, it accepts no vote, append or
//! snapshot from any of the lost replicas. This is necessary because two of them that return together could
//! elect their own leader, in any term.

use serde::{Deserialize, Serialize};
use wire::ids::ReplicaId;

/// The fenced replicas of a group. An upper bound is enough to describe them, because replica IDs are
/// assigned in increasing order and never reused.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FencedReplicas {
    /// All replicas with a lower ID are fenced, apart from `except`.
    pub below: ReplicaId,
    /// The surviving replica from which the group was recovered.
    #[serde(rename = "but")]
    pub except: ReplicaId,
}

impl FencedReplicas {
    /// Returns true if the replica is fenced.
    #[must_use]
    pub fn contains(self, replica: ReplicaId) -> bool {
        replica < self.below && replica != self.except
    }

    /// Checks that messages from `replica` may be accepted.
    ///
    /// # Errors
    /// Returns the rejection reason if the replica is fenced.
    pub(crate) fn check(self, replica: u64) -> Result<(), String> {
        if self.contains(ReplicaId(replica)) {
            return Err(format!("replica {replica} was excluded by an unclean recovery of its group"));
        }
        Ok(())
    }
}
