//! The terms of the applied metadata entries. A snapshot carries them, so that a broker can check that the
//! snapshot includes the entries that the broker has committed (I17).

use std::collections::BTreeMap;

use raft_store::LogPosition;
use serde::{Deserialize, Serialize};

/// Number of terms that are kept. A broker that has missed more elections cannot check a snapshot.
const MAX_TERMS: usize = 4_096;

/// The most recent terms, by the index of their first recorded entry.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TermHistory(BTreeMap<u64, u64>);

impl TermHistory {
    /// Records the next applied entry.
    pub(crate) fn record(&mut self, entry: LogPosition) {
        if self.term_at(entry.index) != Some(entry.term) {
            self.0.insert(entry.index, entry.term);
        }
        if self.0.len() > MAX_TERMS {
            self.0.pop_first();
        }
    }

    /// Returns the term of an applied entry, or `None` if the entry is older than the history.
    pub(crate) fn term_at(&self, index: u64) -> Option<u64> {
        self.0.range(..=index).next_back().map(|(_, term)| *term)
    }
}
