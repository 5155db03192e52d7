//! Who works on which record of a partition: the memory of its leader for one queue.
//!
//! ```text
//!            ┌───────────── put back ──────────────┐
//!            ▼                                     │
//! log ─► in line ─► ready ─► leased ─► leaving ─► done in the ledger
//!  (its key is busy)  ▲                   ▲
//!               later ┘                   └─ given up: the dead letter is written
//! ```
//!
//! Times are those of the brokers, in ms since 1970.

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

/// Records that one desk keeps track of. Where so many wait to come again, the queue reads no further.
const OPEN_MAX: usize = 100_000;
/// The same for those that were never handed out and only wait for their time, which take far less memory.
const WAITING_MAX: usize = 4_000_000;
/// Records whose last lease is remembered.
const ENDINGS_MAX: usize = 4_096;
/// Records that are ready before more are read.
const READY_ENOUGH: usize = 2_000;
/// Marks the number of a lease of a keyed queue with one record of each key: the number is all that a later desk knows of a lease.
/// Older brokers mark none.
const ONE_OF_EACH_KEY: u64 = 1 << 31;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum Place {
    #[default]
    Ready,
    /// Behind another record of its key, and not before this time.
    InLine(i64),
    Later(i64),
    Leased {
        lease: u64,
        until_ms: i64,
    },
    /// Its end is being written.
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
    /// Its end was said before its turn in the line came, and may be noted already.
    end: End,
    /// The lease that it had when one before it in the line came back.
    lost_lease: u64,
}

/// Whether a record in line has ended without its turn: its worker got it from an earlier desk.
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

/// The records of one partition that a queue has before it.
#[derive(Debug)]
pub struct Desk {
    terms: Terms,
    /// Leases up to this one are those of earlier desks.
    first_lease: u64,
    /// True if the queue was ever moved: a lease of an earlier desk may be from before that.
    was_moved: bool,
    last_lease: u64,
    /// The first offset that was not looked at.
    next: u64,
    /// Records from `next` on that are done.
    done: Ranges,
    /// Records from `next` on that were tried before this desk began.
    tried: BTreeMap<u64, Tried>,
    /// Records before `next` that are not done. Those that wait for their first attempt are only in `later`.
    open: BTreeMap<u64, Open>,
    ready: BTreeSet<u64>,
    later: BTreeSet<(i64, u64)>,
    /// Those of them that wait for a topic.
    aside: BTreeMap<TopicId, Vec<u64>>,
    leased: BTreeSet<(i64, u64)>,
    lines: Lines,
    dead: Vec<Dead>,
    /// Records that were removed from the log before they were done.
    lost: u64,
    lost_ms: i64,
    /// Records from `next` on whose end was said, by workers who got them from an earlier desk.
    ended: BTreeSet<u64>,
    /// Which lease the last records ended with, so that its holder can say so twice, and nobody else.
    endings: BTreeMap<u64, u64>,
    /// The same in the order in which they ended.
    ended_last: VecDeque<u64>,
    /// Records that wait for their first attempt and will not get one.
    cancelled: BTreeSet<u64>,
    /// Size of the records that are kept here.
    held_bytes: usize,
}

impl Desk {
    /// Goes on from a ledger in which everything is that earlier desks confirmed. `last_lease` is not below any lease that one
    /// of them gave out: the leader's epoch stands in its upper half.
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

    /// The queue allows more failures from now on, or fewer.
    pub fn set_max_attempts(&mut self, max_attempts: u32) {
        self.terms.max_attempts = max_attempts;
    }

    /// Where to read on; `None` while there is enough to do.
    #[must_use]
    pub fn reads_from(&self) -> Option<u64> {
        let has_enough =
            self.ready.len() >= READY_ENOUGH || self.is_full() || self.later.len() >= WAITING_MAX;
        (!has_enough).then(|| self.done.end_of(self.next).unwrap_or(self.next))
    }

    /// True if so many records wait to come again that the queue reads no further.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.open.len() >= OPEN_MAX
    }

    /// The first offset that was not looked at.
    #[must_use]
    pub fn next(&self) -> u64 {
        self.next
    }

    /// True if the record is wanted: it was not looked at and is not done.
    #[must_use]
    pub fn wants(&self, offset: u64) -> bool {
        offset >= self.next && !self.done.contains(offset)
    }

    /// Everything below `next` was looked at.
    pub fn seen_until(&mut self, next: u64) {
        self.next = self.next.max(next);
        self.done.remove_below(self.next);
        self.tried = self.tried.split_off(&self.next);
        self.ended = self.ended.split_off(&self.next);
    }

    /// Offsets from [`Desk::next`] up to `end` whose records an earlier desk dead-lettered, without recording them as done.
    #[must_use]
    pub fn pending_dead_letters(&self, end: u64) -> Vec<u64> {
        let max_attempts = self.terms.max_attempts;
        let is_dead = |tried: &Tried| tried.rejected || (max_attempts > 0 && tried.failures >= max_attempts);
        self.tried.range(..end).filter(|(_, tried)| is_dead(tried)).map(|(offset, _)| *offset).collect()
    }

    /// Takes a record in. They come in the order of their offsets.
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

    /// The partition begins at `log_start`: what lies before it is gone.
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

    /// Nobody of its key is before the record any more. False if it is done already.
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

    /// Lets what is due go on. Returns the records whose leases ran out, for the ledger.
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
            // One before it ran out as well, and took it along.
            if !matches!(open.place, Place::Leased { .. }) {
                continue;
            }
            // Nobody came to a record while the one before it was not done.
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

    /// The last lease that was given out.
    #[must_use]
    pub fn last_lease(&self) -> u64 {
        self.last_lease
    }

    /// When [`Desk::look_at_clock`] has something to do next.
    #[must_use]
    pub fn next_event_ms(&self) -> Option<i64> {
        let first = |set: &BTreeSet<(i64, u64)>| set.first().map(|(at, _)| *at);
        [first(&self.later), first(&self.leased)].into_iter().flatten().min()
    }

    /// True if a worker would get something now.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    /// Leases the next records to a worker.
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
        // The count passes over the mark.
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

    /// The next record of the key of one that is handed out, if it can go along. One that failed before is worked on alone: whatever it does
    /// to its worker, it does not do to others.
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

    /// Whether the holder of this lease still has the record. Leases of an earlier desk are good as long as nobody else has the
    /// record, but not those with several records of a key: no desk knows whether another gave the first of them out again, and
    /// then the others have to take effect again behind them.
    ///
    /// # Errors
    /// [`LeaseFault`].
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

    /// The record is done once the ledger says so: until then it is with nobody. Its lease was checked.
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
                // It leaves when its turn comes.
                Place::InLine(_) => open.end = End::Said,
                _ => open.place = Place::Leaving,
            }
        }
    }

    /// How often the record failed, as far as this desk knows.
    #[must_use]
    pub fn failures(&self, offset: u64) -> u32 {
        self.open.get(&offset).map_or(0, |open| open.failures)
    }

    /// True if nobody has done anything with the record: it waits, and no attempt failed. `None` until the desk has looked at it.
    #[must_use]
    pub fn is_untouched(&self, offset: u64) -> Option<bool> {
        if offset >= self.next {
            // It reads no further while so many wait.
            return (self.later.len() >= WAITING_MAX).then_some(true);
        }
        let is_untouched = |open: &Open| matches!(open.place, Place::Later(_)) && open.failures == 0;
        Some(self.open.get(&offset).is_none_or(is_untouched))
    }

    /// The record is done whoever has it, and also if it waits for its first attempt.
    pub fn cancel(&mut self, offset: u64) {
        if offset < self.next && !self.open.contains_key(&offset) {
            self.cancelled.insert(offset);
        } else {
            self.end(offset);
        }
    }

    /// Records that wait for their time, from one moment on: when, and their offsets.
    pub fn soon(&self, from: (i64, u64)) -> impl Iterator<Item = (i64, u64)> + '_ {
        let waits = self.later.range(from..).copied();
        waits.filter(|(_, offset)| !self.cancelled.contains(offset))
    }

    /// The ledger says that the record is done: the next one of its key may go.
    pub fn gone(&mut self, offset: u64, now_ms: i64) {
        if offset >= self.next {
            self.ended.remove(&offset);
            self.done.add(offset, offset + 1);
            return;
        }
        let Some(open) = self.open.get_mut(&offset) else { return };
        if let Place::InLine(_) = open.place {
            // Those behind it wait for those before it all the same.
            open.end = End::Noted;
            return;
        }
        if let Some(key) = self.forget(offset)
            && self.lines.step_back(key, offset, false)
        {
            self.go_on(key, now_ms);
        }
    }

    /// It is the turn of the next record of a key.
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

    /// The holder of a lease failed with the record, which comes again at `due_ms`. Returns what the ledger has to say of it.
    pub fn put_back(&mut self, offset: u64, due_ms: i64, error: Option<Arc<str>>, now_ms: i64) -> Tried {
        if let Some(open) = self.open.get_mut(&offset) {
            open.error = error.or(open.error.take());
        }
        self.take_off(offset);
        self.fail(offset, due_ms, now_ms)
    }

    /// The holder of a lease lets the record go to another worker. Returns what the ledger has to say of it.
    pub fn release(&mut self, offset: u64, due_ms: i64, now_ms: i64) -> Tried {
        self.take_off(offset);
        self.come_again(offset, due_ms, now_ms)
    }

    /// A worker that was given a record never heard of it: that was no attempt.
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

    /// The holder of a lease keeps the record until then. False if nobody has it, since the lease is that of an earlier desk.
    pub fn extend(&mut self, offset: u64, until_ms: i64) -> bool {
        let Some(open) = self.open.get_mut(&offset) else { return false };
        let Place::Leased { lease, until_ms: before } = open.place else { return false };
        open.place = Place::Leased { lease, until_ms };
        self.leased.remove(&(before, offset));
        self.leased.insert((until_ms, offset))
    }

    /// The holder of a lease says that the record never will succeed. Returns what the ledger has to say of it.
    pub fn reject(&mut self, offset: u64, error: Option<Arc<str>>) -> Tried {
        let open = self.open.entry(offset).or_default();
        open.rejected = true;
        let tried = Tried { attempts: open.attempts, failures: open.failures, due_ms: 0, rejected: true };
        if let Place::InLine(_) = open.place {
            // It is given up when its turn comes.
            open.error = error;
        } else {
            self.give_up(offset, Cause::Rejected, error);
        }
        tried
    }

    /// Nobody will get the record again: its dead letter is to be written.
    fn give_up(&mut self, offset: u64, cause: Cause, error: Option<Arc<str>>) {
        self.take_off(offset);
        // Whoever had it last comes too late.
        self.note_ending(offset, 0);
        let open = self.open.entry(offset).or_default();
        open.place = Place::Leaving;
        let error = error.or(open.error.take());
        self.dead.push(Dead { offset, attempts: open.attempts, cause, error });
    }

    /// Records that were given up since the last call.
    pub fn take_dead(&mut self) -> Vec<Dead> {
        std::mem::take(&mut self.dead)
    }

    /// Size of the records that are kept here.
    #[must_use]
    pub fn held_bytes(&self) -> usize {
        self.held_bytes
    }

    /// Keeps no records any more: those that are handed out later are read again.
    pub fn let_go(&mut self) {
        if self.held_bytes == 0 {
            return;
        }
        self.open.values_mut().for_each(|open| open.record = None);
        self.held_bytes = 0;
    }

    /// Records that failed and wait come again now.
    pub fn hurry(&mut self, now_ms: i64) {
        let waiting: Vec<(i64, u64)> = self.later.range((now_ms, 0)..).copied().collect();
        for (due_ms, offset) in waiting {
            let Some(open) = self.open.get_mut(&offset).filter(|open| open.attempts > 0) else { continue };
            open.place = Place::Later(now_ms);
            self.later.remove(&(due_ms, offset));
            self.later.insert((now_ms, offset));
        }
    }

    /// Records that workers have now.
    #[must_use]
    pub fn leased(&self) -> usize {
        self.leased.len()
    }

    /// Records that were removed from the log before they were done, in the time of this desk.
    #[must_use]
    pub fn lost(&self) -> u64 {
        self.lost
    }

    /// When the last of them were. Unit: ms since 1970.
    #[must_use]
    pub fn lost_ms(&self) -> i64 {
        self.lost_ms
    }

    /// Records that wait for their time.
    #[must_use]
    pub fn waiting(&self) -> usize {
        self.later.len()
    }

    /// What is known of a record; `None` if it is done or was not looked at.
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

    /// The record waits: until its time, or as one that was given up.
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

    /// What a worker got together with a record that came back comes again behind it.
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

    /// Takes a record out of the set that its place names.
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
