//! The receiving side of a link: decodes a peer's frames, dispatches them to their groups and sends the
//! responses.
//!
//! The reader only ever blocks on the socket, so votes and heartbeats are handled while appends wait for WAL
//! space. The append window limits how much a peer may have in flight, and a peer that exceeds it is
//! disconnected.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use raft_store::Vote;
use tokio::sync::{Semaphore, mpsc};

use super::super::running_group::GroupElectionView;
use super::super::snapshot_transfer::{MAX_RANGE_BYTES, SnapshotRangeFetcher};
use super::append_dispatcher::{
    AppendDispatcher, MAX_QUEUED_APPENDS, QueuedAppend, check_accepts_raft, send_response,
    wrong_replica_reason,
};
use super::connection::{FrameReader, TrafficClass};
use super::frame::{Frame, FrameError, FrameKind, PRE_VOTE, RAFT_HEARTBEAT, REPLY};
use super::outbound_link::SEED_LINK_CALL_ID;
use super::outbound_link::rejection_frame;
use super::outbound_queue::{OutboundFrameQueue, PROGRESS_CALL_ID};
use super::raft_message_codec::{
    AppendRequestBody, MalformedMessageError, SnapshotOffer, TransferLeaderRequestBody, VoteRequestBody,
    encode_append_reply, encode_vote, take_target_replica,
};
use crate::raft::demotion::table::HEARTBEATS_PER_REPLY;
use crate::raft::peer::handshake::Hello;
use crate::raft::peer::link_direction::LinkDirection;
use crate::raft::peer::peer_registry::{ElectionTrigger, PeerTransportState};

/// Maximum number of concurrent RPCs, votes and range requests per peer. Further requests are rejected.
const MAX_CONCURRENT_REQUESTS: usize = 16 << 10;
/// A follower that rejects a candidate whose log is behind considers its own leader lost if it has had no
/// contact from that leader for this long.
const LEADER_SILENCE_TIMEOUT: Duration = Duration::from_secs(1);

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
    /// The latest heartbeat had [`SEED_LINK_CALL_ID`].
    is_seed_link: AtomicBool,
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
        is_seed_link: AtomicBool::new(false),
        validated_version: AtomicU64::new(0),
    });
    let (appends, queue) = mpsc::channel(MAX_QUEUED_APPENDS);
    if class == TrafficClass::Control {
        let dispatcher =
            AppendDispatcher::new(session.links.clone(), session.peer.broker_id, session.responses.clone());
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
            let direction = (!self.is_seed_link.load(Ordering::Relaxed)).then_some(LinkDirection::Inbound);
            if !self.links.record_contact(self.peer.broker_id, self.session_id, direction) {
                return SessionCloseReason::Stale;
            }
            if bytes.is_empty() {
                // The peer's heartbeats wait behind the frame, so they get no reply that shows it a working connection.
                self.send_response(Frame::reply(FrameKind::Call, 0, PROGRESS_CALL_ID, Vec::new()));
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
                let (timestamp, is_seed_link) = (frame.group, frame.call_id == SEED_LINK_CALL_ID);
                self.is_seed_link.store(is_seed_link, Ordering::Relaxed);
                if !is_seed_link {
                    self.links
                        .failure_detector
                        .confirm_direction(self.peer.broker_id, LinkDirection::Inbound);
                }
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
        send_response(&self.responses, frame);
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

    async fn handle_request(self: &Arc<Self>, frame: Frame) -> Result<Bytes, String> {
        let (kind, group, pre_vote) = (frame.kind, frame.group, frame.has_flag(PRE_VOTE));
        if kind == FrameKind::Call {
            return self.links.handle_rpc(group, &self.peer, frame.into_body()).await;
        }
        check_accepts_raft(&self.links, self.peer.broker_id)?;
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

/// Returns true if the candidate is the replica that this voter follows. A leader steps down before it starts an
/// election, so that replica has lost its leadership, for example after all brokers lost power. Without this check its
/// followers would wait for it forever, even if its log is too far behind to win.
fn is_former_leader(voter: &GroupElectionView, candidate: &Vote) -> bool {
    let follows = voter.leader.is_some_and(|(leader, _)| leader.0 == candidate.leader_id.voted_for);
    !voter.is_leader && follows && candidate.leader_id.term > voter.term
}

#[cfg(test)]
mod tests {
    use raft_store::LeaderId;
    use wire::ids::{BrokerId, ReplicaId};

    use super::*;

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
