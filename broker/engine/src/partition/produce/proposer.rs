//! Combines queued produce requests into Raft entries and proposes them. An entry takes all queued batches up
//! to its size limit, and the next one fills up while earlier entries are in flight. A request never waits
//! while nothing is in flight; otherwise `adaptive_linger` decides.
//!
//! There is one task per replica. Entries are proposed and completed in order, so a producer's batches are
//! never reordered.
//!
//! Queued conditional writes share one `AppendAt` entry if they fit. It is proposed while nothing is in flight
//! except conditional writes of other keys. Unconditional writes follow it without waiting.
//!
//! A group that cannot commit must not hold memory that other partitions on the broker need. Queued requests
//! are therefore rejected once the majority is lost, and proposed requests release their buffer space as soon
//! as their entry is on disk and no caller is waiting for it.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use bytes::Bytes;
use futures::future::{BoxFuture, OptionFuture};
use futures::stream::FuturesOrdered;
use futures::{FutureExt, StreamExt};
use openraft::errors::{ClientWriteError, ForwardReason, ForwardToLeader};
use openraft::impls::OneshotResponder;
use openraft::raft::ClientWriteResult;
use raft_store::{
    CommittedLeaderId, EntryData, LIGHT_WRITER_BYTES, LocalDurabilityNotifier, LogPosition,
    ProposalWindowPermit,
};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::RaftIndex;
use wire::limits::ENTRY_BYTES_MAX;

use super::adaptive_linger::AdaptiveLinger;
use super::batch_result::{BatchOutcome, EntryApplyReply, request_outcome};
use super::produce_types::Acks;
use super::raft_entry_packing::fits_in_entry;
use super::request_queue::{
    QueuedProduceChunk, REPLICA_ITEMS_MAX, WrittenBatchPosition, outcome_unknown, timeout_error,
};
use crate::metadata::feature_level;
use crate::metadata::mirror::TopicRole;
use crate::partition::apply::command::{
    ITEM_HEADER_LEN, IdleProducerAction, encode_append, encode_append_at, encode_append_with_checksums,
};
use crate::partition::keys::guard_check::reject_outdated;
use crate::partition::keys::write_pipeline::ConditionalWritePipeline;
use crate::partition::keys::write_throttle::KeyIndexWriteThrottle;
use crate::partition::leader_epoch::leader_epoch;
use crate::partition::mirror::write_mode::WriteMode;
use crate::partition::shared_replica_state::SharedReplicaState;
use crate::raft::TypeConfig;

/// Maximum number of entries in flight. Eight give the same throughput as 256 with far fewer messages,
/// because requests are then combined into larger entries under load.
const IN_FLIGHT_MAX: usize = 8;
/// Maximum number of attempts to propose an entry that is rejected because the leader lease expired.
const MAX_PROPOSE_ATTEMPTS: u32 = 5;
/// Timeout for one renewal of the leader lease.
const LEASE_RENEWAL_TIMEOUT: Duration = Duration::from_millis(1000);
/// Interval between checks for expired or abandoned requests while entries are stalled.
const STALL_CHECK_INTERVAL: Duration = Duration::from_millis(250);

type RaftWriteResult = Result<ClientWriteResult<TypeConfig>, RaftGroupStoppedError>;

/// The Raft group stopped without responding.
#[derive(Debug)]
struct RaftGroupStoppedError;

/// A Raft entry being proposed, with the requests that it contains.
struct Proposal {
    requests: Vec<QueuedProduceChunk>,
    /// The entry body. Cleared once the entry is in the local log, after which it is never proposed again.
    data: EntryData,
    /// For conditional writes, the only leader that may append the entry.
    leader: Option<CommittedLeaderId>,
    attempts: u32,
    times: ProposalTimestamps,
}

/// Timestamps of a proposal, for latency statistics.
#[derive(Debug, Clone, Copy)]
struct ProposalTimestamps {
    enqueued: Instant,
    proposed: Instant,
    /// When the entry reached the local disk, if that happened before Raft responded.
    on_disk: Option<Instant>,
}

impl ProposalTimestamps {
    /// Returns the values to add to [`SharedReplicaState::writes`].
    fn to_counters(self, batches: usize) -> [u64; 5] {
        let now = Instant::now();
        let us = |from: Instant, to: Instant| {
            u64::try_from(to.saturating_duration_since(from).as_micros()).unwrap_or(u64::MAX)
        };
        let on_disk = self.on_disk.unwrap_or(now);
        let batches = u64::try_from(batches).unwrap_or(u64::MAX);
        [1, batches, us(self.enqueued, self.proposed), us(self.proposed, on_disk), us(self.enqueued, now)]
    }
}

/// A proposal with the result that Raft returned for it.
struct CompletedProposal {
    entry: Proposal,
    result: RaftWriteResult,
}

/// Proposes the batches of one replica.
pub(crate) struct Proposer {
    core: Arc<SharedReplicaState>,
    queue: mpsc::Receiver<QueuedProduceChunk>,
    /// Requests taken from the queue but not yet added to an entry.
    buffered: VecDeque<QueuedProduceChunk>,
    in_flight: FuturesOrdered<BoxFuture<'static, CompletedProposal>>,
    /// Entries rejected because the leader lease expired. They are retried in order once nothing is in
    /// flight.
    retries: VecDeque<Proposal>,
    /// True if an entry later than those in `retries` was accepted, so retrying them would reorder batches.
    retry_would_reorder: bool,
    throttle: KeyIndexWriteThrottle,
    linger: AdaptiveLinger,
    pipeline: ConditionalWritePipeline,
    /// Set while the next entry is large, and waits for its place in the WAL's proposal window.
    window_wait: Option<BoxFuture<'static, ProposalWindowPermit>>,
}

impl Proposer {
    /// Creates a proposer that takes requests from `queue`.
    pub(crate) fn new(core: Arc<SharedReplicaState>, queue: mpsc::Receiver<QueuedProduceChunk>) -> Self {
        Self {
            core,
            queue,
            buffered: VecDeque::new(),
            in_flight: FuturesOrdered::new(),
            retries: VecDeque::new(),
            retry_would_reorder: false,
            throttle: KeyIndexWriteThrottle::default(),
            linger: AdaptiveLinger::default(),
            pipeline: ConditionalWritePipeline::default(),
            window_wait: None,
        }
    }

    /// Runs until the replica stops. Queued requests are then rejected, and requests in flight get an unknown
    /// outcome.
    pub(crate) async fn run(mut self, stop: CancellationToken) {
        let mut indexed = self.core.indexed.subscribe();
        loop {
            if self.in_flight.is_empty() {
                self.pipeline = ConditionalWritePipeline::default();
            }
            let is_blocked = self.buffered.front().is_some_and(|next| self.pipeline.blocks(next));
            let max_in_flight = if is_blocked { 1 } else { IN_FLIGHT_MAX };
            let throttle_delay = self.throttle.delay(&self.core);
            let delay = throttle_delay.or_else(|| self.linger.remaining(self.in_flight.len()));
            let check_interval = delay.unwrap_or(STALL_CHECK_INTERVAL);
            let waits_for_disk = poll_disks(&self.core, &Context::from_waker(Waker::noop())).is_pending();
            let has_capacity = delay.is_none()
                && !waits_for_disk
                && self.window_wait.is_none()
                && self.retries.is_empty()
                && self.in_flight.len() < max_in_flight;
            tokio::select! {
                biased;
                () = stop.cancelled() => break,
                Some(finished) = self.in_flight.next(), if !self.in_flight.is_empty() => self.handle_result(finished).await,
                first = next_request(&mut self.buffered, &mut self.queue), if has_capacity => match first {
                    Some(first) => self.propose_or_linger(first).await,
                    None => break,
                },
                Some(permit) = OptionFuture::from(self.window_wait.as_mut()) => {
                    self.window_wait = None;
                    if self.retries.is_empty() && let Some(first) = self.buffered.pop_front() {
                        self.propose_next(first, permit).await;
                    }
                }
                () = tokio::time::sleep(check_interval), if !has_capacity => self.fail_stalled_requests(),
                () = poll_fn(|context| poll_disks(&self.core, context)), if waits_for_disk => {}
                Ok(()) = indexed.changed(), if throttle_delay.is_some() => {}
            }
        }
        self.close().await;
    }

    async fn propose_or_linger(&mut self, first: QueuedProduceChunk) {
        if !self.in_flight.is_empty() {
            self.linger.yield_to_other_tasks().await;
        }
        self.buffer_queued_requests();
        let bytes = first.bytes + self.buffered.iter().map(|request| request.bytes).sum::<usize>();
        if !self.in_flight.is_empty() && self.linger.start(first.enqueued_at, bytes) {
            return self.buffered.push_front(first);
        }
        if bytes as u64 <= LIGHT_WRITER_BYTES {
            return self.propose_next(first, ProposalWindowPermit::default()).await;
        }
        // More requests may join the entry meanwhile.
        let (wal, max_bytes) = (self.core.groups.wal().clone(), first.bytes.max(ENTRY_BYTES_MAX));
        self.window_wait = Some(async move { wal.reserve_proposal(max_bytes).await }.boxed());
        self.buffered.push_front(first);
    }

    fn buffer_queued_requests(&mut self) {
        while self.buffered.len() < REPLICA_ITEMS_MAX
            && let Ok(request) = self.queue.try_recv()
        {
            self.buffered.push_back(request);
        }
    }

    /// Fails queued requests whose deadline has passed, or all queued requests if the majority is lost.
    fn fail_stalled_requests(&mut self) {
        self.buffer_queued_requests();
        let (now, lacks_majority) = (Instant::now(), self.core.lacks_majority());
        self.buffered.retain_mut(|request| {
            if lacks_majority {
                request.reject(&self.core.no_majority_error());
            } else if request.deadline <= now && request.ticket.withdraw() {
                request.respond(Err(timeout_error()));
            } else {
                return true;
            }
            false
        });
    }

    /// Combines `first` and the requests queued behind it into one entry, and proposes that entry.
    async fn propose_next(&mut self, first: QueuedProduceChunk, mut permit: ProposalWindowPermit) {
        let is_guarded = first.guard.is_some();
        if self.pipeline.blocks(&first) {
            return self.buffered.push_front(first);
        }
        if is_guarded {
            self.buffer_queued_requests();
            // A blocked write would start the next entry, like one that does not fit.
            if !self.buffered.iter().any(|request| self.pipeline.blocks(request)) {
                move_guarded_to_front(&first, &mut self.buffered);
            }
        }
        let mut requests = self.collect_requests(first);
        // The proposer does not wait for the lock, because that would delay unconditional writes.
        let log_start_guard = is_guarded.then(|| self.core.log_start_lock.clone().try_read_owned());
        if matches!(log_start_guard, Some(Err(_))) {
            let error = ApiError::new(ErrorCode::Conflict, "records are being deleted concurrently");
            for request in &mut requests {
                request.reject(&error);
            }
            return;
        }
        let checked = if is_guarded { Some(reject_outdated(&self.core, &mut requests).await) } else { None };
        if requests.is_empty() {
            return;
        }
        let level = self.core.metadata.image().feature_level;
        let can_keep_idle = level >= feature_level::SECOND_RELEASE;
        let idle_policy = if can_keep_idle { IdleProducerAction::Keep } else { IdleProducerAction::Expire };
        let batches: Vec<Bytes> =
            requests.iter_mut().flat_map(|request| std::mem::take(&mut request.batches)).collect();
        let data = match checked {
            Some((end, _)) => {
                encode_append_at(self.core.now_ms(), self.pipeline.push(&requests, end), &batches)
            }
            None => {
                self.pipeline.begin_draining();
                let mut checksums: Vec<_> =
                    requests.iter().flat_map(|request| &request.checksums).copied().collect();
                if level < feature_level::STORED_SEQUENCE_CONFLICTS {
                    checksums
                        .iter_mut()
                        .flatten()
                        .for_each(|checksum| *checksum = checksum.rejecting_conflicts());
                }
                if level >= feature_level::CONTENT_CHECKSUMS && checksums.iter().any(Option::is_some) {
                    let bounds_conflicts = level >= feature_level::BOUNDED_SEQUENCE_CONFLICTS;
                    encode_append_with_checksums(self.core.now_ms(), bounds_conflicts, &checksums, &batches)
                } else {
                    encode_append(self.core.now_ms(), idle_policy, &batches)
                }
            }
        };
        // The entry holds a copy, so the request buffers can be reused long before the entry commits.
        drop(batches);
        permit.shrink_to(data.body.len());
        self.throttle.record_entry(&self.core, data.body.len());
        let now = Instant::now();
        let enqueued = requests.iter().map(|request| request.enqueued_at).min().unwrap_or(now);
        let entry = Proposal {
            requests,
            data,
            leader: checked.and_then(|(_, leader)| leader),
            attempts: 0,
            times: ProposalTimestamps { enqueued, proposed: now, on_disk: None },
        };
        if self.in_flight.is_empty() {
            self.core.renew_lease(LEASE_RENEWAL_TIMEOUT).await;
        }
        self.propose(entry, permit).await;
    }

    fn collect_requests(&mut self, first: QueuedProduceChunk) -> Vec<QueuedProduceChunk> {
        let mut bytes = 0;
        let mut requests = Vec::new();
        let is_guarded = first.guard.is_some();
        let mut next = Some(first);
        while let Some(mut request) = next.take() {
            let size = size_in_entry(&request);
            if !fits_in_entry(bytes, size)
                || request.guard.is_some() != is_guarded
                || self.pipeline.blocks(&request)
            {
                self.buffered.push_front(request);
                break;
            }
            if request.ticket.claim() {
                bytes += size;
                requests.push(request);
            } else {
                request.respond(Err(timeout_error()));
            }
            next = self.buffered.pop_front().or_else(|| self.queue.try_recv().ok());
        }
        assert!(requests.len() <= 1 || bytes <= ENTRY_BYTES_MAX, "combined requests must fit into one entry");
        requests
    }

    async fn propose(&mut self, mut entry: Proposal, permit: ProposalWindowPermit) {
        assert!(
            self.in_flight.len() < IN_FLIGHT_MAX,
            "in-flight limit must not be exceeded, even by retries"
        );
        entry.attempts += 1;
        let (token, on_disk) = LocalDurabilityNotifier::holding(permit);
        let (responder, result) = OneshotResponder::new_pair();
        let data = EntryData { durable_token: Some(token), ..entry.data.clone() };
        assert!(!data.body.is_empty(), "an entry that is already in the log must not be proposed again");
        self.core.record_proposed_bytes(data.body.len());
        self.core.groups.follower_pacing().record_proposal(self.core.group_id().0, data.body.len());
        let sent = match entry.leader {
            Some(leader) => self.core.group.write(data).responder(responder).with_leader(leader).await,
            None => self.core.group.client_write_ff(data, Some(responder)).await,
        };
        if sent.is_err() {
            for request in &mut entry.requests {
                request.respond(Err(self.core.stopped_error()));
            }
            return;
        }
        let core = self.core.clone();
        let is_writable = move || {
            core.metadata.image().mirrors.role(core.topic) == TopicRole::Writable
                && core.log.lock().write_mode.mode == WriteMode::Writable
        };
        self.in_flight.push_back(Box::pin(await_result(entry, result, on_disk, is_writable)));
    }

    async fn handle_result(&mut self, finished: CompletedProposal) {
        let CompletedProposal { mut entry, result } = finished;
        if !matches!(result, Ok(Ok(_))) {
            self.pipeline.begin_draining();
        }
        match result {
            Ok(Ok(response)) => {
                self.retry_would_reorder |= !self.retries.is_empty();
                let position = durable_result(LogPosition::from_log_id(&response.log_id));
                let reply: EntryApplyReply = response.data.downcast();
                self.core.writes.add(entry.times.to_counters(reply.outcomes.len()), 0);
                if reply.outcomes.iter().all(|outcome| matches!(outcome, BatchOutcome::Appended { .. })) {
                    self.pipeline.complete(&entry.requests);
                } else {
                    self.pipeline.begin_draining();
                }
                respond_applied(&mut entry, position, &reply.outcomes);
            }
            Ok(Err(ClientWriteError::ForwardToLeader(forward))) => self.handle_rejection(entry, &forward),
            Ok(Err(error)) => fail_all(&mut entry, &outcome_unknown(&error.to_string())),
            Err(RaftGroupStoppedError) => fail_all(&mut entry, &outcome_unknown("the replica stopped")),
        }
        if self.in_flight.is_empty() && !self.retries.is_empty() {
            self.propose_retries().await;
        }
    }

    /// Handles an entry that Raft rejected before appending it. This is a definite failure, unless the leader
    /// lease only needs to be renewed.
    fn handle_rejection(&mut self, mut entry: Proposal, forward: &ForwardToLeader<TypeConfig>) {
        let can_retry = forward.reason == ForwardReason::LeaseExpired && !entry.data.body.is_empty();
        if can_retry && entry.attempts < MAX_PROPOSE_ATTEMPTS {
            self.retries.push_back(entry);
            return;
        }
        let error = self.core.not_leader_error(forward.leader_id);
        fail_all(&mut entry, &error);
    }

    async fn propose_retries(&mut self) {
        let entries = std::mem::take(&mut self.retries);
        if std::mem::take(&mut self.retry_would_reorder) {
            let error = self.core.not_leader_error(None);
            for mut entry in entries {
                fail_all(&mut entry, &error);
            }
            return;
        }
        self.core.renew_lease(LEASE_RENEWAL_TIMEOUT).await;
        for entry in entries {
            self.propose(entry, ProposalWindowPermit::default()).await;
        }
    }

    async fn close(&mut self) {
        self.queue.close();
        let stopped = self.core.stopped_error();
        while let Some(mut request) = self.buffered.pop_front().or_else(|| self.queue.try_recv().ok()) {
            request.respond(Err(stopped.clone()));
        }
        for mut entry in self.retries.drain(..) {
            fail_all(&mut entry, &stopped);
        }
        // Dropping the entries in flight drops their reply channels, which callers treat as an unknown
        // outcome.
        self.in_flight.clear();
    }
}

/// Returns `Pending` while this is a heavy partition, and the volume of this broker or of a follower is at its limit.
fn poll_disks(core: &SharedReplicaState, context: &Context<'_>) -> Poll<()> {
    let group = core.group_id().0;
    ready!(core.groups.wal().poll_room_for_proposal(group, context));
    core.groups.follower_pacing().poll_room_for_proposal(group, context)
}

fn size_in_entry(request: &QueuedProduceChunk) -> usize {
    request.bytes + request.count * ITEM_HEADER_LEN
}

/// Moves the conditional writes to the front, but only if they all fit into the entry of `first`. Otherwise
/// the remaining ones would start the next entry, and new ones could overtake the other writes forever. Each
/// conditional write is a request of its own, so no producer's batches are reordered.
fn move_guarded_to_front(first: &QueuedProduceChunk, buffered: &mut VecDeque<QueuedProduceChunk>) {
    let guarded_bytes: usize =
        buffered.iter().filter(|request| request.guard.is_some()).map(size_in_entry).sum();
    if fits_in_entry(size_in_entry(first), guarded_bytes) {
        buffered.make_contiguous().sort_by_key(|request| request.guard.is_none());
    }
}

async fn next_request(
    buffered: &mut VecDeque<QueuedProduceChunk>,
    queue: &mut mpsc::Receiver<QueuedProduceChunk>,
) -> Option<QueuedProduceChunk> {
    match buffered.pop_front() {
        Some(request) => Some(request),
        None => queue.recv().await,
    }
}

/// Waits for Raft's result. Responds to `acks=leader` requests earlier, as soon as the entry is on the
/// leader's disk. From then on, only requests whose callers are still waiting hold buffer space.
///
/// There is no early response unless the topic is still writable, because a seal may precede the entry.
async fn await_result(
    mut entry: Proposal,
    mut result: oneshot::Receiver<ClientWriteResult<TypeConfig>>,
    on_disk: oneshot::Receiver<LogPosition>,
    is_writable: impl Fn() -> bool,
) -> CompletedProposal {
    let needs_local_sync = entry.requests.iter().any(|request| request.acks == Acks::Leader);
    // If `on_disk` fails, the entry was not appended, and Raft's result gives the reason.
    let position = tokio::select! {
        biased;
        position = on_disk => position.ok(),
        // A majority may persist the entry before the local disk does.
        result = &mut result, if !needs_local_sync => {
            return CompletedProposal { entry, result: result.map_err(|_| RaftGroupStoppedError) };
        }
    };
    if let Some(position) = position {
        entry.times.on_disk = Some(Instant::now());
        entry.data = EntryData::new(Bytes::new());
        if needs_local_sync && is_writable() {
            for request in entry.requests.iter_mut().filter(|request| request.acks == Acks::Leader) {
                request.respond(Ok(durable_result(position)));
            }
        }
        loop {
            entry.requests.iter_mut().for_each(QueuedProduceChunk::release_if_unawaited);
            if let Ok(result) = timeout(STALL_CHECK_INTERVAL, &mut result).await {
                return CompletedProposal { entry, result: result.map_err(|_| RaftGroupStoppedError) };
            }
        }
    }
    let result = result.await.map_err(|_| RaftGroupStoppedError);
    CompletedProposal { entry, result }
}

/// The result for an entry that is on disk but not applied yet.
fn durable_result(position: LogPosition) -> WrittenBatchPosition {
    let (epoch, index) = (leader_epoch(position.term), RaftIndex(position.index));
    WrittenBatchPosition { epoch, index, base_offset: None, duplicate: false }
}

/// Responds to each request with the outcomes of its own batches.
fn respond_applied(entry: &mut Proposal, position: WrittenBatchPosition, mut outcomes: &[BatchOutcome]) {
    let count: usize = entry.requests.iter().map(|request| request.count).sum();
    assert_eq!(outcomes.len(), count, "expected one outcome per batch");
    for request in &mut entry.requests {
        let (own, others) = outcomes.split_at(request.count);
        outcomes = others;
        request.respond(request_outcome(own).map(|(base_offset, duplicate)| WrittenBatchPosition {
            base_offset,
            duplicate,
            ..position
        }));
    }
}

fn fail_all(entry: &mut Proposal, error: &ApiError) {
    for request in &mut entry.requests {
        request.reject(error);
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use wire::ids::Offset;

    use super::*;
    use crate::partition::produce::request_queue::KeyGuard;

    #[test]
    fn conditional_writes_overtake_other_writes_only_if_one_entry_holds_them_all() {
        let request = |bytes: usize, is_guarded: bool| QueuedProduceChunk {
            batches: Vec::new(),
            checksums: Vec::new(),
            count: 1,
            bytes,
            acks: Acks::All,
            enqueued_at: Instant::now(),
            guard: is_guarded.then(|| KeyGuard {
                key: Bytes::new(),
                evaluated_at: Offset(0),
                record_offset: None,
            }),
            deadline: Instant::now(),
            ticket: Arc::default(),
            reply: None,
            reservation: None,
        };
        for (bytes, overtakes) in [(100, true), (ENTRY_BYTES_MAX / 2, false)] {
            let mut buffered = VecDeque::from([request(1, false), request(bytes, true)]);
            move_guarded_to_front(&request(bytes, true), &mut buffered);
            assert_eq!(buffered[0].guard.is_some(), overtakes, "{bytes} bytes");
        }
    }

    #[test]
    fn raft_result_does_not_wait_for_local_disk() {
        let ((token, on_disk), (raft, receiver)) = (LocalDurabilityNotifier::new(), oneshot::channel());
        let (now, data) = (Instant::now(), EntryData::new(Bytes::new()));
        let times = ProposalTimestamps { enqueued: now, proposed: now, on_disk: None };
        let entry = Proposal { requests: Vec::new(), data, leader: None, attempts: 1, times };
        let error = ClientWriteError::ForwardToLeader(ForwardToLeader::empty());
        assert!(raft.send(Err(error)).is_ok());
        assert!(await_result(entry, receiver, on_disk, || true).now_or_never().is_some());
        drop(token);
    }
}
