//! Validates leases, and applies the settlements, renewals and cancellations of records.

use std::sync::Arc;

use wire::lease::LAST_ATTEMPT_FLAG;

use super::unacked_record::{BlockedRecordAckState, LeaseHolder, RecordDeliveryState, UnackedRecord};
use super::{ONE_PER_KEY_FLAG, QueueDispatcher};
use crate::queue::ack_change::RecordRetryState;
use crate::queue::dispatcher_types::{DeadLetterReason, LeaseError};

/// The final leases of this many recently completed records are remembered, unless memory is short.
const MAX_FINAL_LEASES: usize = 4_096;

impl QueueDispatcher {
    /// Checks that this lease still holds for the record.
    ///
    /// A lease from an earlier dispatcher stays valid until this one sees it end or leases the record, unless the
    /// queue has had a seek, the record is blocked, or the lease covers several records of one key. No
    /// dispatcher can know whether another one redelivered the first of those records, in which case the
    /// others must be processed again after it.
    ///
    /// # Errors
    /// A [`LeaseError`] that says why the lease does not hold.
    pub fn check_lease(&self, offset: u64, lease: u64) -> Result<(), LeaseError> {
        let (sequence, is_one_per_key) =
            (lease & !(ONE_PER_KEY_FLAG | LAST_ATTEMPT_FLAG), lease & ONE_PER_KEY_FLAG != 0);
        let is_inherited = sequence <= self.inherited_lease;
        let survives_failover = is_inherited && !self.had_seek && (is_one_per_key || !self.policy.keyed);
        if offset >= self.next_offset {
            return match self.done.contains(offset) || self.acked_unread.contains(offset) {
                true => Err(LeaseError::AlreadyAcked),
                false if survives_failover => Ok(()),
                false if is_inherited => Err(LeaseError::Expired),
                false => Err(LeaseError::Unknown),
            };
        }
        let entry = self.entry(offset).filter(|entry| {
            entry.state != RecordDeliveryState::Completing
                && entry.early_ack == BlockedRecordAckState::NotAcked
        });
        let Some(entry) = entry else {
            return Err(match self.final_leases.iter().find_map(|leases| leases.get([offset])) {
                Some([_, final_lease]) if final_lease != lease => LeaseError::Expired,
                _ => LeaseError::AlreadyAcked,
            });
        };
        match entry.state {
            RecordDeliveryState::Leased { lease: held, .. } if held == lease => Ok(()),
            RecordDeliveryState::Ready | RecordDeliveryState::Delayed(_)
                if survives_failover && entry.last_holder == LeaseHolder::Unknown =>
            {
                Ok(())
            }
            RecordDeliveryState::Blocked(_) if entry.revoked_lease == lease => Err(LeaseError::Revoked),
            _ if sequence > self.last_lease => Err(LeaseError::Unknown),
            _ => Err(LeaseError::Expired),
        }
    }

    /// True if this dispatcher has issued or taken over this lease on the record, and the lease still holds.
    #[must_use]
    pub fn is_leased(&self, offset: u64, lease: u64) -> bool {
        let state = self.pending.get(&offset).map(|entry| entry.state);
        matches!(state, Some(RecordDeliveryState::Leased { lease: held, .. }) if held == lease)
    }

    /// Acknowledges a record whose lease the caller has checked. The record is not deliverable while the
    /// acknowledgement is being committed.
    pub fn acknowledge(&mut self, offset: u64, lease: u64) {
        self.remember_final_lease(offset, lease);
        self.mark_acked(offset);
    }

    pub(super) fn remember_final_lease(&mut self, offset: u64, lease: u64) {
        let [newer, older] = &mut self.final_leases;
        newer.insert([offset, lease]);
        if newer.len() >= MAX_FINAL_LEASES || newer.memory_bytes() > self.allowance.guaranteed_bytes / 4 {
            *older = std::mem::take(newer);
        }
    }

    fn mark_acked(&mut self, offset: u64) {
        if offset >= self.next_offset {
            self.acked_unread.add(offset, offset + 1);
            return;
        }
        self.unpack(offset);
        self.remove_from_index(offset);
        if let Some(entry) = self.pending.get_mut(&offset) {
            match entry.state {
                // The record completes when it reaches the head of its key queue.
                RecordDeliveryState::Blocked(_) => entry.early_ack = BlockedRecordAckState::Received,
                _ => entry.state = RecordDeliveryState::Completing,
            }
        }
    }

    /// Number of failed deliveries of the record that this dispatcher knows of.
    #[must_use]
    pub fn failures(&self, offset: u64) -> u32 {
        self.entry(offset).map_or(0, |entry| entry.failures)
    }

    /// True if the record is still delayed and has no failed delivery. `None` until the dispatcher has read
    /// it.
    #[must_use]
    pub fn is_cancellable(&self, offset: u64) -> Option<bool> {
        if offset >= self.next_offset {
            return None;
        }
        let is_cancellable = |entry: &UnackedRecord| {
            matches!(entry.state, RecordDeliveryState::Delayed(_)) && entry.failures == 0
        };
        Some(self.overdue.get([offset]).is_none() && self.entry(offset).as_deref().is_none_or(is_cancellable))
    }

    /// Acknowledges a record without a lease, even if a worker holds it or it has never been delivered.
    pub fn cancel(&mut self, offset: u64) {
        if offset < self.next_offset && self.entry(offset).is_none() {
            self.cancel_delayed(offset);
        } else {
            self.mark_acked(offset);
        }
    }

    /// Like [`QueueDispatcher::cancel`], for the offsets in `first..end` that have not been read yet.
    pub fn cancel_unread(&mut self, (first, end): (u64, u64)) {
        self.acked_unread.add(first.max(self.next_offset), end);
    }

    /// Like [`QueueDispatcher::on_ack_committed`], for `first..end`. Offsets without a pending record cost nothing.
    pub fn on_range_committed(&mut self, (mut first, end): (u64, u64), now_ms: i64) {
        self.done.add(first.max(self.next_offset), end);
        self.retries.remove_range(first, end);
        while first < end
            && let Some((&offset, _)) = self.pending.range(first..end).next()
        {
            self.on_ack_committed(offset, now_ms);
            first = offset + 1;
        }
    }

    /// Removes a record whose acknowledgement is committed, and unblocks the next record with the same key.
    pub fn on_ack_committed(&mut self, offset: u64, now_ms: i64) {
        if offset >= self.next_offset {
            self.done.add(offset, offset + 1);
            return;
        }
        let Some(entry) = self.pending.get_mut(&offset) else { return };
        if let RecordDeliveryState::Blocked(_) = entry.state {
            // Keep the record in its key queue, because later records must still wait for the earlier ones.
            entry.early_ack = BlockedRecordAckState::Committed;
            return;
        }
        if let Some(key) = self.remove_pending(offset)
            && self.key_queues.deactivate(key, offset, false)
        {
            self.advance_key(key, now_ms);
        }
    }

    /// Records a failed delivery and schedules a retry at `due_ms`. Returns the retry state to write to the
    /// ack state.
    pub fn nack(
        &mut self,
        offset: u64,
        due_ms: i64,
        error: Option<Arc<str>>,
        now_ms: i64,
    ) -> RecordRetryState {
        self.unpack(offset);
        self.set_error(offset, error);
        if let Some(entry) = self.pending.get_mut(&offset) {
            entry.clear_suspicion();
        }
        self.remove_from_index(offset);
        self.record_failure(offset, due_ms, now_ms)
    }

    /// Releases a leased record for redelivery at `due_ms` without counting a failure. Returns the retry
    /// state to write to the ack state.
    pub fn release(&mut self, offset: u64, due_ms: i64, now_ms: i64) -> RecordRetryState {
        self.unpack(offset);
        if due_ms > now_ms {
            self.clear_if_isolated(offset);
        }
        self.remove_from_index(offset);
        self.requeue(offset, due_ms, now_ms)
    }

    /// Requeues a leased record that never reached its worker. The delivery does not count as an attempt.
    pub fn undo_delivery(&mut self, offset: u64, lease: u64, now_ms: i64) {
        let Some(entry) = self.pending.get_mut(&offset) else { return };
        if let RecordDeliveryState::Leased { lease: held, until_ms } = entry.state
            && held == lease
        {
            entry.attempts = entry.attempts.saturating_sub(1);
            self.leased.remove(&(until_ms, offset));
            self.requeue(offset, now_ms, now_ms);
        }
    }

    /// Dead-letters a leased record of an unordered queue that turned out to be expired when it was loaded.
    pub fn expire_delivery(&mut self, offset: u64, lease: u64) {
        if self.is_leased(offset, lease) {
            self.pending.entry(offset).and_modify(|entry| entry.attempts = entry.attempts.saturating_sub(1));
            self.dead_letter(offset, DeadLetterReason::Expired, None);
        }
    }

    /// Extends a lease that the caller has checked until `until_ms`.
    pub fn extend(&mut self, offset: u64, lease: u64, until_ms: i64, now_ms: i64) {
        self.record_renewal(offset, now_ms);
        match self.pending.get_mut(&offset).map(|entry| &mut entry.state) {
            Some(RecordDeliveryState::Leased { until_ms: current, .. }) => {
                self.leased.remove(&(std::mem::replace(current, until_ms), offset));
                self.leased.insert((until_ms, offset));
            }
            _ => self.adopt_lease(offset, lease, until_ms, now_ms),
        }
    }

    /// Marks a record as permanently rejected by its worker. Returns the retry state to write to the ack
    /// state.
    pub fn reject(&mut self, offset: u64, error: Option<Arc<str>>) -> RecordRetryState {
        self.unpack(offset);
        let entry = self.pending.entry(offset).or_default();
        entry.rejected = true;
        let retry = RecordRetryState {
            attempts: entry.attempts,
            failures: entry.failures,
            due_ms: 0,
            rejected: true,
        };
        if let RecordDeliveryState::Blocked(_) = entry.state {
            // The record is dead-lettered when it reaches the head of its key queue.
            self.set_error(offset, error);
        } else {
            self.dead_letter(offset, DeadLetterReason::Rejected, error);
        }
        retry
    }
}
