//! Connection timeouts that depend on the phase that the connection is in.
//!
//! The header read timeout of hyper starts at the end of the previous response, so it cannot distinguish a
//! scraper that keeps an idle connection from a client that never finishes its request.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

/// Time for a client to send the complete request head before it is disconnected (slowloris protection).
const HEAD_DEADLINE: Duration = Duration::from_secs(10);
/// Maximum idle time between two requests. The Prometheus client keeps an idle connection for five minutes.
/// The client should close it first, because the server could close it just as a request is being sent.
const IDLE_MAX: Duration = Duration::from_secs(6 * 60);

/// A client that reads none of its pending output for this long is disconnected.
const TAKEN_WITHIN: Duration = Duration::from_secs(60);
/// The write timeout for streams. It is longer because the client may process some records before it reads
/// more.
const STREAM_TAKEN_WITHIN: Duration = Duration::from_secs(5 * 60);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// No bytes have been received yet.
    Opened,
    /// A request has started, but its head is incomplete.
    Head,
    /// The request with this sequence number is being served.
    Busy(u64),
    /// All requests have been served.
    Idle,
    /// The connection was upgraded to another protocol, which has its own timeouts.
    Upgraded,
}

#[derive(Debug, Clone, Copy)]
struct State {
    phase: Phase,
    since: Instant,
    /// Number of requests read so far.
    requests: u64,
    /// When writes to the client started to block; `None` if they are not blocked.
    blocked: Option<Instant>,
    /// Whether the current response is a stream.
    is_stream: bool,
}

/// The reason why a connection timed out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Overdue {
    /// The client sent no request. This does not count as an error.
    Silent,
    /// The client did not finish its request, or is not reading the response.
    Stalled,
}

/// Tracks the phase of one connection and when it started; cheap to clone.
#[derive(Debug, Clone)]
pub(super) struct Patience(Arc<watch::Sender<State>>);

/// Held while a request is being served. Dropping it marks the connection as idle.
#[derive(Debug)]
pub(super) struct Turn(Patience, u64);

impl Drop for Turn {
    fn drop(&mut self) {
        self.0.enter(Phase::Idle, |phase| phase == Phase::Busy(self.1));
    }
}

impl Patience {
    pub(super) fn new() -> Self {
        let (phase, since) = (Phase::Opened, Instant::now());
        let state = State { phase, since, requests: 0, blocked: None, is_stream: false };
        Self(Arc::new(watch::Sender::new(state)))
    }

    /// Records that a request was read. It counts as being served until the guard is dropped.
    pub(super) fn busy(&self) -> Turn {
        let mut number = 0;
        self.0.send_modify(|state| {
            state.requests += 1;
            number = state.requests;
            (state.phase, state.since) = (Phase::Busy(number), Instant::now());
            state.is_stream = false;
        });
        Turn(self.clone(), number)
    }

    /// Records that the current response is a stream.
    pub(super) fn streaming(&self) {
        self.0.send_modify(|state| state.is_stream = true);
    }

    /// Records that the connection was upgraded to another protocol.
    pub(super) fn upgraded(&self) {
        self.enter(Phase::Upgraded, |_| true);
    }

    /// Records that bytes arrived from the client.
    pub(super) fn heard(&self) {
        self.enter(Phase::Head, |phase| matches!(phase, Phase::Opened | Phase::Idle));
    }

    fn enter(&self, next: Phase, from: impl Fn(Phase) -> bool) {
        self.0.send_if_modified(|state| {
            let enters = from(state.phase);
            if enters {
                (state.phase, state.since) = (next, Instant::now());
            }
            enters
        });
    }

    /// Records whether a write to the client completed or blocked.
    pub(super) fn wrote(&self, taken: bool) {
        self.0.send_if_modified(|state| {
            let changes = taken == state.blocked.is_some();
            if changes {
                state.blocked = (!taken).then(Instant::now);
            }
            changes
        });
    }

    /// Waits until the timeout of the current phase or the write timeout expires.
    pub(super) async fn overdue(&self) -> Overdue {
        let mut state = self.0.subscribe();
        loop {
            let due = due(*state.borrow_and_update());
            match due {
                Some((at, why)) => {
                    if tokio::time::timeout_at(at, state.changed()).await.is_err() {
                        return why;
                    }
                }
                // Cannot fail, because the sender lives as long as `self`.
                None => drop(state.changed().await),
            }
        }
    }
}

/// Returns when and why the connection times out if its state does not change.
fn due(state: State) -> Option<(Instant, Overdue)> {
    let waits = match state.phase {
        Phase::Opened => Some((state.since + HEAD_DEADLINE, Overdue::Silent)),
        Phase::Head => Some((state.since + HEAD_DEADLINE, Overdue::Stalled)),
        Phase::Idle => Some((state.since + IDLE_MAX, Overdue::Silent)),
        // The route has its own timeout for the response.
        Phase::Busy(_) | Phase::Upgraded => None,
    };
    let is_stream = state.is_stream || state.phase == Phase::Upgraded;
    let taken_within = if is_stream { STREAM_TAKEN_WITHIN } else { TAKEN_WITHIN };
    let blocked = state.blocked.map(|since| (since + taken_within, Overdue::Stalled));
    waits.into_iter().chain(blocked).min_by_key(|(at, _)| *at)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the timeout that currently applies, in seconds, and its reason.
    fn left(patience: &Patience) -> Option<(u64, Overdue)> {
        let state = *patience.0.borrow();
        due(state).map(|(at, why)| ((at - state.blocked.unwrap_or(state.since)).as_secs(), why))
    }

    /// A scraper keeps its connection between two scrapes, but an unfinished request head times out quickly.
    #[test]
    fn an_idle_connection_outlives_a_scrape_interval_and_a_stalled_one_does_not() {
        let patience = Patience::new();
        assert_eq!(left(&patience), Some((10, Overdue::Silent)), "a new connection without a request");
        patience.heard();
        assert_eq!(left(&patience), Some((10, Overdue::Stalled)));
        let turn = patience.busy();
        patience.heard();
        assert_eq!(left(&patience), None, "pipelined bytes do not start a timeout during a response");
        let next = patience.busy();
        drop(turn);
        assert_eq!(left(&patience), None, "finishing one response does not affect the next request");
        drop(next);
        assert_eq!(left(&patience), Some((360, Overdue::Silent)));
        patience.heard();
        assert_eq!(left(&patience), Some((10, Overdue::Stalled)));
    }

    #[test]
    fn a_client_that_takes_nothing_is_cut_off_whatever_is_being_sent() {
        let patience = Patience::new();
        let stream = patience.busy();
        patience.streaming();
        patience.wrote(false);
        assert_eq!(
            left(&patience),
            Some((300, Overdue::Stalled)),
            "a streaming client gets time to process records"
        );
        drop(stream);
        let turn = patience.busy();
        assert_eq!(left(&patience), Some((60, Overdue::Stalled)));
        patience.wrote(true);
        assert_eq!(left(&patience), None);
        patience.upgraded();
        drop(turn);
        patience.heard();
        assert_eq!(left(&patience), None, "HTTP timeouts do not apply after an upgrade");
        patience.wrote(false);
        assert_eq!(left(&patience), Some((300, Overdue::Stalled)));
    }
}
