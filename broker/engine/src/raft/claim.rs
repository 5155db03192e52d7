//! A replica's claim to be the leader, which a quorum of voters must confirm. See the `read_index` module.

use std::collections::BTreeSet;

use raft_store::Vote;
use wire::ids::BrokerId;

/// A claim to be the leader, and the voters that can confirm it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Claim {
    /// The vote with which the leader was elected.
    pub(crate) vote: Vote,
    /// The voter sets. During a membership change (joint consensus) there are two, and each needs a majority.
    pub(crate) voters: Vec<BTreeSet<u64>>,
    /// The broker that hosts each voter.
    pub(crate) places: Vec<(u64, BrokerId)>,
}

impl Claim {
    /// Returns true if `confirmed` includes a majority of every voter set.
    pub(crate) fn is_proven(&self, by: &BTreeSet<u64>) -> bool {
        self.voters.iter().all(|voters| voters.intersection(by).count() > voters.len() / 2)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_of_members_needs_a_majority_of_the_old_and_of_the_new() {
        let voters = vec![BTreeSet::from([1, 2, 3]), BTreeSet::from([1, 4, 5])];
        let claim = Claim { vote: Vote::new_committed(1, 1), voters, places: Vec::new() };
        assert!(!claim.is_proven(&BTreeSet::from([1, 2, 3])));
        assert!(claim.is_proven(&BTreeSet::from([1, 2, 4])));
    }
}
