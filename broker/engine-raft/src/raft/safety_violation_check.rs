//! Detects Raft safety violations: a leader whose log conflicts with locally committed entries, or two
//! leaders in one term. Either means that a majority has lost data, for example because a broker runs on an
//! old copy of its data directory.
//!
//! **Invariant:** committed entries are never discarded for such a leader, nor mixed with its entries. The
//! broker stops instead (I6, I17).

use raft_store::{LogId, RaftLogSummary, Vote};

/// Returns a description of the safety violation if another replica was elected in the term of `leader`.
pub(crate) fn find_second_leader(local: &RaftLogSummary, leader: &Vote) -> Option<String> {
    let (vote, term) = (local.vote?, leader.leader_id.term);
    let (first, second) = (vote.leader_id.voted_for, leader.leader_id.voted_for);
    // A restart turns a leader's own vote into a candidate's vote (I9), but its entries prove that it won.
    let was_elected = vote.committed || local.last.is_some_and(|last| last.term == term);
    (was_elected && leader.committed && term > 0 && vote.leader_id.term == term && first != second)
        .then(|| format!("replicas {first} and {second} were both elected in term {term}"))
}

/// Returns a description of the safety violation if the entry `id` cannot be in the current leader's log. That
/// log contains the last committed entry, and terms never decrease within a log.
pub(crate) fn find_entry_violation(local: &RaftLogSummary, id: &LogId) -> Option<String> {
    let (committed, term, index) = (local.committed?, id.leader_id.term, id.index);
    let conflicts = (index <= committed.index && term > committed.term)
        || (index >= committed.index && term < committed.term);
    conflicts.then(|| {
        format!(
            "the leader has entry {index} in term {term}, but the local log is committed up to entry {} in term {}",
            committed.index, committed.term
        )
    })
}

#[cfg(test)]
mod tests {
    use raft_store::LogPosition;

    use super::*;

    /// A log that is committed up to its last entry, entry 10 in term 3.
    fn local_log(vote: Vote) -> RaftLogSummary {
        let last = Some(LogPosition { term: 3, index: 10 });
        RaftLogSummary { vote: Some(vote), committed: last, last }
    }

    #[test]
    fn leader_that_overwrites_committed_entries_is_detected() {
        let local = local_log(Vote::new_committed(3, 1));
        let violates =
            |term, index| find_entry_violation(&local, &LogPosition { term, index }.log_id()).is_some();
        assert!(violates(5, 7) && violates(5, 10), "a new entry replaces a committed one");
        assert!(violates(2, 10) && violates(2, 15), "an entry of a deposed leader replaces a committed one");
        assert!(!violates(3, 11) && !violates(5, 11), "the entry follows the committed entries");
        assert!(!violates(2, 6) && !violates(3, 7) && !violates(3, 10), "existing entries are resent");
    }

    #[test]
    fn two_leaders_in_one_term_are_detected() {
        let violates = |local, leader| find_second_leader(&local_log(local), &leader).is_some();
        assert!(violates(Vote::new_committed(4, 1), Vote::new_committed(4, 2)));
        assert!(violates(Vote::new(3, 1), Vote::new_committed(3, 2)), "replica 1 led before it restarted");
        assert!(!violates(Vote::new_committed(4, 1), Vote::new_committed(4, 1)));
        assert!(!violates(Vote::new(4, 1), Vote::new_committed(4, 2)), "replica 1 was a candidate and lost");
        assert!(!violates(Vote::new_committed(4, 1), Vote::new_committed(5, 2)));
    }
}
