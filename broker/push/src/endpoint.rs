//! How an endpoint does: what its owner is told, and how many requests may go to it now.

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

/// Requests that are remembered for the owner. Each takes up to some 2 KiB.
const ATTEMPTS_KEPT: usize = 10;
/// An endpoint that is gone gets nothing for this long: by then its queue is paused everywhere.
pub(crate) const GONE_FOR: Duration = Duration::from_secs(10);
/// After so many connections that were not made one after the other, an endpoint counts as away.
const SILENT_PROBES: u32 = 2;

/// What one broker knows of an endpoint.
#[derive(Debug, Default)]
pub(crate) struct Endpoint(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    window: Window,
    circuit: Circuit,
    rate: Rate,
    /// Requests that the queue's owner allows this broker at a time.
    most: Option<usize>,
    silence: Silence,
    /// The endpoint wants nothing before.
    not_before: Option<Instant>,
    /// Pauses since the last good answer.
    pauses: u32,
    in_flight: usize,
    /// When the circuit opened, while it is open. Unit: ms since 1970.
    open_since_ms: Option<i64>,
    /// What went wrong last since the last good answer.
    last_fault: String,
    attempts: VecDeque<Attempt>,
    delivered: u64,
    failed: u64,
}

/// What was found out without records.
#[derive(Debug, Default)]
struct Silence {
    /// Connections that were not made since the endpoint was last there.
    probes: u32,
    /// When the first of them was tried. Unit: ms since 1970.
    since_ms: i64,
    /// Why the last one was not made.
    fault: String,
}

/// What may be sent now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Turn {
    /// So many requests; at least one.
    Now(usize),
    /// Nothing before that time.
    At(Instant),
    /// Nothing before an answer comes.
    Answered,
}

/// A request that was answered, or never will be.
#[derive(Debug)]
pub(crate) struct Sent {
    /// What the owner sees of it.
    pub(crate) attempt: Attempt,
    pub(crate) verdict: Verdict,
    pub(crate) at: Instant,
    /// Spreads the pauses of many endpoints.
    pub(crate) chance: u64,
}

impl Endpoint {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// What may be sent now.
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

    /// Until when the endpoint wants nothing, or gets nothing.
    pub(crate) fn closed_until(&self, now: Instant) -> Option<Instant> {
        let state = self.state();
        state.not_before.max(state.circuit.probe_at()).filter(|at| *at > now)
    }

    /// Sets what this broker may send.
    pub(crate) fn set_share(&self, share: Share) {
        let mut state = self.state();
        state.rate.set(share.interval);
        state.most = share.in_flight;
    }

    /// A connection without a request was made, or was not, for the fault of this code. Unit of `now_ms`: ms since 1970.
    pub(crate) fn probed(&self, fault: &str, now: Instant, now_ms: i64) {
        let mut state = self.state();
        if fault.is_empty() {
            state.silence = Silence::default();
            // What was wrong with the connection may be over; of answers that were bad this says nothing.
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

    /// A request goes now.
    pub(crate) fn begin(&self, now: Instant) {
        let mut state = self.state();
        state.in_flight += 1;
        state.rate.take(1, now);
    }

    /// The request has an end. Returns whether the circuit opened or closed by it, as (before, after).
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
                // What was on its way when the pause began says nothing new.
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
            // The endpoint has room for more: it does not want this record.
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

    /// A request that was not sent for its queue's records.
    pub(crate) fn note(&self, attempt: Attempt) {
        self.state().note(attempt);
    }

    /// Its owner changed something: whatever was learned of it may be wrong. Returns whether the circuit was open.
    pub(crate) fn begin_anew(&self) -> bool {
        let mut state = self.state();
        state.window = Window::default();
        state.not_before = None;
        state.open_since_ms = None;
        state.silence = Silence::default();
        state.last_fault.clear();
        std::mem::take(&mut state.circuit).probe_at().is_some()
    }

    /// True while it gets only a request now and then, or is away.
    pub(crate) fn is_failing(&self) -> bool {
        let state = self.state();
        state.circuit.probe_at().is_some() || state.silence.is_long()
    }

    /// What its owner is told.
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
    /// How many requests may wait at a time. While it is not known whether the endpoint is well, a record goes alone.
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
