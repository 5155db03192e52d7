//! How long a connection may keep the server waiting, by what it is in the middle of.
//!
//! hyper's own deadline for a request's head runs from the end of the answer before it, so that it cannot tell a scraper that
//! keeps its connection from a client that never finishes.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

/// A client that has not sent its whole request head by then is cut off (slow loris).
const HEAD_DEADLINE: Duration = Duration::from_secs(10);
/// Time between two requests. Prometheus' client keeps an idle connection for five minutes: whoever is the first to close it
/// should not be the server, which may be sent a request at that moment.
const IDLE_MAX: Duration = Duration::from_secs(6 * 60);

/// A client that takes nothing of what it is sent for this long is gone.
const TAKEN_WITHIN: Duration = Duration::from_secs(60);
/// The same where messages come for as long as the client wants: it may work on some before it takes more.
const STREAM_TAKEN_WITHIN: Duration = Duration::from_secs(5 * 60);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// Nothing was ever said on it.
    Opened,
    /// A request began and its head is not complete.
    Head,
    /// The request of this number is being answered.
    Busy(u64),
    /// All requests are answered.
    Idle,
    /// It speaks another protocol now, which has its own rules.
    Upgraded,
}

#[derive(Debug, Clone, Copy)]
struct State {
    phase: Phase,
    since: Instant,
    /// Requests that were read.
    requests: u64,
    /// Since when the client takes nothing; `None` while it does.
    blocked: Option<Instant>,
    /// The answer in progress is a stream.
    is_stream: bool,
}

/// Why a connection ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Overdue {
    /// Nobody wanted anything: no fault of anyone.
    Silent,
    /// A request has begun and does not go on, or its answer is not taken.
    Stalled,
}

/// What one connection is in the middle of, and since when; cheap to clone.
#[derive(Debug, Clone)]
pub(super) struct Patience(Arc<watch::Sender<State>>);

/// A request that is being answered; dropping it says that it is.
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

    /// A request was read, and is served until its turn is dropped.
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

    /// The request is answered with a stream.
    pub(super) fn streaming(&self) {
        self.0.send_modify(|state| state.is_stream = true);
    }

    /// The connection goes over to another protocol.
    pub(super) fn upgraded(&self) {
        self.enter(Phase::Upgraded, |_| true);
    }

    /// Something came from the client.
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

    /// Notes whether the client took something of what it was to be sent.
    pub(super) fn wrote(&self, taken: bool) {
        self.0.send_if_modified(|state| {
            let changes = taken == state.blocked.is_some();
            if changes {
                state.blocked = (!taken).then(Instant::now);
            }
            changes
        });
    }

    /// Waits until the client has kept the server waiting for too long.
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
                // The sender lives as long as `self`, so this cannot fail.
                None => drop(state.changed().await),
            }
        }
    }
}

/// When a connection is over that stays as it is, and why.
fn due(state: State) -> Option<(Instant, Overdue)> {
    let waits = match state.phase {
        Phase::Opened => Some((state.since + HEAD_DEADLINE, Overdue::Silent)),
        Phase::Head => Some((state.since + HEAD_DEADLINE, Overdue::Stalled)),
        Phase::Idle => Some((state.since + IDLE_MAX, Overdue::Silent)),
        // An answer has a deadline of its own.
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

    /// What is left to a connection that stays as it is now. Unit: s.
    fn left(patience: &Patience) -> Option<(u64, Overdue)> {
        let state = *patience.0.borrow();
        due(state).map(|(at, why)| ((at - state.blocked.unwrap_or(state.since)).as_secs(), why))
    }

    /// Goal: a scraper keeps its connection between two looks, and a head without an end is cut off soon.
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
