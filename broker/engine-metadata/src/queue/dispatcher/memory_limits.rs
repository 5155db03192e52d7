//! Estimates a dispatcher's memory, and keeps it within the part of the broker's budget that it may use.
//!
//! A dispatcher takes only a fraction of the memory that the others have left. So the largest ones stop reading
//! first, and memory remains for the small ones.

use super::QueueDispatcher;
use super::unacked_record::{BlockedRecordAckState, LeaseHolder, RecordDeliveryState, UnackedRecord};
use crate::queue::{MemoryAllowance, PendingDeadLetter};

/// The memory of a record in `pending`, whose nodes are about half full, and in the set of its state.
const PENDING_RECORD_BYTES: usize = 2 * size_of::<UnackedRecord>() + 48;
/// The memory of a lease on a record that has not been read.
const UNREAD_LEASE_BYTES: usize = 48;
/// The dispatcher starts no read while this many records are ready for delivery.
const MAX_READY_RECORDS: usize = 2_000;
/// This many records may be ready, however little memory is left.
const MIN_READY_RECORDS: usize = 32;

impl QueueDispatcher {
    /// Sets how much memory the dispatcher may use. Above that, it stops reading, and evicts error texts.
    pub fn set_allowance(&mut self, allowance: MemoryAllowance) {
        self.allowance = allowance;
        // Texts are otherwise evicted only when one is added, so evict here if the guaranteed memory has more than halved.
        self.texts.shrink_to(allowance.guaranteed_bytes.saturating_mul(2));
    }

    /// The memory of the ready records, and of the cached contents of all records.
    #[must_use]
    pub fn read_ahead_bytes(&self) -> usize {
        self.cached_bytes + self.ready.len() * PENDING_RECORD_BYTES
    }

    /// All memory that is not part of [`Self::read_ahead_bytes`].
    #[must_use]
    pub fn state_bytes(&self) -> usize {
        let final_leases: usize = self.final_leases.iter().map(|leases| leases.memory_bytes()).sum();
        self.job_bytes() + self.texts.memory_bytes() + final_leases
    }

    /// The memory that grows when records are read and not finished.
    pub(super) fn job_bytes(&self) -> usize {
        (self.pending.len() - self.ready.len()) * PENDING_RECORD_BYTES
            + self.dead_letter_bytes
            + self.key_queues.memory_bytes()
            + self.delayed.memory_bytes()
            + self.backoff.memory_bytes()
            + self.backoff_keys.memory_bytes()
            + self.cancelled.memory_bytes()
            + self.overdue.memory_bytes()
            + self.parked.values().map(|offsets| offsets.memory_bytes()).sum::<usize>()
            + self.unread_leases.len() * UNREAD_LEASE_BYTES
            + self.acked_unread.memory_bytes()
    }

    /// True if the unfinished records take more than this many eighths of their limit.
    fn uses_eighths_of_limit(&self, eighths: usize) -> bool {
        let MemoryAllowance { state_bytes, guaranteed_bytes, .. } = self.allowance;
        let limit = |bytes: usize| bytes.max(guaranteed_bytes) / 8 * eighths;
        // Until it has found the inherited leases, the dispatcher reads beyond its read-ahead.
        let ready_bytes = if self.has_unread_leases() { self.ready.len() * PENDING_RECORD_BYTES } else { 0 };
        // Even a healthy keyed queue reads as far as it may, in search of more keys, so it gets less.
        let blocked = self.key_queues.len().saturating_sub(self.ready.len() + self.leased.len());
        self.job_bytes() + ready_bytes >= limit(state_bytes / 5 * 4)
            || blocked * PENDING_RECORD_BYTES >= limit(state_bytes / 4)
    }

    /// True if the dispatcher starts no read, because its unfinished records are near their memory limit.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.uses_eighths_of_limit(7)
    }

    /// The memory that this dispatcher may use for read-ahead.
    fn max_read_ahead_bytes(&self) -> usize {
        self.allowance.read_ahead_bytes / 2
    }

    /// True if so many records are ready that the dispatcher starts no read.
    pub(super) fn is_read_ahead_full(&self) -> bool {
        let is_enough = self.ready.len() >= MAX_READY_RECORDS
            || self.ready.len() >= MIN_READY_RECORDS
                && self.read_ahead_bytes() >= self.max_read_ahead_bytes() / 2;
        is_enough && !self.has_unread_leases()
    }

    /// False if the rest of a read must be discarded. The limits are above those for starting a read, so that a
    /// read adds more than a few records.
    #[must_use]
    pub fn accepts_records(&self) -> bool {
        let can_read_ahead = self.ready.len() < 2 * MIN_READY_RECORDS || self.can_cache(0);
        (can_read_ahead || self.has_unread_leases()) && !self.uses_eighths_of_limit(8)
    }

    /// True if the read-ahead has space for the contents of a record.
    #[must_use]
    pub fn can_cache(&self, bytes: usize) -> bool {
        self.read_ahead_bytes() + bytes <= self.max_read_ahead_bytes()
    }

    /// How many due records become ready together. They alone must not make [`Self::is_read_ahead_full`] true.
    pub(super) fn due_batch_size(&self) -> usize {
        (self.max_read_ahead_bytes() / 4 / PENDING_RECORD_BYTES)
            .clamp(MIN_READY_RECORDS / 2, MAX_READY_RECORDS / 2)
    }

    /// True if another due record can become ready. A full dispatcher needs some to finish before it can shrink, so it
    /// waits only for records that do finish without further ones.
    pub(super) fn can_unpack(&self) -> bool {
        let dead_letters = self.dead_letter_bytes / size_of::<PendingDeadLetter>();
        let finishing = self.ready.len() + self.leased.len() + self.suspect_count() + dead_letters;
        finishing < self.due_batch_size() || !self.is_full()
    }

    /// Total size of the records cached in memory.
    #[must_use]
    pub fn cached_bytes(&self) -> usize {
        self.cached_bytes
    }

    /// Frees all cached records. They are read from the log again when they are delivered.
    pub fn clear_cache(&mut self) {
        if self.cached_bytes == 0 {
            return;
        }
        self.pending.values_mut().for_each(|entry| entry.record = None);
        self.cached_bytes = 0;
    }

    /// True if [`Self::shrink_ready`] would free memory.
    #[must_use]
    pub fn can_shrink_ready(&self, may_rewind: bool) -> bool {
        may_rewind && self.can_rewind() || self.last_promoted().is_some()
    }

    /// Keeps only a few records ready, for a queue without workers. The caller may rewind only if no read is in flight.
    pub fn shrink_ready(&mut self, may_rewind: bool) {
        if may_rewind {
            self.rewind();
        }
        while let Some(offset) = self.last_promoted() {
            self.ready.remove(&offset);
            self.pending.entry(offset).or_default().state = RecordDeliveryState::Delayed(self.ticked_ms);
            self.delayed.insert((self.ticked_ms, offset));
            self.pack(offset);
            self.due_credits = 0;
        }
    }

    /// The last ready record, if it has become ready by being due, and enough others are ready.
    fn last_promoted(&self) -> Option<u64> {
        let last = self.ready.last().filter(|_| self.ready.len() > MIN_READY_RECORDS)?;
        self.pending.get(last).filter(|entry| entry.has_taken_credit && !entry.has_expired).map(|_| *last)
    }

    fn can_rewind(&self) -> bool {
        let is_untouched = |(offset, entry): (&u64, &UnackedRecord)| {
            matches!(entry.state, RecordDeliveryState::Ready | RecordDeliveryState::Blocked(_))
                && (entry.attempts, entry.failures, entry.rejected) == (0, 0, false)
                && entry.last_holder == LeaseHolder::Unknown
                && entry.early_ack == BlockedRecordAckState::NotAcked
                && self.backoff.last().is_none_or(|[last, ..]| last < *offset)
        };
        self.ready.len() > MIN_READY_RECORDS
            && !self.has_delayed_records
            && self.pending.last_key_value().is_some_and(is_untouched)
    }

    /// Forgets the last records that were read and never delivered, so that they are read again.
    fn rewind(&mut self) {
        while self.can_rewind()
            && let Some((&offset, _)) = self.pending.last_key_value()
        {
            self.ready.remove(&offset);
            if let Some(key) = self.remove_pending(offset) {
                self.key_queues.remove_last(key, offset);
            }
            self.done.add(offset + 1, self.next_offset);
            self.next_offset = offset;
        }
    }
}
