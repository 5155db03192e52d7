//! Connection timeouts that depend on the phase that the connection is in.
//!
//! The header read timeout of hyper starts at the end of the previous response, so it cannot distinguish a
//! scraper that keeps an idle connection from a client that never finishes its request.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

/// Time for a client to send the complete request head before it is disconnected (slowloris protection).
const REQUEST_HEAD_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum idle time between two requests. The Prometheus client keeps an idle connection for five minutes.
/// The client should close it first, because the server could close it just as a request is being sent.
const IDLE_TIMEOUT: Duration = Duration::from_secs(6 * 60);

/// A client that reads none of its pending output for this long is disconnected.
const WRITE_TIMEOUT: Duration = Duration::from_secs(60);
/// The write timeout for streams. It is longer because the client may process some records before it reads
/// more.
const STREAM_WRITE_TIMEOUT: Duration = Duration::from_secs(5 * 60);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ConnectionPhase {
    /// No bytes have been received yet.
    Opened,
    /// A request has started, but its head is incomplete.
    ReadingHead,
    /// The request with this sequence number is being served.
    Busy(u64),
    /// All requests have been served.
    Idle,
    /// The connection was upgraded to another protocol, which has its own timeouts.
    Upgraded,
}

#[derive(Debug, Clone, Copy)]
struct ConnectionTimeoutState {
    phase: ConnectionPhase,
    /// When the phase started, if it has a timeout.
    since: Instant,
    /// Number of requests read so far.
    requests: u64,
    /// Number of requests whose responses have been written completely.
    responses: u64,
    /// When writes to the client started to block; `None` if they are not blocked.
    blocked_since: Option<Instant>,
    /// Whether the current response is a stream.
    is_stream: bool,
}

/// The reason why a connection timed out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TimeoutReason {
    /// The client sent no request. This does not count as an error.
    Inactive,
    /// The client did not finish its request, or is not reading the response.
    Stalled,
}

/// Tracks the phase of one connection and when it started; cheap to clone.
#[derive(Debug, Clone)]
pub(super) struct ConnectionTimeoutTracker(Arc<Mutex<ConnectionTimeoutState>>);

/// Held while a request is being served. Dropping it marks the connection as idle.
#[derive(Debug)]
pub(super) struct ActiveRequestGuard(ConnectionTimeoutTracker, u64);

impl Drop for ActiveRequestGuard {
    fn drop(&mut self) {
        self.0.transition(ConnectionPhase::Idle, |phase| phase == ConnectionPhase::Busy(self.1));
    }
}

impl ConnectionTimeoutTracker {
    pub(super) fn new() -> Self {
        let (phase, since) = (ConnectionPhase::Opened, Instant::now());
        let state = ConnectionTimeoutState {
            phase,
            since,
            requests: 0,
            responses: 0,
            blocked_since: None,
            is_stream: false,
        };
        Self(Arc::new(Mutex::new(state)))
    }

    /// Records that a request was read. It counts as being served until the guard is dropped.
    pub(super) fn start_request(&self) -> ActiveRequestGuard {
        let mut state = self.lock();
        state.requests += 1;
        state.phase = ConnectionPhase::Busy(state.requests);
        state.is_stream = false;
        ActiveRequestGuard(self.clone(), state.requests)
    }

    fn lock(&self) -> MutexGuard<'_, ConnectionTimeoutState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records that the current response is a stream.
    pub(super) fn mark_streaming(&self) {
        self.lock().is_stream = true;
    }

    /// Records that the connection was upgraded to another protocol.
    pub(super) fn mark_upgraded(&self) {
        self.transition(ConnectionPhase::Upgraded, |_| true);
    }

    /// Records that bytes arrived from the client.
    pub(super) fn record_read(&self) {
        self.transition(ConnectionPhase::ReadingHead, |phase| {
            matches!(phase, ConnectionPhase::Opened | ConnectionPhase::Idle)
        });
    }

    fn transition(&self, next: ConnectionPhase, allowed_from: impl Fn(ConnectionPhase) -> bool) {
        let mut state = self.lock();
        if allowed_from(state.phase) {
            (state.phase, state.since) = (next, Instant::now());
        }
    }

    /// Records that the server has written all of its buffered output.
    pub(super) fn record_flush(&self) {
        let mut state = self.lock();
        if matches!(state.phase, ConnectionPhase::Idle | ConnectionPhase::ReadingHead) {
            state.responses = state.requests;
        }
    }

    /// Returns true if the next output cannot be part of the response to an accepted request.
    pub(super) fn is_between_responses(&self) -> bool {
        let state = self.lock();
        state.responses == state.requests
    }

    /// Records whether a write to the client completed or blocked.
    pub(super) fn record_write(&self, completed: bool) {
        let mut state = self.lock();
        if completed == state.blocked_since.is_some() {
            state.blocked_since = (!completed).then(Instant::now);
        }
    }

    /// Waits until the timeout of the current phase or the write timeout expires.
    ///
    /// A phase change neither wakes the task nor resets the timer, because every request has three of them.
    /// Checking at intervals of the shortest timeout finds each new deadline before it passes.
    pub(super) async fn expired(&self) -> TimeoutReason {
        loop {
            let now = Instant::now();
            let (deadline, next_check) = (next_deadline(*self.lock()), now + REQUEST_HEAD_TIMEOUT);
            let wake_at = match deadline {
                Some((expires_at, reason)) if expires_at <= now => return reason,
                Some((expires_at, _)) => expires_at.min(next_check),
                None => next_check,
            };
            tokio::time::sleep_until(wake_at).await;
        }
    }
}

/// Returns when and why the connection times out if its state does not change.
fn next_deadline(state: ConnectionTimeoutState) -> Option<(Instant, TimeoutReason)> {
    let read_deadline = match state.phase {
        ConnectionPhase::Opened => Some((state.since + REQUEST_HEAD_TIMEOUT, TimeoutReason::Inactive)),
        ConnectionPhase::ReadingHead => Some((state.since + REQUEST_HEAD_TIMEOUT, TimeoutReason::Stalled)),
        ConnectionPhase::Idle => Some((state.since + IDLE_TIMEOUT, TimeoutReason::Inactive)),
        // The route has its own timeout for the response.
        ConnectionPhase::Busy(_) | ConnectionPhase::Upgraded => None,
    };
    let is_stream = state.is_stream || state.phase == ConnectionPhase::Upgraded;
    let write_timeout = if is_stream { STREAM_WRITE_TIMEOUT } else { WRITE_TIMEOUT };
    let write_deadline = state.blocked_since.map(|since| (since + write_timeout, TimeoutReason::Stalled));
    read_deadline.into_iter().chain(write_deadline).min_by_key(|(expires_at, _)| *expires_at)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the timeout that currently applies, in seconds, and its reason.
    fn current_timeout(timeouts: &ConnectionTimeoutTracker) -> Option<(u64, TimeoutReason)> {
        let state = *timeouts.lock();
        next_deadline(state).map(|(expires_at, reason)| {
            ((expires_at - state.blocked_since.unwrap_or(state.since)).as_secs(), reason)
        })
    }

    /// A scraper keeps its connection between two scrapes, but an unfinished request head times out quickly.
    #[test]
    fn idle_connection_outlives_scrape_interval_but_stalled_one_times_out() {
        let timeouts = ConnectionTimeoutTracker::new();
        assert_eq!(
            current_timeout(&timeouts),
            Some((10, TimeoutReason::Inactive)),
            "a new connection without a request"
        );
        timeouts.record_read();
        assert_eq!(current_timeout(&timeouts), Some((10, TimeoutReason::Stalled)));
        let guard = timeouts.start_request();
        timeouts.record_read();
        assert_eq!(
            current_timeout(&timeouts),
            None,
            "pipelined bytes do not start a timeout during a response"
        );
        let next = timeouts.start_request();
        drop(guard);
        assert_eq!(
            current_timeout(&timeouts),
            None,
            "finishing one response does not affect the next request"
        );
        drop(next);
        assert_eq!(current_timeout(&timeouts), Some((360, TimeoutReason::Inactive)));
        timeouts.record_read();
        assert_eq!(current_timeout(&timeouts), Some((10, TimeoutReason::Stalled)));
    }

    #[test]
    fn blocked_write_times_out_in_every_phase() {
        let timeouts = ConnectionTimeoutTracker::new();
        let stream = timeouts.start_request();
        timeouts.mark_streaming();
        timeouts.record_write(false);
        assert_eq!(
            current_timeout(&timeouts),
            Some((300, TimeoutReason::Stalled)),
            "a streaming client gets time to process records"
        );
        drop(stream);
        let guard = timeouts.start_request();
        assert_eq!(current_timeout(&timeouts), Some((60, TimeoutReason::Stalled)));
        timeouts.record_write(true);
        assert_eq!(current_timeout(&timeouts), None);
        timeouts.mark_upgraded();
        drop(guard);
        timeouts.record_read();
        assert_eq!(current_timeout(&timeouts), None, "HTTP timeouts do not apply after an upgrade");
        timeouts.record_write(false);
        assert_eq!(current_timeout(&timeouts), Some((300, TimeoutReason::Stalled)));
    }

    #[tokio::test(start_paused = true)]
    async fn requests_do_not_wake_the_timer_and_a_later_stall_expires_on_time() {
        let (timeouts, start, mut polls) = (ConnectionTimeoutTracker::new(), Instant::now(), 0);
        let mut expired = std::pin::pin!(timeouts.expired());
        let counted = std::future::poll_fn(|cx| {
            polls += 1;
            expired.as_mut().poll(cx)
        });
        // Unlike `join!`, this set polls its future only when that future was woken.
        let counted = futures::stream::FuturesUnordered::from_iter([counted]);
        let client = async {
            for _ in 0..25 {
                drop(timeouts.start_request());
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
            timeouts.record_read();
        };
        let (reasons, ()) = tokio::join!(futures::StreamExt::collect::<Vec<_>>(counted), client);
        assert_eq!(reasons, [TimeoutReason::Stalled]);
        assert_eq!((start.elapsed().as_secs(), polls), (35, 5));
    }
}
