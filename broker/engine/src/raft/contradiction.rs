//! Detects Raft safety violations: a leader whose log conflicts with locally committed entries, or two
//! leaders in one term. Either means that a majority has lost data, for example because a broker runs on an
//! old copy of its data directory.
//!
//! **Invariant:** committed entries are never discarded for such a leader, nor mixed with its entries. The
//! broker stops instead (I6).

use raft_store::{LogId, Vote};

use super::transport::message::Append;

/// The local replica's committed log ID and vote, against which incoming appends are checked.
#[derive(Debug, Clone, Copy)]
pub(crate) struct KnownState {
    pub(crate) committed: Option<LogId>,
    pub(crate) vote: Vote,
}

impl KnownState {
    /// Returns a description of the safety violation if `append` cannot come from the leader of a healthy
    /// cluster.
    pub(crate) fn contradicted_by(&self, append: &Append) -> Option<String> {
        let (ours, theirs) = (self.vote.leader_id, append.vote.leader_id);
        let both_lead = self.vote.committed && append.vote.committed;
        if both_lead && ours.term == theirs.term && ours.voted_for != theirs.voted_for {
            let (one, other, term) = (ours.voted_for, theirs.voted_for, ours.term);
            return Some(format!("replicas {one} and {other} were both elected in term {term}"));
        }
        let entries = append.entries.iter().map(|entry| &entry.log_id);
        append.prev.iter().chain(entries).find_map(|id| self.contradicted_by_entry(id))
    }

    /// Returns a description of the safety violation if the entry `id` cannot be in a valid leader's log.
    /// Terms never decrease within a log, so no entry at or before a committed entry can have a later term.
    pub(crate) fn contradicted_by_entry(&self, id: &LogId) -> Option<String> {
        let committed = self.committed.as_ref()?;
        let contradicts = id.index <= committed.index && id.leader_id.term > committed.leader_id.term;
        contradicts.then(|| {
            format!(
                "the leader has entry {} in term {}, but the local log is committed up to entry {} in \
                     term {}",
                id.index, id.leader_id.term, committed.index, committed.leader_id.term
            )
        })
    }
}

/// Builds the fatal error message for a safety violation.
pub(crate) fn stop_reason(group: u64, why: &str) -> String {
    format!(
        "raft group {group} conflicts with entries committed on this broker: {why}. A majority of its \
             brokers has lost acknowledged records, possibly because an old copy of a data directory was \
             restored. No data was deleted on this broker. Stop the brokers that run on an old copy, and \
             restart them with empty data directories once this broker and the others are running"
    )
}

#[cfg(test)]
mod tests {
    use openraft::EntryPayload;
    use raft_store::{CommittedLeaderId, Entry};

    use super::*;

    fn at(term: u64, index: u64) -> LogId {
        LogId::new(CommittedLeaderId { term }, index)
    }

    fn append(vote: Vote, prev: Option<LogId>, entries: &[LogId]) -> Append {
        let entries = entries.iter().map(|id| Entry { log_id: *id, payload: EntryPayload::Blank }).collect();
        Append { vote, prev, commit: None, entries }
    }

    #[test]
    fn a_leader_with_other_entries_in_the_place_of_committed_ones_is_found_out() {
        let known = KnownState { committed: Some(at(3, 10)), vote: Vote::new_committed(3, 1) };
        let says = |prev, entries: &[LogId]| {
            known.contradicted_by(&append(Vote::new_committed(5, 2), Some(prev), entries)).is_some()
        };
        assert!(says(at(3, 6), &[at(5, 7)]), "a new entry replaces a committed one");
        assert!(says(at(5, 9), &[]));
        assert!(says(at(5, 10), &[at(5, 11)]));
        assert!(!says(at(3, 10), &[at(5, 11)]), "the append starts after the committed entries");
        assert!(!says(at(2, 6), &[at(3, 7), at(3, 8)]), "existing entries are resent");
        assert!(!says(at(4, 11), &[at(5, 12)]));
    }

    #[test]
    fn a_term_has_one_leader() {
        let known = |vote| KnownState { committed: None, vote };
        let from = |vote| append(vote, None, &[]);
        let leads = |id| Vote::new_committed(4, id);
        assert!(known(leads(1)).contradicted_by(&from(leads(2))).is_some());
        assert!(known(leads(1)).contradicted_by(&from(leads(1))).is_none());
        assert!(
            known(Vote::new(4, 1)).contradicted_by(&from(leads(2))).is_none(),
            "replica 1 was a candidate and lost"
        );
        assert!(known(leads(1)).contradicted_by(&from(Vote::new_committed(5, 2))).is_none());
    }
}
