//! **Leader completeness:** an elected leader has every entry that was committed in an earlier term.

use engine::runtime::InternalBrokerEvent;
use raft_store::{LogPosition, WalEvent};

use super::ObservedEvent;
use super::log_model::ClusterRaftLogModel;

pub(super) fn check(logs: &ClusterRaftLogModel, observed: &ObservedEvent<'_>) -> Result<(), String> {
    let InternalBrokerEvent::Wal(WalEvent::Vote { owner: replica, vote }) = observed.event else {
        return Ok(());
    };
    let elected = vote.committed && vote.leader_id.voted_for == replica.replica;
    let (Some(log), Some(group)) = (logs.log(*replica), logs.groups.get(&replica.group)) else {
        return Ok(());
    };
    if !elected {
        return Ok(());
    }
    let term = vote.leader_id.term;
    let missing = group.committed.iter().rev().find(|(index, entry)| {
        entry.commit_term < term && !log.contains(LogPosition { term: entry.term, index: **index })
    });
    match missing {
        None => Ok(()),
        Some((index, entry)) => Err(format!(
            "{replica} was elected in term {term} without entry {}.{index}, which was committed in \
                 term {}",
            entry.term, entry.commit_term
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::super::scenario::{InvariantFixture, vote};
    use super::*;

    fn elected(replica: u64, term: u64) -> InternalBrokerEvent {
        let vote = vote(term, replica, true);
        InternalBrokerEvent::Wal(WalEvent::Vote { owner: InvariantFixture::replica(replica), vote })
    }

    #[test]
    fn leader_missing_committed_entry_is_detected() {
        let mut scenario = InvariantFixture::new(check);
        scenario.assert_ok(1, elected(1, 1));
        for replica in [1, 2] {
            scenario
                .assert_ok(u32::try_from(replica).unwrap(), InvariantFixture::appended(replica, (1, 1), 7));
        }
        scenario.assert_ok(1, InvariantFixture::committed(1, (1, 1)));
        scenario.assert_ok(2, elected(2, 2));
        scenario.assert_ok(
            3,
            InternalBrokerEvent::Wal(WalEvent::Created { owner: InvariantFixture::replica(3) }),
        );
        scenario.assert_violation(3, elected(3, 3), "without entry 1.1");
    }

    #[test]
    fn late_report_of_election_in_older_term_is_allowed() {
        let mut scenario = InvariantFixture::new(check);
        scenario.assert_ok(1, elected(1, 5));
        scenario.assert_ok(1, InvariantFixture::appended(1, (5, 1), 7));
        scenario.assert_ok(1, InvariantFixture::committed(1, (5, 1)));
        scenario.assert_ok(3, elected(3, 4));
    }
}
