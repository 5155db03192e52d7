//! Connection timeouts that depend on the phase that the connection is in.
//!
//! The header read timeout of hyper starts at the end of the previous response, so it cannot distinguish a
//! scraper that keeps an idle connection from a client that never finishes its request.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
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
    since: Instant,
    /// Number of requests read so far.
    requests: u64,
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
pub(super) struct ConnectionTimeoutTracker(Arc<watch::Sender<ConnectionTimeoutState>>);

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
        let state =
            ConnectionTimeoutState { phase, since, requests: 0, blocked_since: None, is_stream: false };
        Self(Arc::new(watch::Sender::new(state)))
    }

    /// Records that a request was read. It counts as being served until the guard is dropped.
    pub(super) fn start_request(&self) -> ActiveRequestGuard {
        let mut number = 0;
        self.0.send_modify(|state| {
            state.requests += 1;
            number = state.requests;
            (state.phase, state.since) = (ConnectionPhase::Busy(number), Instant::now());
            state.is_stream = false;
        });
        ActiveRequestGuard(self.clone(), number)
    }

    /// Records that the current response is a stream.
    pub(super) fn mark_streaming(&self) {
        self.0.send_modify(|state| state.is_stream = true);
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
        self.0.send_if_modified(|state| {
            let is_allowed = allowed_from(state.phase);
            if is_allowed {
                (state.phase, state.since) = (next, Instant::now());
            }
            is_allowed
        });
    }

    /// Records whether a write to the client completed or blocked.
    pub(super) fn record_write(&self, completed: bool) {
        self.0.send_if_modified(|state| {
            let changed = completed == state.blocked_since.is_some();
            if changed {
                state.blocked_since = (!completed).then(Instant::now);
            }
            changed
        });
    }

    /// Waits until the timeout of the current phase or the write timeout expires.
    pub(super) async fn expired(&self) -> TimeoutReason {
        let mut state = self.0.subscribe();
        loop {
            let deadline = next_deadline(*state.borrow_and_update());
            match deadline {
                Some((expires_at, reason)) => {
                    if tokio::time::timeout_at(expires_at, state.changed()).await.is_err() {
                        return reason;
                    }
                }
                // Cannot fail, because the sender lives as long as `self`.
                None => drop(state.changed().await),
            }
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
        let state = *timeouts.0.borrow();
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
}
