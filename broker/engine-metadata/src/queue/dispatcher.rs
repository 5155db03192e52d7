//! The queue dispatcher: the partition leader's in-memory delivery state for one queue.
//!
//! ```text
//!            ┌──────────────── nack ───────────────┐
//!            ▼                                     │
//! log ─► blocked ─► ready ─► leased ─► completing ─► acknowledged in the ack state
//!  (its key is busy)  ▲                   ▲
//!             delayed ┘                   └─ dead-lettered: the dead letter is being written
//! ```
//!
//! All times are cluster time, in Unix milliseconds.

mod clock_correction;
mod crash_suspects;
mod delayed_records;
mod delayed_state;
mod delivery_limits;
mod inherited_leases;
mod job_listing;
mod last_attempt;
mod memory_limits;
mod parked_records;
mod settlement;
mod shared_texts;
mod suspect_state;
mod unacked_record;
mod unloaded_records;

use crate::group::skips_to_initial_offset;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use mutant::Mutant;
use wire::ids::Offset;
use wire::ids::TopicId;

use self::delayed_state::{BACKOFF_COLUMNS, DueTimeIndex, UnloadedRecords};
use self::shared_texts::SharedTexts;
use self::suspect_state::CrashSuspects;
use self::unacked_record::{BlockedRecordAckState, LeaseHolder, RecordDeliveryState, UnackedRecord};
use super::ack_change::{RecordRetryState, TransferredLease};
use super::ack_state::AckState;
use super::dispatcher_types::{
    DeadLetterReason, DeliveryPolicy, DispatchedRecord, DispatcherInputRecord, LeaseRequestOptions,
    MemoryAllowance, PendingDeadLetter,
};
use super::key_order::RecordQueuesByKey;
use super::offset_ranges::OffsetRanges;
use super::packed_table::PackedTable;
use super::retry_states::RetryStates;
use crate::offset_gaps::OffsetGaps;

/// Flag bit in the lease number of a keyed queue, set if the lease covers at most one record per key. It is
/// part of the number because a later dispatcher knows nothing else about the lease. Older brokers never set
/// it.
const ONE_PER_KEY_FLAG: u64 = 1 << 31;
/// The error of a delivery whose lease expired.
const LEASE_EXPIRED: &str = "the lease expired: the worker crashed, was killed, lost its connection, or did not renew the lease in time";

/// Tracks the unacknowledged records of one queue in one partition and leases them to workers.
#[derive(Debug)]
pub struct QueueDispatcher {
    policy: DeliveryPolicy,
    /// Lease numbers up to and including this one were issued by earlier dispatchers.
    inherited_lease: u64,
    /// True if the queue has ever had a seek. A lease from an earlier dispatcher may then predate the seek.
    had_seek: bool,
    last_lease: u64,
    /// The first offset that has not been read from the log.
    next_offset: u64,
    /// Acknowledged offsets at or above `next_offset`.
    done: OffsetRanges,
    /// Retry state of records at or above `next_offset` that earlier dispatchers delivered.
    retries: RetryStates,
    /// Leases of earlier dispatchers on records at or above `next_offset`.
    unread_leases: BTreeMap<u64, TransferredLease>,
    /// Unacknowledged records below `next_offset`. Most of those that are not due are packed instead.
    pending: BTreeMap<u64, UnackedRecord>,
    ready: BTreeSet<u64>,
    suspects: CrashSuspects,
    /// The records that wait for their due time, or that are due and wait for a credit.
    delayed: DueTimeIndex,
    /// True once `delayed` has had a record that is neither in `pending` nor in `backoff`.
    has_delayed_records: bool,
    is_ordered_by_due_time: bool,
    unloaded: Option<UnloadedRecords>,
    /// The packed records, by offset.
    backoff: PackedTable<BACKOFF_COLUMNS, 1>,
    /// The offsets of the packed records of a keyed queue, by key.
    backoff_keys: PackedTable<2, 1>,
    /// How many more due records may become ready.
    due_credits: usize,
    ticked_ms: i64,
    texts: SharedTexts,
    allowance: MemoryAllowance,
    /// Offsets in `delayed` that are parked until their target topic is writable or purged, by topic.
    parked: BTreeMap<TopicId, PackedTable<1, 1>>,
    leased: BTreeSet<(i64, u64)>,
    max_leased: usize,
    key_queues: RecordQueuesByKey,
    dead_letters: Vec<PendingDeadLetter>,
    /// The sum of [`UnackedRecord::dead_letter_bytes`].
    dead_letter_bytes: usize,
    /// Number of records that were removed from the log before they were acknowledged.
    lost: u64,
    lost_ms: i64,
    /// Offsets at or above `next_offset` that workers acknowledged with a lease from an earlier dispatcher.
    acked_unread: OffsetRanges,
    /// The final lease of each recently completed record, so that only its holder can repeat the
    /// acknowledgement. When the first table is full, it replaces the second.
    final_leases: [PackedTable<2, 1>; 2],
    /// Delayed records that were cancelled before their first delivery.
    cancelled: PackedTable<1, 1>,
    /// The records in `delayed` that were due when they were read, and that an earlier leader may have delivered.
    overdue: PackedTable<1, 1>,
    /// Total size of the records cached in memory.
    cached_bytes: usize,
}

impl QueueDispatcher {
    /// Creates a dispatcher from an ack state that includes everything that earlier dispatchers confirmed.
    /// `last_lease` must be at least as high as every lease they issued; its upper 32 bits hold the leader
    /// epoch.
    #[must_use]
    pub fn new(ack_state: &AckState, policy: DeliveryPolicy, last_lease: u64) -> Self {
        Self {
            policy,
            inherited_lease: last_lease,
            had_seek: ack_state.seeks > 0,
            last_lease,
            next_offset: ack_state.floor,
            done: ack_state.done.clone(),
            retries: ack_state.retries.clone(),
            unread_leases: ack_state
                .leases
                .iter()
                .copied()
                .filter(|(offset, _)| !ack_state.is_acked(*offset))
                .collect(),
            pending: BTreeMap::new(),
            ready: BTreeSet::new(),
            suspects: CrashSuspects::default(),
            delayed: DueTimeIndex::default(),
            has_delayed_records: false,
            is_ordered_by_due_time: false,
            unloaded: None,
            backoff: PackedTable::default(),
            backoff_keys: PackedTable::default(),
            due_credits: 0,
            ticked_ms: i64::MIN,
            texts: SharedTexts::default(),
            allowance: MemoryAllowance::UNLIMITED,
            parked: BTreeMap::new(),
            leased: BTreeSet::new(),
            max_leased: usize::MAX,
            key_queues: RecordQueuesByKey::default(),
            dead_letters: Vec::new(),
            dead_letter_bytes: 0,
            lost: 0,
            lost_ms: 0,
            acked_unread: OffsetRanges::default(),
            final_leases: Default::default(),
            cancelled: PackedTable::default(),
            overdue: PackedTable::default(),
            cached_bytes: 0,
        }
    }

    /// Changes the number of failed deliveries after which a record is dead-lettered.
    pub fn set_max_attempts(&mut self, max_attempts: u32) {
        self.policy.max_attempts = max_attempts;
    }

    /// The offset to read from next, or `None` while enough records are buffered.
    #[must_use]
    pub fn next_read_offset(&self) -> Option<u64> {
        let has_enough = self.is_read_ahead_full() || self.is_full();
        (!has_enough).then(|| self.done.range_end(self.next_offset).unwrap_or(self.next_offset))
    }

    /// The first offset that has not been read from the log.
    #[must_use]
    pub fn next_offset(&self) -> u64 {
        self.next_offset
    }

    /// True if the record has not been read yet and is not acknowledged.
    #[must_use]
    pub fn needs_record(&self, offset: u64) -> bool {
        offset >= self.next_offset && !self.done.contains(offset)
    }

    /// True if [`Self::needs_record`] holds for an offset below `end`.
    #[must_use]
    pub fn needs_record_before(&self, end: u64) -> bool {
        !self.done.covers((self.next_offset, end))
    }

    /// Number of records below `end` that have been neither read nor delivered.
    #[must_use]
    pub fn untried_count(&self, end: u64, gaps: &OffsetGaps) -> u64 {
        self.done.count_missing((self.next_offset, end), gaps).saturating_sub(self.retries.len() as u64)
    }

    /// Marks all offsets below `next_offset` as read.
    pub fn advance_to(&mut self, next_offset: u64) {
        self.next_offset = self.next_offset.max(next_offset);
        self.done.remove_below(self.next_offset);
        self.retries.remove_range(0, self.next_offset);
        self.unread_leases = self.unread_leases.split_off(&self.next_offset);
        self.acked_unread.remove_below(self.next_offset);
    }

    /// Offsets from [`QueueDispatcher::next_offset`] up to `end` that an earlier dispatcher chose to dead-letter
    /// but did not acknowledge.
    #[must_use]
    pub fn pending_dead_letters(&self, end: u64) -> Vec<u64> {
        let max_attempts = self.policy.max_attempts;
        let is_dead =
            |retry: &RecordRetryState| retry.rejected || (max_attempts > 0 && retry.failures >= max_attempts);
        let retries = self.retries.iter().take_while(|(offset, _)| *offset < end);
        retries.filter(|(_, retry)| is_dead(retry)).map(|(offset, _)| offset).collect()
    }

    /// Adds a record read from the log. Records must be added in offset order.
    pub fn add_record(&mut self, incoming: DispatcherInputRecord, now_ms: i64) {
        let DispatcherInputRecord { offset, key, due_ms, expires_ms, bytes, record } = incoming;
        if !self.needs_record(offset) {
            return;
        }
        let retry = self.retries.get(offset).unwrap_or_default();
        let is_acked = self.acked_unread.contains(offset);
        let held = self.unread_leases.remove(&offset).filter(|_| !is_acked && !retry.rejected);
        self.advance_to(offset + 1);
        let due_ms = due_ms.max(retry.due_ms);
        let key = key.filter(|_| self.policy.keyed && !mutant::is_active(Mutant::KeyOrderIgnored));
        let is_undelivered = retry.attempts == 0 && held.is_none();
        let must_wait = due_ms > now_ms || self.is_ordered_by_due_time;
        if must_wait && is_undelivered && key.is_none() && expires_ms == i64::MAX && !is_acked {
            if due_ms <= now_ms {
                self.overdue.insert([offset]);
            }
            return self.add_delayed((due_ms, offset));
        }
        self.cached_bytes += record.as_ref().map_or(0, |_| bytes);
        let early_ack =
            if is_acked { BlockedRecordAckState::Received } else { BlockedRecordAckState::NotAcked };
        let RecordRetryState { attempts, failures, rejected, .. } = retry;
        let entry = UnackedRecord {
            attempts,
            failures,
            rejected,
            key,
            expires_ms,
            bytes,
            record,
            early_ack,
            ..UnackedRecord::default()
        };
        self.pending.insert(offset, UnackedRecord { state: RecordDeliveryState::Blocked(due_ms), ..entry });
        if let Some([_, packed]) = key.and_then(|key| self.backoff_keys.get([key])) {
            self.unpack(packed);
        }
        let is_first = key.is_none_or(|key| self.key_queues.push(key, offset));
        if !held.is_some_and(|held| self.restore_lease(offset, key, held, now_ms)) && is_first {
            self.unblock(offset, due_ms, now_ms);
        }
    }

    /// Drops all records below `log_start`, the new log start offset, and counts the unacknowledged ones as
    /// lost.
    pub fn truncate_before(&mut self, log_start: u64, gaps: &OffsetGaps, now_ms: i64) {
        let lost_before = self.lost;
        if log_start > self.next_offset {
            if !skips_to_initial_offset(Offset(self.next_offset), Offset(log_start)) {
                self.lost += self.done.count_missing((self.next_offset, log_start), gaps);
            }
            self.advance_to(log_start);
        }
        while let Some([offset, ..]) = self.backoff.first().filter(|[offset, ..]| *offset < log_start) {
            self.unpack(offset);
            self.remove_from_index(offset);
            self.on_ack_committed(offset, now_ms);
            self.lost += 1;
        }
        let is_lost = |entry: &UnackedRecord| {
            entry.state != RecordDeliveryState::Completing
                && entry.early_ack == BlockedRecordAckState::NotAcked
        };
        self.lost += self.pending.range(..log_start).filter(|(_, entry)| is_lost(entry)).count() as u64;
        if self.lost > lost_before {
            self.lost_ms = now_ms;
        }
        let removed: Vec<u64> = self.pending.range(..log_start).map(|(offset, _)| *offset).collect();
        for offset in removed {
            self.unpack(offset);
            self.remove_from_index(offset);
            self.on_ack_committed(offset, now_ms);
        }
        self.dead_letters.retain(|dead| dead.offset >= log_start);
    }

    /// Schedules a record that no earlier record with the same key blocks. Returns false if its
    /// acknowledgement is already committed.
    fn unblock(&mut self, offset: u64, due_ms: i64, now_ms: i64) -> bool {
        let Some(entry) = self.pending.get_mut(&offset) else { return false };
        match entry.early_ack {
            BlockedRecordAckState::NotAcked => self.schedule(offset, due_ms, now_ms),
            BlockedRecordAckState::Received => entry.state = RecordDeliveryState::Completing,
            BlockedRecordAckState::Committed => {
                self.remove_pending(offset);
                return false;
            }
        }
        true
    }

    fn remove_pending(&mut self, offset: u64) -> Option<u64> {
        let entry = self.pending.remove(&offset)?;
        self.cached_bytes -= entry.record.map_or(0, |_| entry.bytes);
        self.dead_letter_bytes -= entry.dead_letter_bytes;
        self.texts.release(entry.error);
        entry.key
    }

    /// Makes due records ready and expires leases. Returns the retry state of the expired records, to be
    /// written to the ack state.
    pub fn tick(&mut self, now_ms: i64) -> Vec<(u64, RecordRetryState)> {
        self.ticked_ms = now_ms;
        self.promote_due(now_ms);
        if mutant::is_active(Mutant::LeasesNeverEnd) {
            return Vec::new();
        }
        let unexpired = self.leased.split_off(&(now_ms.saturating_add(1), 0));
        let (expired, mut retries, mut error) =
            (std::mem::replace(&mut self.leased, unexpired), Vec::new(), None);
        for (_, offset) in expired {
            if self.grant_grace(offset, now_ms) {
                continue;
            }
            let Some(entry) = self.pending.get(&offset) else { continue };
            // An earlier record with the same key also expired, which revoked this lease.
            let RecordDeliveryState::Leased { lease, until_ms } = entry.state else { continue };
            // Only the first record of a key counts as failed: the worker cannot have started on those after
            // it.
            let is_first = self.key_queues.active(entry.key).next().is_none_or(|first| first == offset);
            let retry = if is_first {
                self.set_error(
                    offset,
                    Some(error.get_or_insert_with(|| Arc::<str>::from(LEASE_EXPIRED)).clone()),
                );
                self.expire_lease(offset, lease, until_ms, now_ms)
            } else {
                self.requeue(offset, now_ms, now_ms)
            };
            retries.push((offset, retry));
        }
        self.prune_isolated();
        self.admit_paced(now_ms);
        retries
    }

    /// The most recently issued lease number.
    #[must_use]
    pub fn last_lease(&self) -> u64 {
        self.last_lease
    }

    /// The next time at which [`QueueDispatcher::tick`] has work to do.
    #[must_use]
    pub fn next_event_ms(&self) -> Option<i64> {
        let expiry_ms = self.leased.first().map(|(until_ms, _)| *until_ms);
        [self.next_due_ms(), expiry_ms, self.next_paced_ms()].into_iter().flatten().min()
    }

    /// True if at least one record is ready for delivery, and the limit on leased records is not reached.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        !self.ready.is_empty() && self.lease_capacity() > 0
    }

    /// Leases the next ready records to a worker.
    pub fn lease_records(&mut self, request: LeaseRequestOptions, now_ms: i64) -> Vec<DispatchedRecord> {
        let LeaseRequestOptions { max_records, max_bytes, lease_ms, in_order, is_for_worker } = request;
        let (max_records, max_credits) = (max_records.min(self.lease_capacity()), self.due_batch_size());
        let (mut chosen, mut total_bytes, mut follower, mut has_followers) = (Vec::new(), 0, None, false);
        while chosen.len() < max_records && total_bytes < max_bytes {
            if self.is_ordered_by_due_time {
                self.promote_due(now_ms);
            }
            let Some(offset) = follower.take().or_else(|| self.ready.pop_first()) else { break };
            let entry = self.pending.entry(offset).or_default();
            assert!(
                matches!(entry.state, RecordDeliveryState::Ready | RecordDeliveryState::Blocked(_)),
                "a record selected for delivery must be ready or next in its key queue"
            );
            if !std::mem::take(&mut entry.has_taken_credit) {
                self.due_credits = max_credits.min(self.due_credits + 1);
            }
            if entry.expires_ms <= now_ms {
                self.dead_letter(offset, DeadLetterReason::Expired, None);
                continue;
            }
            total_bytes += entry.bytes;
            chosen.push(offset);
            if in_order && chosen.len() < max_records && total_bytes < max_bytes {
                follower = self.admit_follower(offset, now_ms);
                has_followers |= follower.is_some();
            }
        }
        let (lease, until_ms) = (self.next_lease(has_followers), now_ms.saturating_add(i64::from(lease_ms)));
        if is_for_worker {
            self.start_pacing_interval(&chosen, now_ms);
        }
        let lease_one = |offset| match is_for_worker {
            true => self.lease_record(
                offset,
                lease | self.last_attempt_flag(offset),
                now_ms..until_ms,
                LeaseHolder::Worker,
            ),
            false => self.lease_record(offset, lease, now_ms..until_ms, LeaseHolder::Other),
        };
        let leased = chosen.into_iter().map(lease_one).collect();
        self.promote_due(now_ms);
        leased
    }

    fn next_lease(&mut self, has_followers: bool) -> u64 {
        self.last_lease += 1;
        // Skip the numbers that have the flag bit set.
        self.last_lease += self.last_lease & ONE_PER_KEY_FLAG;
        self.last_lease | if self.policy.keyed && !has_followers { ONE_PER_KEY_FLAG } else { 0 }
    }

    fn lease_record(
        &mut self,
        offset: u64,
        lease: u64,
        Range { start: now_ms, end: until_ms }: Range<i64>,
        holder: LeaseHolder,
    ) -> DispatchedRecord {
        let entry = self.pending.entry(offset).or_default();
        (entry.last_holder, entry.worker, entry.leased_ms) = (holder, None, now_ms);
        entry.attempts = entry.attempts.saturating_add(1);
        entry.state = RecordDeliveryState::Leased { lease, until_ms };
        let (attempt, failures, bytes) = (entry.attempts, entry.failures, entry.bytes);
        let record = entry.record.take();
        self.cached_bytes -= record.as_ref().map_or(0, |_| bytes);
        self.leased.insert((until_ms, offset));
        DispatchedRecord { offset, attempt, failures, lease, until_ms, bytes, record }
    }

    /// Admits the next record with the same key as `offset` if it can be delivered in the same lease. A
    /// record that has failed before is delivered alone, so that a poison record cannot affect others.
    fn admit_follower(&mut self, offset: u64, now_ms: i64) -> Option<u64> {
        let previous = self.pending.get(&offset).filter(|entry| entry.failures == 0 && !entry.has_expired)?;
        let key = previous.key?;
        let next_offset = self.key_queues.first_blocked(key)?;
        let entry = self.pending.get(&next_offset)?;
        let is_due = matches!(entry.state, RecordDeliveryState::Blocked(due_ms) if due_ms <= now_ms);
        let is_fresh = entry.failures == 0
            && !entry.has_expired
            && !entry.rejected
            && entry.early_ack == BlockedRecordAckState::NotAcked;
        if !is_due || !is_fresh || entry.expires_ms <= now_ms {
            return None;
        }
        self.key_queues.admit_next(key);
        Some(next_offset)
    }

    /// Unblocks the next record with this key.
    fn advance_key(&mut self, key: u64, now_ms: i64) {
        while let Some(next_offset) = self.key_queues.first_blocked(key) {
            self.key_queues.admit_next(key);
            let state = self.pending.get(&next_offset).map(|entry| entry.state);
            assert!(
                matches!(state, Some(RecordDeliveryState::Blocked(_))),
                "a record waiting in a key queue must be blocked"
            );
            let due_ms = if let Some(RecordDeliveryState::Blocked(due_ms)) = state { due_ms } else { now_ms };
            if self.unblock(next_offset, due_ms, now_ms)
                || !self.key_queues.deactivate(key, next_offset, false)
            {
                return;
            }
        }
    }

    /// Stops delivering the record and queues its dead letter for writing.
    fn dead_letter(&mut self, offset: u64, cause: DeadLetterReason, error: Option<Arc<str>>) {
        self.remove_from_index(offset);
        // Lease 0 matches no lease, so a late settlement from the last holder is rejected.
        self.remember_final_lease(offset, 0);
        let entry = self.pending.entry(offset).or_default();
        entry.state = RecordDeliveryState::Completing;
        let error = error.or(self.texts.release(std::mem::take(&mut entry.error)));
        let bytes = size_of::<PendingDeadLetter>() + error.as_ref().map_or(0, |error| error.len());
        entry.dead_letter_bytes += bytes;
        self.dead_letter_bytes += bytes;
        self.dead_letters.push(PendingDeadLetter { offset, attempts: entry.attempts, cause, error });
    }

    /// Returns the records that were selected for dead-lettering since the last call.
    pub fn take_dead_letters(&mut self) -> Vec<PendingDeadLetter> {
        std::mem::take(&mut self.dead_letters)
    }

    /// Delays the ready records below `end` until `due_ms`, if later records are ready. This counts as no attempt.
    pub fn postpone_before(&mut self, end: u64, due_ms: i64, now_ms: i64) {
        if self.ready.last().is_some_and(|last| *last >= end) {
            let later = self.ready.split_off(&end);
            for offset in std::mem::replace(&mut self.ready, later) {
                self.schedule(offset, due_ms, now_ms);
            }
        }
    }

    /// Number of records currently leased to workers.
    #[must_use]
    pub fn leased_count(&self) -> usize {
        self.leased.len()
    }

    /// Number of records that were removed from the log unacknowledged since this dispatcher was created.
    #[must_use]
    pub fn lost_count(&self) -> u64 {
        self.lost
    }

    /// When records were last lost, in Unix milliseconds.
    #[must_use]
    pub fn lost_ms(&self) -> i64 {
        self.lost_ms
    }

    /// Replaces the last error of a pending record, if there is a new one.
    fn set_error(&mut self, offset: u64, error: Option<Arc<str>>) {
        if let Some((entry, error)) = self.pending.get_mut(&offset).zip(error) {
            let id = self.texts.acquire(error, self.allowance.guaranteed_bytes);
            self.texts.release(std::mem::replace(&mut entry.error, id));
        }
    }

    fn record_failure(&mut self, offset: u64, due_ms: i64, now_ms: i64) -> RecordRetryState {
        if let Some(entry) = self.pending.get_mut(&offset) {
            entry.failures = entry.failures.saturating_add(1);
        }
        self.requeue(offset, due_ms, now_ms)
    }

    /// Schedules the record for redelivery at `due_ms`, or dead-letters it if it was rejected or has no
    /// attempts left.
    fn requeue(&mut self, offset: u64, due_ms: i64, now_ms: i64) -> RecordRetryState {
        let Some(entry) = self.pending.get_mut(&offset) else {
            return RecordRetryState { due_ms, ..RecordRetryState::default() };
        };
        if entry.last_holder == LeaseHolder::Unknown {
            // The worker has ended a lease from an earlier dispatcher.
            entry.last_holder = LeaseHolder::Worker;
        }
        let (attempts, failures, key) = (entry.attempts, entry.failures, entry.key);
        let was_blocked = matches!(entry.state, RecordDeliveryState::Blocked(_));
        if let Some(key) = key {
            entry.state = RecordDeliveryState::Blocked(due_ms);
            if !was_blocked {
                self.revoke_later_leases(key, offset, now_ms);
                if self.key_queues.deactivate(key, offset, true) {
                    self.advance_key(key, now_ms);
                }
            }
        } else {
            self.schedule(offset, due_ms, now_ms);
        }
        RecordRetryState { attempts, failures, due_ms, rejected: false }
    }

    /// Revokes the leases of later records with the same key, so that they are redelivered after the requeued
    /// record at `offset`.
    fn revoke_later_leases(&mut self, key: u64, offset: u64, now_ms: i64) {
        let later_offsets: Vec<u64> =
            self.key_queues.active(Some(key)).rev().take_while(|other| *other > offset).collect();
        for later_offset in later_offsets {
            let Some(entry) = self.pending.get_mut(&later_offset) else { continue };
            if let RecordDeliveryState::Leased { lease, until_ms } = entry.state {
                (entry.revoked_lease, entry.state) = (lease, RecordDeliveryState::Blocked(now_ms));
                self.leased.remove(&(until_ms, later_offset));
                self.key_queues.deactivate(key, later_offset, true);
            }
        }
    }

    fn schedule(&mut self, offset: u64, due_ms: i64, now_ms: i64) {
        let Some(entry) = self.pending.get_mut(&offset) else { return };
        if entry.rejected {
            self.dead_letter(offset, DeadLetterReason::Rejected, None);
        } else if self.policy.max_attempts > 0 && entry.failures >= self.policy.max_attempts {
            self.dead_letter(offset, DeadLetterReason::Attempts, None);
        } else if due_ms > now_ms {
            entry.state = RecordDeliveryState::Delayed(due_ms);
            self.delayed.insert((due_ms, offset));
            self.pack(offset);
        } else {
            self.make_ready(offset);
        }
    }

    /// Removes a record from the `ready`, `delayed` or `leased` set, according to its state.
    fn remove_from_index(&mut self, offset: u64) {
        match self.pending.get(&offset).map(|entry| entry.state) {
            Some(RecordDeliveryState::Ready) => {
                self.ready.remove(&offset);
                self.suspects.waiting.remove(&offset);
            }
            Some(RecordDeliveryState::Delayed(due_ms)) => {
                self.delayed.remove((due_ms, offset));
            }
            Some(RecordDeliveryState::Leased { until_ms, .. }) => {
                self.leased.remove(&(until_ms, offset));
            }
            Some(RecordDeliveryState::Blocked(_) | RecordDeliveryState::Completing) | None => {}
        }
    }
}
