//! State shared between `poll` and the fetcher: positions and prefetched batches. The lock is held only
//! briefly.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::Notify;
use wire::collect_map::CollectMap;
use wire::ids::TopicPartition;

use super::consumer_types::{Position, topic_partition};
use super::notices::Notice;
use super::partition_state::{AssignmentSource, NextFetchAction, PartitionFetchState, PositionResetCause};
use crate::error::ClientError;
use crate::metrics::ConsumerMetrics;
use crate::non_poisoning_locks::Mutex;

/// The batches of one partition from one fetch response.
#[derive(Debug)]
pub(super) struct FetchedPartitionBatches {
    pub(super) tp: TopicPartition,
    pub(super) topic: Arc<str>,
    pub(super) generation: u64,
    /// Offset that was requested; earlier records are skipped.
    pub(super) from: u64,
    pub(super) batches: VecDeque<Bytes>,
    pub(super) bytes: usize,
}

/// An entry in the ordered queue that `poll` consumes.
#[derive(Debug)]
pub(super) enum PollQueueEntry {
    Chunk(FetchedPartitionBatches),
    /// An error that prevents reading the partition.
    Error(TopicPartition, ClientError),
    /// A position reset, which takes effect after all previously fetched records.
    PositionReset(PositionAfterReset),
    /// A notice that does not change the position.
    Notice(Notice),
}

/// The offset at which a partition resumes after a reset, with an optional notice for the application.
#[derive(Debug)]
pub(super) struct PositionAfterReset {
    tp: TopicPartition,
    generation: u64,
    to: u64,
    pub(super) notice: Option<Notice>,
}

/// A topic whose partitions are all assigned, and its known partition count.
#[derive(Debug)]
pub(super) struct WholeTopicAssignment {
    pub(super) topic: String,
    pub(super) partitions: u32,
}

#[derive(Debug, Default)]
pub(super) struct PositionsAndPrefetchState {
    pub(super) partitions: BTreeMap<TopicPartition, PartitionFetchState>,
    pub(super) topic_assignment: Option<WholeTopicAssignment>,
    ready: VecDeque<PollQueueEntry>,
    /// Total size of the chunks in `ready` and of the chunk currently being returned.
    buffered_bytes: usize,
    last_generation: u64,
    /// Cumulative counters. [`SharedConsumerState::metrics`] adds the gauges.
    pub(super) counters: ConsumerMetrics,
}

/// The consumer state behind a lock, with the notifications that signal changes to it.
#[derive(Debug)]
pub(crate) struct SharedConsumerState {
    pub(super) state: Mutex<PositionsAndPrefetchState>,
    prefetch_bytes: usize,
    /// Wakes `poll`.
    poll_wakeup: Notify,
    /// Wakes the fetcher.
    fetcher_wakeup: Notify,
    /// Wakes all tasks waiting for a partition's start offset to be resolved.
    start_resolved: Notify,
}

impl SharedConsumerState {
    pub(super) fn new(prefetch_bytes: usize) -> Self {
        let (poll_wakeup, fetcher_wakeup, start_resolved) = (Notify::new(), Notify::new(), Notify::new());
        Self { state: Mutex::default(), prefetch_bytes, poll_wakeup, fetcher_wakeup, start_resolved }
    }

    /// Replaces the assignment. With `topic_assignment`, partitions added to that topic later are assigned
    /// too.
    pub(super) fn assign(
        &self,
        assignment: BTreeSet<TopicPartition>,
        topic_assignment: Option<WholeTopicAssignment>,
        initial: Position,
    ) {
        let origin =
            if topic_assignment.is_some() { AssignmentSource::Topic } else { AssignmentSource::Manual };
        let mut state = self.state.lock();
        let mut old = std::mem::take(&mut state.partitions);
        for tp in assignment {
            let partition_state = match old.remove(&tp) {
                Some(existing) if !existing.is_deleted => existing,
                // The partition had been deleted. Its old position applies only if the same topic ID
                // reappears.
                Some(deleted) => {
                    let reached = deleted.position.unwrap_or_else(|| deleted.fetch_offset());
                    let identity = deleted.identity.into_deleted(reached);
                    PartitionFetchState {
                        identity,
                        ..PartitionFetchState::new(&tp, origin, state.next_generation(), initial)
                    }
                }
                None => PartitionFetchState::new(&tp, origin, state.next_generation(), initial),
            };
            state.partitions.insert(tp, PartitionFetchState { source: origin, ..partition_state });
        }
        state.topic_assignment = topic_assignment;
        drop(state);
        self.fetcher_wakeup.notify_one();
    }

    /// Adds a partition assigned by a consumer group. The partition is not validated, because its topic may
    /// not be in the metadata cache yet.
    pub(crate) fn add(&self, tp: TopicPartition, from: Position, paused: bool) {
        let mut state = self.state.lock();
        let partition_state = PartitionFetchState {
            paused,
            ..PartitionFetchState::new(&tp, AssignmentSource::Group, state.next_generation(), from)
        };
        state.partitions.insert(tp, partition_state);
        drop(state);
        self.fetcher_wakeup.notify_one();
    }

    /// Stops reading a partition; its fetched records are dropped.
    pub(crate) fn remove(&self, tp: &TopicPartition) {
        self.state.lock().partitions.remove(tp);
        self.start_resolved.notify_waiters();
        self.fetcher_wakeup.notify_one();
    }

    /// Adds a partition in the halted state and makes `poll` return `error`. Nothing is fetched until a seek.
    pub(crate) fn add_halted(&self, tp: &TopicPartition, paused: bool, error: ClientError) {
        let mut state = self.state.lock();
        let partition_state = PartitionFetchState {
            paused,
            ..PartitionFetchState::new(
                tp,
                AssignmentSource::Group,
                state.next_generation(),
                Position::Earliest,
            )
        };
        state.partitions.insert(tp.clone(), partition_state);
        state.report_and_halt(tp, error);
        drop(state);
        self.poll_wakeup.notify_one();
    }

    /// Moves a partition's position. Returns false if the partition is not assigned.
    pub(super) fn seek(&self, tp: &TopicPartition, to: Position) -> bool {
        let mut state = self.state.lock();
        let generation = state.next_generation();
        let Some(partition_state) = state.partitions.get_mut(tp) else { return false };
        partition_state.seek(generation, to);
        drop(state);
        self.start_resolved.notify_waiters();
        self.fetcher_wakeup.notify_one();
        true
    }

    pub(super) fn set_paused(&self, topic: &str, partition: u32, paused: bool) -> bool {
        let tp = topic_partition(topic, partition);
        let mut state = self.state.lock();
        let generation = state.next_generation();
        let Some(partition_state) = state.partitions.get_mut(&tp) else { return false };
        if paused
            && !partition_state.paused
            && partition_state.next != NextFetchAction::Halted
            && !partition_state.is_reset_pending
            && let Some(position) = partition_state.position
        {
            // Discard prefetched records, which would occupy buffer space that other partitions need.
            partition_state.generation = generation;
            partition_state.next = NextFetchAction::Fetch(position);
            partition_state.call = None;
        }
        partition_state.paused = paused;
        drop(state);
        self.fetcher_wakeup.notify_one();
        self.poll_wakeup.notify_one();
        true
    }

    /// The offset of the next record of a partition, if it is known.
    pub(crate) fn position(&self, tp: &TopicPartition) -> Option<u64> {
        self.state.lock().partitions.get(tp)?.position
    }

    /// The offset at which reading started after the last seek, if it has been resolved.
    pub(crate) fn start_offset(&self, tp: &TopicPartition) -> Option<u64> {
        self.state.lock().partitions.get(tp)?.start
    }

    /// Waits until the partition's start offset is resolved. Returns `None` if the partition is no longer
    /// assigned.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub(crate) async fn wait_for_start_offset(&self, tp: &TopicPartition) -> Option<u64> {
        loop {
            // Register before checking, so that no change in between is missed.
            let mut start_resolved = std::pin::pin!(self.start_resolved.notified());
            start_resolved.as_mut().enable();
            let start_offset = self.state.lock().partitions.get(tp)?.start;
            if start_offset.is_some() {
                return start_offset;
            }
            start_resolved.await;
        }
    }

    pub(super) fn positions(&self) -> BTreeMap<TopicPartition, Option<u64>> {
        self.state
            .lock()
            .partitions
            .iter()
            .map(|(tp, partition_state)| (tp.clone(), partition_state.position))
            .collect_map()
    }

    pub(super) fn high_watermarks(&self) -> BTreeMap<TopicPartition, Option<u64>> {
        self.state
            .lock()
            .partitions
            .iter()
            .map(|(tp, partition_state)| (tp.clone(), partition_state.high_watermark))
            .collect_map()
    }

    /// Returns the counters together with the current buffer size and lag.
    pub(super) fn metrics(&self) -> ConsumerMetrics {
        let state = self.state.lock();
        let partition_lag = |partition_state: &PartitionFetchState| {
            Some(partition_state.high_watermark?.saturating_sub(partition_state.position?))
        };
        let lag = state.partitions.values().map(partition_lag).sum();
        ConsumerMetrics { buffered_bytes: state.buffered_bytes as u64, lag, ..state.counters }
    }

    /// Removes and returns the next event, discarding stale events and skipping paused partitions. Unless
    /// `allow_non_chunk` is set, only chunks are returned, so that the caller delivers the records it holds
    /// before an error or a position reset.
    pub(super) fn next_event(&self, allow_non_chunk: bool) -> Option<PollQueueEntry> {
        let mut state = self.state.lock();
        loop {
            let next = state.ready.iter().position(|event| !state.is_event_paused(event))?;
            if !allow_non_chunk && !matches!(state.ready.get(next), Some(PollQueueEntry::Chunk(_))) {
                return None;
            }
            match state.ready.remove(next)? {
                PollQueueEntry::Chunk(chunk) => {
                    let partition_state = state.partitions.get(&chunk.tp);
                    if partition_state
                        .is_some_and(|partition_state| partition_state.generation == chunk.generation)
                    {
                        return Some(PollQueueEntry::Chunk(chunk));
                    }
                    state.buffered_bytes = state.buffered_bytes.saturating_sub(chunk.bytes);
                    self.fetcher_wakeup.notify_one();
                }
                PollQueueEntry::PositionReset(resume) => {
                    let partition_state = state.partitions.get_mut(&resume.tp);
                    if let Some(partition_state) = partition_state
                        .filter(|partition_state| partition_state.generation == resume.generation)
                    {
                        partition_state.position = Some(resume.to);
                        partition_state.is_reset_pending = partition_state.reset_cause.is_some();
                        return Some(PollQueueEntry::PositionReset(resume));
                    }
                }
                PollQueueEntry::Error(tp, error) if state.partitions.contains_key(&tp) => {
                    return Some(PollQueueEntry::Error(tp, error));
                }
                // The partition is no longer assigned, so discard the error.
                PollQueueEntry::Error(..) => {}
                notice @ PollQueueEntry::Notice(_) => return Some(notice),
            }
        }
    }

    /// Returns false if a seek or a new assignment has made the chunk stale.
    pub(super) fn is_current(&self, chunk: &FetchedPartitionBatches) -> bool {
        let state = self.state.lock();
        state
            .partitions
            .get(&chunk.tp)
            .is_some_and(|partition_state| partition_state.generation == chunk.generation)
    }

    /// Returns true if the chunk is current and its partition is paused.
    pub(super) fn is_chunk_paused(&self, chunk: &FetchedPartitionBatches) -> bool {
        self.state.lock().is_paused(&chunk.tp, chunk.generation)
    }

    /// Returns a partially consumed chunk to the front of the queue.
    pub(super) fn requeue(&self, chunk: FetchedPartitionBatches) {
        self.state.lock().ready.push_front(PollQueueEntry::Chunk(chunk));
        // Paused chunks do not count against the prefetch limit, so other partitions may be fetchable again.
        self.fetcher_wakeup.notify_one();
    }

    /// Advances the chunk's partition to `position` and adds `returned` to the record counter.
    pub(super) fn advance(&self, chunk: &FetchedPartitionBatches, position: u64, returned: usize) {
        let mut state = self.state.lock();
        state.counters.records += returned as u64;
        if let Some(partition_state) = state
            .partitions
            .get_mut(&chunk.tp)
            .filter(|partition_state| partition_state.generation == chunk.generation)
        {
            partition_state.position = Some(position);
            if returned > 0 {
                partition_state.consecutive_errors = 0;
            }
        }
    }

    /// Releases the buffer space of a chunk that was fully returned or discarded.
    pub(super) fn release_chunk(&self, chunk: &FetchedPartitionBatches) {
        let mut state = self.state.lock();
        state.buffered_bytes = state.buffered_bytes.saturating_sub(chunk.bytes);
        drop(state);
        self.fetcher_wakeup.notify_one();
    }

    /// Handles a chunk that cannot be decoded. Later chunks of the partition are discarded, because returning
    /// them would skip the corrupt records. The records are fetched again, since another replica may have an
    /// intact copy.
    pub(super) fn handle_decode_error(&self, chunk: &FetchedPartitionBatches, error: ClientError) {
        let mut state = self.state.lock();
        let generation = state.next_generation();
        let Some(partition_state) = state
            .partitions
            .get_mut(&chunk.tp)
            .filter(|partition_state| partition_state.generation == chunk.generation)
        else {
            return;
        };
        partition_state.generation = generation;
        match partition_state.position.filter(|_| !partition_state.is_reset_pending) {
            Some(position) => {
                partition_state.next = NextFetchAction::Fetch(position);
                state.report_and_retry(&chunk.tp, error);
            }
            // The position is unknown or is being reset, so the records cannot be fetched again.
            None => state.report_and_halt(&chunk.tp, error),
        }
        drop(state);
        self.fetcher_wakeup.notify_one();
    }

    /// Waits until a new event may be available.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub(crate) async fn wait_for_event(&self) {
        self.poll_wakeup.notified().await;
    }

    /// Waits until the fetcher should check again.
    pub(super) async fn changed(&self) {
        self.fetcher_wakeup.notified().await;
    }

    pub(super) fn wake_poll(&self) {
        self.poll_wakeup.notify_one();
    }

    /// Wakes `poll` and all tasks waiting for a start offset.
    pub(super) fn notify_start_offsets(&self) {
        self.start_resolved.notify_waiters();
        self.poll_wakeup.notify_one();
    }

    /// Returns true if the prefetch buffer has free space. Records of paused partitions do not count.
    pub(super) fn has_buffer_capacity(&self, state: &PositionsAndPrefetchState) -> bool {
        state.buffered_bytes < self.prefetch_bytes
            || state.buffered_bytes.saturating_sub(state.paused_bytes()) < self.prefetch_bytes
    }
}

impl PositionsAndPrefetchState {
    /// Allocates a new generation, which distinguishes later fetches from earlier ones.
    fn next_generation(&mut self) -> u64 {
        self.last_generation += 1;
        self.last_generation
    }

    /// Returns true if the event is a chunk or position reset of a paused partition.
    fn is_event_paused(&self, event: &PollQueueEntry) -> bool {
        let (tp, generation) = match event {
            PollQueueEntry::Chunk(chunk) => (&chunk.tp, chunk.generation),
            PollQueueEntry::PositionReset(resume) => (&resume.tp, resume.generation),
            PollQueueEntry::Error(..) | PollQueueEntry::Notice(_) => return false,
        };
        self.is_paused(tp, generation)
    }

    fn is_paused(&self, tp: &TopicPartition, generation: u64) -> bool {
        self.partitions
            .get(tp)
            .is_some_and(|partition_state| partition_state.paused && partition_state.generation == generation)
    }

    fn paused_bytes(&self) -> usize {
        let paused_events = self.ready.iter().filter(|event| self.is_event_paused(event));
        paused_events
            .map(|event| if let PollQueueEntry::Chunk(chunk) = event { chunk.bytes } else { 0 })
            .sum()
    }

    /// Applies the result of an offset lookup to a partition.
    pub(super) fn set_resolved_offset(&mut self, tp: &TopicPartition, offset: u64) {
        let Some(partition_state) = self.partitions.get_mut(tp) else { return };
        partition_state.backoff.reset();
        partition_state.next = NextFetchAction::Fetch(offset);
        partition_state.start = Some(offset);
        let Some(reset_cause) = partition_state.reset_cause.take() else {
            partition_state.position = Some(offset);
            return;
        };
        let notice = match reset_cause {
            PositionResetCause::Missed(from) if from < offset => {
                Some(Notice::Missed { at: tp.clone(), from, to: offset })
            }
            // The position was beyond the end of the log.
            PositionResetCause::Missed(_) => None,
            PositionResetCause::Recreated(reached) => Some(Notice::Recreated { at: tp.clone(), reached }),
        };
        let resume =
            PositionAfterReset { tp: tp.clone(), generation: partition_state.generation, to: offset, notice };
        self.ready.push_back(PollQueueEntry::PositionReset(resume));
    }

    /// Extends the topic assignment to `partitions` partitions. New partitions are read from their first
    /// record.
    pub(super) fn grow(&mut self, partitions: u32) {
        let Some(topic_assignment) = &mut self.topic_assignment else { return };
        let (topic, known_count) = (topic_assignment.topic.clone(), topic_assignment.partitions);
        topic_assignment.partitions = known_count.max(partitions);
        for partition in known_count..partitions {
            let tp = topic_partition(&*topic, partition);
            let generation = self.next_generation();
            match self.partitions.get_mut(&tp) {
                // The partition was assigned before, was deleted, and has reappeared.
                Some(partition_state) => {
                    partition_state.begin_reset(
                        Position::Earliest,
                        PositionResetCause::Recreated(partition_state.fetch_offset()),
                    );
                    partition_state.is_deleted = false;
                }
                None => {
                    let partition_state = PartitionFetchState::new(
                        &tp,
                        AssignmentSource::Topic,
                        generation,
                        Position::Earliest,
                    );
                    self.partitions.insert(tp, partition_state);
                }
            }
        }
    }

    /// Reduces the partition count of the topic assignment after the topic was recreated with fewer
    /// partitions.
    pub(super) fn shrink(&mut self, partitions: u32) {
        if let Some(topic_assignment) = &mut self.topic_assignment {
            topic_assignment.partitions = topic_assignment.partitions.min(partitions);
        }
    }

    /// Marks a topic as deleted, which `poll` reports once. The topic is looked up periodically in case it
    /// reappears.
    pub(super) fn mark_topic_deleted(&mut self, topic: &str, error: ClientError) {
        let mut newly_deleted = None;
        for (tp, partition_state) in self.partitions.iter_mut().filter(|(tp, _)| tp.topic == topic) {
            if !std::mem::replace(&mut partition_state.is_deleted, true) {
                newly_deleted = Some(tp.clone());
            }
            partition_state.needs_topic_lookup = true;
            partition_state.schedule_retry();
        }
        self.ready.extend(newly_deleted.map(|tp| PollQueueEntry::Error(tp, error)));
    }

    pub(super) fn push(&mut self, chunk: FetchedPartitionBatches) {
        self.buffered_bytes += chunk.bytes;
        self.counters.batches += chunk.batches.len() as u64;
        self.counters.bytes += chunk.bytes as u64;
        self.ready.push_back(PollQueueEntry::Chunk(chunk));
    }

    /// Queues an error behind the records already fetched and schedules a retry of the partition. The error
    /// is not queued if an identical one is still pending.
    pub(super) fn report_and_retry(&mut self, tp: &TopicPartition, error: ClientError) {
        let Some(partition_state) = self.partitions.get_mut(tp) else { return };
        partition_state.schedule_retry();
        let text = error.to_string();
        let is_same = |queued: &PollQueueEntry| matches!(queued, PollQueueEntry::Error(_, queued) if queued.to_string() == text);
        if !self.ready.iter().any(is_same) {
            self.ready.push_back(PollQueueEntry::Error(tp.clone(), error));
        }
    }

    /// Queues a notice behind the records already fetched.
    pub(super) fn notify(&mut self, notice: Notice) {
        self.ready.push_back(PollQueueEntry::Notice(notice));
    }

    /// Halts a partition until a seek, and queues the error behind the records already fetched.
    pub(super) fn report_and_halt(&mut self, tp: &TopicPartition, error: ClientError) {
        if let Some(partition_state) = self.partitions.get_mut(tp) {
            partition_state.next = NextFetchAction::Halted;
            partition_state.call = None;
            self.ready.push_back(PollQueueEntry::Error(tp.clone(), error));
        }
    }
}
