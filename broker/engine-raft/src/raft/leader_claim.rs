//! A replica's claim to be the leader, which a quorum of voters must confirm. See the
//! `leadership_confirmation` module.

use std::collections::BTreeSet;

use raft_store::Vote;
use wire::ids::BrokerId;

/// A claim to be the leader, and the voters that can confirm it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct LeaderClaim {
    /// The vote with which the leader was elected.
    pub(crate) vote: Vote,
    /// The voter sets. During a membership change (joint consensus) there are several, and each needs a majority.
    pub(crate) voters: Vec<BTreeSet<u64>>,
    /// The broker that hosts each voter.
    pub(crate) voter_brokers: Vec<(u64, BrokerId)>,
}

impl LeaderClaim {
    /// Returns true if `confirmed` includes a majority of every voter set.
    pub(crate) fn is_confirmed_by(&self, confirmed: &BTreeSet<u64>) -> bool {
        is_quorum(&self.voters, confirmed)
    }
}

pub(super) fn is_quorum(voter_sets: &[BTreeSet<u64>], replicas: &BTreeSet<u64>) -> bool {
    voter_sets.iter().all(|voters| voters.intersection(replicas).count() > voters.len() / 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn joint_membership_needs_a_majority_of_both_voter_sets() {
        let voters = vec![BTreeSet::from([1, 2, 3]), BTreeSet::from([1, 4, 5])];
        let claim = LeaderClaim { vote: Vote::new_committed(1, 1), voters, voter_brokers: Vec::new() };
        assert!(!claim.is_confirmed_by(&BTreeSet::from([1, 2, 3])));
        assert!(claim.is_confirmed_by(&BTreeSet::from([1, 2, 4])));
    }
}
