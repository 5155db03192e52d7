//! Tracks the health of one endpoint: the status reported to users, and how many requests may be sent to it
//! now.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use api::{WebhookAttempt, WebhookHealthReport};
use tokio::time::Instant;

use super::circuit_breaker::{CircuitBreaker, ENDPOINT_BACKOFF};
use super::classify_response::DeliveryResult;
use super::congestion_window::CongestionWindow;
use super::fault_code::STATUS_PREFIX;

/// Number of recent attempts kept for status reports. Each uses up to about 2 KiB.
const MAX_RECENT_ATTEMPTS: usize = 10;
/// After a 410 Gone response, the endpoint gets no requests for this long. By then its queue is paused on all
/// brokers.
pub(crate) const GONE_BACKOFF: Duration = Duration::from_secs(10);
/// Number of consecutive failed probes after which an endpoint is considered unreachable.
const UNREACHABLE_THRESHOLD: u32 = 2;

/// This broker's view of one endpoint: congestion window, circuit breaker and recent attempts.
#[derive(Debug, Default)]
pub(crate) struct EndpointHealthAndLimits(Mutex<EndpointHealthState>);

#[derive(Debug, Default)]
struct EndpointHealthState {
    window: CongestionWindow,
    circuit: CircuitBreaker,
    /// This broker's share of the queue's limit on concurrent requests.
    max_in_flight: Option<usize>,
    probe_failures: ProbeFailures,
    /// No request may be sent before this time.
    not_before: Option<Instant>,
    /// Number of backoffs since the last successful request.
    backoffs: u32,
    in_flight: usize,
    /// When the circuit opened, in Unix milliseconds. `None` while it is closed.
    open_since_ms: Option<i64>,
    /// Error code of the most recent failure since the last successful request.
    last_fault: String,
    attempts: VecDeque<WebhookAttempt>,
    delivered: u64,
    failed: u64,
}

/// The consecutive failures of connection probes.
#[derive(Debug, Default)]
struct ProbeFailures {
    /// Number of failed probes since the endpoint was last reachable.
    count: u32,
    /// Time of the first failed probe, in Unix milliseconds.
    since_ms: i64,
    /// Error code of the last failed probe.
    fault: String,
}

/// Whether requests may be sent to an endpoint now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SendDecision {
    /// This many requests may be sent now (at least one).
    Now(usize),
    /// Nothing may be sent before this time.
    WaitUntil(Instant),
    /// Nothing may be sent until an in-flight request completes.
    WaitForResponse,
}

/// A request that has completed, with or without a response.
#[derive(Debug)]
pub(crate) struct CompletedWebhookRequest {
    /// The attempt as shown in status reports.
    pub(crate) attempt: WebhookAttempt,
    pub(crate) result: DeliveryResult,
    pub(crate) sent_at: Instant,
    /// A random value that spreads out the backoffs of many endpoints.
    pub(crate) jitter: u64,
}

impl EndpointHealthAndLimits {
    fn state(&self) -> MutexGuard<'_, EndpointHealthState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Decides whether, and how many, requests may be sent now.
    pub(crate) fn send_decision(&self, now: Instant) -> SendDecision {
        let state = self.state();
        if let Some(at) = state.not_before.filter(|at| *at > now) {
            return SendDecision::WaitUntil(at);
        }
        let window = match state.circuit.probe_at() {
            Some(at) if state.in_flight == 0 && at > now => return SendDecision::WaitUntil(at),
            _ => state.window(),
        };
        match window.saturating_sub(state.in_flight) {
            0 => SendDecision::WaitForResponse,
            free => SendDecision::Now(free),
        }
    }

    /// Returns until when sending is blocked by a backoff or an open circuit.
    pub(crate) fn blocked_until(&self, now: Instant) -> Option<Instant> {
        let state = self.state();
        state.not_before.max(state.circuit.probe_at()).filter(|at| *at > now)
    }

    /// Applies this broker's share of the queue's concurrency limit.
    pub(crate) fn set_max_in_flight(&self, limit: Option<usize>) {
        self.state().max_in_flight = limit;
    }

    /// Records the result of a connection probe. `fault` is its error code, or empty on success. `now_ms` is
    /// in Unix milliseconds.
    pub(crate) fn record_probe(&self, fault: &str, now: Instant, now_ms: i64) {
        let mut state = self.state();
        if fault.is_empty() {
            state.probe_failures = ProbeFailures::default();
            // A successful probe suggests that connection errors are over, but says nothing about HTTP error
            // responses.
            if !state.last_fault.starts_with(STATUS_PREFIX) {
                state.circuit.probe_now(now);
            }
            return;
        }
        let failures = &mut state.probe_failures;
        if failures.count == 0 {
            failures.since_ms = now_ms;
        }
        failures.count += 1;
        fault.clone_into(&mut failures.fault);
    }

    /// Records the start of a request.
    pub(crate) fn start_request(&self) {
        self.state().in_flight += 1;
    }

    /// Records the completion of a request. Returns whether the circuit was open before and after it.
    pub(crate) fn finish_request(&self, completed: CompletedWebhookRequest, now: Instant) -> (bool, bool) {
        let CompletedWebhookRequest { attempt, result, sent_at, jitter } = completed;
        let mut state = self.state();
        let was_open = state.circuit.probe_at().is_some();
        match &result {
            DeliveryResult::Delivered => {
                let in_flight = state.in_flight;
                state.window.on_success(sent_at, now, in_flight);
                state.circuit.close();
                state.backoffs = 0;
                state.last_fault.clear();
            }
            DeliveryResult::RetryLater(wait) => {
                state.window.on_failure(sent_at, now);
                // A request that was already in flight when the backoff began does not increase it.
                if state.not_before.is_none_or(|until| until <= sent_at) {
                    state.backoffs = state.backoffs.saturating_add(1);
                }
                let backoff = Duration::from_millis(ENDPOINT_BACKOFF.delay_ms(state.backoffs, jitter));
                state.not_before = state.not_before.max(Some(now + wait.unwrap_or(backoff)));
            }
            DeliveryResult::Gone => state.not_before = state.not_before.max(Some(now + GONE_BACKOFF)),
            DeliveryResult::Failed(_) => {
                state.window.on_failure(sent_at, now);
                state.circuit.record_failure(&attempt.id, sent_at, now, jitter);
            }
            // The endpoint rejected these records but is not overloaded, so the window stays the same.
            DeliveryResult::Rejected(_) => state.circuit.record_rejection(&attempt.id, sent_at, now, jitter),
            DeliveryResult::Invalid(_) => {}
        }
        match result {
            DeliveryResult::Delivered => state.delivered += 1,
            _ => {
                state.failed += 1;
                state.last_fault.clone_from(&attempt.fault);
            }
        }
        let is_open = state.circuit.probe_at().is_some();
        if attempt.status != 0 {
            state.probe_failures = ProbeFailures::default();
        }
        let finished_ms = attempt.time_ms.saturating_add(i64::from(attempt.took_ms));
        state.open_since_ms = is_open.then(|| state.open_since_ms.unwrap_or(finished_ms));
        state.in_flight = state.in_flight.saturating_sub(1);
        state.record_attempt(attempt);
        (was_open, is_open)
    }

    /// Adds an attempt that did not carry the queue's records, such as a test request, to the recent
    /// attempts.
    pub(crate) fn record_attempt(&self, attempt: WebhookAttempt) {
        self.state().record_attempt(attempt);
    }

    /// Resets the health state, which may no longer apply after the queue's settings have changed. Returns
    /// whether the circuit was open.
    pub(crate) fn reset(&self) -> bool {
        let mut state = self.state();
        state.window = CongestionWindow::default();
        state.not_before = None;
        state.open_since_ms = None;
        state.probe_failures = ProbeFailures::default();
        state.last_fault.clear();
        std::mem::take(&mut state.circuit).probe_at().is_some()
    }

    /// Returns `true` while the circuit is open or the endpoint is unreachable.
    pub(crate) fn is_failing(&self) -> bool {
        let state = self.state();
        state.circuit.probe_at().is_some() || state.probe_failures.is_unreachable()
    }

    /// Returns the endpoint's status as reported to users.
    pub(crate) fn report(&self, now: Instant) -> WebhookHealthReport {
        let state = self.state();
        let backoff = state.not_before.map(|at| at.saturating_duration_since(now)).unwrap_or_default();
        let count = |number| u32::try_from(number).unwrap_or(u32::MAX);
        let unreachable = state.probe_failures.is_unreachable().then_some(&state.probe_failures);
        WebhookHealthReport {
            is_circuit_open: state.circuit.probe_at().is_some(),
            in_flight: count(state.in_flight),
            window: count(state.window()),
            attempts: state.attempts.iter().cloned().collect(),
            delivered: state.delivered,
            failed: state.failed,
            open_since_ms: state.open_since_ms,
            unreachable_since_ms: unreachable.map(|unreachable| unreachable.since_ms),
            last_fault: unreachable.map_or(&state.last_fault, |unreachable| &unreachable.fault).clone(),
            pause_ms: u64::try_from(backoff.as_millis()).unwrap_or(u64::MAX),
        }
    }
}

impl ProbeFailures {
    fn is_unreachable(&self) -> bool {
        self.count >= UNREACHABLE_THRESHOLD
    }
}

impl EndpointHealthState {
    /// Returns the maximum number of concurrent requests. It is 1 while the circuit is open or the endpoint
    /// is unreachable.
    fn window(&self) -> usize {
        if self.circuit.probe_at().is_some() || self.probe_failures.is_unreachable() {
            return 1;
        }
        self.window.size().min(self.max_in_flight.unwrap_or(usize::MAX))
    }

    fn record_attempt(&mut self, attempt: WebhookAttempt) {
        self.attempts.truncate(MAX_RECENT_ATTEMPTS - 1);
        self.attempts.push_front(attempt);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn finish(
        endpoint: &EndpointHealthAndLimits,
        id: u32,
        result: DeliveryResult,
        sent_at: Instant,
    ) -> (bool, bool) {
        let fault = result.error_message();
        let attempt =
            WebhookAttempt { id: id.to_string(), time_ms: i64::from(id), fault, ..WebhookAttempt::default() };
        endpoint.finish_request(CompletedWebhookRequest { attempt, result, sent_at, jitter: 0 }, sent_at)
    }

    #[test]
    fn open_circuit_allows_one_trial_request_at_a_time() {
        let (endpoint, mut now) = (EndpointHealthAndLimits::default(), Instant::now());
        assert_eq!(endpoint.send_decision(now), SendDecision::Now(4));
        for id in 0..5 {
            endpoint.start_request();
            let (_, is_open) = finish(&endpoint, id, DeliveryResult::Failed("refused".into()), now);
            assert_eq!(is_open, id == 4);
        }
        let SendDecision::WaitUntil(probe_at) = endpoint.send_decision(now) else {
            panic!("{:?}", endpoint.send_decision(now))
        };
        assert_eq!(endpoint.blocked_until(now), Some(probe_at));
        let report = endpoint.report(now);
        assert_eq!((report.open_since_ms, report.last_fault.as_str()), (Some(4), "refused"));
        now = probe_at;
        assert_eq!((endpoint.send_decision(now), endpoint.blocked_until(now)), (SendDecision::Now(1), None));
        endpoint.start_request();
        assert_eq!(endpoint.send_decision(now), SendDecision::WaitForResponse, "one probe at a time");
        assert_eq!(finish(&endpoint, 9, DeliveryResult::Delivered, now), (true, false));
        assert!(matches!(endpoint.send_decision(now), SendDecision::Now(_)));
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
    fn two_failed_probes_reduce_window_to_one() {
        let (endpoint, now) = (EndpointHealthAndLimits::default(), Instant::now());
        endpoint.record_probe("refused", now, 7);
        assert_eq!(
            (endpoint.report(now).unreachable_since_ms, endpoint.send_decision(now)),
            (None, SendDecision::Now(4))
        );
        endpoint.record_probe("timeout", now, 8);
        let report = endpoint.report(now);
        assert_eq!((report.unreachable_since_ms, report.last_fault.as_str()), (Some(7), "timeout"));
        assert_eq!((report.failed, report.attempts.len()), (0, 0), "probes do not count as attempts");
        assert_eq!(endpoint.send_decision(now), SendDecision::Now(1));
        endpoint.start_request();
        assert_eq!(endpoint.send_decision(now), SendDecision::WaitForResponse);
        let attempt = WebhookAttempt { status: 500, ..WebhookAttempt::default() };
        let completed = CompletedWebhookRequest {
            attempt,
            result: DeliveryResult::Failed(String::new()),
            sent_at: now,
            jitter: 0,
        };
        endpoint.finish_request(completed, now);
        assert_eq!(
            endpoint.report(now).unreachable_since_ms,
            None,
            "an error response shows that the endpoint is reachable"
        );
    }

    #[test]
    fn successful_probe_allows_trial_request_unless_failures_were_http_errors() {
        for (fault, expected) in [("refused", Some(SendDecision::Now(1))), ("status_500", None)] {
            let (endpoint, now) = (EndpointHealthAndLimits::default(), Instant::now());
            for id in 0..5 {
                endpoint.start_request();
                finish(&endpoint, id, DeliveryResult::Failed(fault.into()), now);
            }
            let before = endpoint.send_decision(now);
            assert!(matches!(before, SendDecision::WaitUntil(_)));
            endpoint.record_probe("", now, 9);
            assert_eq!(endpoint.send_decision(now), expected.unwrap_or(before), "{fault}");
            assert!(endpoint.report(now).is_circuit_open);
        }
    }

    #[test]
    fn quota_limits_concurrent_requests() {
        let (endpoint, now) = (EndpointHealthAndLimits::default(), Instant::now());
        endpoint.set_max_in_flight(Some(2));
        assert_eq!((endpoint.send_decision(now), endpoint.report(now).window), (SendDecision::Now(2), 2));
    }

    #[test]
    fn retry_after_delay_is_honored() {
        let (endpoint, now) = (EndpointHealthAndLimits::default(), Instant::now());
        let wait = Duration::from_secs(120);
        endpoint.start_request();
        finish(&endpoint, 1, DeliveryResult::RetryLater(Some(wait)), now);
        assert_eq!(endpoint.send_decision(now + wait / 2), SendDecision::WaitUntil(now + wait));
        let reported = [now, now + wait / 2, now + 2 * wait].map(|at| endpoint.report(at).pause_ms);
        assert_eq!(reported, [120_000, 60_000, 0], "the report shows the remaining delay");
        assert!(matches!(endpoint.send_decision(now + wait), SendDecision::Now(_)));
        endpoint.reset();
        assert!(
            matches!(endpoint.send_decision(now), SendDecision::Now(_)),
            "a settings change clears the delay"
        );
    }

    #[test]
    fn throttling_without_retry_after_backs_off_exponentially() {
        let (endpoint, mut now) = (EndpointHealthAndLimits::default(), Instant::now());
        let mut backoffs = Vec::new();
        for _ in 0..7 {
            for id in 0..4 {
                endpoint.start_request();
                assert_eq!(
                    finish(&endpoint, id, DeliveryResult::RetryLater(None), now),
                    (false, false),
                    "throttling does not open the circuit"
                );
            }
            let until = endpoint.blocked_until(now).unwrap();
            backoffs.push((until - now).as_millis());
            now = until;
        }
        assert_eq!(backoffs, [500, 1_000, 2_000, 4_000, 8_000, 15_000, 15_000]);
        finish(&endpoint, 1, DeliveryResult::Delivered, now);
        finish(&endpoint, 1, DeliveryResult::RetryLater(None), now);
        assert_eq!(endpoint.report(now).pause_ms, 500);
    }

    #[test]
    fn rejected_records_do_not_shrink_window() {
        let (endpoint, now) = (EndpointHealthAndLimits::default(), Instant::now());
        for id in 0..50 {
            endpoint.start_request();
            finish(&endpoint, id % 10, DeliveryResult::Rejected("422".into()), now);
        }
        assert_eq!(endpoint.send_decision(now), SendDecision::Now(4));
        assert_eq!(endpoint.report(Instant::now()).attempts.len(), MAX_RECENT_ATTEMPTS);
    }

    #[test]
    fn invalid_records_never_open_the_circuit() {
        let (endpoint, now) = (EndpointHealthAndLimits::default(), Instant::now());
        for id in 0..100 {
            endpoint.start_request();
            assert_eq!(finish(&endpoint, id, DeliveryResult::Invalid("no key".into()), now), (false, false));
        }
        assert_eq!((endpoint.send_decision(now), endpoint.report(now).failed), (SendDecision::Now(4), 100));
    }
}
