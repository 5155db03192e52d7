//! The queue of requests that are waiting for the WAL writer.
//!
//! The queue is unbounded because its inputs are already limited. Data from producers and peers is limited by
//! the [`WalSpaceBudget`](super::WalSpaceBudget). Everything else is limited by openraft, which waits for each vote
//! and has a bounded number of appends in flight per group.

use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use disk::locked;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use super::error::WalError;
use super::fair_queue::FairQueue;
use super::request::{WalOp, WalRequest};
use super::space_budget::QueueFillLevel;

/// Peers wait while more bytes than this are queued, and so do producers if the disk is slow or hangs. A leader's entries
/// then commit without its own disk, so nothing else would bound the queue.
const MAX_QUEUED_BYTES: u64 = 64 << 20;
/// Beyond that, small requests are still accepted until they add up to this much.
const LIGHT_RESERVE_BYTES: u64 = 8 << 20;
/// While more than this is queued, a heavy partition proposes its next entry only when the writer has taken the earlier ones.
const SHORT_QUEUE_BYTES: u64 = 4 << 20;
/// A disk that needs this long for one write is not saturated but faulty. The followers then commit without it.
/// On a small volume at its limit, a write that commits the file system's journal takes several hundred milliseconds.
const MAX_HEALTHY_WRITE_TIME: Duration = Duration::from_secs(1);

#[derive(Default)]
struct QueueState {
    requests: FairQueue,
    /// Whether the writer has taken requests that it has not completed.
    is_writing: bool,
    /// Number of times that the writer has returned from the disk.
    finished_writes: u64,
    /// When the pending write began: at its first request, or at the end of the previous write.
    pending_since: Option<Instant>,
    /// The sums of the durations of the writes since the last sample, and of their squares, in seconds.
    latency_sums: (f64, f64),
    /// Whether a write since the last sample has left requests that did not fit.
    had_backlog: bool,
    /// The duration of the fastest write since the last sample.
    fastest_write: Option<Duration>,
    /// The duration of the latest write, or of the latest attempt on a full disk.
    last_write: Duration,
    fill_level: QueueFillLevel,
    closed: bool,
    failed: Option<String>,
    /// Set while the writer's thread is blocked: the queue length at which to wake it. Notifying a condition
    /// variable is a system call even if no thread is waiting.
    wake_at_len: Option<usize>,
}

impl QueueState {
    fn is_saturated(&self) -> bool {
        self.requests.bytes() > SHORT_QUEUE_BYTES && !self.is_slow()
    }

    fn is_slow(&self) -> bool {
        self.pending_since.is_some_and(|since| since.elapsed().max(self.last_write) >= MAX_HEALTHY_WRITE_TIME)
    }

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
    pub(super) fill_level: watch::Sender<QueueFillLevel>,
}

/// How the writes since the previous sample went.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WriteLatencySample {
    /// The mean duration of the writes, weighted by their duration.
    pub latency: Duration,
    /// The duration of the fastest write, or of the pending one if none has finished. Set only if more was queued than
    /// fits into one write, or the WAL is saturated now.
    pub fastest_with_backlog: Option<Duration>,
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
        requests.into_iter().for_each(|request| state.requests.push(request));
        self.update_fill_level(&mut state);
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

    /// Removes and returns the requests of the next write: at least one, and otherwise at most `max_bytes`.
    pub(crate) fn take_batch(&self, max_bytes: u64) -> Vec<WalRequest> {
        let mut state = self.lock();
        if state.requests.bytes() > max_bytes {
            state.had_backlog = true;
            state.requests.sort();
        }
        let (mut bytes, mut after_capture) = (0, false);
        let taken = state.requests.take_while(|request| {
            let request_bytes = request.op.estimated_bytes();
            // A `CaptureCheckpoint` request ends the batch. It must see the locations of all earlier entries
            // and of no later ones.
            let include = !after_capture && (bytes == 0 || bytes + request_bytes <= max_bytes);
            bytes += request_bytes;
            after_capture = matches!(request.op, WalOp::CaptureCheckpoint { .. });
            include
        });
        self.update_fill_level(&mut state);
        state.is_writing = !taken.is_empty();
        taken
    }

    /// See [`Wal::poll_room_for_proposal`](super::Wal::poll_room_for_proposal).
    pub(crate) fn poll_room_for_proposal(&self, group: u64, context: &Context<'_>) -> Poll<()> {
        let mut state = self.lock();
        let must_wait = state.is_saturated() && state.requests.is_heavy(group, context.waker());
        if must_wait { Poll::Pending } else { Poll::Ready(()) }
    }

    fn update_fill_level(&self, state: &mut QueueState) {
        let level = match state.requests.bytes() {
            ..=MAX_QUEUED_BYTES => QueueFillLevel::Open,
            _ if state.requests.small_request_bytes() > LIGHT_RESERVE_BYTES => QueueFillLevel::Full,
            _ if state.is_slow() => QueueFillLevel::OpenForLightWriters,
            _ => QueueFillLevel::OpenForProducers,
        };
        if std::mem::replace(&mut state.fill_level, level) != level {
            self.fill_level.send_replace(level);
        }
    }

    /// Records that the disk has responded to the writer, even if only to report that it is full.
    pub(crate) fn finish_write(&self) {
        let mut state = self.lock();
        state.is_writing = false;
        state.finished_writes += 1;
        state.add_pending_latency();
        let duration = state.pending_since.map_or(Duration::ZERO, |since| since.elapsed());
        state.last_write = duration;
        state.fastest_write = Some(state.fastest_write.map_or(duration, |fastest| fastest.min(duration)));
        state.pending_since = (!state.requests.is_empty()).then(Instant::now);
    }

    /// See [`Wal::sample_write_latency`](super::Wal::sample_write_latency).
    pub(crate) fn sample_write_latency(&self) -> Option<WriteLatencySample> {
        let mut state = self.lock();
        state.add_pending_latency();
        let (sum, squares) = std::mem::take(&mut state.latency_sums);
        let had_backlog = std::mem::take(&mut state.had_backlog) || state.is_saturated();
        let pending_write = state.pending_since.map(|since| since.elapsed());
        let fastest_with_backlog = state.fastest_write.take().or(pending_write).filter(|_| had_backlog);
        Some(WriteLatencySample {
            latency: Duration::try_from_secs_f64(squares / sum).ok()?,
            fastest_with_backlog,
        })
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

    pub(crate) fn bytes(&self) -> u64 {
        self.lock().requests.bytes()
    }

    pub(crate) fn is_saturated(&self) -> bool {
        self.lock().is_saturated()
    }

    /// Returns true if a write is pending, and it or the previous one has taken longer than on any healthy disk.
    pub(crate) fn is_slow(&self) -> bool {
        self.lock().is_slow()
    }

    pub(crate) fn has_checkpoint_request(&self) -> bool {
        self.lock().requests.has_checkpoint_request()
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
            let requests = state.requests.take_while(|_| true);
            self.update_fill_level(&mut state);
            requests
        };
        for request in requests {
            request.completion.complete(Err(error));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::super::request::CompletionNotifier;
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
