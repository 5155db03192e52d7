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
use openraft::EntryPayload;
use raft_store::Vote;
use tokio::sync::{Semaphore, mpsc};
use tokio::time::Instant;
use wire::ids::RaftGroupId;

use super::super::identity::Hello;
use super::super::peer_links::{Nudge, PeerLinks, Room};
use super::super::running_group::{AppendSession, GroupSummary, RunningGroup};
use super::super::snapshot::{RANGE_MAX, RangePuller};
use super::channel::Channel;
use super::connection::{Incoming, TrafficClass};
use super::frame::{Frame, FrameError, HEARTBEAT, Kind, PRE_VOTE, REPLY};
use super::link::{APPEND_WINDOW, WINDOW_UNIT, refusal};
use super::message::{
    self, Append, AppendRefusal, MessageError, Offer, Transfer, VoteAsk, encode_append_reply, encode_vote,
    take_addressee,
};

/// Maximum number of queued appends per peer. This is several times the append window in its smallest units,
/// because the peer may have abandoned and restarted streams.
const APPENDS_MAX: usize = 4 * APPEND_WINDOW / WINDOW_UNIT;
/// Maximum number of concurrent RPCs, votes and range requests per peer. Further requests are rejected.
const SERVED_AT_ONCE: usize = 16 << 10;
/// Only every third heartbeat gets a reply, which is enough to keep a sender with no other traffic from
/// declaring this broker dead. Replying to all of them would make up a third of an idle broker's messages.
/// With no replies at all, two brokers with a one-way network partition would repeatedly declare each other
/// dead.
const ANSWER_BEATS: u32 = 3;
/// A follower that has had no contact from its leader for this long accepts a candidate's claim that the
/// leader is gone.
const LEADER_SILENT: Duration = Duration::from_secs(1);
/// Maximum time that an append waits for WAL space. Longer than a flush that frees space takes.
const ROOM_WITHIN: Duration = Duration::from_secs(3);
const NO_ROOM: &str = "the follower's write-ahead log is full";
/// An append stream without traffic is closed after this long to free its memory.
const IDLE_AFTER: Duration = Duration::from_secs(30);

/// Why an inbound session ended.
#[derive(Debug, thiserror::Error)]
enum StreamEnd {
    #[error("connection closed by peer")]
    Closed,
    #[error("{0}")]
    Connection(String),
    #[error(transparent)]
    Frame(#[from] FrameError),
    #[error(transparent)]
    Message(#[from] MessageError),
    #[error("{0}")]
    Stranger(String),
    #[error("peer exceeded its append window")]
    Window,
    #[error("received a reply where a request was expected")]
    Reply,
    #[error("stale session: the peer was declared dead or restarted")]
    Stale,
}

/// The state of one inbound connection from a peer.
pub(crate) struct Session {
    links: Arc<PeerLinks>,
    from: Arc<Hello>,
    session: u64,
    answers: Arc<Channel>,
    slots: Arc<Semaphore>,
    beats: AtomicU32,
    /// Version of the known incarnations when the peer was last validated.
    judged: AtomicU64,
}

/// Serves an inbound connection until it closes.
pub(crate) async fn serve(
    links: Arc<PeerLinks>,
    class: TrafficClass,
    from: Arc<Hello>,
    incoming: Incoming,
    answers: Arc<Channel>,
) {
    let session = match links.greeted(&from, None) {
        Ok(session) => session,
        Err(why) => {
            answers.close();
            return links.note_refusal(&from, &why);
        }
    };
    links.learned(&from);
    let slots = Arc::new(Semaphore::new(SERVED_AT_ONCE));
    let session = Arc::new(Session {
        links,
        from,
        session,
        answers,
        slots,
        beats: AtomicU32::new(0),
        judged: AtomicU64::new(0),
    });
    let (appends, queue) = mpsc::channel(APPENDS_MAX);
    if class == TrafficClass::Control {
        let lane = AppendLane::new(session.clone());
        session.links.tasks.spawn("peer-appends", u64::from(session.from.broker_id.0), lane.run(queue));
    }
    let stop = session.links.tasks.token();
    let end = tokio::select! {
        () = stop.cancelled() => StreamEnd::Closed,
        end = session.read(incoming, appends) => end,
    };
    session.answers.close();
    tracing::debug!(broker = %session.from.broker_id, class = ?class, reason = %end, "inbound peer session ended");
}

impl Session {
    async fn read(
        self: &Arc<Self>,
        mut incoming: Incoming,
        appends: mpsc::Sender<QueuedAppend>,
    ) -> StreamEnd {
        loop {
            let mut bytes = match incoming.next().await {
                Ok(Some(bytes)) => bytes,
                Ok(None) => return StreamEnd::Closed,
                Err(error) => return StreamEnd::Connection(error.to_string()),
            };
            if !self.links.heard(self.from.broker_id, self.session) {
                return StreamEnd::Stale;
            }
            loop {
                let end = match Frame::decode(&mut bytes) {
                    Ok(None) => break,
                    Ok(Some(frame)) => self.take(frame, &appends).err(),
                    Err(error) => Some(error.into()),
                };
                if let Some(end) = end {
                    tracing::warn!(broker = %self.from.broker_id, reason = %end, "closing inbound peer session");
                    return end;
                }
            }
        }
    }

    fn take(self: &Arc<Self>, frame: Frame, appends: &mpsc::Sender<QueuedAppend>) -> Result<(), StreamEnd> {
        if frame.is(REPLY) {
            return Err(StreamEnd::Reply);
        }
        self.links.judge_news(self.from.broker_id, &self.judged).map_err(StreamEnd::Stranger)?;
        match frame.kind {
            Kind::Beat => {
                // This broker may have joined a cluster in the meantime.
                self.links.judge_again(self.from.broker_id).map_err(StreamEnd::Stranger)?;
                self.links.hear_time(self.from.broker_id, &frame.into_body());
                // A peer that this broker has a link to already receives its heartbeats, so the reply is for
                // peers without such a link yet. Replying to every heartbeat would double an idle broker's
                // overhead.
                if self.beats.fetch_add(1, Ordering::Relaxed).is_multiple_of(ANSWER_BEATS) {
                    self.answer(Frame::reply(Kind::Beat, 0, 0, vec![self.links.time.word()]));
                }
            }
            Kind::Hello => return self.renamed(&frame.into_body()),
            Kind::Append if !frame.is(HEARTBEAT) => {
                let (group, call) = (frame.group, frame.call);
                let mut body = frame.into_body();
                let to = take_addressee(&mut body)?;
                let append = Append::decode(body)?;
                return appends
                    .try_send(QueuedAppend { group, call, to, append })
                    .map_err(|_| StreamEnd::Window);
            }
            Kind::Vote | Kind::Append | Kind::Transfer | Kind::Snapshot | Kind::Range | Kind::Call => {
                self.serve_apart(frame);
            }
        }
        Ok(())
    }

    fn answer(&self, frame: Frame) {
        // Call ID 0 means that the sender does not expect a response.
        if frame.kind == Kind::Append && frame.call == 0 {
            return;
        }
        // Sending fails if the peer has disconnected or is not reading responses. Either way, its calls fail
        // on its side.
        let _ = self.answers.send(frame);
    }

    fn renamed(&self, body: &Bytes) -> Result<(), StreamEnd> {
        let hello = Hello::decode(body).map_err(|error| StreamEnd::Stranger(error.to_string()))?;
        self.links.judge(&hello, None).map_err(StreamEnd::Stranger)?;
        if hello.broker_id != self.from.broker_id {
            return Err(StreamEnd::Stranger("peer changed its broker ID".to_owned()));
        }
        let directory = Some((hello.broker_id, hello.incarnation));
        self.links.greeted(&Arc::new(hello), None).map_err(StreamEnd::Stranger)?;
        self.answer(Frame::reply(Kind::Hello, 0, 0, vec![self.links.hello_to(directory).encode()]));
        Ok(())
    }

    /// Handles a request in its own task, so that its response may be sent out of order.
    fn serve_apart(self: &Arc<Self>, frame: Frame) {
        let (kind, group, call) = (frame.kind, frame.group, frame.call);
        let Ok(slot) = self.slots.clone().try_acquire_owned() else {
            return self.answer(refusal(kind, group, call, "too many concurrent requests"));
        };
        let session = self.clone();
        self.links.tasks.spawn("peer-request", group, async move {
            let _slot = slot;
            let answer = match session.respond(frame).await {
                Ok(body) => Frame::reply(kind, group, call, vec![body]),
                Err(why) => refusal(kind, group, call, &why),
            };
            session.answer(answer);
        });
    }

    async fn respond(self: &Arc<Self>, frame: Frame) -> Result<Bytes, String> {
        let (kind, group, pre) = (frame.kind, frame.group, frame.is(PRE_VOTE));
        if kind == Kind::Call {
            return self.links.serve_call(group, &self.from, frame.into_body()).await;
        }
        let port = self
            .links
            .ports
            .get(group)
            .ok_or_else(|| format!("raft group {group} is not running on this broker"))?;
        let mut body = frame.into_body();
        let malformed = |error: MessageError| error.to_string();
        if kind.names_replica() {
            let to = take_addressee(&mut body).map_err(malformed)?;
            if to != port.me() {
                return Err(not_me(group, port.me(), to));
            }
        }
        match kind {
            Kind::Vote => {
                let mut ask = VoteAsk::decode(body).map_err(malformed)?;
                let summary = port.summary();
                if leads_no_more(&summary, &ask.vote) {
                    self.links.note_lost_leader(group, summary.term);
                }
                ask.transfer |= self.links.waives_lease(group, &summary);
                let last = ask.last;
                let tell = port.vote(ask, pre).await?;
                if !tell.granted && tell.last > last {
                    // A candidate whose log is behind cannot win, but this voter might. The leader's broker
                    // being alive proves nothing, because the leader replica may have been lost with its
                    // disk.
                    if !summary.leading && port.leader_silence().await >= LEADER_SILENT {
                        self.links.note_lost_leader(group, summary.term);
                    }
                    self.links.nudge(group, Nudge::NoLeader);
                }
                Ok(tell.encode())
            }
            Kind::Append => {
                let append = Append::decode(body).map_err(malformed)?;
                Ok(encode_append_reply(&port.append_once(append).await?))
            }
            Kind::Transfer => {
                let transfer = Transfer::decode(body).map_err(malformed)?;
                let accepted = port.take_over(transfer).await?;
                Ok(Bytes::from_static(if accepted { &[0] } else { &[1] }))
            }
            Kind::Snapshot => {
                let offer = Offer::decode(body).map_err(malformed)?;
                let from = self.from.broker_id;
                let pull = RangePuller {
                    link: self.links.link(from),
                    from,
                    group,
                    replica: offer.vote.leader_id.voted_for,
                };
                Ok(encode_vote(&port.receive_snapshot(from, offer, pull).await?))
            }
            Kind::Range => {
                let range = port.read_range(body).await.map_err(|error| error.to_string())?;
                if range.len() > RANGE_MAX {
                    Err("snapshot range is too large".to_owned())
                } else {
                    Ok(range)
                }
            }
            Kind::Hello | Kind::Beat | Kind::Call => Err("not a raft group request".to_owned()),
        }
    }
}

/// An append that is waiting to be processed.
struct QueuedAppend {
    group: u64,
    call: u64,
    /// The target replica.
    to: u64,
    append: Append,
}

fn not_me(group: u64, me: u64, to: u64) -> String {
    format!("this broker hosts replica {me} of raft group {group}, not replica {to}")
}

/// An item from a group's append stream: the group ID, the stream ID, and a response (`None` at the end of
/// the stream).
type Answer = (u64, u64, Option<Result<Result<(), AppendRefusal>, String>>);

/// A group's stream of appends from this peer.
struct GroupStream {
    number: u64,
    /// The local replica that handles the appends.
    me: u64,
    requests: mpsc::Sender<Append>,
    /// IDs of the pending calls in response order, each with its WAL reservation.
    calls: VecDeque<(u64, Option<Room>)>,
    used: Instant,
}

/// Dispatches a peer's appends to their groups, keeping each group's appends ordered and pipelined.
struct AppendLane {
    session: Arc<Session>,
    groups: BTreeMap<u64, GroupStream>,
    answers: SelectAll<BoxStream<'static, Answer>>,
    opened: u64,
    /// The pending WAL reservation of an append that timed out waiting for space. Until it is granted, there
    /// is no space for later appends either, so they are rejected immediately. If each of them waited in
    /// turn, they would delay the metadata appends queued behind them.
    starved: Option<BoxFuture<'static, Room>>,
}

impl AppendLane {
    fn new(session: Arc<Session>) -> Self {
        Self { session, groups: BTreeMap::new(), answers: SelectAll::new(), opened: 0, starved: None }
    }

    async fn run(mut self, mut queue: mpsc::Receiver<QueuedAppend>) {
        let mut idle = tokio::time::interval(IDLE_AFTER / 3);
        loop {
            tokio::select! {
                biased;
                Some(answer) = self.answers.next(), if !self.answers.is_empty() => self.answered(answer),
                () = has_turn(&mut self.starved), if self.starved.is_some() => self.starved = None,
                next = queue.recv() => match next {
                    Some(asked) => match self.admit(&asked).await {
                        Ok(room) => self.start(asked, room),
                        Err(why) => {
                            self.session.answer(refusal(Kind::Append, asked.group, asked.call, &why));
                        }
                    },
                    None => return,
                },
                _ = idle.tick() => self.close_idle(),
            }
        }
    }

    /// Reserves WAL space for an append. While it waits, it keeps sending the responses to earlier appends.
    ///
    /// # Errors
    /// Returns the rejection reason if the replica has no disk space for the append, or if the WAL has no
    /// space within `WAL_SPACE_TIMEOUT`. The wait is bounded because all groups of a peer share one queue,
    /// and the request that frees space may be queued behind this one.
    async fn admit(&mut self, asked: &QueuedAppend) -> Result<Option<Room>, String> {
        let bytes = body_bytes(&asked.append);
        // Metadata entries need no reservation: they are small, and may be the entries that free space.
        if bytes == 0 || asked.group == RaftGroupId::METADATA.0 {
            return Ok(None);
        }
        let session = self.session.clone();
        if let Some(port) = session.links.ports.get(asked.group) {
            port.admits(bytes)?;
        }
        if self.starved.is_some() {
            return Err(NO_ROOM.to_owned());
        }
        let mut room = (session.links.budget)(bytes);
        if let Some(room) = (&mut room).now_or_never() {
            return Ok(Some(room));
        }
        let patience = tokio::time::sleep(ROOM_WITHIN);
        tokio::pin!(patience);
        loop {
            tokio::select! {
                biased;
                room = &mut room => return Ok(Some(room)),
                () = &mut timeout => break,
                Some(answer) = self.answers.next(), if !self.answers.is_empty() => self.answered(answer),
            }
        }
        self.starved = Some(room);
        Err(NO_ROOM.to_owned())
    }

    fn start(&mut self, asked: QueuedAppend, room: Option<Room>) {
        let QueuedAppend { group, call, to, append } = asked;
        let stream = match self.stream_to(group, to) {
            Ok(stream) => stream,
            Err(why) => return self.session.answer(refusal(Kind::Append, group, call, &why)),
        };
        stream.used = Instant::now();
        match stream.requests.try_send(append) {
            Ok(()) => stream.calls.push_back((call, room)),
            // A full queue means that the leader ignores its window. A closed queue means that the stream
            // ended with a rejection that is already being sent.
            Err(_) => self.session.answer(refusal(Kind::Append, group, call, "the append stream ended")),
        }
    }

    /// Returns the append stream of a replica, opening it if necessary. If the group's local replica has been
    /// replaced, the old replica's stream is ended here, because nothing else would end it while it receives
    /// no writes.
    fn stream_to(&mut self, group: u64, to: u64) -> Result<&mut GroupStream, String> {
        if self.groups.get(&group).is_none_or(|stream| stream.me != to) {
            let port = self.session.links.ports.get(group);
            let port = port.ok_or_else(|| format!("raft group {group} is not running on this broker"))?;
            if port.me() != to {
                return Err(not_me(group, port.me(), to));
            }
            self.end_stream(group, "the replica was replaced by another one");
            self.open_stream(group, &port);
        }
        self.groups.get_mut(&group).ok_or_else(|| "the append stream ended".to_owned())
    }

    fn open_stream(&mut self, group: u64, port: &RunningGroup) {
        self.opened += 1;
        let number = self.opened;
        let AppendSession { requests, answers } = port.append_session();
        let tagged = answers.map(move |answer| (group, number, Some(answer)));
        let end = futures::stream::once(async move { (group, number, None) });
        self.answers.push(tagged.chain(end).boxed());
        let (me, calls, used) = (port.me(), VecDeque::new(), Instant::now());
        self.groups.insert(group, GroupStream { number, me, requests, calls, used });
    }

    fn answered(&mut self, (group, number, answer): Answer) {
        let Some(stream) = self.groups.get_mut(&group).filter(|stream| stream.number == number) else {
            return;
        };
        match answer {
            Some(Ok(reply)) => {
                if let Some((call, _)) = stream.calls.pop_front() {
                    let body = encode_append_reply(&reply);
                    self.session.answer(Frame::reply(Kind::Append, group, call, vec![body]));
                }
            }
            Some(Err(why)) => self.end_stream(group, &why),
            None => self.end_stream(group, "the append stream ended"),
        }
    }

    fn end_stream(&mut self, group: u64, why: &str) {
        let Some(stream) = self.groups.remove(&group) else { return };
        for (call, _) in stream.calls {
            self.session.answer(refusal(Kind::Append, group, call, why));
        }
    }

    fn close_idle(&mut self) {
        let now = Instant::now();
        self.groups.retain(|_, stream| {
            !stream.calls.is_empty() || now.saturating_duration_since(stream.used) < IDLE_AFTER
        });
    }
}

/// Returns true if the candidate is the replica that this voter follows. A leader never starts an election,
/// so that replica has lost its leadership, for example after all brokers lost power. Without this check its
/// followers would wait for it forever, even if its log is too far behind to win.
fn leads_no_more(voter: &GroupSummary, candidate: &Vote) -> bool {
    let follows = voter.leader.is_some_and(|(leader, _)| leader.0 == candidate.leader_id.voted_for);
    !voter.leading && follows && candidate.leader_id.term > voter.term
}

/// Completes when the WAL has space again. The reservation is released immediately, because the append that
/// requested it was already rejected.
async fn has_turn(starved: &mut Option<BoxFuture<'static, Room>>) {
    if let Some(room) = starved {
        drop(room.await);
    }
}

/// Returns the total payload size of an append in bytes, which is the WAL space to reserve.
fn body_bytes(append: &Append) -> usize {
    let body = |payload: &message::Payload| match payload {
        EntryPayload::Normal(data) => data.body.len(),
        EntryPayload::Blank | EntryPayload::Membership(_) => 0,
    };
    append.entries.iter().map(|entry| body(&entry.payload)).sum()
}

#[cfg(test)]
mod tests {
    use raft_store::{CommittedLeaderId, Entry, EntryData, LeaderId, LogId};
    use tokio::sync::{oneshot, watch};
    use wire::ids::{BrokerId, ReplicaId};

    use super::*;
    use crate::raft::PeerConfig;
    use crate::raft::identity::tests::hello;
    use crate::raft::tests::harness::seams;
    use crate::runtime::{Clock, TcpNet};

    /// Builds an append for a group that is not running locally.
    fn asked(group: u64) -> QueuedAppend {
        let vote = Vote { leader_id: LeaderId { term: 1, voted_for: 2 }, committed: true };
        let log_id = LogId::new(CommittedLeaderId { term: 1 }, 0);
        let entry =
            Entry { log_id, payload: EntryPayload::Normal(EntryData::new(Bytes::from_static(b"record"))) };
        QueuedAppend {
            group,
            call: 1,
            to: 1,
            append: Append { vote, prev: None, commit: None, entries: vec![entry] },
        }
    }

    #[tokio::test]
    async fn one_append_waits_in_vain_for_room_and_not_each_of_them() {
        let (give, room) = oneshot::channel::<()>();
        let room = futures::FutureExt::shared(room);
        let budget = move |_| {
            let room = room.clone();
            async move {
                let _ = room.await;
                Box::new(()) as Room
            }
            .boxed()
        };
        let (_identity, known) = watch::channel(Arc::new(hello().identity));
        let seams = seams(Arc::new(TcpNet), Clock::system());
        let links = PeerLinks::new(seams, known, PeerConfig::default(), Arc::new(budget), mpsc::channel(1).0);
        let mut lane = AppendLane::new(Arc::new(Session {
            links,
            from: Arc::new(hello()),
            session: 0,
            answers: Arc::new(Channel::opened()),
            slots: Arc::new(Semaphore::new(1)),
            beats: AtomicU32::new(0),
            judged: AtomicU64::new(0),
        }));
        assert!(lane.admit(&asked(7)).await.is_err());
        for group in 8..20 {
            let next = lane.admit(&asked(group)).now_or_never();
            assert!(
                next.is_some_and(|admitted| admitted.is_err()),
                "the append for group {group} was not rejected immediately"
            );
        }
        give.send(()).unwrap();
        has_turn(&mut lane.starved).await;
        lane.starved = None;
        assert!(lane.admit(&asked(7)).await.is_ok());
    }

    #[test]
    fn a_leader_that_stands_for_election_leads_no_more() {
        let follower = |leader: Option<u64>| GroupSummary {
            me: ReplicaId(1),
            term: 7,
            leader: leader.map(|id| (ReplicaId(id), BrokerId(2))),
            leading: false,
            stuck: false,
            members: Vec::new(),
            fatal: None,
        };
        let asks =
            |id: u64, term: u64| Vote { leader_id: LeaderId { term, voted_for: id }, committed: false };
        assert!(leads_no_more(&follower(Some(2)), &asks(2, 8)));
        assert!(
            !leads_no_more(&follower(Some(2)), &asks(2, 7)),
            "this is the vote request that elected the leader"
        );
        assert!(
            !leads_no_more(&follower(Some(2)), &asks(3, 8)),
            "another candidate implies nothing about the leader"
        );
        assert!(!leads_no_more(&follower(None), &asks(2, 8)));
    }
}
