//! The sending side of a connection: priority queues of outgoing frames, and the calls that are waiting for
//! replies.
//!
//! Votes are sent first, then heartbeats and RPCs, then appends (round-robin between groups), so that data
//! never delays an election. This module does no I/O; the connection takes its bytes from
//! [`OutboundFrameQueue::poll_next_chunk`].

use std::collections::{BTreeMap, VecDeque};
use std::sync::Mutex;
use std::task::{Context, Poll, Waker};

use bytes::{Buf, Bytes};
use disk::locked;
use tokio::sync::oneshot;

use super::super::error::PeerRpcError;
use super::frame::{Frame, FrameKind, REPLY};
use super::frame_batch::OutgoingFrameBatch;

/// Frames are batched up to this size for one system call. The size is small because higher-priority frames
/// cannot overtake frames that are already in a chunk.
const CHUNK_TARGET_BYTES: usize = 256 << 10;
/// Maximum number of frames queued in one channel. A well-behaved broker has at most a full append window in
/// flight (32 MiB in units of at least 1 KiB), which leaves capacity for the votes of 10,000 groups.
const MAX_QUEUED_FRAMES: usize = 64 << 10;

/// A reply with this ID says that a slow frame is still arriving. No call has it, so older releases only count it as contact.
pub(super) const PROGRESS_CALL_ID: u64 = 0;

/// Outcome of a call.
pub(crate) type PeerCallResult = Result<Bytes, PeerRpcError>;

/// Outgoing frames, and calls that wait for replies.
#[derive(Default)]
pub(crate) struct OutboundFrameQueue(Mutex<OutboundFrameQueueState>);

#[derive(Default)]
struct OutboundFrameQueueState {
    open: bool,
    /// The peer's handshake was accepted, so frames may be sent.
    handshake_done: bool,
    connection_id: u64,
    last_call_id: u64,
    /// Number of calls that have timed out since the abandoned ones were last removed.
    timeouts: usize,
    pending_calls: BTreeMap<u64, oneshot::Sender<PeerCallResult>>,
    votes: VecDeque<Frame>,
    urgent: VecDeque<Frame>,
    appends: BTreeMap<u64, VecDeque<Frame>>,
    /// Per group, a deferred append that only carries the commit index. It is sent with the next heartbeat,
    /// or dropped if a later append of the group supersedes it.
    deferred_commits: BTreeMap<u64, Frame>,
    /// Groups with queued appends, in round-robin order.
    round_robin: VecDeque<u64>,
    queued_frames: usize,
    waker: Option<Waker>,
}

impl OutboundFrameQueue {
    /// Creates a channel that is already open, for the side of a connection that only replies.
    pub(crate) fn new_open() -> Self {
        let channel = Self::default();
        channel.open();
        channel.complete_handshake();
        channel
    }

    /// Starts accepting calls and returns the ID of the new connection. The connection passes this ID to
    /// [`OutboundFrameQueue::poll_next_chunk`], so that an older connection that is still closing cannot take a newer
    /// one's frames.
    pub(crate) fn open(&self) -> u64 {
        let mut state = locked(&self.0);
        state.open = true;
        state.handshake_done = false;
        state.connection_id += 1;
        state.connection_id
    }

    /// Marks the handshake as complete, which allows the frames queued since [`OutboundFrameQueue::open`] to be sent.
    pub(crate) fn complete_handshake(&self) {
        let mut state = locked(&self.0);
        state.handshake_done = true;
        let waker = state.waker.take();
        drop(state);
        waker.inspect(Waker::wake_by_ref);
    }

    /// Returns the ID of the current connection.
    pub(crate) fn connection_id(&self) -> u64 {
        locked(&self.0).connection_id
    }

    /// Closes the channel after its connection has ended. Unsent calls fail with `Unreachable` (definitely
    /// not processed), and sent calls with `Timeout` (outcome unknown).
    pub(crate) fn close(&self) {
        let mut state = locked(&self.0);
        state.open = false;
        let unsent: Vec<Frame> = state.drain();
        let mut pending_calls = std::mem::take(&mut state.pending_calls);
        let waker = state.waker.take();
        drop(state);
        if let Some(waker) = waker {
            waker.wake();
        }
        for frame in unsent {
            if let Some(caller) = pending_calls.remove(&frame.call_id) {
                let _ = caller
                    .send(Err(PeerRpcError::Unreachable("link closed before the request was sent".into())));
            }
        }
        for caller in pending_calls.into_values() {
            let _ = caller.send(Err(PeerRpcError::Timeout("link closed before the response arrived".into())));
        }
    }

    /// Sends a request. The receiver yields its reply, or an error if the connection ends.
    pub(crate) fn call(&self, mut frame: Frame) -> Result<oneshot::Receiver<PeerCallResult>, PeerRpcError> {
        let (caller, reply) = oneshot::channel();
        let mut state = locked(&self.0);
        state.check_can_enqueue()?;
        state.last_call_id += 1;
        frame.call_id = state.last_call_id;
        state.pending_calls.insert(frame.call_id, caller);
        let waker = state.push(frame);
        drop(state);
        waker.inspect(Waker::wake_by_ref);
        Ok(reply)
    }

    /// Sends a frame that expects no reply, such as a reply.
    pub(crate) fn send(&self, frame: Frame) -> Result<(), PeerRpcError> {
        let mut state = locked(&self.0);
        state.check_can_enqueue()?;
        let waker = state.push(frame);
        drop(state);
        waker.inspect(Waker::wake_by_ref);
        Ok(())
    }

    /// Queues an append that only carries the commit index and needs no response. It is sent with the next
    /// heartbeat, unless a later append of the group supersedes it. On a low-traffic partition this halves
    /// the number of requests, at the cost of followers exposing a record up to one heartbeat interval later
    /// than the leader. If the link breaks first, followers get the commit index from the Raft heartbeat that
    /// is sent on reconnection.
    pub(crate) fn defer_commit(&self, commit: Frame) -> Result<(), PeerRpcError> {
        let mut state = locked(&self.0);
        state.check_can_enqueue()?;
        state.deferred_commits.insert(commit.group, commit);
        Ok(())
    }

    /// Returns true if an append of the group still waits for its turn.
    pub(crate) fn has_unsent_append(&self, group: u64) -> bool {
        locked(&self.0).appends.contains_key(&group)
    }

    /// Delivers a reply to the waiting caller. Replies to abandoned calls are dropped.
    pub(crate) fn complete_call(&self, call_id: u64, reply: PeerCallResult) {
        let caller = locked(&self.0).pending_calls.remove(&call_id);
        if let Some(caller) = caller {
            let _ = caller.send(reply);
        }
    }

    /// Records a timeout, and removes the abandoned calls once timeouts reach an eighth of the pending calls. A scan
    /// for each timeout would take quadratic time when the calls of thousands of groups time out together.
    pub(crate) fn on_call_timeout(&self) {
        let mut state = locked(&self.0);
        state.timeouts += 1;
        if state.timeouts >= state.pending_calls.len() / 8 {
            state.timeouts = 0;
            state.pending_calls.retain(|_, caller| !caller.is_closed());
        }
    }

    /// Returns `Ready` once [`OutboundFrameQueue::poll_next_chunk`] would, with the number of queued frames.
    pub(crate) fn poll_ready(&self, connection_id: u64, cx: &mut Context<'_>) -> Poll<usize> {
        let mut state = locked(&self.0);
        let ended = !state.open || state.connection_id != connection_id;
        if ended || (state.handshake_done && state.queued_frames > 0) {
            return Poll::Ready(state.queued_frames);
        }
        state.waker = Some(cx.waker().clone());
        Poll::Pending
    }

    pub(crate) fn queued_frames(&self) -> usize {
        locked(&self.0).queued_frames
    }

    /// Takes the next bytes to write, highest priority first. Yields `None` if the channel is closed or
    /// belongs to another connection.
    pub(crate) fn poll_next_chunk(
        &self,
        connection_id: u64,
        cx: &mut Context<'_>,
    ) -> Poll<Option<impl Buf + Send + use<>>> {
        let mut state = locked(&self.0);
        if !state.open || state.connection_id != connection_id {
            return Poll::Ready(None);
        }
        let mut chunk = OutgoingFrameBatch::default();
        while state.handshake_done
            && let Some(frame) = state.pop(CHUNK_TARGET_BYTES.saturating_sub(chunk.len()), chunk.is_empty())
        {
            if state.is_abandoned_rpc(&frame) {
                state.pending_calls.remove(&frame.call_id);
            } else {
                chunk.push(frame);
            }
        }
        if chunk.is_empty() {
            state.waker = Some(cx.waker().clone());
            return Poll::Pending;
        }
        Poll::Ready(Some(chunk.finish()))
    }
}

impl OutboundFrameQueueState {
    fn check_can_enqueue(&self) -> Result<(), PeerRpcError> {
        if !self.open {
            return Err(PeerRpcError::Unreachable("not connected".into()));
        }
        if self.queued_frames >= MAX_QUEUED_FRAMES {
            return Err(PeerRpcError::Unreachable("send queue is full".into()));
        }
        Ok(())
    }

    /// On a slow link, a request that has timed out in the queue would only delay its own retry.
    fn is_abandoned_rpc(&self, frame: &Frame) -> bool {
        frame.kind == FrameKind::Call
            && !frame.has_flag(REPLY)
            && self.pending_calls.get(&frame.call_id).is_none_or(oneshot::Sender::is_closed)
    }

    fn push(&mut self, frame: Frame) -> Option<Waker> {
        self.queued_frames += 1;
        match frame.kind {
            FrameKind::Vote | FrameKind::Transfer => self.votes.push_back(frame),
            FrameKind::Append if !frame.has_flag(super::frame::RAFT_HEARTBEAT) => {
                self.deferred_commits.remove(&frame.group);
                self.push_append(frame);
            }
            FrameKind::Heartbeat => {
                self.urgent.push_back(frame);
                let deferred_commits = std::mem::take(&mut self.deferred_commits);
                self.queued_frames += deferred_commits.len();
                deferred_commits.into_values().for_each(|commit| self.push_append(commit));
            }
            _ => self.urgent.push_back(frame),
        }
        self.waker.take()
    }

    fn push_append(&mut self, frame: Frame) {
        let queue = self.appends.entry(frame.group).or_default();
        if queue.is_empty() {
            self.round_robin.push_back(frame.group);
        }
        queue.push_back(frame);
    }

    /// Pops the next frame if it fits into `space` bytes. If `first` is set, the frame is returned regardless
    /// of its size.
    fn pop(&mut self, space: usize, first: bool) -> Option<Frame> {
        let fits = |frame: &Frame| first || frame.len() <= space;
        if let Some(next) = self.votes.front() {
            return if fits(next) { self.dequeue_with(|state| state.votes.pop_front()) } else { None };
        }
        if let Some(next) = self.urgent.front() {
            return if fits(next) { self.dequeue_with(|state| state.urgent.pop_front()) } else { None };
        }
        let group = *self.round_robin.front()?;
        let next = self.appends.get(&group).and_then(VecDeque::front)?;
        if fits(next) { self.dequeue_with(|state| state.pop_append(group)) } else { None }
    }

    fn dequeue_with(&mut self, take: impl FnOnce(&mut Self) -> Option<Frame>) -> Option<Frame> {
        let frame = take(self);
        self.queued_frames -= usize::from(frame.is_some());
        frame
    }

    /// Pops one frame of the group at the front of the round-robin queue, and moves the group to the back if
    /// it has more.
    fn pop_append(&mut self, group: u64) -> Option<Frame> {
        self.round_robin.pop_front();
        let queue = self.appends.get_mut(&group)?;
        let frame = queue.pop_front();
        if queue.is_empty() {
            self.appends.remove(&group);
        } else {
            self.round_robin.push_back(group);
        }
        frame
    }

    fn drain(&mut self) -> Vec<Frame> {
        self.queued_frames = 0;
        self.round_robin.clear();
        self.deferred_commits.clear();
        let appends = std::mem::take(&mut self.appends).into_values().flatten();
        let all: Vec<Frame> = self.votes.drain(..).chain(self.urgent.drain(..)).chain(appends).collect();
        all.into_iter().filter(|frame| !frame.has_flag(REPLY)).collect()
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use futures::task::noop_waker;

    use super::*;

    fn frame(kind: FrameKind, group: u64) -> Frame {
        Frame::new(kind, group, vec![])
    }

    fn take_chunk(channel: &OutboundFrameQueue) -> Vec<(FrameKind, u64)> {
        let Poll::Ready(Some(mut chunk)) =
            channel.poll_next_chunk(1, &mut Context::from_waker(&noop_waker()))
        else {
            return Vec::new();
        };
        let mut bytes = chunk.copy_to_bytes(chunk.remaining());
        std::iter::from_fn(|| Frame::decode(&mut bytes).unwrap().map(|f| (f.kind, f.group))).collect()
    }

    #[test]
    fn votes_precede_heartbeats_and_heartbeats_precede_appends() {
        let channel = OutboundFrameQueue::new_open();
        for kind in [FrameKind::Append, FrameKind::Heartbeat, FrameKind::Vote] {
            channel.send(frame(kind, 1)).unwrap();
        }
        assert_eq!(
            take_chunk(&channel),
            [(FrameKind::Vote, 1), (FrameKind::Heartbeat, 1), (FrameKind::Append, 1)]
        );
        assert!(take_chunk(&channel).is_empty());
    }

    #[test]
    fn rpc_is_not_sent_once_its_caller_has_given_up() {
        let channel = OutboundFrameQueue::new_open();
        let [abandoned, _waiting] =
            [1, 2].map(|service| channel.call(frame(FrameKind::Call, service)).unwrap());
        drop(abandoned);
        assert_eq!(take_chunk(&channel), [(FrameKind::Call, 2)]);
        assert_eq!(locked(&channel.0).pending_calls.len(), 1);
    }

    #[test]
    fn one_busy_group_does_not_starve_the_others() {
        let channel = OutboundFrameQueue::new_open();
        for group in [1, 1, 1, 2, 3] {
            channel.send(frame(FrameKind::Append, group)).unwrap();
        }
        let order: Vec<u64> = take_chunk(&channel).into_iter().map(|(_, group)| group).collect();
        assert_eq!(order, [1, 2, 3, 1, 1]);
    }

    #[test]
    fn large_frame_is_sent_alone_and_later_votes_overtake_queued_frames() {
        let channel = OutboundFrameQueue::new_open();
        let large = Frame::new(FrameKind::Append, 1, vec![Bytes::from(vec![0; 400 << 10])]);
        channel.send(large.clone()).unwrap();
        channel.send(large).unwrap();
        assert_eq!(take_chunk(&channel).len(), 1);
        channel.send(frame(FrameKind::Vote, 9)).unwrap();
        assert_eq!(take_chunk(&channel), [(FrameKind::Vote, 9)]);
        assert_eq!(take_chunk(&channel).len(), 1);
    }

    #[test]
    fn deferred_commit_is_sent_with_the_next_heartbeat_unless_superseded() {
        let channel = OutboundFrameQueue::new_open();
        channel.defer_commit(frame(FrameKind::Append, 1)).unwrap();
        channel.defer_commit(frame(FrameKind::Append, 2)).unwrap();
        assert!(take_chunk(&channel).is_empty());
        channel.send(frame(FrameKind::Append, 1)).unwrap();
        assert_eq!(take_chunk(&channel), [(FrameKind::Append, 1)]);
        channel.send(frame(FrameKind::Heartbeat, 0)).unwrap();
        assert_eq!(take_chunk(&channel), [(FrameKind::Heartbeat, 0), (FrameKind::Append, 2)]);
    }

    #[test]
    fn close_fails_unsent_calls_as_unreachable_and_sent_calls_as_timeout() {
        let channel = OutboundFrameQueue::new_open();
        let mut sent = channel.call(frame(FrameKind::Call, 1)).unwrap();
        assert_eq!(take_chunk(&channel).len(), 1);
        let mut unsent = channel.call(frame(FrameKind::Call, 1)).unwrap();
        channel.close();
        assert!(matches!((&mut sent).now_or_never(), Some(Ok(Err(PeerRpcError::Timeout(_))))));
        assert!(matches!((&mut unsent).now_or_never(), Some(Ok(Err(PeerRpcError::Unreachable(_))))));
        assert!(matches!(channel.call(frame(FrameKind::Call, 1)), Err(PeerRpcError::Unreachable(_))));
        assert!(matches!(
            channel.poll_next_chunk(1, &mut Context::from_waker(&noop_waker())),
            Poll::Ready(None)
        ));
    }

    #[test]
    fn out_of_order_replies_reach_their_callers() {
        let channel = OutboundFrameQueue::new_open();
        let mut first = channel.call(frame(FrameKind::Call, 1)).unwrap();
        let mut second = channel.call(frame(FrameKind::Call, 1)).unwrap();
        channel.complete_call(2, Ok(Bytes::from_static(b"two")));
        channel.complete_call(1, Ok(Bytes::from_static(b"one")));
        channel.complete_call(99, Ok(Bytes::new()));
        assert_eq!((&mut first).now_or_never().unwrap().unwrap().unwrap(), "one");
        assert_eq!((&mut second).now_or_never().unwrap().unwrap().unwrap(), "two");
    }

    #[test]
    fn frames_are_not_sent_before_the_handshake_or_on_an_old_connection() {
        let channel = OutboundFrameQueue::default();
        let first = channel.open();
        channel.send(frame(FrameKind::Vote, 1)).unwrap();
        assert!(take_chunk(&channel).is_empty());
        channel.close();
        let second = channel.open();
        channel.send(frame(FrameKind::Vote, 2)).unwrap();
        channel.complete_handshake();
        let waker = noop_waker();
        assert!(matches!(
            channel.poll_next_chunk(first, &mut Context::from_waker(&waker)),
            Poll::Ready(None)
        ));
        let polled = channel.poll_next_chunk(second, &mut Context::from_waker(&waker));
        assert!(matches!(polled, Poll::Ready(Some(bytes)) if bytes.remaining() == 24));
    }

    #[test]
    fn full_queue_rejects_new_frames() {
        let channel = OutboundFrameQueue::new_open();
        (0..MAX_QUEUED_FRAMES).for_each(|_| channel.send(frame(FrameKind::Heartbeat, 0)).unwrap());
        assert!(matches!(channel.send(frame(FrameKind::Heartbeat, 0)), Err(PeerRpcError::Unreachable(_))));
    }
}
