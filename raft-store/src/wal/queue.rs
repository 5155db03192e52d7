//! The queue of requests that are waiting for the WAL writer.
//!
//! The queue is unbounded because its inputs are already limited. Data from producers and peers is limited by
//! the [`ByteBudget`](super::ByteBudget). Everything else is limited by openraft, which waits for each vote
//! and has a bounded number of appends in flight per group.

use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use disk::locked;
use tokio::sync::{Notify, oneshot};

use super::error::WalError;
use super::frame::{self, FRAME_HEADER};
use super::group::Group;
use crate::checkpoint::Checkpoint;
use crate::types::{DurableToken, LogPosition, Vote};

/// An operation for the WAL writer: either a frame to write or an action to perform between writes.
pub(crate) enum Op {
    Entry {
        group: Arc<Group>,
        index: u64,
        term: u64,
        kind: u8,
        ticket: u64,
        body: Bytes,
        crc: u32,
        relocated: bool,
        /// Whether this broker proposed the entry, in which case its consumers are likely to read it.
        is_own: bool,
    },
    Vote {
        group: Arc<Group>,
        vote: Vote,
    },
    Truncate {
        group: Arc<Group>,
        from: u64,
    },
    Purge {
        group: Arc<Group>,
        upto: LogPosition,
    },
    Create {
        group: Arc<Group>,
    },
    Delete {
        group: Arc<Group>,
    },
    /// Completes once all previously submitted requests are durable. Writes no frame.
    Barrier,
    /// Captures the state of all groups at the current LSN for a checkpoint. Writes no frame.
    Snapshot {
        id: u64,
        reply: oneshot::Sender<Checkpoint>,
    },
}

impl Op {
    /// Returns the ID of the group that the operation applies to, if any.
    pub(crate) fn group(&self) -> Option<u64> {
        match self {
            Self::Entry { group, .. }
            | Self::Vote { group, .. }
            | Self::Truncate { group, .. }
            | Self::Purge { group, .. }
            | Self::Create { group }
            | Self::Delete { group } => Some(group.group),
            Self::Barrier | Self::Snapshot { .. } => None,
        }
    }

    /// Returns `false` for operations that write no frame and only wait for earlier writes.
    pub(crate) fn is_written(&self) -> bool {
        !matches!(self, Self::Barrier | Self::Snapshot { .. })
    }

    /// Estimates how many bytes the operation adds to a write, including its frame header and a preceding
    /// commit hint.
    pub(crate) fn cost(&self) -> u64 {
        let body = match self {
            Self::Entry { body, .. } => frame::frame_len(body.len()) + FRAME_HEADER,
            Self::Barrier | Self::Snapshot { .. } => 0,
            _ => 2 * FRAME_HEADER,
        };
        body as u64
    }
}

/// Called with the result of an append.
pub(crate) type Callback = Box<dyn FnOnce(io::Result<()>) + Send>;

/// How the submitter is notified when a request is durable.
pub(crate) enum Done {
    Nobody,
    Append { group: u64, coalesce: bool, callback: Callback, tokens: Vec<(LogPosition, Arc<DurableToken>)> },
    Signal(oneshot::Sender<Result<(), WalError>>),
}

/// A queued WAL operation and its completion handler.
pub(crate) struct Request {
    pub(crate) op: Op,
    pub(crate) done: Done,
}

impl Done {
    pub(crate) fn complete(self, outcome: Result<(), &WalError>) {
        match self {
            Self::Nobody => {}
            Self::Append { callback, tokens, .. } => {
                if outcome.is_ok() {
                    for (position, token) in tokens {
                        token.fire(position);
                    }
                }
                callback(outcome.map_err(|error| io::Error::from(error.again())));
            }
            Self::Signal(sender) => {
                let _ = sender.send(outcome.map_err(WalError::again));
            }
        }
    }
}

impl WalError {
    /// Creates an equivalent error for another waiter. Variants other than `Closed` become `Failed`.
    pub(crate) fn again(&self) -> Self {
        match self {
            Self::Closed => Self::Closed,
            Self::Failed { reason } => Self::Failed { reason: reason.clone() },
            other => Self::Failed { reason: other.to_string() },
        }
    }
}

#[derive(Default)]
struct State {
    requests: VecDeque<Request>,
    closed: bool,
    failed: Option<String>,
}

/// The FIFO queue of requests for the WAL writer.
#[derive(Default)]
pub(crate) struct Queue {
    state: Mutex<State>,
    ready: Condvar,
    notify: Notify,
}

/// The outcome of waiting on the request queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Waited {
    Work,
    Timeout,
    Closed,
}

/// The group commit delay ends once this many requests are queued, because they amortize the fsync well
/// enough.
const GATHERED: usize = 32;

/// How long a write waits for more requests to arrive (group commit).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Gathering {
    /// Maximum number of times that the queue is polled.
    pub(crate) looks: u32,
    /// The interval between polls.
    pub(crate) every: Duration,
    /// Whether to keep waiting even if no request arrived since the previous poll, because more are expected.
    pub(crate) sure: bool,
}

impl Queue {
    fn lock(&self) -> MutexGuard<'_, State> {
        locked(&self.state)
    }

    /// Atomically appends requests in order.
    ///
    /// # Errors
    /// [`WalError::Failed`] or [`WalError::Closed`]. All of the requests are then completed with that error.
    pub(crate) fn push(&self, requests: impl IntoIterator<Item = Request>) -> Result<(), WalError> {
        let mut state = self.lock();
        let refused = match (&state.failed, state.closed) {
            (Some(reason), _) => Some(WalError::Failed { reason: reason.clone() }),
            (None, true) => Some(WalError::Closed),
            (None, false) => None,
        };
        if let Some(error) = refused {
            drop(state);
            for request in requests {
                request.done.complete(Err(&error));
            }
            return Err(error);
        }
        let was_empty = state.requests.is_empty();
        state.requests.extend(requests);
        drop(state);
        if was_empty {
            self.ready.notify_one();
            self.notify.notify_one();
        }
        Ok(())
    }

    /// Removes and returns requests from the front of the queue as long as `predicate` accepts them.
    pub(crate) fn take_while(&self, mut take: impl FnMut(&Request) -> bool) -> Vec<Request> {
        let mut state = self.lock();
        let count = state.requests.iter().take_while(|request| take(request)).count();
        state.requests.drain(..count).collect()
    }

    /// Blocks the thread until a request is queued, the queue is closed, or `timeout` elapses.
    pub(crate) fn wait(&self, timeout: Option<Duration>) -> Waited {
        let state = self.lock();
        let idle = |state: &mut State| state.requests.is_empty() && !state.closed;
        let state = match timeout {
            Some(timeout) => {
                let waited = self.ready.wait_timeout_while(state, timeout, idle);
                waited.unwrap_or_else(PoisonError::into_inner).0
            }
            None => self.ready.wait_while(state, idle).unwrap_or_else(PoisonError::into_inner),
        };
        Self::waited(&state)
    }

    /// Blocks the thread for the group commit delay, so that more requests can accumulate.
    pub(crate) fn let_gather(&self, gathering: Gathering) {
        let mut state = self.lock();
        for _ in 0..gathering.looks {
            let before = state.requests.len();
            let waited = self.ready.wait_timeout_while(state, gathering.every, |state| !state.closed);
            state = waited.unwrap_or_else(PoisonError::into_inner).0;
            let now = state.requests.len();
            if state.closed || now >= GATHERED || (now == before && !gathering.sure) {
                return;
            }
        }
    }

    /// Waits asynchronously until a request is queued, the queue is closed, or `timeout` elapses.
    pub(crate) async fn wait_async(&self, timeout: Option<Duration>) -> Waited {
        let work = async {
            loop {
                let waited = Self::waited(&self.lock());
                if waited != Waited::Timeout {
                    return waited;
                }
                self.notify.notified().await;
            }
        };
        match timeout {
            Some(timeout) => tokio::time::timeout(timeout, work).await.unwrap_or(Waited::Timeout),
            None => work.await,
        }
    }

    fn waited(state: &State) -> Waited {
        match (state.requests.is_empty(), state.closed) {
            (false, _) => Waited::Work,
            (true, true) => Waited::Closed,
            (true, false) => Waited::Timeout,
        }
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
            std::mem::take(&mut state.requests)
        };
        for request in requests {
            request.done.complete(Err(error));
        }
    }
}
