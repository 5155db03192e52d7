//! Keeps the records that are not due in packed form, and makes them ready in batches once they are.
//!
//! A delayed record that was never delivered is only an entry in `delayed`. A delivered record in backoff also has a
//! row in `backoff`, and is absent from `pending` and `key_queues`. It is unpacked before any change. Crash suspects
//! and records that block others with their key are not packed.

use std::borrow::Cow;

use super::QueueDispatcher;
use super::delayed_state::{BACKOFF_COLUMNS, DueTimeIndex};
use super::unacked_record::{LeaseHolder, RecordDeliveryState, SuspectWait, UnackedRecord};
use crate::queue::DispatcherInputRecord;
use crate::queue::packed_table::{PackedTable, from_column, to_column};

/// The most records that one call of [`QueueDispatcher::skip_retries`] adds, so that it does not block its thread.
const MAX_SKIPPED_RETRIES: usize = 32_768;
/// A row stores the index of its record's last holder.
const HOLDERS: [LeaseHolder; 4] =
    [LeaseHolder::Unknown, LeaseHolder::Worker, LeaseHolder::Inherited, LeaseHolder::Other];

impl QueueDispatcher {
    /// Packs a record that has just been delayed, if it can be.
    pub(super) fn pack(&mut self, offset: u64) {
        let Some(entry) = self.pending.get(&offset) else { return };
        let RecordDeliveryState::Delayed(due_ms) = entry.state else { return };
        let is_trusted =
            !entry.has_expired && entry.expiries == 0 && entry.suspect_wait == SuspectWait::NotStarted;
        if !is_trusted || entry.attempts == 0 || entry.key.is_some_and(|key| !self.key_queues.is_alone(key)) {
            return;
        }
        let Some(entry) = self.pending.remove(&offset) else { return };
        self.cached_bytes -= entry.record.map_or(0, |_| entry.bytes);
        if let Some(key) = entry.key {
            self.key_queues.deactivate(key, offset, false);
            self.backoff_keys.insert([key, offset]);
        }
        self.backoff.insert([
            offset,
            to_column(due_ms),
            entry.attempts.into(),
            entry.failures.into(),
            to_column(entry.expires_ms),
            entry.bytes as u64,
            entry.error,
            entry.worker.map_or(0, |worker| self.texts.acquire(worker, self.allowance.guaranteed_bytes)),
            HOLDERS.iter().position(|holder| *holder == entry.last_holder).unwrap_or(0) as u64,
            entry.key.is_some().into(),
            entry.key.unwrap_or(0),
        ]);
    }

    /// Decodes a row of `backoff`, and returns it with its offset.
    pub(super) fn decode_backoff(&self, row: [u64; BACKOFF_COLUMNS]) -> (u64, UnackedRecord) {
        let [offset, due, attempts, failures, expires, bytes, error, worker, holder, has_key, key] = row;
        let entry = UnackedRecord {
            state: RecordDeliveryState::Delayed(from_column(due)),
            attempts: u32::try_from(attempts).unwrap_or(u32::MAX),
            failures: u32::try_from(failures).unwrap_or(u32::MAX),
            expires_ms: from_column(expires),
            bytes: usize::try_from(bytes).unwrap_or(usize::MAX),
            error,
            worker: self.texts.get(worker),
            last_holder: HOLDERS[usize::try_from(holder).unwrap_or(0)],
            key: (has_key == 1).then_some(key),
            ..UnackedRecord::default()
        };
        (offset, entry)
    }

    /// Moves a record back to `pending`, if it is packed.
    pub(super) fn unpack(&mut self, offset: u64) {
        let Some(row @ [.., worker, _, _, _]) = self.backoff.remove([offset]) else { return };
        let (_, entry) = self.decode_backoff(row);
        self.texts.release(worker);
        if let Some(key) = entry.key {
            self.backoff_keys.remove([key]);
            self.key_queues.push(key, offset);
        }
        self.pending.insert(offset, entry);
    }

    /// The state of a record that has been read, whether or not it is packed.
    pub(super) fn entry(&self, offset: u64) -> Option<Cow<'_, UnackedRecord>> {
        let packed = || Some(Cow::Owned(self.decode_backoff(self.backoff.get([offset])?).1));
        self.pending.get(&offset).map(Cow::Borrowed).or_else(packed)
    }

    /// Changes the due time of a record in backoff.
    pub(super) fn move_due_time(&mut self, offset: u64, from_ms: i64, to_ms: i64) {
        self.delayed.remove((from_ms, offset));
        self.delayed.insert((to_ms, offset));
        if let Some(entry) = self.pending.get_mut(&offset) {
            entry.state = RecordDeliveryState::Delayed(to_ms);
        } else if let Some(mut row) = self.backoff.get([offset]) {
            row[1] = to_column(to_ms);
            self.backoff.insert(row);
        }
    }

    /// Delivers records by due time and then by offset, instead of by offset alone. Only the next one is then ready.
    pub fn order_by_due_time(&mut self) {
        self.is_ordered_by_due_time = true;
    }

    fn may_promote(&self) -> bool {
        (self.ready.is_empty() || self.due_credits > 0 && !self.is_ordered_by_due_time) && self.can_unpack()
    }

    /// Makes the records ready that were due at the last tick.
    ///
    /// Retries have the lowest offsets, so they would go before all other records. To prevent that, each one takes a
    /// credit. Delivering another record earns one, and all are restored when nothing is ready.
    pub(super) fn promote_due(&mut self, now_ms: i64) {
        if self.ready.is_empty() {
            self.due_credits = self.due_batch_size();
        }
        while let Some((due_ms, offset)) = self.delayed.first()
            && due_ms <= now_ms.min(self.ticked_ms)
            && self.due_credits > 0
            && self.may_promote()
        {
            self.delayed.remove((due_ms, offset));
            self.overdue.remove([offset]);
            if self.cancelled.remove([offset]).is_none() {
                self.due_credits -= 1;
                self.unpack(offset);
                self.pending.entry(offset).or_default().has_taken_credit = true;
                self.make_ready(offset);
            }
        }
    }

    /// When [`Self::promote_due`] has work to do, unless it waits for deliveries or for memory.
    pub(super) fn next_due_ms(&self) -> Option<i64> {
        let (due_ms, _) = self.delayed.first()?;
        (due_ms > self.ticked_ms || self.may_promote()).then_some(due_ms)
    }

    /// Cancels a delayed record that was never delivered. Its due time is unknown, so it leaves `delayed` later.
    pub(super) fn cancel_delayed(&mut self, offset: u64) {
        self.cancelled.insert([offset]);
        self.overdue.remove([offset]);
        if self.cancelled.len() > self.delayed.len() / 8 {
            let mut remaining = DueTimeIndex::default();
            self.delayed_from((i64::MIN, 0)).for_each(|entry| remaining.insert(entry));
            (self.delayed, self.cancelled) = (remaining, PackedTable::default());
        }
    }

    /// Adds the next records below `log_end` without reading them, as long as an earlier dispatcher has delivered them.
    /// The caller must check the expiry of such a record when it loads it. A keyed queue needs the keys, so it skips
    /// nothing.
    pub fn skip_retries(&mut self, log_end: u64) {
        for _ in 0..MAX_SKIPPED_RETRIES {
            let offset = self.done.range_end(self.next_offset).unwrap_or(self.next_offset);
            let is_retry =
                offset < log_end && self.retries.get(offset).is_some_and(|retry| retry.attempts > 0);
            if self.policy.keyed || !is_retry || self.unread_leases.contains_key(&offset) || self.is_full() {
                return;
            }
            let (expires_ms, bytes) = (i64::MAX, DispatcherInputRecord::OVERHEAD_BYTES);
            let unread =
                DispatcherInputRecord { offset, key: None, due_ms: 0, expires_ms, bytes, record: None };
            // At this time nothing is due, so the record is packed.
            self.add_record(unread, i64::MIN);
        }
    }

    /// Delayed records as (due time, offset) in ascending order, starting at `from`.
    pub fn delayed_from(&self, from: (i64, u64)) -> impl Iterator<Item = (i64, u64)> + '_ {
        self.delayed.iter_from(from).filter(|(_, offset)| self.cancelled.get([*offset]).is_none())
    }

    /// Makes all records that await a retry due immediately.
    pub fn retry_now(&mut self, now_ms: i64) {
        for (due_ms, offset) in self.delayed.clone().iter_from((now_ms, 0)) {
            if self.entry(offset).is_some_and(|entry| entry.attempts > 0) {
                self.move_due_time(offset, due_ms, now_ms);
            }
        }
    }

    /// Number of records that are delayed or await a retry, and were not due at the last tick.
    #[must_use]
    pub fn delayed_count(&self) -> usize {
        self.delayed.count_after(self.ticked_ms)
    }
}
