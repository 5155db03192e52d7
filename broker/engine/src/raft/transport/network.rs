//! Implements openraft's network traits, with one client per group and member. All clients for members on the
//! same broker share the link to that broker.

use std::collections::VecDeque;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use disk::mutant::{self, Mutant};
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{FutureExt, Stream, StreamExt};
use openraft::OptionalSend;
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable};
use openraft::network::{RPCOption, RPCTypes, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, StreamAppendResult, TransferLeaderError,
    TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::storage::Snapshot;
use raft_store::{BrokerRef, CommittedLeaderId, LogId, Vote};
use tokio::sync::oneshot;
use tokio_util::sync::PollSemaphore;
use wire::ids::{BrokerId, RaftGroupId};

use super::super::error::PeerError;
use super::super::peer_links::{Nudge, PeerLinks};
use super::super::snapshot::SnapshotExchange;
use super::super::types::Types;
use super::super::untyped::Untyped;
use super::channel::Reply;
use super::connection::TrafficClass;
use super::frame::{Frame, HEARTBEAT, Kind, PRE_VOTE};
use super::link::{Link, permits};
use super::message::{Append, Offer, Transfer, VoteAsk, VoteTell, decode_append_reply, decode_vote};

/// Maximum number of in-flight appends from one group to one follower. A higher limit would not increase
/// throughput, but would cause many more, smaller requests.
const WINDOW: usize = 16;
/// Maximum total size of in-flight appends from one group to one follower. A single request may exceed it.
const WINDOW_BYTES: usize = 4 << 20;
/// Timeout for a snapshot offer. The follower responds only after it has pulled all ranges, which may take
/// hours. The wait also ends if the link closes.
const SNAPSHOT_DEADLINE: Duration = Duration::from_secs(24 * 3600);

/// Creates the clients of one group.
pub(crate) struct GroupNetwork {
    pub(crate) links: Arc<PeerLinks>,
    pub(crate) group: u64,
    pub(crate) me: u64,
    pub(crate) snapshots: Arc<dyn SnapshotExchange>,
}

/// Sends requests to one member of one group.
pub(crate) struct MemberClient {
    links: Arc<PeerLinks>,
    link: Arc<Link>,
    group: u64,
    me: u64,
    target: u64,
    heartbeat: bool,
    snapshots: Arc<dyn SnapshotExchange>,
}

impl GroupNetwork {
    fn client(&self, target: u64, node: BrokerRef, heartbeat: bool) -> MemberClient {
        MemberClient {
            links: self.links.clone(),
            link: self.links.link(BrokerId(node.broker)),
            group: self.group,
            me: self.me,
            target,
            heartbeat,
            snapshots: self.snapshots.clone(),
        }
    }
}

impl RaftNetworkFactory<Types> for GroupNetwork {
    type Network = MemberClient;

    async fn new_client(&mut self, target: u64, node: &BrokerRef) -> Self::Network {
        self.client(target, *node, false)
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &BrokerRef) -> Self::Network {
        self.client(target, *node, true)
    }
}

impl MemberClient {
    /// Builds a frame for this member. Requests include the target replica's ID, because the member's broker
    /// may have lost its disk and now host a new replica of the group.
    fn frame(&self, kind: Kind, body: Vec<Bytes>) -> Frame {
        Frame::to_replica(kind, self.group, self.target, body)
    }

    fn failed(&self, error: PeerError, action: RPCTypes, waited: Duration) -> RPCError<Types> {
        match error {
            PeerError::Timeout(_) => {
                RPCError::Timeout(Timeout { action, id: self.me, target: self.target, timeout: waited })
            }
            // The group may not be running on the peer yet. Make openraft back off instead of retrying in a
            // tight loop.
            PeerError::Unreachable(_) | PeerError::Refused(_) => {
                RPCError::Unreachable(Unreachable::new(&error))
            }
        }
    }

    async fn ask(
        &self,
        frame: Frame,
        action: RPCTypes,
        option: &RPCOption,
    ) -> Result<Bytes, RPCError<Types>> {
        let waited = option.soft_ttl();
        let answer = self.link.call(TrafficClass::Control, frame, waited).await;
        answer.map_err(|error| self.failed(error, action, waited))
    }

    async fn ask_vote(
        &self,
        request: VoteRequest<Types>,
        flags: u8,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let ask =
            VoteAsk { vote: request.vote, last: request.last_log_id, transfer: request.leadership_transfer };
        let frame = self.frame(Kind::Vote, vec![ask.encode()]).with_flags(flags);
        let body = self.ask(frame, RPCTypes::Vote, &option).await?;
        let tell = VoteTell::decode(body).map_err(|error| RPCError::Network(NetworkError::new(&error)))?;
        if !tell.granted && tell.last > ask.last {
            self.links.outranked(self.group);
        } else if !tell.granted && flags == 0 && tell.vote.leader_id.term < ask.vote.leader_id.term {
            self.links.nudge(self.group, Nudge::Refused);
        }
        Ok(VoteResponse::new(tell.vote, tell.last, tell.granted))
    }
}

impl RaftNetworkV2<Types> for MemberClient {
    type SnapshotData = Untyped;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        option: RPCOption,
    ) -> Result<AppendEntriesResponse<Types>, RPCError<Types>> {
        let body = message_of(request).encode();
        let flags = if self.heartbeat { HEARTBEAT } else { 0 };
        let frame = self.frame(Kind::Append, body).with_flags(flags);
        let body = self.ask(frame, RPCTypes::AppendEntries, &option).await?;
        decode_append_reply(body).map_err(|error| RPCError::Network(NetworkError::new(&error)))
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<
        's,
        Result<BoxStream<'s, Result<StreamAppendResult<Types>, RPCError<Types>>>, RPCError<Types>>,
    >
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + OptionalSend + Unpin + 'static,
    {
        let window = PollSemaphore::new(self.link.window.clone());
        let pipeline = Pipeline {
            client: self,
            input: Some(input),
            staged: None,
            sent: None,
            window,
            flying: VecDeque::new(),
            bytes: 0,
            broken: None,
            answered: false,
            ended: false,
            patience: option.soft_ttl(),
        };
        async move { Ok(pipeline.boxed()) }.boxed()
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        self.ask_vote(request, 0, option).await
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        self.ask_vote(request, PRE_VOTE, option).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot<CommittedLeaderId, u64, BrokerRef, Untyped>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let offer = Offer { vote, meta: snapshot.meta, offer: self.snapshots.offer(&snapshot.snapshot) };
        let frame = self.frame(Kind::Snapshot, offer.encode());
        let answer = tokio::select! {
            closed = cancel => return Err(StreamingError::Closed(closed)),
            answer = self.link.call(TrafficClass::Bulk, frame, SNAPSHOT_DEADLINE) => answer,
        };
        let body = answer.map_err(|error| StreamingError::Unreachable(Unreachable::new(&error)))?;
        let vote = decode_vote(body).map_err(|error| StreamingError::Network(NetworkError::new(&error)))?;
        Ok(SnapshotResponse::new(vote))
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<Types>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<Types>, RPCError<Types>> {
        let from = *request.from_leader();
        let transfer = Transfer { from, to: *request.to_node_id(), last: request.last_log_id().copied() };
        let frame = self.frame(Kind::Transfer, vec![transfer.encode()]);
        let body = self.ask(frame, RPCTypes::TransferLeader, &option).await?;
        if body.as_ref() == [0] {
            return Ok(Ok(()));
        }
        // The leader treats all rejection reasons the same way.
        Ok(Err(TransferLeaderError::LogNotFlushed { expected: transfer.last, actual: None }))
    }
}

fn message_of(request: AppendEntriesRequest<Types>) -> Append {
    Append {
        vote: request.vote,
        prev: request.prev_log_id,
        commit: request.leader_commit,
        entries: request.entries,
    }
}

fn is_metadata(group: u64) -> bool {
    group == RaftGroupId::METADATA.0
}

/// An append that was sent and is waiting for its response.
struct InFlight {
    answer: oneshot::Receiver<Reply>,
    prev: Option<LogId>,
    last: Option<LogId>,
    bytes: usize,
    _room: Option<tokio::sync::OwnedSemaphorePermit>,
}

/// An append that is waiting for space in the group's and the link's windows.
struct Staged {
    frame: Frame,
    prev: Option<LogId>,
    last: Option<LogId>,
}

/// Pipelines appends to one follower: sends requests while the windows have space and yields the responses in
/// order. It is driven by polling and has no task of its own.
struct Pipeline<'s, S> {
    client: &'s MemberClient,
    input: Option<S>,
    staged: Option<Staged>,
    /// The last entry of the previous request; `None` before the first request.
    sent: Option<Option<LogId>>,
    window: PollSemaphore,
    flying: VecDeque<InFlight>,
    bytes: usize,
    /// The error that stopped sending. It is reported after the in-flight requests have completed.
    broken: Option<PeerError>,
    /// Whether the follower has accepted a request on this stream. Until then only one request is in flight,
    /// because a follower without disk space would reject all of them on each of openraft's retries.
    answered: bool,
    ended: bool,
    patience: Duration,
}

impl<S> Unpin for Pipeline<'_, S> {}

impl<S> Pipeline<'_, S>
where
    S: Stream<Item = AppendEntriesRequest<Types>> + Unpin,
{
    /// Sends requests until there are none left or a window is full.
    fn fill(&mut self, cx: &mut Context<'_>) -> Result<(), PeerError> {
        let window = if self.answered { WINDOW } else { 1 };
        while self.flying.len() < window && (self.flying.is_empty() || self.bytes < WINDOW_BYTES) {
            if self.staged.is_none() && !self.stage(cx)? {
                return Ok(());
            }
            let Some(bytes) = self.staged.as_ref().map(|staged| staged.frame.len()) else { return Ok(()) };
            let room = match self.room(cx, bytes) {
                Poll::Ready(room) => room,
                Poll::Pending => return Ok(()),
            };
            let Some(Staged { frame, prev, last }) = self.staged.take() else { return Ok(()) };
            let answer = self.client.link.begin(TrafficClass::Control, frame)?;
            self.bytes += bytes;
            self.flying.push_back(InFlight { answer, prev, last, bytes, _room: room });
        }
        Ok(())
    }

    /// Stages the next request from openraft. Returns false if none is available.
    fn stage(&mut self, cx: &mut Context<'_>) -> Result<bool, PeerError> {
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
            let append = message_of(request);
            let (prev, last) = (append.prev, append.last());
            let only_commits = self.only_commits(&append);
            self.sent = Some(last);
            let flags = if self.client.heartbeat { HEARTBEAT } else { 0 };
            let frame = self.client.frame(Kind::Append, append.encode()).with_flags(flags);
            if !only_commits {
                self.staged = Some(Staged { frame, prev, last });
                return Ok(true);
            }
            self.client.link.tell_later(frame)?;
        }
    }

    /// Returns true if a request only carries the commit index and can be deferred. Such a request has no
    /// entries and starts where the previous request ended, so the previous response covers it. Partition
    /// followers may receive the commit index one heartbeat later, but metadata followers may not, because
    /// brokers act on committed metadata. openraft counts the previous response for this request too, which
    /// is why reads confirm leadership separately (see the `read_index` module).
    fn only_commits(&self, append: &Append) -> bool {
        let follows = self.sent == Some(append.prev);
        follows && append.entries.is_empty() && !self.client.heartbeat && !is_metadata(self.client.group)
    }

    /// Reserves space in the link's window; heartbeats need none.
    fn room(
        &mut self,
        cx: &mut Context<'_>,
        bytes: usize,
    ) -> Poll<Option<tokio::sync::OwnedSemaphorePermit>> {
        if self.client.heartbeat {
            return Poll::Ready(None);
        }
        self.window.poll_acquire_many(cx, permits(bytes))
    }

    fn landed(&mut self, reply: Reply) -> Result<StreamAppendResult<Types>, RPCError<Types>> {
        let flight = self.flying.pop_front();
        let (prev, last) = flight.map_or((None, None), |flight| {
            self.bytes = self.bytes.saturating_sub(flight.bytes);
            (flight.prev, flight.last)
        });
        let body =
            reply.map_err(|error| self.client.failed(error, RPCTypes::AppendEntries, self.patience))?;
        let answer =
            decode_append_reply(body).map_err(|error| RPCError::Network(NetworkError::new(&error)))?;
        if answer.is_conflict() && prev.is_none() {
            let why = "follower reported a conflict for an append without a previous log ID";
            return Err(RPCError::Network(NetworkError::from_string(why)));
        }
        Ok(answer.into_stream_result(prev, last))
    }
}

impl<S> Stream for Pipeline<'_, S>
where
    S: Stream<Item = AppendEntriesRequest<Types>> + Unpin,
{
    type Item = Result<StreamAppendResult<Types>, RPCError<Types>>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if self.ended {
            return Poll::Ready(None);
        }
        if self.broken.is_none() {
            self.broken = self.fill(cx).err();
        }
        let Some(first) = self.flying.front_mut() else {
            return match self.broken.take() {
                Some(error) => {
                    self.ended = true;
                    let failed = self.client.failed(error, RPCTypes::AppendEntries, self.patience);
                    Poll::Ready(Some(Err(failed)))
                }
                None if self.input.is_none() && self.staged.is_none() => Poll::Ready(None),
                None => Poll::Pending,
            };
        };
        let reply = match first.answer.poll_unpin(cx) {
            Poll::Pending if mutant::on(Mutant::HighWatermarkFromAppend) => Ok(Bytes::from_static(&[0])),
            Poll::Pending => return Poll::Pending,
            Poll::Ready(Ok(reply)) => reply,
            Poll::Ready(Err(_)) => Err(PeerError::Timeout("link closed".into())),
        };
        let item = self.landed(reply);
        // After a rejection, openraft starts a new stream and the in-flight requests are discarded.
        self.answered = matches!(item, Ok(Ok(_)));
        self.ended = !self.answered;
        Poll::Ready(Some(item))
    }
}
