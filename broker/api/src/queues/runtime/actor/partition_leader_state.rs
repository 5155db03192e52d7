//! The leader's state for one partition of a queue: its dispatcher and the changes waiting to be written to
//! its ack state.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use engine::partition::Replica;
use engine::queue::{
    AckChange, AckState, OffsetRanges, PendingDeadLetter, QueueDispatcher, QueueId, RecordRetryState,
    RetryStates,
};
use mutant::Mutant;
use tokio::sync::{OwnedRwLockReadGuard, oneshot};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{LeaderEpoch, TopicIdPartition, TopicPartition};

use super::filter_scanner::{FilterScannerHandle, FilterWatch};
use super::partition_memory::{PartitionMemory, QueueMemory};
use super::unknown_leases::UnknownLeaseWindow;
use crate::queues::lease_token::LeaseToken;
use crate::queues::request_response_types::RequestedSettlement;

/// Timeout for a quorum to confirm that this replica is still the leader.
const LEADER_CHECK_TIMEOUT: Duration = Duration::from_secs(2);
/// How long an error of remote storage is reported to workers. A retry ends within this time.
const REMOTE_ERROR_LIFETIME: Duration = Duration::from_secs(3);
/// Maximum number of retry states in one log entry, which then has about 2 MiB.
const MAX_ENTRY_RETRIES: usize = 100_000;

/// One partition of a queue that this broker leads.
pub(crate) struct QueuePartitionLeaderState {
    pub(crate) id: TopicIdPartition,
    /// Name of the topic.
    pub(crate) topic: Arc<str>,
    pub(crate) replica: Arc<Replica>,
    pub(crate) leader_check: Arc<SharedLeadershipCheck>,
    /// `None` until the ack state has been loaded, and again after any failure that leaves the ack state
    /// uncertain.
    pub(crate) dispatcher: Option<QueueDispatcher>,
    /// Generation of the dispatcher. Results of operations that started in an earlier generation are
    /// discarded.
    pub(crate) generation: u64,
    /// Source of generation numbers, shared by all partitions of the queue task.
    generations: Arc<AtomicU64>,
    /// The leader epoch in which the dispatcher was created.
    pub(crate) epoch: LeaderEpoch,
    /// The seek count of the ack state that the dispatcher was created from.
    pub(crate) seeks: u32,
    pub(crate) in_flight: PartitionOpsInFlight,
    /// True if the last attempt to create the dispatcher failed. Requests then do not wait for this
    /// partition.
    pub(crate) init_failed: bool,
    /// After a failure, no operation is started before this time.
    pub(crate) backoff_until: Option<Instant>,
    /// After a failed dead-letter write, none is retried before this time.
    pub(crate) dlq_backoff_until: Option<Instant>,
    /// The error of the latest read and its time, if remote storage caused it. Unlike a backoff, it delays only reads.
    pub(crate) remote_error: Option<(ApiError, Instant)>,
    pub(crate) outbox: BufferedAckChanges,
    /// Set once the queue has used the partition's scanner.
    pub(crate) filter_scanner: Option<Arc<FilterScannerHandle>>,
    /// Set while the scanner reads the log instead of this task.
    pub(crate) filter_watch: Option<FilterWatch>,
    pub(crate) dead_letters: VecDeque<PendingDeadLetter>,
    pub(crate) lease_transfer: LeaseTransferState,
    pub(crate) unknown_leases: UnknownLeaseWindow,
    /// Postpones leader balancing while workers hold leases that cannot be transferred.
    pub(crate) balancing_guard: Option<OwnedRwLockReadGuard<()>>,
    /// Each delivery in flight holds a clone.
    pub(crate) delivery_token: Arc<()>,
    /// Settlements that arrived before [`QueuePartitionLeaderState::can_settle`].
    pub(crate) deferred: Vec<(LeaseToken, RequestedSettlement, PendingItemResult)>,
    /// True once the queue's ack state is known to exist in this partition.
    pub(crate) has_ack_state: bool,
    pub(crate) memory: PartitionMemory,
    /// Since when the memory limit has kept the dispatcher from reading, with nothing else to deliver.
    pub(crate) memory_limited_since_ms: Option<i64>,
    /// A schedule that must start over first reads up to this offset. Otherwise it might never reach its newest
    /// records.
    reload_offset: Option<u64>,
    /// Cancelled when this struct is dropped.
    pub(crate) dropped: CancellationToken,
}

impl QueuePartitionLeaderState {
    /// True if records are ready and can be loaded.
    pub(crate) fn can_lease(&self) -> bool {
        self.can_deliver() && self.dispatcher.as_ref().is_some_and(QueueDispatcher::is_ready)
    }

    /// False while the partition must not deliver even the records that are due.
    pub(crate) fn can_deliver(&self) -> bool {
        !self.replica.is_restoring()
            && !self.in_flight.downloading
            && !self.lease_transfer.is_active()
            // A deferred settlement can be for a ready record.
            && self.deferred.is_empty()
    }

    /// True if the ack state has leases, which only expire in a dispatcher.
    pub(crate) fn has_transferred_leases(&self, queue: QueueId) -> bool {
        self.replica.with_ack_state(queue, |state| !state.leases.is_empty()).unwrap_or(false)
    }

    /// True if there is a dispatcher, and it knows all leases that it has inherited.
    pub(crate) fn can_settle(&self) -> bool {
        self.dispatcher.as_ref().is_some_and(|dispatcher| !dispatcher.has_unread_leases())
    }

    /// Forgets the inherited leases on records that cannot be read now, because settlements would wait for them.
    pub(crate) fn forget_unreadable_leases(&mut self) {
        let has_failed = self.recent_remote_error().is_some() || self.backoff_until.is_some();
        let Some(dispatcher) = self.dispatcher.as_mut().filter(|dispatcher| dispatcher.has_unread_leases())
        else {
            return;
        };
        if has_failed
            || dispatcher.next_read_offset().is_none_or(|from| from >= self.replica.last_stable_offset().0)
        {
            dispatcher.forget_unread_leases();
        }
    }

    pub(crate) fn recent_remote_error(&self) -> Option<&ApiError> {
        self.remote_error
            .as_ref()
            .filter(|(_, at)| at.elapsed() < REMOTE_ERROR_LIFETIME)
            .map(|(error, _)| error)
    }

    /// The offsets that the scanner has skipped, which may not be in the ack state yet.
    pub(crate) fn skipped_offsets(&self) -> Range<u64> {
        self.filter_watch.as_ref().map_or(0..0, FilterWatch::skipped_offsets)
    }

    /// Takes over from the scanner, and acknowledges the records that it has skipped.
    pub(crate) fn end_filter_watch(&mut self) {
        if let Some((watch, dispatcher)) = self.filter_watch.take().zip(self.dispatcher.as_mut()) {
            let unwritten = watch.end();
            self.outbox.acked.add(unwritten.start, unwritten.end);
            dispatcher.advance_to(unwritten.end);
        }
    }

    /// Acknowledges a record without a lease, even if a worker holds it.
    pub(crate) fn force_ack(&mut self, offset: u64) {
        self.dispatcher.iter_mut().for_each(|dispatcher| dispatcher.cancel(offset));
        self.outbox.acked.add(offset, offset + 1);
    }

    /// True if the offset is in the log and is not acknowledged.
    pub(crate) fn is_unacked(&self, queue: QueueId, offset: u64) -> bool {
        let is_acked =
            self.replica.with_ack_state(queue, |ack_state| ack_state.is_acked(offset)).unwrap_or(false);
        !is_acked && (self.replica.log_start().0..self.replica.last_stable_offset().0).contains(&offset)
    }

    /// The status of a record from the dispatcher, or from the ack state if the dispatcher has not read the
    /// record yet.
    pub(crate) fn record_status(
        &self,
        queue: QueueId,
        offset: u64,
    ) -> Option<(u32, &'static str, Option<i64>)> {
        let status = self.dispatcher.as_ref().and_then(|dispatcher| dispatcher.record_status(offset));
        let retry = |ack_state: &AckState| ack_state.retries.get(offset);
        let stored = || self.replica.with_ack_state(queue, retry).flatten();
        status.or_else(|| {
            stored().map(|retry| (retry.attempts, "waiting for its next delivery", Some(retry.due_ms)))
        })
    }
}

impl Drop for QueuePartitionLeaderState {
    fn drop(&mut self) {
        self.dropped.cancel();
    }
}

/// A partition's progress in a leadership transfer.
#[derive(Debug, Default)]
pub(crate) enum LeaseTransferState {
    #[default]
    Unsubscribed,
    Subscribed,
    /// The transfer waits until this sender is dropped.
    Preparing {
        _delay: oneshot::Sender<()>,
    },
    Prepared,
}

impl LeaseTransferState {
    /// True while the partition must neither lease records nor create a dispatcher.
    pub(crate) fn is_active(&self) -> bool {
        matches!(self, Self::Preparing { .. } | Self::Prepared)
    }
}

/// The ack state and leader epoch that a new dispatcher starts from.
pub(crate) struct LoadedAckState {
    pub(crate) ack_state: AckState,
    pub(crate) epoch: LeaderEpoch,
    /// True if the queue has had no dispatcher in this partition.
    pub(crate) is_new: bool,
}

/// Which operations are in flight for a partition.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct PartitionOpsInFlight {
    pub(crate) initializing: bool,
    pub(crate) reading: bool,
    /// A ready record is being downloaded from remote storage.
    pub(crate) downloading: bool,
    pub(crate) watching_log: bool,
    pub(crate) dead_lettering: bool,
}

/// Ack state changes that are buffered until the previous write completes.
#[derive(Default)]
pub(crate) struct BufferedAckChanges {
    pub(crate) acked: OffsetRanges,
    pub(crate) retries: RetryStates,
    /// The changes of a seek, a mirror or a lease transfer, after which the dispatcher is recreated.
    pub(crate) overrides: Vec<AckChange>,
    /// Responses to complete once these changes are written.
    pub(crate) responses: Vec<PendingItemResult>,
}

impl BufferedAckChanges {
    pub(crate) fn is_empty(&self) -> bool {
        self.acked.is_empty() && self.retries.is_empty() && self.overrides.is_empty()
    }

    /// The log entries for the buffered changes, ordered so that applying them has the same effect as their original
    /// order. Only a clock correction buffers more retries than fit into one entry.
    ///
    /// The next leader cannot tell that a due time came from a wrong clock, so the `unconfirmed_ms` of a jump are not
    /// stored. If the jump was real, that leader retries early.
    pub(crate) fn entries(&self, unconfirmed_ms: i64) -> impl Iterator<Item = Vec<AckChange>> + Send + '_ {
        let stored = move |(offset, retry): (u64, RecordRetryState)| {
            (offset, RecordRetryState { due_ms: retry.due_ms.saturating_sub(unconfirmed_ms).max(0), ..retry })
        };
        let (mut retries, count) =
            (self.retries.iter().map(stored), self.retries.len().div_ceil(MAX_ENTRY_RETRIES));
        (1..=count.max(1)).map(move |number| {
            let mut changes = Vec::with_capacity(2);
            if count > 0 {
                let records = retries.by_ref().take(MAX_ENTRY_RETRIES);
                changes.push(match mutant::is_active(Mutant::ReleaseAsAck) {
                    true => AckChange::Done(records.map(|(offset, _)| (offset, offset + 1)).collect()),
                    false => AckChange::Retry(records.collect()),
                });
            }
            if number >= count {
                changes
                    .extend((!self.acked.is_empty()).then(|| AckChange::Done(self.acked.iter().collect())));
                changes.extend_from_slice(&self.overrides);
            }
            changes
        })
    }

    /// Discards the buffered changes and fails all pending responses with `error`.
    pub(crate) fn fail(&mut self, error: &ApiError) {
        std::mem::take(self).responses.into_iter().for_each(|response| response.complete(Err(error.clone())));
    }
}

/// Reply channel that carries one result per item of a request.
pub(crate) type ItemResultsSender = oneshot::Sender<Vec<Result<(), ApiError>>>;

/// Collects the results of one request, and sends them when the last reference is dropped.
pub(crate) struct RequestResultCollector {
    results: Mutex<Vec<Result<(), ApiError>>>,
    reply: Mutex<Option<ItemResultsSender>>,
}

impl RequestResultCollector {
    /// Creates a collector for `count` results, each of which is `OutcomeUnknown` until it is set.
    pub(crate) fn new(count: usize, reply: ItemResultsSender) -> Arc<Self> {
        let unknown =
            ApiError::new(ErrorCode::OutcomeUnknown, "the queue may or may not have stored the change")
                .reason("the partition leader stopped before it could confirm the write");
        Arc::new(Self { results: Mutex::new(vec![Err(unknown); count]), reply: Mutex::new(Some(reply)) })
    }
}

impl Drop for RequestResultCollector {
    fn drop(&mut self) {
        let results = std::mem::take(self.results.get_mut().unwrap_or_else(PoisonError::into_inner));
        if let Some(reply) = self.reply.get_mut().unwrap_or_else(PoisonError::into_inner).take() {
            drop(reply.send(results));
        }
    }
}

/// One result of a request that has not been set yet.
pub(crate) struct PendingItemResult {
    pub(crate) collector: Arc<RequestResultCollector>,
    pub(crate) index: usize,
}

impl PendingItemResult {
    pub(crate) fn complete(self, result: Result<(), ApiError>) {
        let mut results = self.collector.results.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(slot) = results.get_mut(self.index) {
            *slot = result;
        }
    }
}

/// Confirms with a quorum that a replica is still the leader. Callers that arrive during a check share the
/// next one.
#[derive(Debug, Default)]
pub(crate) struct SharedLeadershipCheck {
    last_ticket: AtomicU64,
    /// Highest ticket covered by a successful check that started after the ticket was taken.
    confirmed: tokio::sync::Mutex<u64>,
}

impl SharedLeadershipCheck {
    pub(crate) async fn confirm(&self, replica: &Replica) -> Result<(), ApiError> {
        if mutant::is_active(Mutant::DispatchFromStaleAckState) {
            return Ok(());
        }
        let ticket = self.last_ticket.fetch_add(1, Ordering::AcqRel) + 1;
        let mut confirmed = self.confirmed.lock().await;
        if *confirmed < ticket {
            let latest = self.last_ticket.load(Ordering::Acquire);
            replica.confirm_leadership(LEADER_CHECK_TIMEOUT).await?;
            *confirmed = latest;
        }
        Ok(())
    }
}

impl QueuePartitionLeaderState {
    pub(crate) fn new(
        id: TopicIdPartition,
        topic: Arc<str>,
        replica: Arc<Replica>,
        generations: Arc<AtomicU64>,
        memory: Arc<QueueMemory>,
    ) -> Self {
        Self {
            id,
            topic,
            unknown_leases: UnknownLeaseWindow::open(&replica),
            replica,
            leader_check: Arc::default(),
            dispatcher: None,
            generation: generations.fetch_add(1, Ordering::Relaxed),
            generations,
            epoch: LeaderEpoch::default(),
            seeks: 0,
            in_flight: PartitionOpsInFlight::default(),
            init_failed: false,
            backoff_until: None,
            dlq_backoff_until: None,
            remote_error: None,
            outbox: BufferedAckChanges::default(),
            filter_scanner: None,
            filter_watch: None,
            dead_letters: VecDeque::new(),
            lease_transfer: LeaseTransferState::default(),
            balancing_guard: None,
            delivery_token: Arc::default(),
            deferred: Vec::new(),
            has_ack_state: false,
            memory: PartitionMemory::new(memory),
            memory_limited_since_ms: None,
            reload_offset: None,
            dropped: CancellationToken::new(),
        }
    }

    /// True if this is the given topic partition.
    pub(crate) fn matches(&self, tp: &TopicPartition) -> bool {
        self.id.partition == tp.partition && *self.topic == *tp.topic
    }

    /// Discards the dispatcher because the ack state is uncertain, and fails the buffered changes.
    pub(crate) fn reset_dispatcher(&mut self, error: &ApiError) {
        (self.dispatcher, self.filter_watch) = (None, None);
        self.unknown_leases = UnknownLeaseWindow::open(&self.replica);
        self.generation = self.generations.fetch_add(1, Ordering::Relaxed);
        // In-flight operations belong to the old dispatcher, except for the log watch.
        self.in_flight = PartitionOpsInFlight {
            watching_log: self.in_flight.watching_log,
            ..PartitionOpsInFlight::default()
        };
        self.dead_letters.clear();
        self.outbox.fail(error);
    }

    /// Fails the settlements that were deferred.
    pub(crate) fn fail_deferred(&mut self, error: &ApiError) {
        self.deferred.drain(..).for_each(|(_, _, response)| response.complete(Err(error.clone())));
    }

    /// Charges the dispatcher's memory to the broker's budget, and updates its allowance.
    pub(crate) fn update_memory(&mut self) {
        self.memory.update(self.dispatcher.as_mut());
    }

    /// True if records wait in the log because the dispatcher is at its memory limit, and none is ready.
    pub(crate) fn is_memory_limited(&self) -> bool {
        self.dispatcher.as_ref().is_some_and(|dispatcher| {
            dispatcher.is_full()
                && !dispatcher.is_ready()
                && dispatcher.needs_record_before(self.replica.last_stable_offset().0)
        })
    }

    /// Keeps a full schedule reading, and starts over when the records that it has forgotten for that are needed.
    pub(crate) fn rotate_delayed_records(&mut self) {
        let Some(dispatcher) = &mut self.dispatcher else { return };
        let end = self.replica.last_stable_offset().0;
        self.reload_offset = dispatcher.needs_reload().then(|| self.reload_offset.unwrap_or(end));
        let is_read = |offset| dispatcher.is_full() || !dispatcher.needs_record_before(offset);
        if self.outbox.is_empty() && self.reload_offset.take_if(|offset| is_read(*offset)).is_some() {
            self.reset_dispatcher(&not_leader_error());
            // The task wakes up at once, to create the next dispatcher.
            self.backoff_until = Some(Instant::now());
        } else if dispatcher.is_full() && dispatcher.needs_record_before(end) {
            dispatcher.unload_latest();
        }
    }

    /// Frees the read-ahead of a queue whose workers are gone. A subscription may read while it is idle, so it must
    /// not rewind.
    pub(crate) fn free_read_ahead(&mut self, may_rewind: bool) {
        let Some(dispatcher) = &mut self.dispatcher else { return };
        dispatcher.clear_cache();
        dispatcher.shrink_ready(may_rewind && !self.in_flight.reading && self.filter_watch.is_none());
    }
}

/// The `NotLeader` error for a partition that this broker does not lead.
pub(crate) fn not_leader_error() -> ApiError {
    ApiError::new(ErrorCode::NotLeader, "this broker is no longer the leader of the partition")
        .retry_after_ms(50)
}
