//! The sending side of a connection: priority queues of outgoing frames, and the calls that are waiting for
//! replies.
//!
//! Votes are sent first, then heartbeats and RPCs, then appends (round-robin between groups), so that data
//! never delays an election. This module does no I/O; the connection takes its bytes from
//! [`Channel::poll_next_chunk`].

use std::collections::{BTreeMap, VecDeque};
use std::sync::Mutex;
use std::task::{Context, Poll, Waker};

use bytes::{Buf, Bytes};
use disk::locked;
use tokio::sync::oneshot;

use super::super::error::PeerError;
use super::chunk::Chunk;
use super::frame::{Frame, Kind, REPLY};

/// Frames are batched up to this size for one system call. The size is small because higher-priority frames
/// cannot overtake frames that are already in a chunk.
const CHUNK_TARGET: usize = 256 << 10;
/// Maximum number of frames queued in one channel. A well-behaved broker has at most a full append window in
/// flight (32 MiB in units of at least 1 KiB), which leaves capacity for the votes of 10,000 groups.
const QUEUE_FRAMES_MAX: usize = 64 << 10;

/// Outcome of a call.
pub(crate) type Reply = Result<Bytes, PeerError>;

/// Outgoing frames, and calls that wait for replies.
#[derive(Default)]
pub(crate) struct Channel(Mutex<State>);

#[derive(Default)]
struct State {
    open: bool,
    /// The peer's handshake was accepted, so frames may be sent.
    greeted: bool,
    connections: u64,
    next_call: u64,
    waiting: BTreeMap<u64, oneshot::Sender<Reply>>,
    votes: VecDeque<Frame>,
    urgent: VecDeque<Frame>,
    appends: BTreeMap<u64, VecDeque<Frame>>,
    /// Per group, a deferred append that only carries the commit index. It is sent with the next heartbeat,
    /// or dropped if a later append of the group supersedes it.
    commits: BTreeMap<u64, Frame>,
    /// Groups with queued appends, in round-robin order.
    turns: VecDeque<u64>,
    frames: usize,
    connection: Option<Waker>,
}

impl Channel {
    /// Creates a channel that is already open, for the side of a connection that only replies.
    pub(crate) fn opened() -> Self {
        let channel = Self::default();
        channel.open();
        channel.greeted();
        channel
    }

    /// Starts accepting calls and returns the ID of the new connection. The connection passes this ID to
    /// [`Channel::poll_next_chunk`], so that an older connection that is still closing cannot take a newer
    /// one's frames.
    pub(crate) fn open(&self) -> u64 {
        let mut state = locked(&self.0);
        state.open = true;
        state.greeted = false;
        state.connections += 1;
        state.connections
    }

    /// Marks the handshake as complete, which allows the frames queued since [`Channel::open`] to be sent.
    pub(crate) fn greeted(&self) {
        let mut state = locked(&self.0);
        state.greeted = true;
        let connection = state.connection.take();
        drop(state);
        connection.inspect(Waker::wake_by_ref);
    }

    /// Returns the ID of the current connection.
    pub(crate) fn connection(&self) -> u64 {
        locked(&self.0).connections
    }

    /// Closes the channel after its connection has ended. Unsent calls fail with `Unreachable` (definitely
    /// not processed), and sent calls with `Timeout` (outcome unknown).
    pub(crate) fn close(&self) {
        let mut state = locked(&self.0);
        state.open = false;
        let unsent: Vec<Frame> = state.drain();
        let mut waiting = std::mem::take(&mut state.waiting);
        let connection = state.connection.take();
        drop(state);
        if let Some(connection) = connection {
            connection.wake();
        }
        for frame in unsent {
            if let Some(caller) = waiting.remove(&frame.call) {
                let _ = caller
                    .send(Err(PeerError::Unreachable("link closed before the request was sent".into())));
            }
        }
        for caller in waiting.into_values() {
            let _ = caller.send(Err(PeerError::Timeout("link closed before the response arrived".into())));
        }
    }

    /// Sends a request. The receiver yields its reply, or an error if the connection ends.
    pub(crate) fn call(&self, mut frame: Frame) -> Result<oneshot::Receiver<Reply>, PeerError> {
        let (caller, reply) = oneshot::channel();
        let mut state = locked(&self.0);
        state.admit()?;
        state.next_call += 1;
        frame.call = state.next_call;
        state.waiting.insert(frame.call, caller);
        let connection = state.push(frame);
        drop(state);
        connection.inspect(Waker::wake_by_ref);
        Ok(reply)
    }

    /// Sends a frame that expects no reply, such as a reply.
    pub(crate) fn send(&self, frame: Frame) -> Result<(), PeerError> {
        let mut state = locked(&self.0);
        state.admit()?;
        let connection = state.push(frame);
        drop(state);
        connection.inspect(Waker::wake_by_ref);
        Ok(())
    }

    /// Queues an append that only carries the commit index and needs no response. It is sent with the next
    /// heartbeat, unless a later append of the group supersedes it. On a low-traffic partition this halves
    /// the number of requests, at the cost of followers exposing a record up to one heartbeat interval later
    /// than the leader. If the link breaks first, followers get the commit index from the Raft heartbeat that
    /// is sent on reconnection.
    pub(crate) fn tell_later(&self, commit: Frame) -> Result<(), PeerError> {
        let mut state = locked(&self.0);
        state.admit()?;
        state.commits.insert(commit.group, commit);
        Ok(())
    }

    /// Delivers a reply to the waiting caller. Replies to abandoned calls are dropped.
    pub(crate) fn answer(&self, call: u64, reply: Reply) {
        let caller = locked(&self.0).waiting.remove(&call);
        if let Some(caller) = caller {
            let _ = caller.send(reply);
        }
    }

    /// Removes the pending calls for which `is_stale` returns true.
    pub(crate) fn forget(&self, is_stale: impl Fn(&oneshot::Sender<Reply>) -> bool) {
        locked(&self.0).waiting.retain(|_, caller| !is_stale(caller));
    }

    /// Returns `Ready` once [`Channel::poll_next_chunk`] would, without taking any frames.
    pub(crate) fn has_work(&self, connection: u64, cx: &mut Context<'_>) -> Poll<()> {
        let mut state = locked(&self.0);
        let ended = !state.open || state.connections != connection;
        if ended || (state.greeted && state.frames > 0) {
            return Poll::Ready(());
        }
        state.connection = Some(cx.waker().clone());
        Poll::Pending
    }

    /// Takes the next bytes to write, highest priority first. Yields `None` if the channel is closed or
    /// belongs to another connection.
    pub(crate) fn next_chunk(
        &self,
        connection: u64,
        cx: &mut Context<'_>,
    ) -> Poll<Option<impl Buf + Send + use<>>> {
        let mut state = locked(&self.0);
        if !state.open || state.connections != connection {
            return Poll::Ready(None);
        }
        let mut chunk = Chunk::default();
        while state.greeted
            && let Some(frame) = state.pop(CHUNK_TARGET.saturating_sub(chunk.len()), chunk.is_empty())
        {
            chunk.push(frame);
        }
        if chunk.is_empty() {
            state.connection = Some(cx.waker().clone());
            return Poll::Pending;
        }
        Poll::Ready(Some(chunk.finish()))
    }
}

impl State {
    fn admit(&self) -> Result<(), PeerError> {
        if !self.open {
            return Err(PeerError::Unreachable("not connected".into()));
        }
        if self.frames >= QUEUE_FRAMES_MAX {
            return Err(PeerError::Unreachable("send queue is full".into()));
        }
        Ok(())
    }

    fn push(&mut self, frame: Frame) -> Option<Waker> {
        self.frames += 1;
        match frame.kind {
            Kind::Vote | Kind::Transfer => self.votes.push_back(frame),
            Kind::Append if !frame.is(super::frame::HEARTBEAT) => {
                self.commits.remove(&frame.group);
                self.push_append(frame);
            }
            Kind::Beat => {
                self.urgent.push_back(frame);
                let commits = std::mem::take(&mut self.commits);
                self.frames += commits.len();
                commits.into_values().for_each(|commit| self.push_append(commit));
            }
            _ => self.urgent.push_back(frame),
        }
        self.connection.take()
    }

    fn push_append(&mut self, frame: Frame) {
        let lane = self.appends.entry(frame.group).or_default();
        if lane.is_empty() {
            self.turns.push_back(frame.group);
        }
        lane.push_back(frame);
    }

    /// Pops the next frame if it fits into `space` bytes. If `first` is set, the frame is returned regardless
    /// of its size.
    fn pop(&mut self, room: usize, first: bool) -> Option<Frame> {
        let fits = |frame: &Frame| first || frame.len() <= room;
        if let Some(next) = self.votes.front() {
            return if fits(next) { self.taken(|state| state.votes.pop_front()) } else { None };
        }
        if let Some(next) = self.urgent.front() {
            return if fits(next) { self.taken(|state| state.urgent.pop_front()) } else { None };
        }
        let group = *self.turns.front()?;
        let next = self.appends.get(&group).and_then(VecDeque::front)?;
        if fits(next) { self.taken(|state| state.pop_append(group)) } else { None }
    }

    fn taken(&mut self, take: impl FnOnce(&mut Self) -> Option<Frame>) -> Option<Frame> {
        let frame = take(self);
        self.frames -= usize::from(frame.is_some());
        frame
    }

    /// Pops one frame of the group at the front of the round-robin queue, and moves the group to the back if
    /// it has more.
    fn pop_append(&mut self, group: u64) -> Option<Frame> {
        self.turns.pop_front();
        let lane = self.appends.get_mut(&group)?;
        let frame = lane.pop_front();
        if lane.is_empty() {
            self.appends.remove(&group);
        } else {
            self.turns.push_back(group);
        }
        frame
    }

    fn drain(&mut self) -> Vec<Frame> {
        self.frames = 0;
        self.turns.clear();
        self.commits.clear();
        let appends = std::mem::take(&mut self.appends).into_values().flatten();
        let all: Vec<Frame> = self.votes.drain(..).chain(self.urgent.drain(..)).chain(appends).collect();
        all.into_iter().filter(|frame| !frame.is(REPLY)).collect()
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use futures::task::noop_waker;

    use super::*;

    fn frame(kind: Kind, group: u64) -> Frame {
        Frame::new(kind, group, vec![])
    }

    fn chunk(channel: &Channel) -> Vec<(Kind, u64)> {
        let Poll::Ready(Some(mut chunk)) = channel.next_chunk(1, &mut Context::from_waker(&noop_waker()))
        else {
            return Vec::new();
        };
        let mut bytes = chunk.copy_to_bytes(chunk.remaining());
        std::iter::from_fn(|| Frame::decode(&mut bytes).unwrap().map(|f| (f.kind, f.group))).collect()
    }

    #[test]
    fn votes_overtake_beats_and_beats_overtake_appends() {
        let channel = Channel::opened();
        for kind in [Kind::Append, Kind::Beat, Kind::Vote] {
            channel.send(frame(kind, 1)).unwrap();
        }
        assert_eq!(chunk(&channel), [(Kind::Vote, 1), (Kind::Beat, 1), (Kind::Append, 1)]);
        assert!(chunk(&channel).is_empty());
    }

    #[test]
    fn one_busy_group_does_not_starve_the_others() {
        let channel = Channel::opened();
        for group in [1, 1, 1, 2, 3] {
            channel.send(frame(Kind::Append, group)).unwrap();
        }
        let order: Vec<u64> = chunk(&channel).into_iter().map(|(_, group)| group).collect();
        assert_eq!(order, [1, 2, 3, 1, 1]);
    }

    #[test]
    fn a_large_frame_travels_alone_and_late_votes_overtake_the_rest() {
        let channel = Channel::opened();
        let large = Frame::new(Kind::Append, 1, vec![Bytes::from(vec![0; 400 << 10])]);
        channel.send(large.clone()).unwrap();
        channel.send(large).unwrap();
        assert_eq!(chunk(&channel).len(), 1);
        channel.send(frame(Kind::Vote, 9)).unwrap();
        assert_eq!(chunk(&channel), [(Kind::Vote, 9)]);
        assert_eq!(chunk(&channel).len(), 1);
    }

    #[test]
    fn a_commit_leaves_with_the_next_beat_or_not_at_all() {
        let channel = Channel::opened();
        channel.tell_later(frame(Kind::Append, 1)).unwrap();
        channel.tell_later(frame(Kind::Append, 2)).unwrap();
        assert!(chunk(&channel).is_empty());
        channel.send(frame(Kind::Append, 1)).unwrap();
        assert_eq!(chunk(&channel), [(Kind::Append, 1)]);
        channel.send(frame(Kind::Beat, 0)).unwrap();
        assert_eq!(chunk(&channel), [(Kind::Beat, 0), (Kind::Append, 2)]);
    }

    #[test]
    fn a_broken_link_tells_definite_from_unknown() {
        let channel = Channel::opened();
        let mut left = channel.call(frame(Kind::Call, 1)).unwrap();
        assert_eq!(chunk(&channel).len(), 1);
        let mut stayed = channel.call(frame(Kind::Call, 1)).unwrap();
        channel.close();
        assert!(matches!((&mut left).now_or_never(), Some(Ok(Err(PeerError::Timeout(_))))));
        assert!(matches!((&mut stayed).now_or_never(), Some(Ok(Err(PeerError::Unreachable(_))))));
        assert!(matches!(channel.call(frame(Kind::Call, 1)), Err(PeerError::Unreachable(_))));
        assert!(matches!(channel.next_chunk(1, &mut Context::from_waker(&noop_waker())), Poll::Ready(None)));
    }

    #[test]
    fn answers_find_their_calls_in_any_order() {
        let channel = Channel::opened();
        let mut first = channel.call(frame(Kind::Call, 1)).unwrap();
        let mut second = channel.call(frame(Kind::Call, 1)).unwrap();
        channel.answer(2, Ok(Bytes::from_static(b"two")));
        channel.answer(1, Ok(Bytes::from_static(b"one")));
        channel.answer(99, Ok(Bytes::new()));
        assert_eq!((&mut first).now_or_never().unwrap().unwrap().unwrap(), "one");
        assert_eq!((&mut second).now_or_never().unwrap().unwrap().unwrap(), "two");
    }

    #[test]
    fn nothing_leaves_before_the_greeting_nor_through_an_older_carrier() {
        let channel = Channel::default();
        let first = channel.open();
        channel.send(frame(Kind::Vote, 1)).unwrap();
        assert!(chunk(&channel).is_empty());
        channel.close();
        let second = channel.open();
        channel.send(frame(Kind::Vote, 2)).unwrap();
        channel.greeted();
        let waker = noop_waker();
        assert!(matches!(channel.next_chunk(first, &mut Context::from_waker(&waker)), Poll::Ready(None)));
        let taken = channel.next_chunk(second, &mut Context::from_waker(&waker));
        assert!(matches!(taken, Poll::Ready(Some(bytes)) if bytes.remaining() == 24));
    }

    #[test]
    fn a_full_queue_refuses_instead_of_growing() {
        let channel = Channel::opened();
        (0..QUEUE_FRAMES_MAX).for_each(|_| channel.send(frame(Kind::Beat, 0)).unwrap());
        assert!(matches!(channel.send(frame(Kind::Beat, 0)), Err(PeerError::Unreachable(_))));
    }
}
