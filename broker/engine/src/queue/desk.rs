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

mod aside;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use disk::mutant::{self, Mutant};
use wire::ids::TopicId;
use wire::record::OwnedRecord;

use super::change::Tried;
use super::ledger::Ledger;
use super::line::Lines;
use super::ranges::Ranges;
use super::work::{Arrival, Cause, Dead, HandedOut, LeaseFault, Terms, Wanted};

/// Maximum number of unacknowledged records that one dispatcher tracks. At the limit, the queue stops
/// reading.
const OPEN_MAX: usize = 100_000;
/// Maximum number of delayed records. The limit is higher because a record that was never delivered needs far
/// less memory.
const WAITING_MAX: usize = 4_000_000;
/// Number of recently completed records whose final lease is remembered.
const ENDINGS_MAX: usize = 4_096;
/// The dispatcher stops reading ahead while this many records are ready for delivery.
const READY_ENOUGH: usize = 2_000;
/// Flag bit in the lease number of a keyed queue, set if the lease covers at most one record per key. It is
/// part of the number because a later dispatcher knows nothing else about the lease. Older brokers never set
/// it.
const ONE_OF_EACH_KEY: u64 = 1 << 31;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum Place {
    #[default]
    Ready,
    /// Blocked by an earlier record with the same key, and not due before this time.
    InLine(i64),
    Later(i64),
    Leased {
        lease: u64,
        until_ms: i64,
    },
    /// The record's acknowledgement or dead letter is being written.
    Leaving,
}

#[derive(Debug, Clone)]
struct Open {
    place: Place,
    attempts: u32,
    failures: u32,
    rejected: bool,
    key: Option<u64>,
    expires_ms: i64,
    bytes: usize,
    record: Option<Arc<OwnedRecord>>,
    error: Option<Arc<str>>,
    /// Whether the record was acknowledged before it reached the head of its key queue.
    end: End,
    /// The lease that was revoked when an earlier record with the same key was requeued.
    lost_lease: u64,
}

/// Progress of an acknowledgement for a record that is still blocked. Its worker received it from an earlier
/// dispatcher.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum End {
    #[default]
    Open,
    Said,
    Noted,
}

impl Default for Open {
    fn default() -> Self {
        Self {
            place: Place::Ready,
            attempts: 0,
            failures: 0,
            rejected: false,
            key: None,
            expires_ms: i64::MAX,
            bytes: Arrival::BYTES_MIN,
            record: None,
            error: None,
            end: End::Open,
            lost_lease: 0,
        }
    }
}

/// Tracks the unacknowledged records of one queue in one partition and leases them to workers.
#[derive(Debug)]
pub struct Desk {
    terms: Terms,
    /// Lease numbers up to and including this one were issued by earlier dispatchers.
    first_lease: u64,
    /// True if the queue has ever had a seek. A lease from an earlier dispatcher may then predate the seek.
    was_moved: bool,
    last_lease: u64,
    /// The first offset that has not been read from the log.
    next: u64,
    /// Acknowledged offsets at or above `next_offset`.
    done: Ranges,
    /// Retry state of records at or above `next_offset` that earlier dispatchers delivered.
    tried: BTreeMap<u64, Tried>,
    /// Unacknowledged records below `next_offset`. Delayed records that await their first delivery are only
    /// in `delayed`.
    open: BTreeMap<u64, Open>,
    ready: BTreeSet<u64>,
    later: BTreeSet<(i64, u64)>,
    /// Offsets in `delayed` that are parked until a deleted topic is restored or purged, by topic.
    aside: BTreeMap<TopicId, Vec<u64>>,
    leased: BTreeSet<(i64, u64)>,
    lines: Lines,
    dead: Vec<Dead>,
    /// Number of records that were removed from the log before they were acknowledged.
    lost: u64,
    lost_ms: i64,
    /// Offsets at or above `next_offset` that workers acknowledged with a lease from an earlier dispatcher.
    ended: BTreeSet<u64>,
    /// The final lease of each recently completed record, so that only its holder can repeat the
    /// acknowledgement.
    endings: BTreeMap<u64, u64>,
    /// The offsets in `final_leases`, in order of completion, for eviction.
    ended_last: VecDeque<u64>,
    /// Delayed records that were cancelled before their first delivery.
    cancelled: BTreeSet<u64>,
    /// Total size of the records cached in memory.
    held_bytes: usize,
}

impl Desk {
    /// Creates a dispatcher from an ack state that includes everything that earlier dispatchers confirmed.
    /// `last_lease` must be at least as high as every lease they issued; its upper 32 bits hold the leader
    /// epoch.
    #[must_use]
    pub fn new(ledger: &Ledger, terms: Terms, last_lease: u64) -> Self {
        Self {
            terms,
            first_lease: last_lease,
            was_moved: ledger.seeks > 0,
            last_lease,
            next: ledger.floor,
            done: ledger.done.clone(),
            tried: ledger.tried.clone(),
            open: BTreeMap::new(),
            ready: BTreeSet::new(),
            later: BTreeSet::new(),
            aside: BTreeMap::new(),
            leased: BTreeSet::new(),
            lines: Lines::default(),
            dead: Vec::new(),
            lost: 0,
            lost_ms: 0,
            ended: BTreeSet::new(),
            endings: BTreeMap::new(),
            ended_last: VecDeque::new(),
            cancelled: BTreeSet::new(),
            held_bytes: 0,
        }
    }

    /// Changes the number of failed deliveries after which a record is dead-lettered.
    pub fn set_max_attempts(&mut self, max_attempts: u32) {
        self.terms.max_attempts = max_attempts;
    }

    /// The offset to read from next, or `None` while enough records are buffered.
    #[must_use]
    pub fn reads_from(&self) -> Option<u64> {
        let has_enough =
            self.ready.len() >= READY_ENOUGH || self.is_full() || self.later.len() >= WAITING_MAX;
        (!has_enough).then(|| self.done.end_of(self.next).unwrap_or(self.next))
    }

    /// True if the limit on pending records is reached, so the queue stops reading.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.open.len() >= OPEN_MAX
    }

    /// The first offset that has not been read from the log.
    #[must_use]
    pub fn next(&self) -> u64 {
        self.next
    }

    /// True if the record has not been read yet and is not acknowledged.
    #[must_use]
    pub fn wants(&self, offset: u64) -> bool {
        offset >= self.next && !self.done.contains(offset)
    }

    /// Marks all offsets below `next_offset` as read.
    pub fn seen_until(&mut self, next: u64) {
        self.next = self.next.max(next);
        self.done.remove_below(self.next);
        self.tried = self.tried.split_off(&self.next);
        self.ended = self.ended.split_off(&self.next);
    }

    /// Offsets from [`Dispatcher::next_offset`] up to `end` that an earlier dispatcher chose to dead-letter
    /// but did not acknowledge.
    #[must_use]
    pub fn pending_dead_letters(&self, end: u64) -> Vec<u64> {
        let max_attempts = self.terms.max_attempts;
        let is_dead = |tried: &Tried| tried.rejected || (max_attempts > 0 && tried.failures >= max_attempts);
        self.tried.range(..end).filter(|(_, tried)| is_dead(tried)).map(|(offset, _)| *offset).collect()
    }

    /// Adds a record read from the log. Records must be added in offset order.
    pub fn take_in(&mut self, arrival: Arrival, now_ms: i64) {
        let Arrival { offset, key, due_ms, expires_ms, bytes, record } = arrival;
        if !self.wants(offset) {
            return;
        }
        let tried = self.tried.remove(&offset).unwrap_or_default();
        let has_ended = self.ended.contains(&offset);
        self.seen_until(offset + 1);
        let due_ms = due_ms.max(tried.due_ms);
        let key = key.filter(|_| self.terms.keyed && !mutant::on(Mutant::KeysOvertake));
        if due_ms > now_ms && tried.attempts == 0 && key.is_none() && expires_ms == i64::MAX && !has_ended {
            self.later.insert((due_ms, offset));
            return;
        }
        self.held_bytes += record.as_ref().map_or(0, |_| bytes);
        let end = if has_ended { End::Said } else { End::Open };
        let Tried { attempts, failures, rejected, .. } = tried;
        let open =
            Open { attempts, failures, rejected, key, expires_ms, bytes, record, end, ..Open::default() };
        self.open.insert(offset, Open { place: Place::InLine(due_ms), ..open });
        if key.is_none_or(|key| self.lines.join(key, offset)) {
            self.take_turn(offset, due_ms, now_ms);
        }
    }

    /// Drops all records below `log_start`, the new log start offset, and counts the unacknowledged ones as
    /// lost.
    pub fn cut(&mut self, log_start: u64, now_ms: i64) {
        let before = self.lost;
        if log_start > self.next {
            let (unread, known) = (log_start - self.next, self.done.count());
            self.seen_until(log_start);
            self.lost += unread.saturating_sub(known - self.done.count());
        }
        let is_lost = |open: &Open| open.place != Place::Leaving && open.end == End::Open;
        self.lost += self.open.range(..log_start).filter(|(_, open)| is_lost(open)).count() as u64;
        if self.lost > before {
            self.lost_ms = now_ms;
        }
        let gone: Vec<u64> = self.open.range(..log_start).map(|(offset, _)| *offset).collect();
        for offset in gone {
            self.take_off(offset);
            self.gone(offset, now_ms);
        }
        self.dead.retain(|dead| dead.offset >= log_start);
    }

    /// Schedules a record that no earlier record with the same key blocks. Returns false if its
    /// acknowledgement is already committed.
    fn take_turn(&mut self, offset: u64, due_ms: i64, now_ms: i64) -> bool {
        let Some(open) = self.open.get_mut(&offset) else { return false };
        match open.end {
            End::Open => self.wait_until(offset, due_ms, now_ms),
            End::Said => open.place = Place::Leaving,
            End::Noted => {
                self.forget(offset);
                return false;
            }
        }
        true
    }

    fn forget(&mut self, offset: u64) -> Option<u64> {
        let open = self.open.remove(&offset)?;
        self.held_bytes -= open.record.map_or(0, |_| open.bytes);
        open.key
    }

    /// Makes due records ready and expires leases. Returns the retry state of the expired records, to be
    /// written to the ack state.
    pub fn look_at_clock(&mut self, now_ms: i64) -> Vec<(u64, Tried)> {
        let due = |set: &mut BTreeSet<(i64, u64)>| {
            let later = set.split_off(&(now_ms.saturating_add(1), 0));
            std::mem::replace(set, later)
        };
        for (_, offset) in due(&mut self.later) {
            if self.cancelled.remove(&offset) {
                continue;
            }
            self.open.entry(offset).or_default().place = Place::Ready;
            self.ready.insert(offset);
        }
        if mutant::on(Mutant::LeasesNeverEnd) {
            return Vec::new();
        }
        let (ran_out, mut tried) = (due(&mut self.leased), Vec::new());
        for (_, offset) in ran_out {
            let Some(open) = self.open.get(&offset) else { continue };
            // An earlier record with the same key also expired, which revoked this lease.
            if !matches!(open.place, Place::Leased { .. }) {
                continue;
            }
            // Only the first record of a key counts as failed: the worker cannot have started on those after
            // it.
            let is_first = self.lines.turn(open.key).next().is_none_or(|first| first == offset);
            let came_back = if is_first {
                self.fail(offset, now_ms, now_ms)
            } else {
                self.come_again(offset, now_ms, now_ms)
            };
            tried.push((offset, came_back));
        }
        tried
    }

    /// The most recently issued lease number.
    #[must_use]
    pub fn last_lease(&self) -> u64 {
        self.last_lease
    }

    /// The next time at which [`Dispatcher::tick`] has work to do.
    #[must_use]
    pub fn next_event_ms(&self) -> Option<i64> {
        let first = |set: &BTreeSet<(i64, u64)>| set.first().map(|(at, _)| *at);
        [first(&self.later), first(&self.leased)].into_iter().flatten().min()
    }

    /// True if at least one record is ready for delivery.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    /// Leases the next ready records to a worker.
    pub fn hand_out(&mut self, wanted: Wanted, now_ms: i64) -> Vec<HandedOut> {
        let Wanted { most, bytes, lease_ms, in_order } = wanted;
        let (mut chosen, mut taken, mut follower, mut has_followers) = (Vec::new(), 0, None, false);
        while chosen.len() < most && taken < bytes {
            let Some(offset) = follower.take().or_else(|| self.ready.pop_first()) else { break };
            let open = self.open.entry(offset).or_default();
            assert!(
                matches!(open.place, Place::Ready | Place::InLine(_)),
                "a record selected for delivery must be ready or next in its key queue"
            );
            if open.expires_ms <= now_ms {
                self.give_up(offset, Cause::Expired, None);
                continue;
            }
            taken += open.bytes;
            chosen.push(offset);
            if in_order && chosen.len() < most && taken < bytes {
                follower = self.follower(offset, now_ms);
                has_followers |= follower.is_some();
            }
        }
        self.last_lease += 1;
        // Skip the numbers that have the flag bit set.
        self.last_lease += self.last_lease & ONE_OF_EACH_KEY;
        let lease = self.last_lease | if self.terms.keyed && !has_followers { ONE_OF_EACH_KEY } else { 0 };
        let until_ms = now_ms.saturating_add(i64::from(lease_ms));
        chosen.into_iter().map(|offset| self.lease(offset, lease, until_ms)).collect()
    }

    fn lease(&mut self, offset: u64, lease: u64, until_ms: i64) -> HandedOut {
        let open = self.open.entry(offset).or_default();
        open.attempts = open.attempts.saturating_add(1);
        open.place = Place::Leased { lease, until_ms };
        let (attempt, failures, bytes) = (open.attempts, open.failures, open.bytes);
        let record = open.record.take();
        self.held_bytes -= record.as_ref().map_or(0, |_| bytes);
        self.leased.insert((until_ms, offset));
        HandedOut { offset, attempt, failures, lease, until_ms, bytes, record }
    }

    /// Admits the next record with the same key as `offset` if it can be delivered in the same lease. A
    /// record that has failed before is delivered alone, so that a poison record cannot affect others.
    fn follower(&mut self, offset: u64, now_ms: i64) -> Option<u64> {
        let before = self.open.get(&offset).filter(|open| open.failures == 0)?;
        let key = before.key?;
        let next = self.lines.next(key)?;
        let open = self.open.get(&next)?;
        let is_due = matches!(open.place, Place::InLine(due_ms) if due_ms <= now_ms);
        let is_fresh = open.failures == 0 && !open.rejected && open.end == End::Open;
        if !is_due || !is_fresh || open.expires_ms <= now_ms {
            return None;
        }
        self.lines.admit_next(key);
        Some(next)
    }

    /// Checks that this lease still holds for the record.
    ///
    /// A lease from an earlier dispatcher stays valid while no other worker holds the record, unless it
    /// covers several records of one key. No dispatcher can know whether another one redelivered the first of
    /// those records, in which case the others must be processed again after it.
    ///
    /// # Errors
    /// A [`LeaseError`] that says why the lease does not hold.
    pub fn check(&self, offset: u64, lease: u64) -> Result<(), LeaseFault> {
        let (count, is_marked) = (lease & !ONE_OF_EACH_KEY, lease & ONE_OF_EACH_KEY != 0);
        let is_of_before = count <= self.first_lease;
        let outlasts = is_of_before && !self.was_moved && (is_marked || !self.terms.keyed);
        if offset >= self.next {
            return match self.done.contains(offset) || self.ended.contains(&offset) {
                true => Err(LeaseFault::Done),
                false if outlasts => Ok(()),
                false if is_of_before => Err(LeaseFault::RanOut),
                false => Err(LeaseFault::Unknown),
            };
        }
        let open =
            self.open.get(&offset).filter(|open| open.place != Place::Leaving && open.end == End::Open);
        let Some(open) = open else {
            return Err(match self.endings.get(&offset) {
                Some(ending) if *ending != lease => LeaseFault::RanOut,
                _ => LeaseFault::Done,
            });
        };
        match open.place {
            Place::Leased { lease: held, .. } if held == lease => Ok(()),
            Place::Ready | Place::Later(_) if outlasts => Ok(()),
            Place::InLine(_) if open.lost_lease == lease => Err(LeaseFault::Behind),
            _ if count > self.last_lease => Err(LeaseFault::Unknown),
            _ => Err(LeaseFault::RanOut),
        }
    }

    /// True if this desk delivered the record with this lease, and the lease still holds.
    #[must_use]
    pub fn is_leased(&self, offset: u64, lease: u64) -> bool {
        let place = self.open.get(&offset).map(|open| open.place);
        matches!(place, Some(Place::Leased { lease: held, .. }) if held == lease)
    }

    /// Acknowledges a record whose lease the caller has checked. The record is not deliverable while the
    /// acknowledgement is being committed.
    pub fn leave(&mut self, offset: u64, lease: u64) {
        self.note_ending(offset, lease);
        self.end(offset);
    }

    fn note_ending(&mut self, offset: u64, lease: u64) {
        if self.endings.insert(offset, lease).is_none() {
            self.ended_last.push_back(offset);
        }
        if self.ended_last.len() > ENDINGS_MAX
            && let Some(first) = self.ended_last.pop_front()
        {
            self.endings.remove(&first);
        }
    }

    fn end(&mut self, offset: u64) {
        if offset >= self.next {
            self.ended.insert(offset);
            return;
        }
        self.take_off(offset);
        if let Some(open) = self.open.get_mut(&offset) {
            match open.place {
                // The record completes when it reaches the head of its key queue.
                Place::InLine(_) => open.end = End::Said,
                _ => open.place = Place::Leaving,
            }
        }
    }

    /// Number of failed deliveries of the record that this dispatcher knows of.
    #[must_use]
    pub fn failures(&self, offset: u64) -> u32 {
        self.open.get(&offset).map_or(0, |open| open.failures)
    }

    /// True if the record is still delayed and has no failed delivery. `None` until the dispatcher has read
    /// it.
    #[must_use]
    pub fn is_untouched(&self, offset: u64) -> Option<bool> {
        if offset >= self.next {
            // At the limit on delayed records the dispatcher stops reading, so the record cannot have been
            // delivered.
            return (self.later.len() >= WAITING_MAX).then_some(true);
        }
        let is_untouched = |open: &Open| matches!(open.place, Place::Later(_)) && open.failures == 0;
        Some(self.open.get(&offset).is_none_or(is_untouched))
    }

    /// Acknowledges a record without a lease, even if a worker holds it or it has never been delivered.
    pub fn cancel(&mut self, offset: u64) {
        if offset < self.next && !self.open.contains_key(&offset) {
            self.cancelled.insert(offset);
        } else {
            self.end(offset);
        }
    }

    /// Delayed records as (due time, offset) in ascending order, starting at `from`.
    pub fn soon(&self, from: (i64, u64)) -> impl Iterator<Item = (i64, u64)> + '_ {
        let waits = self.later.range(from..).copied();
        waits.filter(|(_, offset)| !self.cancelled.contains(offset))
    }

    /// Removes a record whose acknowledgement is committed, and unblocks the next record with the same key.
    pub fn gone(&mut self, offset: u64, now_ms: i64) {
        if offset >= self.next {
            self.ended.remove(&offset);
            self.done.add(offset, offset + 1);
            return;
        }
        let Some(open) = self.open.get_mut(&offset) else { return };
        if let Place::InLine(_) = open.place {
            // Keep the record in its key queue, because later records must still wait for the earlier ones.
            open.end = End::Noted;
            return;
        }
        if let Some(key) = self.forget(offset)
            && self.lines.step_back(key, offset, false)
        {
            self.go_on(key, now_ms);
        }
    }

    /// Unblocks the next record with this key.
    fn go_on(&mut self, key: u64, now_ms: i64) {
        while let Some(next) = self.lines.next(key) {
            self.lines.admit_next(key);
            let place = self.open.get(&next).map(|open| open.place);
            assert!(
                matches!(place, Some(Place::InLine(_))),
                "a record waiting in a key queue must be blocked"
            );
            let due_ms = if let Some(Place::InLine(due_ms)) = place { due_ms } else { now_ms };
            if self.take_turn(next, due_ms, now_ms) || !self.lines.step_back(key, next, false) {
                return;
            }
        }
    }

    /// Records a failed delivery and schedules a retry at `due_ms`. Returns the retry state to write to the
    /// ack state.
    pub fn put_back(&mut self, offset: u64, due_ms: i64, error: Option<Arc<str>>, now_ms: i64) -> Tried {
        if let Some(open) = self.open.get_mut(&offset) {
            open.error = error.or(open.error.take());
        }
        self.take_off(offset);
        self.fail(offset, due_ms, now_ms)
    }

    /// Releases a leased record for redelivery at `due_ms` without counting a failure. Returns the retry
    /// state to write to the ack state.
    pub fn release(&mut self, offset: u64, due_ms: i64, now_ms: i64) -> Tried {
        self.take_off(offset);
        self.come_again(offset, due_ms, now_ms)
    }

    /// Requeues a leased record that never reached its worker. The delivery does not count as an attempt.
    pub fn take_back(&mut self, offset: u64, lease: u64, now_ms: i64) {
        let Some(open) = self.open.get_mut(&offset) else { return };
        if let Place::Leased { lease: held, until_ms } = open.place
            && held == lease
        {
            open.attempts = open.attempts.saturating_sub(1);
            self.leased.remove(&(until_ms, offset));
            self.come_again(offset, now_ms, now_ms);
        }
    }

    /// Extends the lease until `until_ms`. Returns false if the record is not leased, because the lease came
    /// from an earlier dispatcher.
    pub fn extend(&mut self, offset: u64, until_ms: i64) -> bool {
        let Some(open) = self.open.get_mut(&offset) else { return false };
        let Place::Leased { lease, until_ms: before } = open.place else { return false };
        open.place = Place::Leased { lease, until_ms };
        self.leased.remove(&(before, offset));
        self.leased.insert((until_ms, offset))
    }

    /// Marks a record as permanently rejected by its worker. Returns the retry state to write to the ack
    /// state.
    pub fn reject(&mut self, offset: u64, error: Option<Arc<str>>) -> Tried {
        let open = self.open.entry(offset).or_default();
        open.rejected = true;
        let tried = Tried { attempts: open.attempts, failures: open.failures, due_ms: 0, rejected: true };
        if let Place::InLine(_) = open.place {
            // The record is dead-lettered when it reaches the head of its key queue.
            open.error = error;
        } else {
            self.give_up(offset, Cause::Rejected, error);
        }
        tried
    }

    /// Stops delivering the record and queues its dead letter for writing.
    fn give_up(&mut self, offset: u64, cause: Cause, error: Option<Arc<str>>) {
        self.take_off(offset);
        // Lease 0 matches no lease, so a late settlement from the last holder is rejected.
        self.note_ending(offset, 0);
        let open = self.open.entry(offset).or_default();
        open.place = Place::Leaving;
        let error = error.or(open.error.take());
        self.dead.push(Dead { offset, attempts: open.attempts, cause, error });
    }

    /// Returns the records that were selected for dead-lettering since the last call.
    pub fn take_dead(&mut self) -> Vec<Dead> {
        std::mem::take(&mut self.dead)
    }

    /// Total size of the records cached in memory.
    #[must_use]
    pub fn held_bytes(&self) -> usize {
        self.held_bytes
    }

    /// Frees all cached records. They are read from the log again when they are delivered.
    pub fn let_go(&mut self) {
        if self.held_bytes == 0 {
            return;
        }
        self.open.values_mut().for_each(|open| open.record = None);
        self.held_bytes = 0;
    }

    /// Makes all records that await a retry due immediately.
    pub fn hurry(&mut self, now_ms: i64) {
        let waiting: Vec<(i64, u64)> = self.later.range((now_ms, 0)..).copied().collect();
        for (due_ms, offset) in waiting {
            let Some(open) = self.open.get_mut(&offset).filter(|open| open.attempts > 0) else { continue };
            open.place = Place::Later(now_ms);
            self.later.remove(&(due_ms, offset));
            self.later.insert((now_ms, offset));
        }
    }

    /// Number of records currently leased to workers.
    #[must_use]
    pub fn leased(&self) -> usize {
        self.leased.len()
    }

    /// Number of records that were removed from the log unacknowledged since this dispatcher was created.
    #[must_use]
    pub fn lost(&self) -> u64 {
        self.lost
    }

    /// When records were last lost, in Unix milliseconds.
    #[must_use]
    pub fn lost_ms(&self) -> i64 {
        self.lost_ms
    }

    /// Number of records that are delayed or await a retry.
    #[must_use]
    pub fn waiting(&self) -> usize {
        self.later.len()
    }

    /// The record's attempt count, state description, and due or lease expiry time. `None` if it is
    /// acknowledged or has not been read.
    #[must_use]
    pub fn word(&self, offset: u64) -> Option<(u32, &'static str, Option<i64>)> {
        let open = self.open.get(&offset)?;
        Some(match open.place {
            Place::Ready => (open.attempts, "ready", None),
            Place::InLine(_) => (open.attempts, "blocked by an earlier record with the same key", None),
            Place::Later(due_ms) => (open.attempts, "waiting for its next delivery", Some(due_ms)),
            Place::Leased { until_ms, .. } => (open.attempts, "leased to a worker", Some(until_ms)),
            Place::Leaving => (open.attempts, "settled, commit pending", None),
        })
    }

    fn fail(&mut self, offset: u64, due_ms: i64, now_ms: i64) -> Tried {
        if let Some(open) = self.open.get_mut(&offset) {
            open.failures = open.failures.saturating_add(1);
        }
        self.come_again(offset, due_ms, now_ms)
    }

    /// Schedules the record for redelivery at `due_ms`, or dead-letters it if it was rejected or has no
    /// attempts left.
    fn come_again(&mut self, offset: u64, due_ms: i64, now_ms: i64) -> Tried {
        let Some(open) = self.open.get_mut(&offset) else { return Tried { due_ms, ..Tried::default() } };
        let (attempts, failures, key) = (open.attempts, open.failures, open.key);
        let was_in_line = matches!(open.place, Place::InLine(_));
        if let Some(key) = key {
            open.place = Place::InLine(due_ms);
            if !was_in_line {
                self.call_back_behind(key, offset, now_ms);
                if self.lines.step_back(key, offset, true) {
                    self.go_on(key, now_ms);
                }
            }
        } else {
            self.wait_until(offset, due_ms, now_ms);
        }
        Tried { attempts, failures, due_ms, rejected: false }
    }

    /// Revokes the leases of later records with the same key, so that they are redelivered after the requeued
    /// record at `offset`.
    fn call_back_behind(&mut self, key: u64, offset: u64, now_ms: i64) {
        let behind: Vec<u64> = self.lines.turn(Some(key)).rev().take_while(|at| *at > offset).collect();
        for later in behind {
            let Some(open) = self.open.get_mut(&later) else { continue };
            if let Place::Leased { lease, until_ms } = open.place {
                (open.lost_lease, open.place) = (lease, Place::InLine(now_ms));
                self.leased.remove(&(until_ms, later));
                self.lines.step_back(key, later, true);
            }
        }
    }

    fn wait_until(&mut self, offset: u64, due_ms: i64, now_ms: i64) {
        let Some(open) = self.open.get_mut(&offset) else { return };
        if open.rejected {
            self.give_up(offset, Cause::Rejected, None);
        } else if self.terms.max_attempts > 0 && open.failures >= self.terms.max_attempts {
            self.give_up(offset, Cause::Attempts, None);
        } else if due_ms > now_ms {
            open.place = Place::Later(due_ms);
            self.later.insert((due_ms, offset));
        } else {
            open.place = Place::Ready;
            self.ready.insert(offset);
        }
    }

    /// Removes a record from the `ready`, `delayed` or `leased` set, according to its state.
    fn take_off(&mut self, offset: u64) {
        match self.open.get(&offset).map(|open| open.place) {
            Some(Place::Ready) => {
                self.ready.remove(&offset);
            }
            Some(Place::Later(due_ms)) => {
                self.later.remove(&(due_ms, offset));
            }
            Some(Place::Leased { until_ms, .. }) => {
                self.leased.remove(&(until_ms, offset));
            }
            Some(Place::InLine(_) | Place::Leaving) | None => {}
        }
    }
}
