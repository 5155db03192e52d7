//! Tracks the health of one endpoint: the status reported to users, and how many requests may be sent to it
//! now.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use api::{Attempt, EndpointReport};
use tokio::time::Instant;

use super::circuit::{Circuit, PAUSE};
use super::fault_code::STATUS;
use super::rate::Rate;
use super::share::Share;
use super::verdict::Verdict;
use super::window::Window;

/// Number of recent attempts kept for status reports. Each uses up to about 2 KiB.
const ATTEMPTS_KEPT: usize = 10;
/// After a 410 Gone response, the endpoint gets no requests for this long. By then its queue is paused on all
/// brokers.
pub(crate) const GONE_FOR: Duration = Duration::from_secs(10);
/// Number of consecutive failed probes after which an endpoint is considered unreachable.
const SILENT_PROBES: u32 = 2;

/// This broker's view of one endpoint: congestion window, circuit breaker, rate limit and recent attempts.
#[derive(Debug, Default)]
pub(crate) struct Endpoint(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    window: Window,
    circuit: Circuit,
    rate: Rate,
    /// This broker's share of the queue's limit on concurrent requests.
    most: Option<usize>,
    silence: Silence,
    /// No request may be sent before this time.
    not_before: Option<Instant>,
    /// Number of backoffs since the last successful request.
    pauses: u32,
    in_flight: usize,
    /// When the circuit opened, in Unix milliseconds. `None` while it is closed.
    open_since_ms: Option<i64>,
    /// Error code of the most recent failure since the last successful request.
    last_fault: String,
    attempts: VecDeque<Attempt>,
    delivered: u64,
    failed: u64,
}

/// The consecutive failures of connection probes.
#[derive(Debug, Default)]
struct Silence {
    /// Number of failed probes since the endpoint was last reachable.
    probes: u32,
    /// Time of the first failed probe, in Unix milliseconds.
    since_ms: i64,
    /// Error code of the last failed probe.
    fault: String,
}

/// Whether requests may be sent to an endpoint now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Turn {
    /// This many requests may be sent now (at least one).
    Now(usize),
    /// Nothing may be sent before this time.
    At(Instant),
    /// Nothing may be sent until an in-flight request completes.
    Answered,
}

/// A request that has completed, with or without a response.
#[derive(Debug)]
pub(crate) struct Sent {
    /// The attempt as shown in status reports.
    pub(crate) attempt: Attempt,
    pub(crate) verdict: Verdict,
    pub(crate) at: Instant,
    /// A random value that spreads out the backoffs of many endpoints.
    pub(crate) chance: u64,
}

impl Endpoint {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Decides whether, and how many, requests may be sent now.
    pub(crate) fn turn(&self, now: Instant) -> Turn {
        let state = self.state();
        if let Some(at) = state.not_before.filter(|at| *at > now) {
            return Turn::At(at);
        }
        let window = match state.circuit.probe_at() {
            Some(at) if state.in_flight == 0 && at > now => return Turn::At(at),
            _ => state.window(),
        };
        match (window.saturating_sub(state.in_flight), state.rate.ready(now)) {
            (0, _) => Turn::Answered,
            (_, Err(at)) => Turn::At(at),
            (free, Ok(ready)) => Turn::Now(free.min(ready)),
        }
    }

    /// Returns until when sending is blocked by a backoff or an open circuit.
    pub(crate) fn closed_until(&self, now: Instant) -> Option<Instant> {
        let state = self.state();
        state.not_before.max(state.circuit.probe_at()).filter(|at| *at > now)
    }

    /// Applies this broker's share of the queue's rate and concurrency limits.
    pub(crate) fn set_share(&self, share: Share) {
        let mut state = self.state();
        state.rate.set(share.interval);
        state.most = share.in_flight;
    }

    /// Records the result of a connection probe. `fault` is its error code, or empty on success. `now_ms` is
    /// in Unix milliseconds.
    pub(crate) fn probed(&self, fault: &str, now: Instant, now_ms: i64) {
        let mut state = self.state();
        if fault.is_empty() {
            state.silence = Silence::default();
            // A successful probe suggests that connection errors are over, but says nothing about HTTP error
            // responses.
            if !state.last_fault.starts_with(STATUS) {
                state.circuit.probe_now(now);
            }
            return;
        }
        let silence = &mut state.silence;
        if silence.probes == 0 {
            silence.since_ms = now_ms;
        }
        silence.probes += 1;
        fault.clone_into(&mut silence.fault);
    }

    /// Records the start of a request.
    pub(crate) fn begin(&self, now: Instant) {
        let mut state = self.state();
        state.in_flight += 1;
        state.rate.take(1, now);
    }

    /// Records the completion of a request. Returns whether the circuit was open before and after it.
    pub(crate) fn end(&self, sent: Sent, now: Instant) -> (bool, bool) {
        let Sent { attempt, verdict, at, chance } = sent;
        let mut state = self.state();
        let was_open = state.circuit.probe_at().is_some();
        match &verdict {
            Verdict::Done => {
                let in_flight = state.in_flight;
                state.window.answered(at, now, in_flight);
                state.circuit.close();
                state.pauses = 0;
                state.last_fault.clear();
            }
            Verdict::Later(wait) => {
                state.window.failed(at, now);
                // A request that was already in flight when the backoff began does not increase it.
                if state.not_before.is_none_or(|until| until <= at) {
                    state.pauses = state.pauses.saturating_add(1);
                }
                let grown = Duration::from_millis(PAUSE.pause_ms(state.pauses, chance));
                state.not_before = state.not_before.max(Some(now + wait.unwrap_or(grown)));
            }
            Verdict::Gone => state.not_before = state.not_before.max(Some(now + GONE_FOR)),
            Verdict::Down(_) => {
                state.window.failed(at, now);
                state.circuit.failed(&attempt.id, at, now, chance);
            }
            // The endpoint rejected these records but is not overloaded, so the window stays the same.
            Verdict::Refused(_) => state.circuit.refused(&attempt.id, at, now, chance),
            Verdict::Invalid(_) => {}
        }
        match verdict {
            Verdict::Done => state.delivered += 1,
            _ => {
                state.failed += 1;
                state.last_fault.clone_from(&attempt.fault);
            }
        }
        let is_open = state.circuit.probe_at().is_some();
        if attempt.status != 0 {
            state.silence = Silence::default();
        }
        let answered_ms = attempt.time_ms.saturating_add(i64::from(attempt.took_ms));
        state.open_since_ms = is_open.then(|| state.open_since_ms.unwrap_or(answered_ms));
        state.in_flight = state.in_flight.saturating_sub(1);
        state.note(attempt);
        (was_open, is_open)
    }

    /// Adds an attempt that did not carry the queue's records, such as a test request, to the recent
    /// attempts.
    pub(crate) fn note(&self, attempt: Attempt) {
        self.state().note(attempt);
    }

    /// Resets the health state, which may no longer apply after the queue's settings have changed. Returns
    /// whether the circuit was open.
    pub(crate) fn begin_anew(&self) -> bool {
        let mut state = self.state();
        state.window = Window::default();
        state.not_before = None;
        state.open_since_ms = None;
        state.silence = Silence::default();
        state.last_fault.clear();
        std::mem::take(&mut state.circuit).probe_at().is_some()
    }

    /// Returns `true` while the circuit is open or the endpoint is unreachable.
    pub(crate) fn is_failing(&self) -> bool {
        let state = self.state();
        state.circuit.probe_at().is_some() || state.silence.is_long()
    }

    /// Returns the endpoint's status as reported to users.
    pub(crate) fn report(&self, now: Instant) -> EndpointReport {
        let state = self.state();
        let pause = state.not_before.map(|at| at.saturating_duration_since(now)).unwrap_or_default();
        let count = |number| u32::try_from(number).unwrap_or(u32::MAX);
        let silence = state.silence.is_long().then_some(&state.silence);
        EndpointReport {
            is_open: state.circuit.probe_at().is_some(),
            in_flight: count(state.in_flight),
            window: count(state.window()),
            attempts: state.attempts.iter().cloned().collect(),
            delivered: state.delivered,
            failed: state.failed,
            open_since_ms: state.open_since_ms,
            silent_since_ms: silence.map(|silence| silence.since_ms),
            last_fault: silence.map_or(&state.last_fault, |silence| &silence.fault).clone(),
            pause_ms: u64::try_from(pause.as_millis()).unwrap_or(u64::MAX),
        }
    }
}

impl Silence {
    fn is_long(&self) -> bool {
        self.probes >= SILENT_PROBES
    }
}

impl State {
    /// Returns the maximum number of concurrent requests. It is 1 while the circuit is open or the endpoint
    /// is unreachable.
    fn window(&self) -> usize {
        if self.circuit.probe_at().is_some() || self.silence.is_long() {
            return 1;
        }
        self.window.size().min(self.most.unwrap_or(usize::MAX))
    }

    fn note(&mut self, attempt: Attempt) {
        self.attempts.truncate(ATTEMPTS_KEPT - 1);
        self.attempts.push_front(attempt);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn end(endpoint: &Endpoint, id: u32, verdict: Verdict, at: Instant) -> (bool, bool) {
        let fault = verdict.error();
        let attempt = Attempt { id: id.to_string(), time_ms: i64::from(id), fault, ..Attempt::default() };
        endpoint.end(Sent { attempt, verdict, at, chance: 0 }, at)
    }

    #[test]
    fn a_dead_endpoint_gets_one_request_now_and_then() {
        let (endpoint, mut now) = (Endpoint::default(), Instant::now());
        assert_eq!(endpoint.turn(now), Turn::Now(4));
        for id in 0..5 {
            endpoint.begin(now);
            let (_, is_open) = end(&endpoint, id, Verdict::Down("refused".into()), now);
            assert_eq!(is_open, id == 4);
        }
        let Turn::At(probe_at) = endpoint.turn(now) else { panic!("{:?}", endpoint.turn(now)) };
        assert_eq!(endpoint.closed_until(now), Some(probe_at));
        let report = endpoint.report(now);
        assert_eq!((report.open_since_ms, report.last_fault.as_str()), (Some(4), "refused"));
        now = probe_at;
        assert_eq!((endpoint.turn(now), endpoint.closed_until(now)), (Turn::Now(1), None));
        endpoint.begin(now);
        assert_eq!(endpoint.turn(now), Turn::Answered, "one probe at a time");
        assert_eq!(end(&endpoint, 9, Verdict::Done, now), (true, false));
        assert!(matches!(endpoint.turn(now), Turn::Now(_)));
        let report = endpoint.report(now);
        assert_eq!((report.delivered, report.failed, report.attempts.len()), (1, 5, 6));
        assert_eq!(
            (report.open_since_ms, report.last_fault.as_str()),
            (None, ""),
            "a success clears the failure state"
        );
        assert_eq!(report.attempts[0].id, "9", "attempts are listed newest first");
    }

    #[test]
    fn an_endpoint_that_two_probes_do_not_reach_gets_the_next_record_alone() {
        let (endpoint, now) = (Endpoint::default(), Instant::now());
        endpoint.probed("refused", now, 7);
        assert_eq!((endpoint.report(now).silent_since_ms, endpoint.turn(now)), (None, Turn::Now(4)));
        endpoint.probed("timeout", now, 8);
        let report = endpoint.report(now);
        assert_eq!((report.silent_since_ms, report.last_fault.as_str()), (Some(7), "timeout"));
        assert_eq!((report.failed, report.attempts.len()), (0, 0), "probes do not count as attempts");
        assert_eq!(endpoint.turn(now), Turn::Now(1));
        endpoint.begin(now);
        assert_eq!(endpoint.turn(now), Turn::Answered);
        let answered = Attempt { status: 500, ..Attempt::default() };
        let sent = Sent { attempt: answered, verdict: Verdict::Down(String::new()), at: now, chance: 0 };
        endpoint.end(sent, now);
        assert_eq!(
            endpoint.report(now).silent_since_ms,
            None,
            "an error response shows that the endpoint is reachable"
        );
    }

    #[test]
    fn a_good_probe_lets_one_request_through_unless_answers_were_bad() {
        for (fault, turn) in [("refused", Some(Turn::Now(1))), ("status_500", None)] {
            let (endpoint, now) = (Endpoint::default(), Instant::now());
            for id in 0..5 {
                endpoint.begin(now);
                end(&endpoint, id, Verdict::Down(fault.into()), now);
            }
            let before = endpoint.turn(now);
            assert!(matches!(before, Turn::At(_)));
            endpoint.probed("", now, 9);
            assert_eq!(endpoint.turn(now), turn.unwrap_or(before), "{fault}");
            assert!(endpoint.report(now).is_open);
        }
    }

    #[test]
    fn its_owner_bounds_the_requests_at_a_time() {
        let (endpoint, now) = (Endpoint::default(), Instant::now());
        endpoint.set_share(Share { in_flight: Some(2), ..Share::default() });
        assert_eq!((endpoint.turn(now), endpoint.report(now).window), (Turn::Now(2), 2));
    }

    #[test]
    fn an_endpoint_that_asks_for_a_pause_gets_it() {
        let (endpoint, now) = (Endpoint::default(), Instant::now());
        let wait = Duration::from_secs(120);
        endpoint.begin(now);
        end(&endpoint, 1, Verdict::Later(Some(wait)), now);
        assert_eq!(endpoint.turn(now + wait / 2), Turn::At(now + wait));
        let told = [now, now + wait / 2, now + 2 * wait].map(|at| endpoint.report(at).pause_ms);
        assert_eq!(told, [120_000, 60_000, 0], "the report shows the remaining delay");
        assert!(matches!(endpoint.turn(now + wait), Turn::Now(_)));
        endpoint.begin_anew();
        assert!(matches!(endpoint.turn(now), Turn::Now(_)), "a settings change clears the delay");
    }

    #[test]
    fn an_endpoint_that_is_busy_without_saying_for_how_long_is_asked_ever_less() {
        let (endpoint, mut now) = (Endpoint::default(), Instant::now());
        let mut pauses = Vec::new();
        for _ in 0..7 {
            for id in 0..4 {
                endpoint.begin(now);
                assert_eq!(
                    end(&endpoint, id, Verdict::Later(None), now),
                    (false, false),
                    "throttling does not open the circuit"
                );
            }
            let until = endpoint.closed_until(now).unwrap();
            pauses.push((until - now).as_millis());
            now = until;
        }
        assert_eq!(pauses, [500, 1_000, 2_000, 4_000, 8_000, 15_000, 15_000]);
        end(&endpoint, 1, Verdict::Done, now);
        end(&endpoint, 1, Verdict::Later(None), now);
        assert_eq!(endpoint.report(now).pause_ms, 500);
    }

    #[test]
    fn a_record_that_is_refused_leaves_room_for_others() {
        let (endpoint, now) = (Endpoint::default(), Instant::now());
        for id in 0..50 {
            endpoint.begin(now);
            end(&endpoint, id % 10, Verdict::Refused("422".into()), now);
        }
        assert_eq!(endpoint.turn(now), Turn::Now(4));
        assert_eq!(endpoint.report(Instant::now()).attempts.len(), ATTEMPTS_KEPT);
    }

    #[test]
    fn invalid_records_never_open_the_circuit() {
        let (endpoint, now) = (Endpoint::default(), Instant::now());
        for id in 0..100 {
            endpoint.begin(now);
            assert_eq!(end(&endpoint, id, Verdict::Invalid("no key".into()), now), (false, false));
        }
        assert_eq!((endpoint.turn(now), endpoint.report(now).failed), (Turn::Now(4), 100));
    }
}
