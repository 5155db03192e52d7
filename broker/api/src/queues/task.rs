//! The task that serves one queue on one broker. All receive and settle requests for the local partitions go
//! through it.
//!
//! The event loop never blocks on I/O. Reads, leadership checks and ack state writes run concurrently, at
//! most one of each per partition, and requests that arrive in the meantime are batched into the next one.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use disk::mutant::{self, Mutant};
use engine::queue::{Dead, Desk, Filter, Ledger, Queue, Ranges, Terms, Wanted};
use futures::StreamExt as _;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{TopicIdPartition, TopicPartition};

use crate::queues::ask::{Ask, LedPartition, Looker, QueueHandle, Standings, Waiter, Waiting};
use crate::queues::deliver::{Handed, deliver};
use crate::queues::event::{Event, Unheard, Why, Work, Written};
use crate::queues::lease::Lease;
use crate::queues::partition::{Answers, Begun, Chunk, ReadAhead, Reply, ServedPartition, Told, not_here};
use crate::queues::requests::{Outcome, QueueStanding, Settlement};
use crate::queues::settle::{Taken, take};
use crate::queues::{Queues, schedule, steps};

/// Capacity of the command channel. When it is full, senders wait (backpressure).
const ASKS_MAX: usize = 1_024;
/// Maximum number of additional commands handled per loop iteration, so that their changes are written
/// together.
const AT_ONCE: usize = 256;
/// Backoff after an operation on a partition fails.
const REST: Duration = Duration::from_millis(100);
/// Interval between checks of whether a topic restore has completed.
const RESTORED_LOOK: Duration = Duration::from_millis(500);
/// Backoff after a dead letter could not be written.
const LETTERS_REST: Duration = Duration::from_secs(5);
/// Cached read-ahead records are freed after this long without a request for records.
const KEPT_FOR: Duration = Duration::from_secs(5);

/// The actor that serves one queue for the partitions that this broker leads.
pub(super) struct QueueTask {
    api: Queues,
    queue: Arc<Queue>,
    filter: Option<Filter>,
    places: BTreeMap<TopicIdPartition, ServedPartition>,
    /// Source of dispatcher generation numbers.
    rounds: Arc<AtomicU64>,
    /// Partitions with an ack state write in flight, including those that this broker no longer leads.
    writing: BTreeSet<TopicIdPartition>,
    /// Index of the partition that is served first. It rotates so that no partition is starved.
    turn: usize,
    line: VecDeque<Waiter>,
    /// When `waiters` grows beyond this length, disconnected workers are removed from it.
    line_checked: usize,
    curious: VecDeque<oneshot::Sender<()>>,
    /// Queries for delayed records, which are served once all partitions have been read to the end.
    lookers: Vec<Looker>,
    /// Requests to cancel delayed records, which are processed once the dispatcher has read those records.
    cancels: Vec<(TopicPartition, Vec<u64>, Told)>,
    asks: mpsc::Receiver<Ask>,
    work: Work,
    read_ahead: Arc<ReadAhead>,
    last_asked: Instant,
    /// Number of dead letters that this task has written.
    dead: u64,
    /// Pseudo-random state for backoff jitter, advanced on each use.
    chance: u64,
}

impl QueueTask {
    /// Creates a task and the handle that sends commands to it.
    pub(super) fn new(api: Queues, queue: Arc<Queue>, read_ahead: Arc<ReadAhead>) -> (Self, QueueHandle) {
        let (asking, asks) = mpsc::channel(ASKS_MAX);
        let mut task = Self {
            api,
            filter: None,
            places: BTreeMap::new(),
            rounds: Arc::default(),
            writing: BTreeSet::new(),
            turn: 0,
            line: VecDeque::new(),
            line_checked: 64,
            curious: VecDeque::new(),
            lookers: Vec::new(),
            cancels: Vec::new(),
            asks,
            work: Work::new(),
            read_ahead,
            last_asked: Instant::now(),
            dead: 0,
            chance: u64::from(queue.id.0.as_fields().0),
            queue: queue.clone(),
        };
        task.change(queue);
        (task, QueueHandle(asking))
    }

    /// Runs until `stop` is cancelled. Outstanding leases are then forgotten: their records are redelivered,
    /// unless their workers settle them with the next leader.
    pub(super) async fn run(mut self, stop: CancellationToken) {
        loop {
            let alarm = self.next_alarm();
            tokio::select! {
                biased;
                () = stop.cancelled() => break,
                Some(event) = self.work.next(), if !self.work.is_empty() => self.happened(event),
                ask = self.asks.recv() => match ask {
                    Some(ask) => self.asked(ask),
                    None => break,
                },
                () = sleep_until(alarm) => {}
            }
            for _ in 0..AT_ONCE {
                let Ok(ask) = self.asks.try_recv() else { break };
                self.asked(ask);
            }
            self.go_on();
        }
        self.places.values_mut().for_each(|place| {
            place.desk = None;
            place.count(&self.read_ahead);
        });
    }

    fn asked(&mut self, ask: Ask) {
        match ask {
            Ask::Receive(waiter) => {
                self.last_asked = Instant::now();
                self.line.push_back(waiter);
                if self.line.len() > self.line_checked {
                    self.line.retain(|waiter| !waiter.reply.is_closed());
                    self.line_checked = 2 * self.line.len() + 64;
                }
            }
            Ask::Ready(reply) => {
                self.last_asked = Instant::now();
                self.curious.retain(|curious| !curious.is_closed());
                self.curious.push_back(reply);
            }
            Ask::Settle(settlements, reply) => self.settle(settlements, reply),
            Ask::Standing(with_done, reply) => drop(reply.send((self.standing(with_done), self.dead))),
            Ask::Seek(of, to, reply) => {
                let told = Told { answers: Answers::new(1, reply), at: 0 };
                let Some(place) = self.named(&of) else { return told.end(Err(not_here())) };
                place.outbox.seek = Some(to);
                place.outbox.told.push(told);
            }
            Ask::Mark(of, offsets, reply) => {
                let told = Told { answers: Answers::new(1, reply), at: 0 };
                match self.named(&of) {
                    None => told.end(Err(not_here())),
                    Some(_) if *of.topic == *schedule::TOPIC => self.cancels.push((of, offsets, told)),
                    Some(place) => mark_done(place, offsets, told),
                }
            }
            Ask::SetAside(lease, topic) => {
                let desk = self.named(&lease.of).and_then(|place| place.desk.as_mut());
                desk.into_iter().for_each(|desk| desk.set_aside(lease.first, lease.number, topic));
            }
            Ask::Resume(topics) => {
                let now_ms = self.now_ms();
                for desk in self.places.values_mut().filter_map(|place| place.desk.as_mut()) {
                    topics.iter().for_each(|topic| desk.resume(*topic, now_ms));
                }
            }
            Ask::Word(of, offset, reply) => {
                let id = self.queue.id;
                // The requester may have disconnected.
                let _ = reply.send(self.named(&of).and_then(|place| place.word(id, offset)));
            }
            Ask::Soon(looker) => self.lookers.push(looker),
            Ask::Places(led) => self.take_places(led),
            Ask::Changed(queue) => self.change(queue),
        }
    }

    /// Processes pending cancellations of delayed records. A record that is or was leased may already be in
    /// its target topic and cannot be cancelled.
    fn cancel(&mut self) {
        let id = self.queue.id;
        for (of, offsets, told) in std::mem::take(&mut self.cancels) {
            let Some(place) = self.named(&of) else {
                told.end(Err(not_here()));
                continue;
            };
            let is_open = offsets.iter().all(|offset| place.is_open(id, *offset));
            let untouched = |offset: &u64| place.desk.as_ref()?.is_untouched(*offset);
            let untouched: Option<Vec<bool>> = offsets.iter().map(untouched).collect();
            match untouched {
                _ if !is_open => told.end(Err(schedule::unknown(&of, &offsets))),
                Some(all) if all.iter().all(|is_untouched| *is_untouched) => mark_done(place, offsets, told),
                Some(_) => {
                    told.end(Err(schedule::unknown(&of, &offsets).reason("the record is already due")))
                }
                None if place.is_stuck || place.rests_until.is_some() => told.end(Err(not_here())),
                // The dispatcher is full, and it is unknown when it will resume reading.
                None if place.desk.as_ref().is_some_and(Desk::is_full) => told.end(Err(not_looked_at())),
                None => self.cancels.push((of, offsets, told)),
            }
        }
    }

    fn change(&mut self, queue: Arc<Queue>) {
        // The filter was validated when it was set.
        self.filter = queue.settings.filter.as_deref().and_then(|text| Filter::parse(text).ok());
        let now_ms = self.now_ms();
        let desks = self.places.values_mut().filter_map(|place| place.desk.as_mut());
        for desk in desks {
            desk.set_max_attempts(queue.settings.max_attempts);
            if is_mended(&self.queue, &queue) {
                desk.hurry(now_ms);
            }
        }
        self.queue = queue;
    }

    fn take_places(&mut self, led: Vec<LedPartition>) {
        let mut before = std::mem::take(&mut self.places);
        for (at, topic, replica) in led {
            let is_same =
                |place: &ServedPartition| Arc::ptr_eq(&place.replica, &replica) && place.topic == topic;
            let known = before.remove(&at).filter(is_same);
            self.places.insert(
                at,
                known.unwrap_or_else(|| ServedPartition::new(at, topic, replica, self.rounds.clone())),
            );
        }
        for place in before.values_mut() {
            place.close_desk(&not_here());
            place.count(&self.read_ahead);
        }
    }

    fn settle(&mut self, settlements: Vec<(Lease, Settlement)>, reply: Reply) {
        let answers = Answers::new(settlements.len(), reply);
        let now_ms = self.now_ms();
        let mut settlements: Vec<_> = settlements.into_iter().enumerate().collect();
        // Settle in offset order, because the outcome of a record affects later records with the same key.
        settlements.sort_by_key(|(_, (lease, _))| lease.first);
        for (number, (lease, settlement)) in settlements {
            let told = Told { answers: answers.clone(), at: number };
            match self.places.values_mut().find(|place| place.is(&lease.of)) {
                None => told.end(Err(not_here())),
                Some(place) if place.desk.is_none() => place.late.push((lease, settlement.outcome, told)),
                Some(place) => {
                    self.chance = next_chance(self.chance);
                    note(place, &self.queue, (lease, settlement.outcome, told), (now_ms, self.chance));
                }
            }
        }
    }

    fn named(&mut self, of: &TopicPartition) -> Option<&mut ServedPartition> {
        self.places.values_mut().find(|place| place.is(of))
    }

    /// Up to `limit` delayed records from each partition, starting at `from`.
    fn soon(&self, from: (i64, u64), most: usize) -> Vec<Waiting> {
        let of = |place: &ServedPartition| -> Vec<Waiting> {
            let waits = place.desk.iter().flat_map(|desk| desk.soon(from).take(most));
            waits.map(|(due_ms, offset)| (due_ms, place.at.partition, offset)).collect()
        };
        self.places.values().flat_map(of).collect()
    }

    fn standing(&self, with_done: bool) -> Standings {
        let one = |place: &ServedPartition| {
            let high_watermark = place.replica.high_watermark().0;
            let read = |ledger: &Ledger| {
                let done = if with_done { ledger.done.clone() } else { Ranges::default() };
                (ledger.floor, ledger.open_until(high_watermark), ledger.tried.len(), done)
            };
            let ledger = place.replica.look_at_ledger(self.queue.id, read);
            let has_begun = ledger.is_some();
            let (floor, open, tried, done) = ledger.unwrap_or_default();
            let (leased, waiting) =
                place.desk.as_ref().map_or((0, tried), |desk| (desk.leased(), desk.waiting()));
            let standing = QueueStanding {
                floor,
                high_watermark,
                open,
                leased: u64::try_from(leased).unwrap_or(u64::MAX),
                waiting: u64::try_from(waiting).unwrap_or(u64::MAX),
                oldest_ms: 0,
                lost: place.desk.as_ref().map_or(0, Desk::lost),
                lost_ms: place.desk.as_ref().map_or(0, Desk::lost_ms),
                has_begun,
            };
            let of = TopicPartition { topic: place.topic.to_string(), partition: place.at.partition };
            (of, (standing, done))
        };
        self.places.values().map(one).collect()
    }

    fn happened(&mut self, event: Event) {
        match event {
            Event::Began(at, round, ledger) => {
                let (terms, queue) = (terms(&self.queue), self.queue.clone());
                self.chance = next_chance(self.chance);
                let (now_ms, chance) = (self.now_ms(), self.chance);
                let Some(place) = self.place(at, round) else { return };
                place.busy.begins = false;
                match ledger {
                    Ok(Begun { ledger, epoch }) => {
                        (place.epoch, place.seeks) = (epoch, ledger.seeks);
                        let given = place.replica.last_lease.load(Ordering::Relaxed);
                        let last_lease = given.max(u64::from(epoch.0) << 32);
                        let mut desk = Desk::new(&ledger, terms, last_lease);
                        // Cancellations that are still in the outbox are not in the ack state yet, so apply
                        // them to the new dispatcher.
                        let cancelled = place.outbox.done.iter().flat_map(|(first, end)| first..end);
                        cancelled.for_each(|offset| desk.cancel(offset));
                        place.desk = Some(desk);
                        (place.has_ledger, place.is_stuck) = (true, false);
                        for late in std::mem::take(&mut place.late) {
                            note(place, &queue, late, (now_ms, chance));
                        }
                    }
                    Err(error) => {
                        place.is_stuck = true;
                        place.refuse_late(&error);
                        rest(place, &error);
                    }
                }
            }
            Event::Read(at, round, chunk) => self.take_in(at, round, chunk),
            Event::More(at) => {
                if let Some(place) = self.places.get_mut(&at) {
                    place.busy.watches = false;
                }
            }
            Event::Written(at, round, written, result) => self.written(at, round, written, &result),
            Event::Delivered(unheard) => {
                let now_ms = self.now_ms();
                for Unheard { at, round, records, why } in unheard {
                    let Some(place) = self.place(at, round) else { continue };
                    match (why, &mut place.desk) {
                        (Why::Failed(error), _) => {
                            place.close_desk(&error);
                            rest(place, &error);
                        }
                        (Why::NotSent, Some(desk)) => {
                            // Undo in reverse order, because requeuing a record also revokes the leases of
                            // later records with the same key.
                            let back = records.iter().rev();
                            back.for_each(|(offset, lease)| desk.take_back(*offset, *lease, now_ms));
                        }
                        (Why::Removed, Some(desk)) => {
                            for (offset, _) in records {
                                desk.cancel(offset);
                                place.outbox.done.add(offset, offset + 1);
                            }
                        }
                        (_, None) => {}
                    }
                }
            }
            Event::Buried(at, round, ended) => self.buried((at, round), ended),
        }
    }

    fn buried(&mut self, (at, round): (TopicIdPartition, u64), ended: Vec<(Dead, Result<(), ApiError>)>) {
        let queue = self.queue.clone();
        let Some(place) = self.place(at, round) else { return };
        place.busy.buries = false;
        let mut written = 0;
        for (dead, result) in ended {
            let Err(error) = result else {
                place.outbox.done.add(dead.offset, dead.offset + 1);
                written += 1;
                continue;
            };
            place.dead.push_back(dead);
            if place.letters_rest.is_none() {
                let partition = place.replica.name();
                tracing::warn!(queue = %queue.name, %partition, %error, "failed to write dead letters");
            }
            place.letters_rest = Some(Instant::now() + LETTERS_REST);
        }
        self.dead += written;
    }

    /// The partition that an operation was started for, or `None` if its dispatcher generation has changed
    /// since.
    fn place(&mut self, at: TopicIdPartition, round: u64) -> Option<&mut ServedPartition> {
        self.places.get_mut(&at).filter(|place| place.round == round)
    }

    fn written(&mut self, at: TopicIdPartition, round: u64, write: AckWrite, result: &Result<(), ApiError>) {
        self.writing.remove(&at);
        write.told.into_iter().for_each(|told| told.end(result.clone()));
        let now_ms = self.now_ms();
        let Some(place) = self.place(at, round) else { return };
        match result {
            Ok(()) => {
                let Some(desk) = &mut place.desk else { return };
                write
                    .done
                    .into_iter()
                    .flat_map(|(first, end)| first..end)
                    .for_each(|offset| desk.gone(offset, now_ms));
            }
            Err(error) => {
                place.close_desk(error);
                rest(place, error);
            }
        }
    }

    fn take_in(&mut self, at: TopicIdPartition, round: u64, chunk: Result<Chunk, ApiError>) {
        let now_ms = self.now_ms();
        let (queue, read_ahead) = (self.queue.clone(), self.read_ahead.clone());
        let filter = self.filter.take();
        if let Some(place) = self.place(at, round) {
            place.busy.reads = false;
            match chunk {
                Ok(chunk) => steps::fill(place, chunk, (&queue, filter.as_ref()), (now_ms, &read_ahead)),
                Err(error) => rest(place, &error),
            }
            place.count(&read_ahead);
        }
        self.filter = filter;
    }

    /// Advances timers, serves waiting requests, and starts every operation that can run now.
    fn go_on(&mut self) {
        let now_ms = self.now_ms();
        for place in self.places.values_mut() {
            if let Some(desk) = &mut place.desk {
                desk.cut(place.replica.log_start().0, now_ms);
                place.outbox.put_back.extend(desk.look_at_clock(now_ms));
                place.dead.extend(desk.take_dead());
            }
        }
        self.cancel();
        let is_paused = self.queue.settings.paused.is_some();
        if !is_paused {
            self.serve(now_ms);
        }
        if !self.line.is_empty() && (is_paused || self.places.values().all(is_exhausted)) {
            let (at_once, line) = self.line.drain(..).partition(|waiter| waiter.at_once);
            self.line = line;
            Vec::from(at_once).into_iter().for_each(|waiter: Waiter| drop(waiter.reply.send(Vec::new())));
        }
        if !self.lookers.is_empty() && self.places.values().all(has_seen_all) {
            for Looker { from, most, reply } in std::mem::take(&mut self.lookers) {
                drop(reply.send(self.soon(from, most)));
            }
        }
        let is_idle = self.line.is_empty()
            && self.curious.is_empty()
            && self.lookers.is_empty()
            && self.cancels.is_empty();
        if is_idle && self.last_asked.elapsed() >= KEPT_FOR {
            self.places.values_mut().filter_map(|place| place.desk.as_mut()).for_each(Desk::let_go);
        }
        let now = Instant::now();
        let (id, work, born) = (self.queue.id, &self.work, self.api.metadata_version());
        for place in self.places.values_mut() {
            place.count(&self.read_ahead);
            if place.rests_until.is_some_and(|until| until > now) {
                continue;
            }
            place.rests_until = None;
            // A queue that starts at the latest offset must be initialized immediately, even while it is
            // idle.
            if place.desk.is_none() && !place.busy.begins && !self.writing.contains(&place.at) {
                place.has_ledger = place.has_ledger || place.replica.has_ledger(id);
                if !place.has_ledger || !is_idle || !place.late.is_empty() {
                    steps::begin(place, &self.queue, born, work);
                }
            }
            steps::write_dead_letters(place, &self.queue, &self.api, work);
            steps::write(place, id, &mut self.writing, work);
            if !is_idle && self.queue.settings.paused.is_none() && !place.replica.is_restoring() {
                steps::look_ahead(place, work);
            }
        }
    }

    /// Delivers ready records to the waiting workers in FIFO order.
    fn serve(&mut self, now_ms: i64) {
        while let Some(waiter) = self.line.front() {
            if waiter.reply.is_closed() {
                self.line.pop_front();
                continue;
            }
            let lease_ms = waiter.lease_ms.unwrap_or(self.queue.settings.lease_ms);
            let Waiter { most, bytes, in_order, .. } = *waiter;
            let handed = self.gather(Wanted { most, bytes, lease_ms, in_order }, now_ms);
            if handed.is_empty() {
                break;
            }
            if let Some(waiter) = self.line.pop_front() {
                self.work.push(Box::pin(deliver(handed, waiter.bytes, waiter.reply)));
            }
        }
        let is_ready = |place: &ServedPartition| {
            !place.replica.is_restoring() && place.desk.as_ref().is_some_and(Desk::is_ready)
        };
        if !self.curious.is_empty() && self.places.values().any(is_ready) {
            // A send fails only if the watcher has disconnected, which is harmless.
            self.curious.drain(..).for_each(|curious| _ = curious.send(()));
        }
    }

    fn gather(&mut self, wanted: Wanted, now_ms: i64) -> Vec<Handed> {
        let Wanted { most, bytes, .. } = wanted;
        let level = self.api.parts().metadata.image().feature_level;
        let count = self.places.len().max(1);
        self.turn = (self.turn + 1) % count;
        let (mut handed, mut records, mut taken) = (Vec::new(), 0, 0);
        let turn = self.turn;
        let order: Vec<TopicIdPartition> =
            self.places.keys().skip(turn).chain(self.places.keys().take(turn)).copied().collect();
        for at in order {
            if records >= most || taken >= bytes {
                break;
            }
            let Some(place) = self.places.get_mut(&at).filter(|place| !place.replica.is_restoring()) else {
                continue;
            };
            let Some(desk) = place.desk.as_mut().filter(|desk| desk.is_ready()) else { continue };
            let rest = Wanted { most: most - records, bytes: bytes - taken, ..wanted };
            let out = desk.hand_out(rest, now_ms);
            place.replica.last_lease.fetch_max(desk.last_lease(), Ordering::Relaxed);
            place.dead.extend(desk.take_dead());
            if out.is_empty() {
                continue;
            }
            records += out.len();
            taken += out.iter().map(|one| one.bytes).sum::<usize>();
            handed.push(Handed::new(place, (self.queue.id, level), out));
        }
        handed
    }

    /// The cluster time for this queue. A delayed record cannot be taken back once it is written to its topic,
    /// so the schedule uses the earlier time if the brokers' clocks disagree.
    fn now_ms(&self) -> i64 {
        let time = self.api.parts().groups.peers().time();
        if self.queue.id == schedule::ID { time.for_release() } else { time.now_ms() }
    }

    /// When the task must wake up if no command or event arrives.
    fn next_alarm(&self) -> Option<Instant> {
        let now = Instant::now();
        let now_ms = self.now_ms();
        let desks = self.places.values().filter_map(|place| place.desk.as_ref());
        let event = desks.filter_map(Desk::next_event_ms).min();
        let event =
            event.map(|at_ms| now + Duration::from_millis(u64::try_from(at_ms - now_ms).unwrap_or(0).max(1)));
        let rests = self.places.values().flat_map(|place| [place.rests_until, place.letters_rest]);
        let rest = rests.flatten().min();
        let holds = self.places.values().any(|place| place.counted > 0);
        let let_go = holds.then(|| (self.last_asked + KEPT_FOR).max(now + KEPT_FOR / 5));
        let is_held = self.places.values().any(|place| place.replica.is_restoring());
        let restored = is_held.then(|| now + RESTORED_LOOK);
        [event, rest, let_go, restored].into_iter().flatten().min()
    }
}

/// True if failed pushes may succeed now, because the endpoint URL changed or the subscription was resumed.
fn is_mended(before: &Queue, now: &Queue) -> bool {
    let url = |queue: &Queue| queue.settings.push.as_ref().map(|push| push.url.clone());
    now.settings.push.is_some()
        && (url(before) != url(now) || before.settings.paused.is_some() && now.settings.paused.is_none())
}

/// Advances the linear congruential generator used for jitter.
fn next_chance(last: u64) -> u64 {
    last.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407)
}

/// True if the partition has no ready records and nothing left to read.
fn is_exhausted(place: &ServedPartition) -> bool {
    place.replica.is_restoring()
        || has_seen_all(place) && place.desk.as_ref().is_none_or(|desk| !desk.is_ready())
}

/// True if the dispatcher has read everything that it currently can.
fn has_seen_all(place: &ServedPartition) -> bool {
    let end = place.replica.high_watermark().0;
    let has_read = |desk: &Desk| desk.reads_from().is_none_or(|from| from >= end);
    place.is_stuck
        || place.rests_until.is_some()
        || !place.busy.reads && place.desk.as_ref().is_some_and(has_read)
}

fn not_looked_at() -> ApiError {
    ApiError::new(ErrorCode::Overloaded, "the scheduler has not reached this record yet")
        .reason("too many due records cannot be written to their topics")
        .retry_after_ms(1_000)
}

/// Acknowledges records without a lease, even if a worker holds them.
fn mark_done(place: &mut ServedPartition, offsets: Vec<u64>, told: Told) {
    for offset in offsets {
        place.desk.iter_mut().for_each(|desk| desk.cancel(offset));
        place.outbox.done.add(offset, offset + 1);
    }
    place.outbox.told.push(told);
}

/// Applies a settlement, and completes its response immediately or once the change is written.
fn note(
    place: &mut ServedPartition,
    queue: &Queue,
    (lease, outcome, told): (Lease, Outcome, Told),
    now: (i64, u64),
) {
    match take(place, queue, (&lease, outcome), now) {
        Taken::Ended(result) => told.end(result),
        Taken::Noted if mutant::on(Mutant::DoneNotAwaited) => told.end(Ok(())),
        Taken::Noted => place.outbox.told.push(told),
    }
}

async fn sleep_until(alarm: Option<Instant>) {
    match alarm {
        Some(at) => tokio::time::sleep_until(at).await,
        None => std::future::pending().await,
    }
}

fn terms(queue: &Queue) -> Terms {
    let settings = &queue.settings;
    Terms { keyed: settings.mode == engine::queue::Mode::KeyedQueue, max_attempts: settings.max_attempts }
}

fn rest(place: &mut ServedPartition, error: &ApiError) {
    tracing::debug!(partition = %place.replica.name(), %error, "queue operation on partition failed, backing off");
    place.rests_until = Some(Instant::now() + REST);
}
