//! Requests on their way to the writer.
//!
//! The queue has no bound of its own, because everything is bounded before it gets here: bytes of producers
//! and peers by the [`ByteBudget`](super::ByteBudget), the rest by openraft, which waits for its votes and
//! has a bounded number of appends in flight per group.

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

/// One thing to write, or to do between writes.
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
        /// Proposed by this broker, whose consumers will read it.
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
    /// Completes when everything submitted before it is durable. Not written.
    Barrier,
    /// Requests the content of a checkpoint at the current LSN. Not written.
    Snapshot {
        id: u64,
        reply: oneshot::Sender<Checkpoint>,
    },
}

impl Op {
    /// The group that it is about.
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

    /// False for requests that only wait for earlier writes.
    pub(crate) fn is_written(&self) -> bool {
        !matches!(self, Self::Barrier | Self::Snapshot { .. })
    }

    /// Approximate bytes that the request takes in a write, with its header and a committed position before
    /// it.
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

/// Who is notified when the request is durable.
pub(crate) enum Done {
    Nobody,
    Append { group: u64, coalesce: bool, callback: Callback, tokens: Vec<(LogPosition, Arc<DurableToken>)> },
    Signal(oneshot::Sender<Result<(), WalError>>),
}

/// A request.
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
    /// A copy of the error, for another waiter.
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

/// The queue.
#[derive(Default)]
pub(crate) struct Queue {
    state: Mutex<State>,
    ready: Condvar,
    notify: Notify,
}

/// How a wait ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Waited {
    Work,
    Timeout,
    Closed,
}

/// A write with this many requests does not wait for more: they share its sync well enough.
const GATHERED: usize = 32;

/// How long to wait for more requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Gathering {
    /// Maximum number of checks of the queue.
    pub(crate) looks: u32,
    /// Time between two checks.
    pub(crate) every: Duration,
    /// True if more requests are certain to come, so that the wait continues even if none came between two
    /// checks.
    pub(crate) sure: bool,
}

impl Queue {
    fn lock(&self) -> MutexGuard<'_, State> {
        locked(&self.state)
    }

    /// Appends requests in order, all or none.
    ///
    /// # Errors
    /// [`WalError::Failed`] or [`WalError::Closed`]; the requests are then completed with it.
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

    /// Takes requests from the front as long as `take` accepts them.
    pub(crate) fn take_while(&self, mut take: impl FnMut(&Request) -> bool) -> Vec<Request> {
        let mut state = self.lock();
        let count = state.requests.iter().take_while(|request| take(request)).count();
        state.requests.drain(..count).collect()
    }

    /// Blocks the thread until there is work, for at most `timeout`.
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

    /// Blocks the thread to let more requests gather.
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

    /// Waits for work without blocking a thread, for at most `timeout`.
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

    /// Fails every waiting and every later request.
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
