//! State shared between `poll` and the fetcher: positions and prefetched batches. The lock is held only
//! briefly.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::Notify;
use wire::ids::TopicPartition;

use super::notice::Notice;
use super::record::{Position, place};
use super::slot::{Jump, Next, Origin, Slot};
use crate::error::ClientError;
use crate::metrics::ConsumerMetrics;
use crate::sync::Mutex;

/// The batches of one partition from one fetch response.
#[derive(Debug)]
pub(super) struct Chunk {
    pub(super) at: TopicPartition,
    pub(super) topic: Arc<str>,
    pub(super) generation: u64,
    /// Offset that was requested; earlier records are skipped.
    pub(super) from: u64,
    pub(super) batches: VecDeque<Bytes>,
    pub(super) bytes: usize,
}

/// An entry in the ordered queue that `poll` consumes.
#[derive(Debug)]
pub(super) enum Arrival {
    Chunk(Chunk),
    /// An error that prevents reading the partition.
    Error(TopicPartition, ClientError),
    /// A position reset, which takes effect after all previously fetched records.
    Jump(ResumePoint),
}

/// The offset at which a partition resumes after a reset, with an optional notice for the application.
#[derive(Debug)]
pub(super) struct ResumePoint {
    at: TopicPartition,
    generation: u64,
    to: u64,
    pub(super) notice: Option<Notice>,
}

/// A topic whose partitions are all assigned, and its known partition count.
#[derive(Debug)]
pub(super) struct WholeTopic {
    pub(super) topic: String,
    pub(super) partitions: u32,
}

#[derive(Debug, Default)]
pub(super) struct State {
    pub(super) slots: BTreeMap<TopicPartition, Slot>,
    pub(super) whole: Option<WholeTopic>,
    ready: VecDeque<Arrival>,
    /// Total size of the chunks in `ready` and of the chunk currently being returned.
    buffered: usize,
    generations: u64,
    /// Cumulative counters. [`SharedConsumerState::metrics`] adds the gauges.
    pub(super) tally: ConsumerMetrics,
}

/// The consumer state behind a lock, with the notifications that signal changes to it.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(super) state: Mutex<State>,
    prefetch_bytes: usize,
    /// Wakes `poll`.
    arrival: Notify,
    /// Wakes the fetcher.
    change: Notify,
    /// Wakes all tasks waiting for a partition's start offset to be resolved.
    placed: Notify,
}

impl Shared {
    pub(super) fn new(prefetch_bytes: usize) -> Self {
        let (arrival, change, placed) = (Notify::new(), Notify::new(), Notify::new());
        Self { state: Mutex::default(), prefetch_bytes, arrival, change, placed }
    }

    /// Replaces the assignment. With `topic_assignment`, partitions added to that topic later are assigned
    /// too.
    pub(super) fn assign(
        &self,
        wanted: BTreeSet<TopicPartition>,
        whole: Option<WholeTopic>,
        initial: Position,
    ) {
        let origin = if whole.is_some() { Origin::Topic } else { Origin::Chosen };
        let mut state = self.state.lock();
        let mut old = std::mem::take(&mut state.slots);
        for at in wanted {
            let slot = match old.remove(&at) {
                Some(known) if !known.is_gone => known,
                // The partition had been deleted. Its old position applies only if the same topic ID
                // reappears.
                Some(gone) => {
                    let reached = gone.position.unwrap_or_else(|| gone.reached());
                    let identity = gone.identity.left(reached);
                    Slot { identity, ..Slot::new(&at, origin, state.generation(), initial) }
                }
                None => Slot::new(&at, origin, state.generation(), initial),
            };
            state.slots.insert(at, Slot { origin, ..slot });
        }
        state.whole = whole;
        drop(state);
        self.change.notify_one();
    }

    /// Adds a partition assigned by a consumer group. The partition is not validated, because its topic may
    /// not be in the metadata cache yet.
    pub(crate) fn add(&self, at: TopicPartition, from: Position, paused: bool) {
        let mut state = self.state.lock();
        let slot = Slot { paused, ..Slot::new(&at, Origin::Group, state.generation(), from) };
        state.slots.insert(at, slot);
        drop(state);
        self.change.notify_one();
    }

    /// Stops reading a partition; its fetched records are dropped.
    pub(crate) fn remove(&self, at: &TopicPartition) {
        self.state.lock().slots.remove(at);
        self.placed.notify_waiters();
        self.change.notify_one();
    }

    /// Adds a partition in the halted state and makes `poll` return `error`. Nothing is fetched until a seek.
    pub(crate) fn add_unread(&self, at: &TopicPartition, paused: bool, error: ClientError) {
        let mut state = self.state.lock();
        let slot = Slot { paused, ..Slot::new(at, Origin::Group, state.generation(), Position::Earliest) };
        state.slots.insert(at.clone(), slot);
        state.fail(at, error);
        drop(state);
        self.arrival.notify_one();
    }

    /// Moves a partition's position. Returns false if the partition is not assigned.
    pub(super) fn seek(&self, at: &TopicPartition, to: Position) -> bool {
        let mut state = self.state.lock();
        let generation = state.generation();
        let Some(slot) = state.slots.get_mut(at) else { return false };
        slot.seek(generation, to);
        drop(state);
        self.placed.notify_waiters();
        self.change.notify_one();
        true
    }

    pub(super) fn set_paused(&self, topic: &str, partition: u32, paused: bool) -> bool {
        let at = place(topic, partition);
        let mut state = self.state.lock();
        let generation = state.generation();
        let Some(slot) = state.slots.get_mut(&at) else { return false };
        if paused
            && !slot.paused
            && slot.next != Next::Halted
            && !slot.is_jumping
            && let Some(position) = slot.position
        {
            // Discard prefetched records, which would occupy buffer space that other partitions need.
            slot.generation = generation;
            slot.next = Next::Fetch(position);
            slot.call = None;
        }
        slot.paused = paused;
        drop(state);
        self.change.notify_one();
        self.arrival.notify_one();
        true
    }

    /// The offset of the next record of a partition, if it is known.
    pub(crate) fn position(&self, at: &TopicPartition) -> Option<u64> {
        self.state.lock().slots.get(at)?.position
    }

    /// The offset at which reading started after the last seek, if it has been resolved.
    pub(crate) fn start(&self, at: &TopicPartition) -> Option<u64> {
        self.state.lock().slots.get(at)?.start
    }

    /// Waits until the partition's start offset is resolved. Returns `None` if the partition is no longer
    /// assigned.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub(crate) async fn started(&self, at: &TopicPartition) -> Option<u64> {
        loop {
            // Register before checking, so that no change in between is missed.
            let mut placed = std::pin::pin!(self.placed.notified());
            placed.as_mut().enable();
            let start = self.state.lock().slots.get(at)?.start;
            if start.is_some() {
                return start;
            }
            placed.await;
        }
    }

    pub(super) fn positions(&self) -> BTreeMap<TopicPartition, Option<u64>> {
        self.state.lock().slots.iter().map(|(at, slot)| (at.clone(), slot.position)).collect()
    }

    pub(super) fn high_watermarks(&self) -> BTreeMap<TopicPartition, Option<u64>> {
        self.state.lock().slots.iter().map(|(at, slot)| (at.clone(), slot.high_watermark)).collect()
    }

    /// Returns the counters together with the current buffer size and lag.
    pub(super) fn metrics(&self) -> ConsumerMetrics {
        let state = self.state.lock();
        let behind = |slot: &Slot| Some(slot.high_watermark?.saturating_sub(slot.position?));
        let lag = state.slots.values().map(behind).sum();
        ConsumerMetrics { buffered_bytes: state.buffered as u64, lag, ..state.tally }
    }

    /// Removes and returns the next event, discarding stale events and skipping paused partitions. Unless
    /// `allow_non_chunk` is set, only chunks are returned, so that the caller delivers the records it holds
    /// before an error or a position reset.
    pub(super) fn next_arrival(&self, or_other: bool) -> Option<Arrival> {
        let mut state = self.state.lock();
        loop {
            let next = state.ready.iter().position(|arrival| !state.is_held(arrival))?;
            if !or_other && !matches!(state.ready.get(next), Some(Arrival::Chunk(_))) {
                return None;
            }
            match state.ready.remove(next)? {
                Arrival::Chunk(chunk) => {
                    let slot = state.slots.get(&chunk.at);
                    if slot.is_some_and(|slot| slot.generation == chunk.generation) {
                        return Some(Arrival::Chunk(chunk));
                    }
                    state.buffered = state.buffered.saturating_sub(chunk.bytes);
                    self.change.notify_one();
                }
                Arrival::Jump(resume) => {
                    let slot = state.slots.get_mut(&resume.at);
                    if let Some(slot) = slot.filter(|slot| slot.generation == resume.generation) {
                        slot.position = Some(resume.to);
                        slot.is_jumping = slot.jump.is_some();
                        return Some(Arrival::Jump(resume));
                    }
                }
                Arrival::Error(at, error) if state.slots.contains_key(&at) => {
                    return Some(Arrival::Error(at, error));
                }
                // The partition is no longer assigned, so discard the error.
                Arrival::Error(..) => {}
            }
        }
    }

    /// Returns false if a seek or a new assignment has made the chunk stale.
    pub(super) fn is_wanted(&self, chunk: &Chunk) -> bool {
        let state = self.state.lock();
        state.slots.get(&chunk.at).is_some_and(|slot| slot.generation == chunk.generation)
    }

    /// Returns true if the chunk is current and its partition is paused.
    pub(super) fn is_held(&self, chunk: &Chunk) -> bool {
        self.state.lock().is_paused(&chunk.at, chunk.generation)
    }

    /// Returns a partially consumed chunk to the front of the queue.
    pub(super) fn put_back(&self, chunk: Chunk) {
        self.state.lock().ready.push_front(Arrival::Chunk(chunk));
        // Paused chunks do not count against the prefetch limit, so other partitions may be fetchable again.
        self.change.notify_one();
    }

    /// Advances the chunk's partition to `position` and adds `returned` to the record counter.
    pub(super) fn advance(&self, chunk: &Chunk, position: u64, returned: usize) {
        let mut state = self.state.lock();
        state.tally.records += returned as u64;
        if let Some(slot) = state.slots.get_mut(&chunk.at).filter(|slot| slot.generation == chunk.generation)
        {
            slot.position = Some(position);
            if returned > 0 {
                slot.troubles = 0;
            }
        }
    }

    /// Releases the buffer space of a chunk that was fully returned or discarded.
    pub(super) fn chunk_done(&self, chunk: &Chunk) {
        let mut state = self.state.lock();
        state.buffered = state.buffered.saturating_sub(chunk.bytes);
        drop(state);
        self.change.notify_one();
    }

    /// Handles a chunk that cannot be decoded. Later chunks of the partition are discarded, because returning
    /// them would skip the corrupt records. The records are fetched again, since another replica may have an
    /// intact copy.
    pub(super) fn halt(&self, chunk: &Chunk, error: ClientError) {
        let mut state = self.state.lock();
        let generation = state.generation();
        let Some(slot) = state.slots.get_mut(&chunk.at).filter(|slot| slot.generation == chunk.generation)
        else {
            return;
        };
        slot.generation = generation;
        match slot.position.filter(|_| !slot.is_jumping) {
            Some(position) => {
                slot.next = Next::Fetch(position);
                state.report(&chunk.at, error);
            }
            // The position belongs to a deleted topic, so the records cannot be fetched again.
            None => state.fail(&chunk.at, error),
        }
        drop(state);
        self.change.notify_one();
    }

    /// Waits until a new event may be available.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub(crate) async fn arrived(&self) {
        self.arrival.notified().await;
    }

    /// Waits until the fetcher should check again.
    pub(super) async fn changed(&self) {
        self.change.notified().await;
    }

    pub(super) fn announce(&self) {
        self.arrival.notify_one();
    }

    /// Wakes `poll` and all tasks waiting for a start offset.
    pub(super) fn announce_starts(&self) {
        self.placed.notify_waiters();
        self.arrival.notify_one();
    }

    /// Returns true if the prefetch buffer has free space. Records of paused partitions do not count.
    pub(super) fn has_room(&self, state: &State) -> bool {
        state.buffered < self.prefetch_bytes
            || state.buffered.saturating_sub(state.held_bytes()) < self.prefetch_bytes
    }
}

impl State {
    /// Allocates a new generation, which distinguishes later fetches from earlier ones.
    fn generation(&mut self) -> u64 {
        self.generations += 1;
        self.generations
    }

    /// Returns true if the event is a chunk or position reset of a paused partition.
    fn is_held(&self, arrival: &Arrival) -> bool {
        let (at, generation) = match arrival {
            Arrival::Chunk(chunk) => (&chunk.at, chunk.generation),
            Arrival::Jump(resume) => (&resume.at, resume.generation),
            Arrival::Error(..) => return false,
        };
        self.is_paused(at, generation)
    }

    fn is_paused(&self, at: &TopicPartition, generation: u64) -> bool {
        self.slots.get(at).is_some_and(|slot| slot.paused && slot.generation == generation)
    }

    fn held_bytes(&self) -> usize {
        let held = self.ready.iter().filter(|arrival| self.is_held(arrival));
        held.map(|arrival| if let Arrival::Chunk(chunk) = arrival { chunk.bytes } else { 0 }).sum()
    }

    /// Applies the result of an offset lookup to a partition.
    pub(super) fn resolved(&mut self, at: &TopicPartition, offset: u64) {
        let Some(slot) = self.slots.get_mut(at) else { return };
        slot.backoff.reset();
        slot.next = Next::Fetch(offset);
        slot.start = Some(offset);
        let Some(jump) = slot.jump.take() else {
            slot.position = Some(offset);
            return;
        };
        let notice = match jump {
            Jump::Missed(from) if from < offset => Some(Notice::Missed { at: at.clone(), from, to: offset }),
            // The position was beyond the end of the log.
            Jump::Missed(_) => None,
            Jump::Recreated(reached) => Some(Notice::Recreated { at: at.clone(), reached }),
        };
        let resume = ResumePoint { at: at.clone(), generation: slot.generation, to: offset, notice };
        self.ready.push_back(Arrival::Jump(resume));
    }

    /// Extends the topic assignment to `partitions` partitions. New partitions are read from their first
    /// record.
    pub(super) fn grow(&mut self, partitions: u32) {
        let Some(whole) = &mut self.whole else { return };
        let (topic, known) = (whole.topic.clone(), whole.partitions);
        whole.partitions = known.max(partitions);
        for partition in known..partitions {
            let at = place(&*topic, partition);
            let generation = self.generation();
            match self.slots.get_mut(&at) {
                // The partition was assigned before, was deleted, and has reappeared.
                Some(slot) => {
                    slot.look_up(Position::Earliest, Jump::Recreated(slot.reached()));
                    slot.is_gone = false;
                }
                None => {
                    let slot = Slot::new(&at, Origin::Topic, generation, Position::Earliest);
                    self.slots.insert(at, slot);
                }
            }
        }
    }

    /// Reduces the partition count of the topic assignment after the topic was recreated with fewer
    /// partitions.
    pub(super) fn shrink(&mut self, partitions: u32) {
        if let Some(whole) = &mut self.whole {
            whole.partitions = whole.partitions.min(partitions);
        }
    }

    /// Marks a topic as deleted, which `poll` reports once. The topic is looked up periodically in case it
    /// reappears.
    pub(super) fn lose(&mut self, topic: &str, error: ClientError) {
        let mut news = None;
        for (at, slot) in self.slots.iter_mut().filter(|(at, _)| at.topic == topic) {
            if !std::mem::replace(&mut slot.is_gone, true) {
                news = Some(at.clone());
            }
            slot.in_doubt = true;
            slot.try_again();
        }
        self.ready.extend(news.map(|at| Arrival::Error(at, error)));
    }

    pub(super) fn push(&mut self, chunk: Chunk) {
        self.buffered += chunk.bytes;
        self.tally.batches += chunk.batches.len() as u64;
        self.tally.bytes += chunk.bytes as u64;
        self.ready.push_back(Arrival::Chunk(chunk));
    }

    /// Queues an error behind the records already fetched and schedules a retry of the partition. The error
    /// is not queued if an identical one is still pending.
    pub(super) fn report(&mut self, at: &TopicPartition, error: ClientError) {
        let Some(slot) = self.slots.get_mut(at) else { return };
        slot.try_again();
        let text = error.to_string();
        let is_same =
            |known: &Arrival| matches!(known, Arrival::Error(_, known) if known.to_string() == text);
        if !self.ready.iter().any(is_same) {
            self.ready.push_back(Arrival::Error(at.clone(), error));
        }
    }

    /// Halts a partition until a seek, and queues the error behind the records already fetched.
    pub(super) fn fail(&mut self, at: &TopicPartition, error: ClientError) {
        if let Some(slot) = self.slots.get_mut(at) {
            slot.next = Next::Halted;
            slot.call = None;
            self.ready.push_back(Arrival::Error(at.clone(), error));
        }
    }
}
