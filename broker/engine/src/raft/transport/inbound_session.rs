//! The receiving side of a link: decodes a peer's frames, dispatches them to their groups and sends the
//! responses.
//!
//! The reader only ever blocks on the socket, so votes and heartbeats are handled while appends wait for WAL
//! space. The append window limits how much a peer may have in flight, and a peer that exceeds it is
//! disconnected.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::{BoxStream, SelectAll};
use futures::{FutureExt, StreamExt};
use raft_store::Vote;
use tokio::sync::{Semaphore, mpsc};
use tokio::time::Instant;
use wire::ids::RaftGroupId;

use super::super::running_group::{FollowerAppendStream, GroupElectionView, RunningGroup};
use super::super::snapshot_transfer::{MAX_RANGE_BYTES, SnapshotRangeFetcher};
use super::connection::{FrameReader, TrafficClass};
use super::frame::{Frame, FrameError, FrameKind, PRE_VOTE, RAFT_HEARTBEAT, REPLY};
use super::outbound_link::{APPEND_WINDOW, WINDOW_UNIT, rejection_frame};
use super::outbound_queue::OutboundFrameQueue;
use super::raft_message_codec::{
    AppendRejection, AppendRequestBody, MalformedMessageError, SnapshotOffer, TransferLeaderRequestBody,
    VoteRequestBody, encode_append_reply, encode_vote, take_target_replica,
};
use crate::raft::demotion::table::HEARTBEATS_PER_REPLY;
use crate::raft::peer::disk_status::DiskStatus;
use crate::raft::peer::handshake::Hello;
use crate::raft::peer::link_direction::LinkDirection;
use crate::raft::peer::peer_registry::{ElectionTrigger, PeerTransportState, WalReservation};

/// Maximum number of queued appends per peer. This is several times the append window in its smallest units,
/// because the peer may have abandoned and restarted streams.
const MAX_QUEUED_APPENDS: usize = 4 * APPEND_WINDOW / WINDOW_UNIT;
/// Maximum number of concurrent RPCs, votes and range requests per peer. Further requests are rejected.
const MAX_CONCURRENT_REQUESTS: usize = 16 << 10;
/// A follower that rejects a candidate whose log is behind considers its own leader lost if it has had no
/// contact from that leader for this long.
const LEADER_SILENCE_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum time that an append waits for WAL space. Longer than a flush that frees space takes.
const WAL_SPACE_TIMEOUT: Duration = Duration::from_secs(3);
const WAL_FULL_REASON: &str = "the follower's write-ahead log is full";
/// An append stream without traffic is closed after this long to free its memory.
const STREAM_IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// Why an inbound session ended.
#[derive(Debug, thiserror::Error)]
enum SessionCloseReason {
    #[error("connection closed by peer")]
    Closed,
    #[error("{0}")]
    Connection(String),
    #[error(transparent)]
    Frame(#[from] FrameError),
    #[error(transparent)]
    Message(#[from] MalformedMessageError),
    #[error("{0}")]
    PeerRejected(String),
    #[error("peer exceeded its append window")]
    WindowExceeded,
    #[error("received a reply where a request was expected")]
    UnexpectedReply,
    #[error("stale session: the peer was declared dead or restarted")]
    Stale,
}

/// The state of one inbound connection from a peer.
pub(crate) struct InboundSession {
    links: Arc<PeerTransportState>,
    peer: Arc<Hello>,
    session_id: u64,
    responses: Arc<OutboundFrameQueue>,
    permits: Arc<Semaphore>,
    heartbeat_count: AtomicU32,
    /// Version of the known incarnations when the peer was last validated.
    validated_version: AtomicU64,
}

/// Serves an inbound connection until it closes.
pub(crate) async fn serve(
    links: Arc<PeerTransportState>,
    class: TrafficClass,
    peer: Arc<Hello>,
    incoming: FrameReader,
    responses: Arc<OutboundFrameQueue>,
) {
    let session = match links.record_handshake(&peer, None) {
        Ok(session) => session,
        Err(reason) => {
            responses.close();
            return links.log_rejection(&peer, &reason);
        }
    };
    links.learn_peer(&peer);
    let permits = Arc::new(Semaphore::new(MAX_CONCURRENT_REQUESTS));
    let session = Arc::new(InboundSession {
        links,
        peer,
        session_id: session,
        responses,
        permits,
        heartbeat_count: AtomicU32::new(0),
        validated_version: AtomicU64::new(0),
    });
    let (appends, queue) = mpsc::channel(MAX_QUEUED_APPENDS);
    if class == TrafficClass::Control {
        let dispatcher = AppendDispatcher::new(session.clone());
        session.links.tasks.spawn("peer-appends", dispatcher.run(queue));
    }
    let stop = session.links.tasks.token();
    let end = tokio::select! {
        () = stop.cancelled() => SessionCloseReason::Closed,
        end = session.read(incoming, appends) => end,
    };
    session.responses.close();
    tracing::debug!(broker = %session.peer.broker_id, class = ?class, reason = %end, "inbound peer session ended");
}

impl InboundSession {
    async fn read(
        self: &Arc<Self>,
        mut incoming: FrameReader,
        appends: mpsc::Sender<QueuedAppend>,
    ) -> SessionCloseReason {
        loop {
            let mut bytes = match incoming.next().await {
                Ok(Some(bytes)) => bytes,
                Ok(None) => return SessionCloseReason::Closed,
                Err(error) => return SessionCloseReason::Connection(error.to_string()),
            };
            if !self.links.record_contact(self.peer.broker_id, self.session_id, LinkDirection::Inbound) {
                return SessionCloseReason::Stale;
            }
            loop {
                let end = match Frame::decode(&mut bytes) {
                    Ok(None) => break,
                    Ok(Some(frame)) => self.handle_frame(frame, &appends).err(),
                    Err(error) => Some(error.into()),
                };
                if let Some(end) = end {
                    tracing::warn!(broker = %self.peer.broker_id, reason = %end, "closing inbound peer session");
                    return end;
                }
            }
        }
    }

    fn handle_frame(
        self: &Arc<Self>,
        frame: Frame,
        appends: &mpsc::Sender<QueuedAppend>,
    ) -> Result<(), SessionCloseReason> {
        if frame.has_flag(REPLY) {
            return Err(SessionCloseReason::UnexpectedReply);
        }
        self.links
            .revalidate_if_changed(self.peer.broker_id, &self.validated_version)
            .map_err(SessionCloseReason::PeerRejected)?;
        match frame.kind {
            FrameKind::Heartbeat => {
                // This broker may have joined a cluster in the meantime.
                self.links.revalidate_peer(self.peer.broker_id).map_err(SessionCloseReason::PeerRejected)?;
                let timestamp = frame.group;
                self.links.observe_heartbeat(self.peer.broker_id, &frame.into_body());
                if self.heartbeat_count.fetch_add(1, Ordering::Relaxed).is_multiple_of(HEARTBEATS_PER_REPLY) {
                    self.send_response(Frame::reply(
                        FrameKind::Heartbeat,
                        timestamp,
                        0,
                        self.links.heartbeat_body(self.peer.broker_id),
                    ));
                }
            }
            FrameKind::Hello => return self.handle_hello_update(&frame.into_body()),
            FrameKind::Append if !frame.has_flag(RAFT_HEARTBEAT) => {
                let (group, call_id) = (frame.group, frame.call_id);
                let mut body = frame.into_body();
                let target = take_target_replica(&mut body)?;
                let append = AppendRequestBody::decode(body)?;
                return appends
                    .try_send(QueuedAppend { group, call_id, target, append })
                    .map_err(|_| SessionCloseReason::WindowExceeded);
            }
            FrameKind::Vote
            | FrameKind::Append
            | FrameKind::Transfer
            | FrameKind::Snapshot
            | FrameKind::Range
            | FrameKind::Call => {
                self.spawn_request(frame);
            }
        }
        Ok(())
    }

    fn send_response(&self, frame: Frame) {
        // Call ID 0 means that the sender does not expect a response.
        if frame.kind == FrameKind::Append && frame.call_id == 0 {
            return;
        }
        // Sending fails if the peer has disconnected or is not reading responses. Either way, its calls fail
        // on its side.
        let _ = self.responses.send(frame);
    }

    fn handle_hello_update(&self, body: &Bytes) -> Result<(), SessionCloseReason> {
        let hello =
            Hello::decode(body).map_err(|error| SessionCloseReason::PeerRejected(error.to_string()))?;
        self.links.validate_peer(&hello, None).map_err(SessionCloseReason::PeerRejected)?;
        if hello.broker_id != self.peer.broker_id {
            return Err(SessionCloseReason::PeerRejected("peer changed its broker ID".to_owned()));
        }
        let directory = Some((hello.broker_id, hello.directory_id));
        self.links.record_handshake(&Arc::new(hello), None).map_err(SessionCloseReason::PeerRejected)?;
        self.send_response(Frame::reply(
            FrameKind::Hello,
            0,
            0,
            vec![self.links.hello_to(directory).encode()],
        ));
        Ok(())
    }

    /// Handles a request in its own task, so that its response may be sent out of order.
    fn spawn_request(self: &Arc<Self>, frame: Frame) {
        let (kind, group, call_id) = (frame.kind, frame.group, frame.call_id);
        let Ok(permit) = self.permits.clone().try_acquire_owned() else {
            return self.send_response(rejection_frame(kind, group, call_id, "too many concurrent requests"));
        };
        let session = self.clone();
        self.links.tasks.spawn("peer-request", async move {
            let _permit = permit;
            let response = match session.handle_request(frame).await {
                Ok(body) => Frame::reply(kind, group, call_id, vec![body]),
                Err(reason) => rejection_frame(kind, group, call_id, &reason),
            };
            session.send_response(response);
        });
    }

    /// Rejects Raft requests while the disk hangs, because they would accumulate until no RPC is served either.
    /// Also rejects those on a one-way link, so that a leader that cannot be called does not keep its lease.
    fn check_accepts_raft(&self) -> Result<(), String> {
        if self.links.local_disk_status() == DiskStatus::Hung {
            return Err("the broker's disk hangs".to_owned());
        }
        if self.links.failure_detector.has_one_way_link(self.peer.broker_id) {
            return Err("the link works in only one direction".to_owned());
        }
        Ok(())
    }

    async fn handle_request(self: &Arc<Self>, frame: Frame) -> Result<Bytes, String> {
        let (kind, group, pre_vote) = (frame.kind, frame.group, frame.has_flag(PRE_VOTE));
        if kind == FrameKind::Call {
            return self.links.handle_rpc(group, &self.peer, frame.into_body()).await;
        }
        self.check_accepts_raft()?;
        let running = self
            .links
            .groups
            .get(group)
            .ok_or_else(|| format!("raft group {group} is not running on this broker"))?;
        let mut body = frame.into_body();
        let malformed = |error: MalformedMessageError| error.to_string();
        if kind.has_target_replica() {
            let target = take_target_replica(&mut body).map_err(malformed)?;
            if target != running.replica_id() {
                return Err(wrong_replica_reason(group, running.replica_id(), target));
            }
        }
        match kind {
            FrameKind::Vote => {
                let mut request = VoteRequestBody::decode(body).map_err(malformed)?;
                let summary = running.summary();
                if is_former_leader(&summary, &request.vote) {
                    self.links.mark_leader_lost(group, summary.term);
                }
                if !request.leadership_transfer
                    && self.links.is_disruptive_candidate(self.peer.broker_id, group, &summary)
                {
                    return Err("the candidate has withdrawn, and the group has a leader".to_owned());
                }
                request.leadership_transfer |= self.links.can_ignore_lease(group, &summary);
                let last = request.last_log_id;
                let response = running.handle_vote(request, pre_vote).await?;
                if !response.granted && response.last_log_id > last {
                    // A candidate whose log is behind cannot win, but this voter might. The leader's broker
                    // being alive proves nothing, because the leader replica may have been lost with its
                    // disk.
                    if !summary.is_leader && running.leader_silence().await >= LEADER_SILENCE_TIMEOUT {
                        self.links.mark_leader_lost(group, summary.term);
                    }
                    self.links.trigger_election(group, ElectionTrigger::NoLeader);
                }
                Ok(response.encode())
            }
            FrameKind::Append => {
                let append = AppendRequestBody::decode(body).map_err(malformed)?;
                Ok(encode_append_reply(&running.handle_heartbeat(append).await?))
            }
            FrameKind::Transfer => {
                let transfer = TransferLeaderRequestBody::decode(body).map_err(malformed)?;
                let accepted = running.handle_transfer(transfer).await?;
                Ok(Bytes::from_static(if accepted { &[0] } else { &[1] }))
            }
            FrameKind::Snapshot => {
                let offer = SnapshotOffer::decode(body).map_err(malformed)?;
                let from = self.peer.broker_id;
                let puller = SnapshotRangeFetcher {
                    link: self.links.link(from),
                    from,
                    group,
                    replica: offer.vote.leader_id.voted_for,
                };
                Ok(encode_vote(&running.receive_snapshot(from, offer, puller).await?))
            }
            FrameKind::Range => {
                let range = running.read_range(body).await.map_err(|error| error.to_string())?;
                if range.len() > MAX_RANGE_BYTES {
                    Err("snapshot range is too large".to_owned())
                } else {
                    Ok(range)
                }
            }
            FrameKind::Hello | FrameKind::Heartbeat | FrameKind::Call => {
                Err("not a raft group request".to_owned())
            }
        }
    }
}

/// An append that is waiting to be processed.
struct QueuedAppend {
    group: u64,
    call_id: u64,
    /// The target replica.
    target: u64,
    append: AppendRequestBody,
}

/// The start of the rejection of a request for a replica that has been replaced. Other versions compare this text.
pub(super) const WRONG_REPLICA_PREFIX: &str = "this broker hosts replica";

fn wrong_replica_reason(group: u64, replica_id: u64, target: u64) -> String {
    format!("{WRONG_REPLICA_PREFIX} {replica_id} of raft group {group}, not replica {target}")
}

/// An item from a group's append stream: the group ID, the stream ID, and a response (`None` at the end of
/// the stream).
type AppendStreamItem = (u64, u64, Option<Result<Result<(), AppendRejection>, String>>);

/// A group's stream of appends from this peer.
struct GroupAppendStream {
    stream_id: u64,
    /// The local replica that handles the appends.
    replica_id: u64,
    requests: mpsc::Sender<AppendRequestBody>,
    /// IDs of the pending calls in response order, each with its WAL reservation.
    pending_calls: VecDeque<(u64, Option<WalReservation>)>,
    last_used: Instant,
}

/// Dispatches a peer's appends to their groups, keeping each group's appends ordered and pipelined.
struct AppendDispatcher {
    session: Arc<InboundSession>,
    groups: BTreeMap<u64, GroupAppendStream>,
    responses: SelectAll<BoxStream<'static, AppendStreamItem>>,
    last_stream_id: u64,
    /// The pending WAL reservation of an append that timed out waiting for space. Until it is granted, there
    /// is no space for later appends either, so they are rejected immediately. If each of them waited in
    /// turn, they would delay the metadata appends queued behind them.
    blocked_reservation: Option<BoxFuture<'static, WalReservation>>,
}

impl AppendDispatcher {
    fn new(session: Arc<InboundSession>) -> Self {
        Self {
            session,
            groups: BTreeMap::new(),
            responses: SelectAll::new(),
            last_stream_id: 0,
            blocked_reservation: None,
        }
    }

    async fn run(mut self, mut queue: mpsc::Receiver<QueuedAppend>) {
        let mut idle_timer = tokio::time::interval(STREAM_IDLE_TIMEOUT / 3);
        loop {
            tokio::select! {
                biased;
                Some(response) = self.responses.next(), if !self.responses.is_empty() => self.on_stream_item(response),
                () = wait_for_wal_space(&mut self.blocked_reservation), if self.blocked_reservation.is_some() => self.blocked_reservation = None,
                next = queue.recv() => match next {
                    Some(queued) => match self.reserve_space(&queued).await {
                        Ok(reservation) => self.dispatch(queued, reservation),
                        Err(reason) => {
                            self.session.send_response(rejection_frame(FrameKind::Append, queued.group, queued.call_id, &reason));
                        }
                    },
                    None => return,
                },
                _ = idle_timer.tick() => self.close_idle(),
            }
        }
    }

    /// Reserves WAL space for an append. While it waits, it keeps sending the responses to earlier appends.
    ///
    /// # Errors
    /// Returns the rejection reason if the replica has no disk space for the append, or if the WAL has no
    /// space within `WAL_SPACE_TIMEOUT`. The wait is bounded because all groups of a peer share one queue,
    /// and the request that frees space may be queued behind this one.
    async fn reserve_space(&mut self, queued: &QueuedAppend) -> Result<Option<WalReservation>, String> {
        self.session.check_accepts_raft()?;
        let bytes = queued.append.payload_bytes();
        // Metadata entries need no reservation: they are small, and may be the entries that free space.
        if bytes == 0 || queued.group == RaftGroupId::METADATA.0 {
            return Ok(None);
        }
        let session = self.session.clone();
        if let Some(running) = session.links.groups.get(queued.group) {
            running.check_space(bytes)?;
        }
        if self.blocked_reservation.is_some() {
            return Err(WAL_FULL_REASON.to_owned());
        }
        let mut reservation = (session.links.reserve_wal)(bytes);
        if let Some(reservation) = (&mut reservation).now_or_never() {
            return Ok(Some(reservation));
        }
        let timeout = tokio::time::sleep(WAL_SPACE_TIMEOUT);
        tokio::pin!(timeout);
        loop {
            tokio::select! {
                biased;
                reservation = &mut reservation => return Ok(Some(reservation)),
                () = &mut timeout => break,
                Some(response) = self.responses.next(), if !self.responses.is_empty() => self.on_stream_item(response),
            }
        }
        self.blocked_reservation = Some(reservation);
        Err(WAL_FULL_REASON.to_owned())
    }

    fn dispatch(&mut self, queued: QueuedAppend, reservation: Option<WalReservation>) {
        let QueuedAppend { group, call_id, target, append } = queued;
        let stream = match self.get_or_open_stream(group, target) {
            Ok(stream) => stream,
            Err(reason) => {
                return self.session.send_response(rejection_frame(
                    FrameKind::Append,
                    group,
                    call_id,
                    &reason,
                ));
            }
        };
        stream.last_used = Instant::now();
        match stream.requests.try_send(append) {
            Ok(()) => stream.pending_calls.push_back((call_id, reservation)),
            // A full queue means that the leader ignores its window. A closed queue means that the stream
            // ended with a rejection that is already being sent.
            Err(_) => self.session.send_response(rejection_frame(
                FrameKind::Append,
                group,
                call_id,
                "the append stream ended",
            )),
        }
    }

    /// Returns the append stream of a replica, opening it if necessary. If the group's local replica has been
    /// replaced, the old replica's stream is ended here, because nothing else would end it while it receives
    /// no writes.
    fn get_or_open_stream(&mut self, group: u64, target: u64) -> Result<&mut GroupAppendStream, String> {
        if self.groups.get(&group).is_none_or(|stream| stream.replica_id != target) {
            let running = self.session.links.groups.get(group);
            let running =
                running.ok_or_else(|| format!("raft group {group} is not running on this broker"))?;
            if running.replica_id() != target {
                return Err(wrong_replica_reason(group, running.replica_id(), target));
            }
            self.end_stream(group, "the replica was replaced by another one");
            self.open_stream(group, &running);
        }
        self.groups.get_mut(&group).ok_or_else(|| "the append stream ended".to_owned())
    }

    fn open_stream(&mut self, group: u64, running: &RunningGroup) {
        self.last_stream_id += 1;
        let stream_id = self.last_stream_id;
        let FollowerAppendStream { requests, responses } = running.append_session();
        let tagged = responses.map(move |response| (group, stream_id, Some(response)));
        let end = futures::stream::once(async move { (group, stream_id, None) });
        self.responses.push(tagged.chain(end).boxed());
        let (replica_id, pending_calls, last_used) = (running.replica_id(), VecDeque::new(), Instant::now());
        self.groups
            .insert(group, GroupAppendStream { stream_id, replica_id, requests, pending_calls, last_used });
    }

    fn on_stream_item(&mut self, (group, stream_id, response): AppendStreamItem) {
        let Some(stream) = self.groups.get_mut(&group).filter(|stream| stream.stream_id == stream_id) else {
            return;
        };
        match response {
            Some(Ok(reply)) => {
                if let Some((call_id, _)) = stream.pending_calls.pop_front() {
                    let body = encode_append_reply(&reply);
                    self.session.send_response(Frame::reply(FrameKind::Append, group, call_id, vec![body]));
                }
            }
            Some(Err(reason)) => self.end_stream(group, &reason),
            None => self.end_stream(group, "the append stream ended"),
        }
    }

    fn end_stream(&mut self, group: u64, reason: &str) {
        let Some(stream) = self.groups.remove(&group) else { return };
        for (call_id, _) in stream.pending_calls {
            self.session.send_response(rejection_frame(FrameKind::Append, group, call_id, reason));
        }
    }

    fn close_idle(&mut self) {
        let now = Instant::now();
        self.groups.retain(|_, stream| {
            !stream.pending_calls.is_empty()
                || now.saturating_duration_since(stream.last_used) < STREAM_IDLE_TIMEOUT
        });
    }
}

/// Returns true if the candidate is the replica that this voter follows. A leader steps down before it starts an
/// election, so that replica has lost its leadership, for example after all brokers lost power. Without this check its
/// followers would wait for it forever, even if its log is too far behind to win.
fn is_former_leader(voter: &GroupElectionView, candidate: &Vote) -> bool {
    let follows = voter.leader.is_some_and(|(leader, _)| leader.0 == candidate.leader_id.voted_for);
    !voter.is_leader && follows && candidate.leader_id.term > voter.term
}

/// Completes when the WAL has space again. The reservation is released immediately, because the append that
/// requested it was already rejected.
async fn wait_for_wal_space(blocked_reservation: &mut Option<BoxFuture<'static, WalReservation>>) {
    if let Some(reservation) = blocked_reservation {
        drop(reservation.await);
    }
}

#[cfg(test)]
mod tests {
    use openraft::EntryPayload;
    use raft_store::{CommittedLeaderId, Entry, EntryData, LeaderId, LogId};
    use tokio::sync::{oneshot, watch};
    use wire::ids::{BrokerId, ReplicaId};

    use super::*;
    use crate::raft::PeerHeartbeatConfig;
    use crate::raft::peer::handshake::tests::hello;
    use crate::raft::tests::harness::test_env;
    use crate::runtime::{Clock, TcpNet};

    /// Builds an append for a group that is not running locally.
    fn queued_append(group: u64) -> QueuedAppend {
        let vote = Vote { leader_id: LeaderId { term: 1, voted_for: 2 }, committed: true };
        let log_id = LogId::new(CommittedLeaderId { term: 1 }, 0);
        let entry =
            Entry { log_id, payload: EntryPayload::Normal(EntryData::new(Bytes::from_static(b"record"))) };
        QueuedAppend {
            group,
            call_id: 1,
            target: 1,
            append: AppendRequestBody { vote, prev_log_id: None, leader_commit: None, entries: vec![entry] },
        }
    }

    #[tokio::test]
    async fn appends_fail_fast_after_one_times_out_waiting_for_wal_space() {
        let (free_space, space_freed) = oneshot::channel::<()>();
        let space_freed = futures::FutureExt::shared(space_freed);
        let budget = move |_| {
            let space_freed = space_freed.clone();
            async move {
                let _ = space_freed.await;
                Box::new(()) as WalReservation
            }
            .boxed()
        };
        let (_identity, identity_rx) = watch::channel(Arc::new(hello().identity));
        let env = test_env(Arc::new(TcpNet), Clock::system());
        let links = PeerTransportState::new(
            env,
            identity_rx,
            PeerHeartbeatConfig::default(),
            Arc::new(budget),
            mpsc::channel(1).0,
        );
        let mut dispatcher = AppendDispatcher::new(Arc::new(InboundSession {
            links,
            peer: Arc::new(hello()),
            session_id: 0,
            responses: Arc::new(OutboundFrameQueue::new_open()),
            permits: Arc::new(Semaphore::new(1)),
            heartbeat_count: AtomicU32::new(0),
            validated_version: AtomicU64::new(0),
        }));
        assert!(dispatcher.reserve_space(&queued_append(7)).await.is_err());
        for group in 8..20 {
            let next = dispatcher.reserve_space(&queued_append(group)).now_or_never();
            assert!(
                next.is_some_and(|admitted| admitted.is_err()),
                "the append for group {group} was not rejected immediately"
            );
        }
        free_space.send(()).unwrap();
        wait_for_wal_space(&mut dispatcher.blocked_reservation).await;
        dispatcher.blocked_reservation = None;
        assert!(dispatcher.reserve_space(&queued_append(7)).await.is_ok());
    }

    #[test]
    fn vote_request_from_the_leader_shows_that_it_lost_leadership() {
        let follower = |leader: Option<u64>| GroupElectionView {
            replica_id: ReplicaId(1),
            term: 7,
            leader: leader.map(|id| (ReplicaId(id), BrokerId(2))),
            is_leader: false,
            transfer_stuck: false,
            members: Vec::new(),
            fatal: None,
        };
        let candidate_vote =
            |id: u64, term: u64| Vote { leader_id: LeaderId { term, voted_for: id }, committed: false };
        assert!(is_former_leader(&follower(Some(2)), &candidate_vote(2, 8)));
        assert!(
            !is_former_leader(&follower(Some(2)), &candidate_vote(2, 7)),
            "this is the vote request that elected the leader"
        );
        assert!(
            !is_former_leader(&follower(Some(2)), &candidate_vote(3, 8)),
            "another candidate implies nothing about the leader"
        );
        assert!(!is_former_leader(&follower(None), &candidate_vote(2, 8)));
    }
}
