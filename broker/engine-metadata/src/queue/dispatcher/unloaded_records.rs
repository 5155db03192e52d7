//! Lets a schedule that exceeds its memory keep reading, so that a later record that is due sooner does not wait.
//!
//! The dispatcher forgets the delayed records that are due last. They stay unacknowledged in the log, and the caller
//! replaces the dispatcher when they are needed.

use super::QueueDispatcher;
use super::delayed_state::{DueTimeIndex, UnloadedRecords};
use super::parked_records::PARKED_DUE_MS;

/// Fewer delayed records do not free enough memory to be worth reading the log again.
const MIN_DELAYED_RECORDS: usize = 256;
/// More than the memory of a delayed record.
const DELAYED_RECORD_BYTES: usize = 16;

impl QueueDispatcher {
    /// Adds a record that has never been delivered and is not due.
    pub(super) fn add_delayed(&mut self, entry: (i64, u64)) {
        self.has_delayed_records = true;
        match &mut self.unloaded {
            Some(unloaded) if entry >= unloaded.first => unloaded.count += 1,
            _ => self.delayed.insert(entry),
        }
    }

    /// Forgets the later half of the delayed records that are not due, if they take most of the memory.
    pub fn unload_latest(&mut self) {
        let count = self.delayed_count().saturating_sub(self.delayed.count_after(PARKED_DUE_MS - 1));
        if !self.has_delayed_records
            || count.saturating_sub(self.backoff.len()) < MIN_DELAYED_RECORDS
            || self.delayed.memory_bytes() < self.job_bytes() / 2
        {
            return;
        }
        let is_undelivered =
            |(due_ms, offset): &(i64, u64)| *due_ms < PARKED_DUE_MS && self.entry(*offset).is_none();
        let undelivered =
            || self.delayed.iter_from((self.ticked_ms.saturating_add(1), 0)).filter(is_undelivered);
        let Some(first) = undelivered().nth(undelivered().count() / 2) else { return };
        let mut kept = DueTimeIndex::default();
        let entries = self.delayed.iter_from((i64::MIN, 0));
        entries.filter(|entry| *entry < first || !is_undelivered(entry)).for_each(|entry| kept.insert(entry));
        let earlier = self.unloaded.unwrap_or(UnloadedRecords { first, count: 0 });
        let count = earlier.count + self.delayed.len() - kept.len();
        (self.delayed, self.unloaded) =
            (kept, Some(UnloadedRecords { first: first.min(earlier.first), count }));
    }

    /// True if the dispatcher has forgotten delayed records.
    #[must_use]
    pub fn has_unloaded_records(&self) -> bool {
        self.unloaded.is_some()
    }

    /// True if the caller must replace the dispatcher, because a forgotten record is the next one that is due, or
    /// because there is ample memory for all of them again.
    #[must_use]
    pub fn needs_reload(&self) -> bool {
        self.unloaded.is_some_and(|UnloadedRecords { first, count }| {
            first.0 <= self.ticked_ms && self.delayed.first().is_none_or(|next| next >= first)
                || self.job_bytes() + count * DELAYED_RECORD_BYTES < self.allowance.state_bytes / 16
        })
    }
}
