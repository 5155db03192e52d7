//! The queue of requests that are waiting for the WAL writer.
//!
//! The queue is unbounded because its inputs are already limited. Data from producers and peers is limited by
//! the [`WalSpaceBudget`](super::WalSpaceBudget). Everything else is limited by openraft, which waits for each vote
//! and has a bounded number of appends in flight per group.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use disk::locked;
use tokio::sync::{Notify, oneshot, watch};
use tokio::time::Instant;

use super::error::WalError;
use super::file_format::{self, FRAME_HEADER_LEN};
use super::group_state::WalGroup;
use crate::checkpoint_format::WalCheckpoint;
use crate::raft_type_codec::KIND_NORMAL;
use crate::types::{LocalDurabilityNotifier, LogPosition, Vote};

/// Producers and peers wait while more bytes than this are queued. A leader's entries commit without its own disk,
/// so nothing else would bound the queue of a slow or hung disk.
const MAX_QUEUED_BYTES: u64 = 64 << 20;
const METADATA_GROUP: u64 = 0;

/// An operation for the WAL writer: either a frame to write or an action to perform between writes.
pub(crate) enum WalOp {
    Entry {
        group: Arc<WalGroup>,
        index: u64,
        term: u64,
        kind: u8,
        append_id: u64,
        body: Bytes,
        crc: u32,
        relocated: bool,
        /// Whether this broker proposed the entry, in which case its consumers are likely to read it.
        proposed_locally: bool,
    },
    Vote {
        group: Arc<WalGroup>,
        vote: Vote,
    },
    Truncate {
        group: Arc<WalGroup>,
        from: u64,
    },
    Purge {
        group: Arc<WalGroup>,
        upto: LogPosition,
    },
    Create {
        group: Arc<WalGroup>,
    },
    Delete {
        group: Arc<WalGroup>,
    },
    /// Completes once all previously submitted requests are durable. Writes no frame.
    Barrier,
    /// Captures the state of all groups at the current LSN for a checkpoint. Writes no frame.
    CaptureCheckpoint {
        id: u64,
        reply: oneshot::Sender<WalCheckpoint>,
    },
}

impl WalOp {
    /// Returns the ID of the group that the operation applies to, if any.
    pub(crate) fn group(&self) -> Option<u64> {
        match self {
            Self::Entry { group, .. }
            | Self::Vote { group, .. }
            | Self::Truncate { group, .. }
            | Self::Purge { group, .. }
            | Self::Create { group }
            | Self::Delete { group } => Some(group.group),
            Self::Barrier | Self::CaptureCheckpoint { .. } => None,
        }
    }

    /// Returns `false` for the operations that a WAL without fsync may lose in a power failure: new data entries of
    /// partitions, and purges. Losing any other would let a replica vote twice, or roll back the metadata.
    pub(crate) fn must_be_durable(&self) -> bool {
        match self {
            Self::Entry { group, kind, .. } => group.group == METADATA_GROUP || *kind != KIND_NORMAL,
            Self::Purge { .. } => false,
            _ => true,
        }
    }

    /// Returns `false` for operations that write no frame and only wait for earlier writes.
    pub(crate) fn writes_frame(&self) -> bool {
        !matches!(self, Self::Barrier | Self::CaptureCheckpoint { .. })
    }

    /// Estimates how many bytes the operation adds to a write, including its frame header and a preceding
    /// commit hint.
    pub(crate) fn estimated_bytes(&self) -> u64 {
        let body = match self {
            Self::Entry { body, .. } => file_format::frame_len(body.len()) + FRAME_HEADER_LEN,
            Self::Barrier | Self::CaptureCheckpoint { .. } => 0,
            _ => 2 * FRAME_HEADER_LEN,
        };
        body as u64
    }
}

/// Called with the result of an append.
pub(crate) type AppendCallback = Box<dyn FnOnce(io::Result<()>) + Send>;

/// How the submitter is notified when a request is durable.
pub(crate) enum CompletionNotifier {
    Ignore,
    Append {
        group: u64,
        coalesce: bool,
        callback: AppendCallback,
        tokens: Vec<(LogPosition, Arc<LocalDurabilityNotifier>)>,
    },
    Signal(oneshot::Sender<Result<(), WalError>>),
}

/// A queued WAL operation and its completion handler.
pub(crate) struct WalRequest {
    pub(crate) op: WalOp,
    pub(crate) completion: CompletionNotifier,
}

impl CompletionNotifier {
    pub(crate) fn complete(self, outcome: Result<(), &WalError>) {
        match self {
            Self::Ignore => {}
            Self::Append { callback, tokens, .. } => {
                if outcome.is_ok() {
                    for (position, token) in tokens {
                        token.fire(position);
                    }
                }
                callback(outcome.map_err(|error| io::Error::from(error.duplicate())));
            }
            Self::Signal(sender) => {
                let _ = sender.send(outcome.map_err(WalError::duplicate));
            }
        }
    }
}

impl WalError {
    /// Creates an equivalent error for another waiter. Variants other than `Closed` become `Failed`.
    pub(crate) fn duplicate(&self) -> Self {
        match self {
            Self::Closed => Self::Closed,
            Self::Failed { reason } => Self::Failed { reason: reason.clone() },
            other => Self::Failed { reason: other.to_string() },
        }
    }
}

#[derive(Default)]
struct QueueState {
    requests: VecDeque<WalRequest>,
    queued_bytes: u64,
    /// Whether the writer has taken requests that it has not completed.
    is_writing: bool,
    /// Number of times that the writer has returned from the disk.
    finished_writes: u64,
    /// When the pending write began: at its first request, or at the end of the previous write.
    pending_since: Option<Instant>,
    /// The sums of the durations of the writes since the last sample, and of their squares, in seconds.
    latency_sums: (f64, f64),
    closed: bool,
    failed: Option<String>,
    /// Set while the writer's thread is blocked: the queue length at which to wake it. Notifying a condition
    /// variable is a system call even if no thread is waiting.
    wake_at_len: Option<usize>,
}

impl QueueState {
    fn add_pending_latency(&mut self) {
        let Some(since) = self.pending_since else { return };
        // A write that takes no simulated time still counts as a sample.
        let seconds = since.elapsed().max(Duration::from_micros(1)).as_secs_f64();
        self.latency_sums.0 += seconds;
        self.latency_sums.1 += seconds * seconds;
    }
}

/// The queue of requests for the WAL writer.
#[derive(Default)]
pub(crate) struct RequestQueue {
    state: Mutex<QueueState>,
    ready: Condvar,
    notify: Notify,
    /// True while more than `MAX_QUEUED_BYTES` are queued.
    pub(super) is_full: watch::Sender<bool>,
}

/// The outcome of waiting on the request queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RequestQueueWaitOutcome {
    Ready,
    Timeout,
    Closed,
}

/// The group commit delay ends once this many requests are queued, because they amortize the fsync well
/// enough.
const TARGET_BATCH_REQUESTS: usize = 32;

impl RequestQueue {
    fn lock(&self) -> MutexGuard<'_, QueueState> {
        locked(&self.state)
    }

    /// Atomically appends requests in order.
    ///
    /// # Errors
    /// [`WalError::Failed`] or [`WalError::Closed`]. All of the requests are then completed with that error.
    pub(crate) fn push(&self, requests: impl IntoIterator<Item = WalRequest>) -> Result<(), WalError> {
        let mut state = self.lock();
        let rejection = match (&state.failed, state.closed) {
            (Some(reason), _) => Some(WalError::Failed { reason: reason.clone() }),
            (None, true) => Some(WalError::Closed),
            (None, false) => None,
        };
        if let Some(error) = rejection {
            drop(state);
            for request in requests {
                request.completion.complete(Err(&error));
            }
            return Err(error);
        }
        let was_empty = state.requests.is_empty();
        let mut bytes = state.queued_bytes;
        state.requests.extend(requests.into_iter().inspect(|request| bytes += request.op.estimated_bytes()));
        self.set_queued_bytes(&mut state, bytes);
        let len = state.requests.len();
        if len > 0 {
            state.pending_since.get_or_insert_with(Instant::now);
        }
        let should_wake = state.wake_at_len.take_if(|target| len >= *target).is_some();
        drop(state);
        if should_wake {
            self.ready.notify_one();
        }
        if was_empty {
            self.notify.notify_one();
        }
        Ok(())
    }

    /// If the requests exceed one write, moves those of the metadata group to the front, followed by the groups that wait
    /// for a vote, smallest first. Behind a slow disk's backlog, they would keep the broker from learning of new leaders.
    /// The order within each group stays, and no barrier overtakes a request.
    pub(crate) fn prioritize(&self, max_write_bytes: u64) {
        let mut state = self.lock();
        if state.queued_bytes <= max_write_bytes {
            return;
        }
        let votes = state.requests.iter().filter(|request| matches!(request.op, WalOp::Vote { .. }));
        let mut ranks: BTreeMap<_, u64> = votes.map(|request| (request.op.group(), 0)).collect();
        for request in &state.requests {
            ranks.entry(request.op.group()).and_modify(|bytes| *bytes += request.op.estimated_bytes());
        }
        ranks.insert(Some(METADATA_GROUP), 0);
        state
            .requests
            .make_contiguous()
            .sort_by_key(|request| ranks.get(&request.op.group()).copied().unwrap_or(u64::MAX));
    }

    /// Removes and returns requests from the front of the queue as long as `predicate` accepts them.
    pub(crate) fn take_while(&self, mut predicate: impl FnMut(&WalRequest) -> bool) -> Vec<WalRequest> {
        let mut state = self.lock();
        let count = state.requests.iter().take_while(|request| predicate(request)).count();
        let taken: Vec<WalRequest> = state.requests.drain(..count).collect();
        let bytes =
            state.queued_bytes - taken.iter().map(|request| request.op.estimated_bytes()).sum::<u64>();
        self.set_queued_bytes(&mut state, bytes);
        state.is_writing = count > 0;
        taken
    }

    fn set_queued_bytes(&self, state: &mut QueueState, bytes: u64) {
        let was_full = std::mem::replace(&mut state.queued_bytes, bytes) > MAX_QUEUED_BYTES;
        if was_full != (bytes > MAX_QUEUED_BYTES) {
            self.is_full.send_replace(!was_full);
        }
    }

    /// Records that the disk has responded to the writer, even if only to report that it is full.
    pub(crate) fn finish_write(&self) {
        let mut state = self.lock();
        state.is_writing = false;
        state.finished_writes += 1;
        state.add_pending_latency();
        state.pending_since = (!state.requests.is_empty()).then(Instant::now);
    }

    /// See [`Wal::sample_write_latency`](super::Wal::sample_write_latency).
    pub(crate) fn sample_write_latency(&self) -> Option<Duration> {
        let mut state = self.lock();
        state.add_pending_latency();
        let (sum, squares) = std::mem::take(&mut state.latency_sums);
        Duration::try_from_secs_f64(squares / sum).ok()
    }

    /// See [`Wal::pending_write`](super::Wal::pending_write).
    pub(crate) fn pending_write(&self) -> Option<u64> {
        let state = self.lock();
        (state.is_writing || !state.requests.is_empty()).then_some(state.finished_writes)
    }

    /// Blocks the thread until a request is queued, the queue is closed, or `timeout` elapses.
    pub(crate) fn wait(&self, timeout: Option<Duration>) -> RequestQueueWaitOutcome {
        Self::wait_outcome(&self.wait_for_len(1, timeout))
    }

    /// Blocks the writer's thread until `len` requests are queued, the queue is closed, or `timeout` elapses.
    fn wait_for_len(&self, len: usize, timeout: Option<Duration>) -> MutexGuard<'_, QueueState> {
        let state = self.lock();
        let idle = |state: &mut QueueState| {
            state.wake_at_len = Some(len);
            state.requests.len() < len && !state.closed
        };
        let mut state = match timeout {
            Some(timeout) => {
                let result = self.ready.wait_timeout_while(state, timeout, idle);
                result.unwrap_or_else(PoisonError::into_inner).0
            }
            None => self.ready.wait_while(state, idle).unwrap_or_else(PoisonError::into_inner),
        };
        state.wake_at_len = None;
        state
    }

    /// Blocks the thread for the group commit delay, so that more requests can accumulate.
    pub(crate) fn wait_for_batch(&self, delay: Duration) {
        drop(self.wait_for_len(TARGET_BATCH_REQUESTS, Some(delay)));
    }

    /// Waits asynchronously until a request is queued, the queue is closed, or `timeout` elapses.
    pub(crate) async fn wait_async(&self, timeout: Option<Duration>) -> RequestQueueWaitOutcome {
        let work = async {
            loop {
                let outcome = Self::wait_outcome(&self.lock());
                if outcome != RequestQueueWaitOutcome::Timeout {
                    return outcome;
                }
                self.notify.notified().await;
            }
        };
        match timeout {
            Some(timeout) => {
                tokio::time::timeout(timeout, work).await.unwrap_or(RequestQueueWaitOutcome::Timeout)
            }
            None => work.await,
        }
    }

    fn wait_outcome(state: &QueueState) -> RequestQueueWaitOutcome {
        match (state.requests.is_empty(), state.closed) {
            (false, _) => RequestQueueWaitOutcome::Ready,
            (true, true) => RequestQueueWaitOutcome::Closed,
            (true, false) => RequestQueueWaitOutcome::Timeout,
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.lock().requests.is_empty()
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.lock().closed
    }

    /// Blocks the thread until the queue is closed, for at most `timeout`.
    pub(crate) fn wait_for_close(&self, timeout: Duration) {
        drop(self.ready.wait_timeout_while(self.lock(), timeout, |state| !state.closed));
    }

    pub(crate) fn close(&self) {
        self.lock().closed = true;
        self.ready.notify_all();
        self.notify.notify_one();
    }

    /// Fails all queued requests and all future requests with `error`.
    pub(crate) fn fail(&self, error: &WalError) {
        let requests = {
            let mut state = self.lock();
            state.failed = Some(match error {
                WalError::Failed { reason } => reason.clone(),
                other => other.to_string(),
            });
            self.set_queued_bytes(&mut state, 0);
            std::mem::take(&mut state.requests)
        };
        for request in requests {
            request.completion.complete(Err(error));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delayed_writer_is_woken_only_by_a_full_batch() {
        let queue = Arc::new(RequestQueue::default());
        let push = || queue.push([WalRequest { op: WalOp::Barrier, completion: CompletionNotifier::Ignore }]);
        let (waiting, (done, finished)) = (Arc::clone(&queue), std::sync::mpsc::channel());
        std::thread::spawn(move || {
            waiting.wait_for_batch(Duration::from_secs(3600));
            done.send(()).unwrap();
        });
        while queue.lock().wake_at_len.is_none() {
            std::thread::yield_now();
        }
        for _ in 0..TARGET_BATCH_REQUESTS {
            assert_eq!(queue.lock().wake_at_len, Some(TARGET_BATCH_REQUESTS));
            push().unwrap();
        }
        finished.recv_timeout(Duration::from_secs(60)).unwrap();
        assert_eq!(queue.lock().wake_at_len, None);
    }
}
