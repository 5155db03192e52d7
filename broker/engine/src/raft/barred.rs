//! Replicas that were given up: their group went on without them, and they may not know it.
//!
//! **Invariant (I10):** once a group went on without its majority, nothing that one of the lost replicas sends reaches
//! it: no vote, no append, no snapshot. Two of them that come back together may elect a leader of their own, in any
//! term.

use serde::{Deserialize, Serialize};
use wire::ids::ReplicaId;

/// The replicas of a group that were given up, as a rule: ids are handed out in order and never twice.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Barred {
    /// Replicas below this id were given up, except for `but`.
    pub below: ReplicaId,
    /// The replica with which the group went on.
    pub but: ReplicaId,
}

impl Barred {
    /// True if the replica was given up.
    #[must_use]
    pub fn has(self, replica: ReplicaId) -> bool {
        replica < self.below && replica != self.but
    }

    /// # Errors
    /// Why nothing of this replica is heard.
    pub(crate) fn check(self, replica: u64) -> Result<(), String> {
        if self.has(ReplicaId(replica)) {
            return Err(format!("replica {replica} was fenced by an unclean recovery of its group"));
        }
        Ok(())
    }
}
