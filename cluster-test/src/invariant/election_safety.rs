//! **Election safety:** each term has at most one leader, each replica votes at most once per term, and no
//! replica resumes leadership in the same term after a restart (I2, I9).

use std::collections::BTreeMap;

use engine::runtime::InternalBrokerEvent;
use raft_store::{GroupReplicaId, WalEvent};

use super::log_model::ClusterRaftLogModel;
use super::{Invariant, ObservedEvent};

#[derive(Debug, Default)]
pub(super) struct ElectionSafety {
    /// The leader's replica ID, keyed by Raft group and term.
    leaders: BTreeMap<(u64, u64), u64>,
    /// The candidate that received the vote, keyed by voter and term.
    votes: BTreeMap<(GroupReplicaId, u64), u64>,
    /// The broker's boot number when a replica became leader, keyed by replica and term.
    leader_boots: BTreeMap<(GroupReplicaId, u64), u64>,
}

impl ElectionSafety {
    fn record_leader(&mut self, group: u64, term: u64, leader: u64) -> Result<(), String> {
        let first = *self.leaders.entry((group, term)).or_insert(leader);
        if first == leader {
            return Ok(());
        }
        Err(format!("replicas {first} and {leader} of group {group} are both leaders in term {term}"))
    }
}

impl Invariant for ElectionSafety {
    fn check(&mut self, _: &ClusterRaftLogModel, observed: &ObservedEvent<'_>) -> Result<(), String> {
        match observed.event {
            // Term 0 holds the initial membership, which is written without an election.
            InternalBrokerEvent::Wal(WalEvent::Vote { owner: replica, vote })
                if vote.committed && vote.leader_id.term > 0 =>
            {
                self.record_leader(replica.group, vote.leader_id.term, vote.leader_id.voted_for)
            }
            InternalBrokerEvent::BecameLeader { replica, term } if *term > 0 => {
                let boot_number = *self.leader_boots.entry((*replica, *term)).or_insert(observed.boot_number);
                if boot_number != observed.boot_number {
                    return Err(format!("{replica} resumed leadership in term {term} after a restart"));
                }
                self.record_leader(replica.group, *term, replica.replica)
            }
            InternalBrokerEvent::Voted { replica, vote } => {
                let (term, candidate) = (vote.leader_id.term, vote.leader_id.voted_for);
                let first = *self.votes.entry((*replica, term)).or_insert(candidate);
                if first == candidate {
                    return Ok(());
                }
                Err(format!("{replica} voted for both {first} and {candidate} in term {term}"))
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::scenario::{InvariantFixture, vote};
    use super::*;

    #[test]
    fn two_leaders_in_same_term_are_detected() {
        let mut scenario = InvariantFixture::new(ElectionSafety::default());
        scenario.assert_ok(
            1,
            InternalBrokerEvent::BecameLeader { replica: InvariantFixture::replica(1), term: 2 },
        );
        scenario.assert_ok(
            2,
            InternalBrokerEvent::BecameLeader { replica: InvariantFixture::replica(2), term: 3 },
        );
        scenario.assert_violation(
            2,
            InternalBrokerEvent::BecameLeader { replica: InvariantFixture::replica(2), term: 2 },
            "both leaders in term 2",
        );
    }

    #[test]
    fn following_second_leader_in_same_term_is_detected() {
        let mut scenario = InvariantFixture::new(ElectionSafety::default());
        let follows =
            |leader| WalEvent::Vote { owner: InvariantFixture::replica(3), vote: vote(2, leader, true) };
        scenario.assert_ok(
            1,
            InternalBrokerEvent::BecameLeader { replica: InvariantFixture::replica(1), term: 2 },
        );
        scenario.assert_ok(3, InternalBrokerEvent::Wal(follows(1)));
        scenario.assert_violation(3, InternalBrokerEvent::Wal(follows(2)), "both leaders in term 2");
    }

    #[test]
    fn second_vote_in_same_term_is_detected() {
        let mut scenario = InvariantFixture::new(ElectionSafety::default());
        let voted = |candidate| InternalBrokerEvent::Voted {
            replica: InvariantFixture::replica(3),
            vote: vote(2, candidate, false),
        };
        scenario.assert_ok(3, voted(1));
        scenario.assert_ok(3, voted(1));
        scenario.assert_violation(3, voted(2), "voted for both 1 and 2 in term 2");
    }

    #[test]
    fn resuming_leadership_after_restart_is_detected() {
        let mut scenario = InvariantFixture::new(ElectionSafety::default());
        let became_leader =
            |term| InternalBrokerEvent::BecameLeader { replica: InvariantFixture::replica(1), term };
        scenario.assert_ok(1, became_leader(2));
        scenario.restart();
        scenario.assert_ok(1, became_leader(3));
        scenario.assert_violation(1, became_leader(2), "resumed leadership in term 2 after a restart");
    }
}
