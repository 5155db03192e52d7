//! Implements openraft's network traits, with one client per group and member. All clients for members on the
//! same broker share the link to that broker.

use std::collections::VecDeque;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{FutureExt, Stream, StreamExt};
use mutant::Mutant;
use openraft::OptionalSend;
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable};
use openraft::network::{RPCOption, RPCTypes, RaftNetworkFactory, RaftNetworkV2, stream_append_sequential};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderError,
    TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::storage::Snapshot;
use raft_store::{CommittedLeaderId, LIGHT_WRITER_BYTES, LogId, Membership, ReplicaHostBroker, Vote};
use tokio::sync::{OwnedSemaphorePermit, oneshot};
use tokio_util::sync::PollSemaphore;
use wire::ids::{BrokerId, RaftGroupId};

use super::super::error::PeerRpcError;
use super::super::openraft_config::{RaftTimingProfile, TypeConfig};
use super::super::snapshot_transfer::SnapshotExchange;
use super::super::type_erased_value::TypeErasedValue;
use super::append_dispatcher::WRONG_REPLICA_PREFIX;
use super::connection::TrafficClass;
use super::frame::{Frame, FrameKind, PRE_VOTE, RAFT_HEARTBEAT};
use super::outbound_link::{OutboundPeerLink, window_units};
use super::outbound_queue::PeerCallResult;
use super::raft_message_codec::{
    ACCEPTED_WITH_BACKLOG, AppendRejection, AppendRequestBody, SnapshotOffer, TransferLeaderRequestBody,
    VoteRequestBody, VoteResponseBody, decode_append_reply, decode_vote,
};
use crate::raft::peer::peer_registry::{ElectionTrigger, PeerTransportState};

/// Maximum number of in-flight appends from one group to one follower. A higher limit would not increase
/// throughput, but would cause many more, smaller requests.
const MAX_IN_FLIGHT_APPENDS: usize = 16;
/// Maximum total size of in-flight appends from one group to one follower. A single request may exceed it.
const MAX_IN_FLIGHT_BYTES: usize = 4 << 20;
/// Interval at which a stream that waits for its follower checks whether it should give up.
const STALL_CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// A stream ends after this long without a response to what the link has delivered. The follower may have a whole append window to write first.
const APPEND_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout for a snapshot offer. The follower responds only after it has pulled all ranges, which may take
/// hours. The wait also ends if the link closes.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(24 * 3600);
/// After a failure, a leader waits this many times as long as it took to prepare the offer. It would otherwise
/// encode a large state continuously while the follower is down or its disk is full.
const OFFER_BACKOFF_FACTOR: u32 = 10;
const MAX_OFFER_BACKOFF: Duration = Duration::from_secs(10);
/// The first vote request of a new group can arrive before the voter has opened its replica, and is repeated after
/// this delay. While a broker is down, the election needs every other vote.
const FIRST_VOTE_RETRY_DELAY: Duration = Duration::from_millis(20);

/// Creates the clients of one group.
pub(crate) struct GroupNetworkFactory {
    pub(crate) links: Arc<PeerTransportState>,
    pub(crate) group: u64,
    pub(crate) local_replica: u64,
    pub(crate) snapshots: Arc<dyn SnapshotExchange>,
}

/// Sends requests to one member of one group.
pub(crate) struct RaftMemberRpcClient {
    links: Arc<PeerTransportState>,
    link: Arc<OutboundPeerLink>,
    broker: BrokerId,
    group: u64,
    local_replica: u64,
    target: u64,
    is_heartbeat: bool,
    snapshots: Arc<dyn SnapshotExchange>,
}

impl GroupNetworkFactory {
    fn client(&self, target: u64, node: ReplicaHostBroker, is_heartbeat: bool) -> RaftMemberRpcClient {
        RaftMemberRpcClient {
            links: self.links.clone(),
            link: self.links.link(BrokerId(node.broker)),
            broker: BrokerId(node.broker),
            group: self.group,
            local_replica: self.local_replica,
            target,
            is_heartbeat,
            snapshots: self.snapshots.clone(),
        }
    }
}

impl RaftNetworkFactory<TypeConfig> for GroupNetworkFactory {
    type Network = RaftMemberRpcClient;

    async fn new_client(&mut self, target: u64, node: &ReplicaHostBroker) -> Self::Network {
        self.client(target, *node, false)
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &ReplicaHostBroker) -> Self::Network {
        self.client(target, *node, true)
    }
}

impl RaftMemberRpcClient {
    /// Builds a frame for this member. Requests include the target replica's ID, because the member's broker
    /// may have lost its disk and now host a new replica of the group.
    fn frame(&self, kind: FrameKind, body: Vec<Bytes>) -> Frame {
        Frame::to_replica(kind, self.group, self.target, body)
    }

    /// Returns true if this client replicates the metadata log to a learner.
    fn is_metadata_learner(&self) -> bool {
        is_metadata(self.group)
            && self.links.groups.get(self.group).is_some_and(|running| !running.is_voter(self.target))
    }

    /// Converts the response to an append whose entries follow `prev_log_id` and end at `last_log_id`.
    fn to_append_result(
        &self,
        response: Bytes,
        prev_log_id: Option<LogId>,
        last_log_id: Option<LogId>,
    ) -> Result<AppendResult<TypeConfig>, RPCError<TypeConfig>> {
        Ok(
            match decode_append_reply(response)
                .map_err(|error| RPCError::Network(NetworkError::new(&error)))?
            {
                Ok(()) => Ok(last_log_id),
                Err(AppendRejection::Conflict) => {
                    Err(AppendError::Conflict { log_id: self.check_conflict(prev_log_id)?, hint: None })
                }
                Err(AppendRejection::HigherVote(vote)) => Err(AppendError::HigherVote(vote)),
            },
        )
    }

    /// Fails if an intact follower cannot report a conflict at `prev_log_id`. openraft must not see such a
    /// response before the follower knows of its loss. A partition's follower that remains in the group after that runs
    /// without fsync, and gets the entries again.
    fn check_conflict(&self, prev_log_id: Option<LogId>) -> Result<LogId, RPCError<TypeConfig>> {
        let Some(prev_log_id) = prev_log_id else {
            let reason = "follower reported a conflict for an append without a previous log ID";
            return Err(RPCError::Network(NetworkError::from_string(reason)));
        };
        if !self.is_heartbeat {
            let running = self.links.groups.get(self.group);
            let Some(running) = running.filter(|running| running.has_matched(self.target, prev_log_id))
            else {
                return Ok(prev_log_id);
            };
            // Only a heartbeat proves the loss to the follower.
            self.links.tasks.spawn("reverted-follower", async move { running.send_heartbeat().await });
        } else if !is_metadata(self.group) {
            return Ok(prev_log_id);
        }
        let error = PeerRpcError::Rejected("follower has lost entries that it acknowledged".to_owned());
        Err(RPCError::Unreachable(Unreachable::new(&error)))
    }

    fn to_rpc_error(&self, error: PeerRpcError, action: RPCTypes, timeout: Duration) -> RPCError<TypeConfig> {
        match error {
            PeerRpcError::Timeout(_) => {
                RPCError::Timeout(Timeout { action, id: self.local_replica, target: self.target, timeout })
            }
            // The group may not be running on the peer yet. Make openraft back off instead of retrying in a
            // tight loop.
            PeerRpcError::Unreachable(_) | PeerRpcError::Rejected(_) => {
                RPCError::Unreachable(Unreachable::new(&error))
            }
        }
    }

    async fn send_request(
        &self,
        frame: Frame,
        action: RPCTypes,
        timeout: Duration,
    ) -> Result<Bytes, RPCError<TypeConfig>> {
        let response = self.link.call(TrafficClass::Control, frame, timeout).await;
        response.map_err(|error| self.to_rpc_error(error, action, timeout))
    }

    async fn request_vote(
        &self,
        request: VoteRequest<TypeConfig>,
        flags: u8,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let unreachable = |reason| RPCError::Unreachable(Unreachable::new(&std::io::Error::other(reason)));
        self.links.conflicts.ensure_none_local().map_err(unreachable)?;
        let vote_request = VoteRequestBody {
            vote: request.vote,
            last_log_id: request.last_log_id,
            leadership_transfer: request.leadership_transfer_from.is_some(),
        };
        let frame = || self.frame(FrameKind::Vote, vec![vote_request.encode()]).with_flags(flags);
        let timeout = option.soft_ttl() + 2 * self.links.performance.peer(self.broker).response_time();
        let mut body = self.send_request(frame(), RPCTypes::Vote, timeout).await;
        if body.is_err() && vote_request.vote.leader_id.term == 1 {
            tokio::time::sleep(FIRST_VOTE_RETRY_DELAY).await;
            body = self.send_request(frame(), RPCTypes::Vote, timeout).await;
        }
        let response =
            VoteResponseBody::decode(body?).map_err(|error| RPCError::Network(NetworkError::new(&error)))?;
        if !response.granted && response.last_log_id > vote_request.last_log_id {
            self.links.mark_outranked(self.group);
        } else if !response.granted
            && flags == 0
            && response.vote.leader_id.term < vote_request.vote.leader_id.term
        {
            self.links.trigger_election(self.group, ElectionTrigger::VoteRejected);
        }
        Ok(VoteResponse::new(response.vote, response.last_log_id, response.granted))
    }
}

impl RaftNetworkV2<TypeConfig> for RaftMemberRpcClient {
    type SnapshotData = TypeErasedValue;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<AppendResult<TypeConfig>, RPCError<TypeConfig>> {
        let append = to_append_body(request);
        let flags = if self.is_heartbeat { RAFT_HEARTBEAT } else { 0 };
        let frame = self.frame(FrameKind::Append, append.encode()).with_flags(flags);
        // openraft suggests its heartbeat interval, but any response within the lease renews that lease.
        let lease = Duration::from_millis(RaftTimingProfile::Metadata.lease_ms());
        let timeout = if mutant::is_active(Mutant::LateHeartbeatIgnored) { option.hard_ttl() } else { lease };
        let body = self.send_request(frame, RPCTypes::AppendEntries, timeout).await?;
        self.to_append_result(body, append.prev_log_id, append.last_log_id())
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<
        's,
        Result<BoxStream<'s, Result<AppendResult<TypeConfig>, RPCError<TypeConfig>>>, RPCError<TypeConfig>>,
    >
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        if self.is_heartbeat {
            // openraft sends no further heartbeat to this member until the call ends, so it needs a timeout.
            return stream_append_sequential(self, input, option);
        }
        let window = PollSemaphore::new(self.link.window.clone());
        let pipeline = AppendPipeline {
            client: self,
            input: Some(input),
            staged: None,
            learner_delay: None,
            last_sent: None,
            window,
            in_flight: VecDeque::new(),
            in_flight_bytes: 0,
            send_error: None,
            follower_accepted: false,
            ended: false,
            stall_timer: None,
            waited: Duration::ZERO,
            slow_frames: 0,
        };
        async move { Ok(pipeline.boxed()) }.boxed()
    }

    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.request_vote(request, 0, option).await
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.request_vote(request, PRE_VOTE, option).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot<CommittedLeaderId, Membership, TypeErasedValue>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let started = tokio::time::Instant::now();
        let transfer = async {
            let offered = self.snapshots.offer(snapshot.snapshot).await;
            let backoff = (started.elapsed() * OFFER_BACKOFF_FACTOR).min(MAX_OFFER_BACKOFF);
            let offer = SnapshotOffer { vote, meta: snapshot.meta, manifest: offered.manifest };
            let frame = self.frame(FrameKind::Snapshot, offer.encode());
            let response = self.link.call(TrafficClass::Bulk, frame, SNAPSHOT_TIMEOUT).await;
            drop(offered.pinned);
            if response.is_err() {
                tokio::time::sleep(backoff).await;
            }
            response
        };

        let response = tokio::select! {
            closed = cancel => return Err(StreamingError::Closed(closed)),
            response = transfer => response,
        };
        // A broker that is down is reported as such. The replica on a lost disk stays a member until it has been rebuilt.
        let is_replaced = matches!(&response, Err(PeerRpcError::Rejected(reason)) if reason.starts_with(WRONG_REPLICA_PREFIX));
        if self.links.is_alive(self.broker) && !is_replaced {
            let result = response.as_ref().map_err(|error| format!("broker {}: {error}", self.broker));
            self.links.tasks.failures().record_slow(
                "sending a snapshot",
                RaftGroupId(self.group),
                started.elapsed(),
                &result,
            );
        }
        let body = response.map_err(|error| StreamingError::Unreachable(Unreachable::new(&error)))?;
        let vote = decode_vote(body).map_err(|error| StreamingError::Network(NetworkError::new(&error)))?;
        Ok(SnapshotResponse::new(vote))
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RPCError<TypeConfig>> {
        let from = *request.from_leader();
        let transfer = TransferLeaderRequestBody {
            from,
            to: *request.to_node_id(),
            last_log_id: request.last_log_id().copied(),
        };
        let frame = self.frame(FrameKind::Transfer, vec![transfer.encode()]);
        let body = self.send_request(frame, RPCTypes::TransferLeader, option.soft_ttl()).await?;
        if body.as_ref() == [0] {
            return Ok(Ok(()));
        }
        // The leader treats all rejection reasons the same way.
        Ok(Err(TransferLeaderError::LogNotFlushed { expected: transfer.last_log_id, actual: None }))
    }
}

fn to_append_body(request: AppendEntriesRequest<TypeConfig>) -> AppendRequestBody {
    AppendRequestBody {
        vote: request.vote,
        prev_log_id: request.prev_log_id,
        leader_commit: request.leader_commit,
        entries: request.entries,
    }
}

fn is_metadata(group: u64) -> bool {
    group == RaftGroupId::METADATA.0
}

/// An append that was sent and is waiting for its response.
struct InFlightAppend {
    response: oneshot::Receiver<PeerCallResult>,
    prev_log_id: Option<LogId>,
    last_log_id: Option<LogId>,
    bytes: usize,
    _permit: Option<OwnedSemaphorePermit>,
}

/// An append that is waiting for space in the group's and the link's windows.
struct AppendAwaitingWindow {
    frame: Frame,
    prev_log_id: Option<LogId>,
    last_log_id: Option<LogId>,
}

/// Pipelines appends to one follower: sends requests while the windows have space and yields the responses in
/// order. It is driven by polling and has no task of its own.
struct AppendPipeline<'s, S> {
    client: &'s RaftMemberRpcClient,
    input: Option<S>,
    staged: Option<AppendAwaitingWindow>,
    /// Delays the next request to a metadata learner. openraft collects new entries in the meantime.
    learner_delay: Option<BoxFuture<'static, ()>>,
    /// The last entry of the previous request; `None` before the first request.
    last_sent: Option<Option<LogId>>,
    window: PollSemaphore,
    in_flight: VecDeque<InFlightAppend>,
    in_flight_bytes: usize,
    /// The error that stopped sending. It is reported after the in-flight requests have completed.
    send_error: Option<PeerRpcError>,
    /// Whether the follower has accepted a request on this stream. Until then only one request is in flight,
    /// because a follower without disk space would reject all of them on each of openraft's retries.
    follower_accepted: bool,
    ended: bool,
    /// Expires at the next check for a stall. A response does not reset it, which would cost time for every append.
    stall_timer: Option<Pin<Box<tokio::time::Sleep>>>,
    /// The approximate time for which the stream has been waiting for its next response.
    waited: Duration,
    /// See [`OutboundPeerLink::check_progress`].
    slow_frames: u64,
}

impl<S> Unpin for AppendPipeline<'_, S> {}

impl<S> AppendPipeline<'_, S>
where
    S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Unpin,
{
    /// Reserves space for a request of `bytes` in one of the link's windows.
    fn poll_window(&mut self, cx: &mut Context<'_>, bytes: usize) -> Poll<Option<OwnedSemaphorePermit>> {
        let (link, units) = (&self.client.link, window_units(bytes));
        let reserved = self.window.poll_acquire_many(cx, units);
        if reserved.is_pending()
            && (self.in_flight_bytes + bytes) as u64 <= LIGHT_WRITER_BYTES
            && let Ok(permit) = link.light_window.clone().try_acquire_many_owned(units)
        {
            // This leaves the queue of the other window.
            self.window = PollSemaphore::new(link.window.clone());
            return Poll::Ready(Some(permit));
        }
        reserved
    }

    /// Sends requests until there are none left or a window is full.
    fn fill_window(&mut self, cx: &mut Context<'_>) -> Result<(), PeerRpcError> {
        let window = if self.follower_accepted { MAX_IN_FLIGHT_APPENDS } else { 1 };
        while self.in_flight.len() < window
            && (self.in_flight.is_empty() || self.in_flight_bytes < MAX_IN_FLIGHT_BYTES)
        {
            if self.staged.is_none() && !self.stage_next(cx)? {
                return Ok(());
            }
            let Some(bytes) = self.staged.as_ref().map(|staged| staged.frame.len()) else { return Ok(()) };
            let Poll::Ready(permit) = self.poll_window(cx, bytes) else { return Ok(()) };
            let Some(AppendAwaitingWindow { frame, prev_log_id, last_log_id }) = self.staged.take() else {
                return Ok(());
            };
            let response = self.client.link.start_call(TrafficClass::Control, frame)?;
            self.in_flight_bytes += bytes;
            self.in_flight.push_back(InFlightAppend {
                response,
                prev_log_id,
                last_log_id,
                bytes,
                _permit: permit,
            });
        }
        Ok(())
    }

    /// Stages the next request from openraft. Returns false if none is available.
    fn stage_next(&mut self, cx: &mut Context<'_>) -> Result<bool, PeerRpcError> {
        if self.learner_delay.as_mut().is_some_and(|delay| delay.poll_unpin(cx).is_pending()) {
            return Ok(false);
        }
        self.learner_delay = None;
        loop {
            let Some(input) = self.input.as_mut() else { return Ok(false) };
            let request = match input.poll_next_unpin(cx) {
                Poll::Pending => return Ok(false),
                Poll::Ready(None) => {
                    self.input = None;
                    return Ok(false);
                }
                Poll::Ready(Some(request)) => request,
            };
            let append = to_append_body(request);
            let (prev_log_id, last_log_id) = (append.prev_log_id, append.last_log_id());
            let is_commit_only = self.is_commit_only(&append);
            self.last_sent = Some(last_log_id);
            let frame = self.client.frame(FrameKind::Append, append.encode());
            if !is_commit_only {
                self.learner_delay =
                    self.client.is_metadata_learner().then(|| self.client.link.learner_pacer.delay());
                self.staged = Some(AppendAwaitingWindow { frame, prev_log_id, last_log_id });
                return Ok(true);
            }
            self.client.link.defer_commit(frame)?;
        }
    }

    /// Returns true if a request only carries the commit index and can be deferred. Such a request has no
    /// entries and starts where the previous request ended, so the previous response covers it. Partition
    /// followers may receive the commit index one heartbeat later, but metadata followers may not, because
    /// brokers act on committed metadata.
    fn is_commit_only(&self, append: &AppendRequestBody) -> bool {
        let follows = self.last_sent == Some(append.prev_log_id);
        follows && append.entries.is_empty() && !is_metadata(self.client.group)
    }

    /// Ends the stream if its follower has stopped responding, or delays a purge (I18).
    fn poll_stall(&mut self, cx: &mut Context<'_>) -> Poll<RPCError<TypeConfig>> {
        let oldest = self.in_flight.front().map(|append| append.prev_log_id);
        let Some(matched) = oldest.or(self.staged.as_ref().map(|append| append.prev_log_id)) else {
            return Poll::Pending;
        };
        if mutant::is_active(Mutant::PurgeWaitsForFollower) {
            return Poll::Pending;
        }
        let RaftMemberRpcClient { links, link, group, broker, .. } = self.client;
        let reason = loop {
            ready!(
                self.stall_timer
                    .get_or_insert_with(|| Box::pin(tokio::time::sleep(STALL_CHECK_INTERVAL)))
                    .poll_unpin(cx)
            );
            self.stall_timer = None;
            if !link.check_progress(*group, &mut self.slow_frames) {
                self.waited += STALL_CHECK_INTERVAL;
            }
            if links
                .groups
                .get(*group)
                .is_some_and(|running| running.purge_deadline.is_missed(matched.map(|id| id.index)))
            {
                break "the follower lacks entries that must be purged";
            }
            if self.waited >= APPEND_TIMEOUT {
                break "the follower does not respond";
            }
        };
        tracing::debug!(raft_group = group, %broker, reason, "ending a replication stream");
        self.ended = true;
        // The abandoned appends still use memory on both brokers, so they keep their part of the link's window.
        let abandoned = std::mem::take(&mut self.in_flight);
        links.tasks.spawn_until_stopped("abandoned-appends", async move {
            for mut append in abandoned {
                drop((&mut append.response).await);
            }
        });
        Poll::Ready(RPCError::Unreachable(Unreachable::new(&std::io::Error::other(reason))))
    }

    /// Settles the group's debt with the follower after a response to an append of `bytes`.
    fn pace_proposer(&self, has_backlog: bool, bytes: usize) {
        let RaftMemberRpcClient { ref links, group, broker, .. } = *self.client;
        if !has_backlog || is_metadata(group) || !links.is_worth_waiting_for(broker) {
            links.follower_pacing.release(group, broker);
        } else if self.in_flight.is_empty() && self.staged.is_none() {
            links.follower_pacing.record_acknowledgement(group, broker, None);
        } else {
            links.follower_pacing.record_acknowledgement(group, broker, Some(bytes));
        }
    }

    fn complete_oldest(
        &mut self,
        reply: PeerCallResult,
    ) -> Result<AppendResult<TypeConfig>, RPCError<TypeConfig>> {
        self.waited = Duration::ZERO;
        let append = self.in_flight.pop_front();
        let (prev_log_id, last_log_id, bytes) =
            append.map_or((None, None, 0), |append| (append.prev_log_id, append.last_log_id, append.bytes));
        self.in_flight_bytes = self.in_flight_bytes.saturating_sub(bytes);
        self.pace_proposer(reply.as_deref().is_ok_and(|body| body == ACCEPTED_WITH_BACKLOG), bytes);
        let body = reply
            .map_err(|error| self.client.to_rpc_error(error, RPCTypes::AppendEntries, APPEND_TIMEOUT))?;
        self.client.to_append_result(body, prev_log_id, last_log_id)
    }
}

impl<S> Stream for AppendPipeline<'_, S>
where
    S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Unpin,
{
    type Item = Result<AppendResult<TypeConfig>, RPCError<TypeConfig>>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if self.ended {
            return Poll::Ready(None);
        }
        if self.send_error.is_none() {
            self.send_error = self.fill_window(cx).err();
        }
        let Some(first) = self.in_flight.front_mut() else {
            return match self.send_error.take() {
                Some(error) => {
                    self.ended = true;
                    let rpc_error = self.client.to_rpc_error(error, RPCTypes::AppendEntries, APPEND_TIMEOUT);
                    Poll::Ready(Some(Err(rpc_error)))
                }
                None if self.input.is_none() && self.staged.is_none() => Poll::Ready(None),
                None => self.poll_stall(cx).map(|error| Some(Err(error))),
            };
        };
        let reply = match first.response.poll_unpin(cx) {
            Poll::Pending if mutant::is_active(Mutant::HighWatermarkFromAppend) => {
                Ok(Bytes::from_static(&[0]))
            }
            Poll::Pending => return self.poll_stall(cx).map(|error| Some(Err(error))),
            Poll::Ready(Ok(reply)) => reply,
            Poll::Ready(Err(_)) => Err(PeerRpcError::Timeout("link closed".into())),
        };
        let item = self.complete_oldest(reply);
        // After a rejection, openraft starts a new stream and the in-flight requests are discarded.
        self.follower_accepted = matches!(item, Ok(Ok(_)));
        self.ended = !self.follower_accepted;
        Poll::Ready(Some(item))
    }
}
