//! A table of transactional IDs that can count the recently used ones without visiting them.

use std::sync::Arc;

use super::transaction_metadata::TransactionMetadata;
use crate::chunked_map::ChunkedMap;

const MINUTE_MS: i64 = 60_000;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct TransactionalIdTable {
    /// A change to an entry's `changed_ms` must go through `insert`.
    pub(super) entries: ChunkedMap<Arc<str>, Arc<TransactionMetadata>>,
    /// The number of entries by the minute of their last change.
    counts_by_minute: ChunkedMap<i64, usize>,
}

impl TransactionalIdTable {
    pub(super) fn insert(&mut self, id: Arc<str>, entry: TransactionMetadata) {
        let minute = entry.changed_ms / MINUTE_MS;
        let previous =
            self.entries.insert(id, Arc::new(entry)).map(|previous| previous.changed_ms / MINUTE_MS);
        if previous != Some(minute) {
            *self.counts_by_minute.get_or_default(&minute) += 1;
            previous.into_iter().for_each(|previous| self.decrement(previous));
        }
    }

    pub(super) fn remove(&mut self, id: &str) -> Option<Arc<TransactionMetadata>> {
        self.entries.remove(id).inspect(|removed| self.decrement(removed.changed_ms / MINUTE_MS))
    }

    /// Returns the number of entries that changed in the minute of `time_ms` or later.
    pub(super) fn count_changed_since(&self, time_ms: i64) -> usize {
        self.counts_by_minute.values_from(&(time_ms / MINUTE_MS)).sum()
    }

    fn decrement(&mut self, minute: i64) {
        let count = self.counts_by_minute.get_or_default(&minute);
        *count -= 1;
        if *count == 0 {
            self.counts_by_minute.remove(&minute);
        }
    }
}
