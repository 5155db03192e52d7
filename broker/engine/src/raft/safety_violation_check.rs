//! Detects Raft safety violations: a leader whose log conflicts with locally committed entries, or two
//! leaders in one term. Either means that a majority has lost data, for example because a broker runs on an
//! old copy of its data directory.
//!
//! **Invariant:** committed entries are never discarded for such a leader, nor mixed with its entries. The
//! broker stops instead (I6).

use raft_store::{LogId, Vote};

use super::transport::raft_message_codec::AppendRequestBody;

/// The local replica's committed log ID and vote, against which incoming appends are checked.
#[derive(Debug, Clone, Copy)]
pub(crate) struct CommittedLogIdAndVote {
    pub(crate) committed: Option<LogId>,
    pub(crate) vote: Vote,
}

impl CommittedLogIdAndVote {
    /// Returns a description of the safety violation if `append` cannot come from the leader of a healthy
    /// cluster.
    pub(crate) fn find_violation(&self, append: &AppendRequestBody) -> Option<String> {
        let (local, remote) = (self.vote.leader_id, append.vote.leader_id);
        let both_elected = self.vote.committed && append.vote.committed;
        if both_elected && local.term == remote.term && local.voted_for != remote.voted_for {
            let (first, second, term) = (local.voted_for, remote.voted_for, local.term);
            return Some(format!("replicas {first} and {second} were both elected in term {term}"));
        }
        let entries = append.entries.iter().map(|entry| &entry.log_id);
        append.prev_log_id.iter().chain(entries).find_map(|id| self.find_entry_violation(id))
    }

    /// Returns a description of the safety violation if the entry `id` cannot be in a valid leader's log.
    /// Terms never decrease within a log, so no entry at or before a committed entry can have a later term.
    pub(crate) fn find_entry_violation(&self, id: &LogId) -> Option<String> {
        let committed = self.committed.as_ref()?;
        let conflicts = id.index <= committed.index && id.leader_id.term > committed.leader_id.term;
        conflicts.then(|| {
            format!(
                "the leader has entry {} in term {}, but the local log is committed up to entry {} in \
                     term {}",
                id.index, id.leader_id.term, committed.index, committed.leader_id.term
            )
        })
    }
}

/// Builds the fatal error message for a safety violation.
pub(crate) fn violation_message(group: u64, reason: &str) -> String {
    format!(
        "raft group {group} conflicts with entries committed on this broker: {reason}. A majority of the \
         group's brokers has lost acknowledged records, possibly because an old copy of a data directory \
         was restored. No data was deleted on this broker. Stop the brokers that run on an old copy. Once \
         this broker and the remaining brokers are running, restart the stopped brokers with empty data \
         directories"
    )
}

#[cfg(test)]
mod tests {
    use openraft::EntryPayload;
    use raft_store::{CommittedLeaderId, Entry};

    use super::*;

    fn log_id(term: u64, index: u64) -> LogId {
        LogId::new(CommittedLeaderId { term }, index)
    }

    fn append(vote: Vote, prev: Option<LogId>, entries: &[LogId]) -> AppendRequestBody {
        let entries = entries.iter().map(|id| Entry { log_id: *id, payload: EntryPayload::Blank }).collect();
        AppendRequestBody { vote, prev_log_id: prev, leader_commit: None, entries }
    }

    #[test]
    fn leader_that_overwrites_committed_entries_is_detected() {
        let state = CommittedLogIdAndVote { committed: Some(log_id(3, 10)), vote: Vote::new_committed(3, 1) };
        let violates = |prev, entries: &[LogId]| {
            state.find_violation(&append(Vote::new_committed(5, 2), Some(prev), entries)).is_some()
        };
        assert!(violates(log_id(3, 6), &[log_id(5, 7)]), "a new entry replaces a committed one");
        assert!(violates(log_id(5, 9), &[]));
        assert!(violates(log_id(5, 10), &[log_id(5, 11)]));
        assert!(!violates(log_id(3, 10), &[log_id(5, 11)]), "the append starts after the committed entries");
        assert!(!violates(log_id(2, 6), &[log_id(3, 7), log_id(3, 8)]), "existing entries are resent");
        assert!(!violates(log_id(4, 11), &[log_id(5, 12)]));
    }

    #[test]
    fn two_leaders_in_one_term_are_detected() {
        let state = |vote| CommittedLogIdAndVote { committed: None, vote };
        let append_from = |vote| append(vote, None, &[]);
        let leader_vote = |id| Vote::new_committed(4, id);
        assert!(state(leader_vote(1)).find_violation(&append_from(leader_vote(2))).is_some());
        assert!(state(leader_vote(1)).find_violation(&append_from(leader_vote(1))).is_none());
        assert!(
            state(Vote::new(4, 1)).find_violation(&append_from(leader_vote(2))).is_none(),
            "replica 1 was a candidate and lost"
        );
        assert!(state(leader_vote(1)).find_violation(&append_from(Vote::new_committed(5, 2))).is_none());
    }
}
