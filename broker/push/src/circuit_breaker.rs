//! A circuit breaker that stops sending to a failing endpoint, except for occasional trial requests.

use std::time::Duration;

use api::Backoff;
use tokio::time::Instant;

/// Number of distinct requests that must fail consecutively to open the circuit. A single poison record fails
/// on every retry and must not block all the others.
const FAILURE_THRESHOLD: usize = 5;
/// The threshold that applies when the endpoint rejects the records themselves. This many rejections suggest
/// that it rejects everything, for example because of a wrong signature.
const REJECTION_THRESHOLD: usize = 20;
/// Backoff between trial requests. Also used when an endpoint reports that it is overloaded.
pub(crate) const ENDPOINT_BACKOFF: Backoff = Backoff { first_ms: 1_000, max_ms: 30_000 };

/// The circuit breaker of one endpoint. It starts closed.
#[derive(Debug, Default)]
pub(crate) struct CircuitBreaker {
    /// IDs of the requests that have failed since the last success.
    failed_ids: Vec<String>,
    open: Option<OpenCircuitState>,
}

#[derive(Debug)]
struct OpenCircuitState {
    /// When the circuit opened or the last trial request failed.
    since: Instant,
    probe_at: Instant,
    probes: u32,
}

impl CircuitBreaker {
    /// Returns when the next trial request may be sent, or `None` while the circuit is closed.
    pub(crate) fn probe_at(&self) -> Option<Instant> {
        self.open.as_ref().map(|open| open.probe_at)
    }

    /// Closes the circuit after a successful request.
    pub(crate) fn close(&mut self) {
        *self = Self::default();
    }

    /// Allows the next trial request immediately, because the endpoint appears to have recovered.
    pub(crate) fn probe_now(&mut self, now: Instant) {
        if let Some(open) = &mut self.open {
            open.probe_at = open.probe_at.min(now);
        }
    }

    /// Records the failure of request `id`, which was sent at `sent_at`. `jitter` is a random value that
    /// spreads out the trial requests of many endpoints.
    pub(crate) fn record_failure(&mut self, id: &str, sent_at: Instant, now: Instant, jitter: u64) {
        self.count_failure(FAILURE_THRESHOLD, id, sent_at, now, jitter);
    }

    /// Like [`CircuitBreaker::record_failure`], for an endpoint that is reachable but rejected the records.
    pub(crate) fn record_rejection(&mut self, id: &str, sent_at: Instant, now: Instant, jitter: u64) {
        self.count_failure(REJECTION_THRESHOLD, id, sent_at, now, jitter);
    }

    fn count_failure(&mut self, threshold: usize, id: &str, sent_at: Instant, now: Instant, jitter: u64) {
        let probes = match &self.open {
            // The request was already in flight when the circuit opened.
            Some(open) if sent_at <= open.since => return,
            Some(open) => open.probes.saturating_add(1),
            None => {
                if !self.failed_ids.iter().any(|failed_id| failed_id == id) {
                    self.failed_ids.push(id.to_owned());
                }
                if self.failed_ids.len() < threshold {
                    return;
                }
                1
            }
        };
        let backoff = Duration::from_millis(ENDPOINT_BACKOFF.delay_ms(probes, jitter));
        self.open = Some(OpenCircuitState { since: now, probe_at: now + backoff, probes });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn circuit_opens_after_consecutive_failures_and_probes_back_off() {
        let (mut circuit, mut now) = (CircuitBreaker::default(), Instant::now());
        for id in ["a", "b", "c", "d"] {
            circuit.record_failure(id, now, now, 0);
        }
        circuit.close();
        for id in ["a", "b", "c", "d"] {
            circuit.record_failure(id, now, now, 0);
            assert_eq!(circuit.probe_at(), None);
        }
        circuit.record_failure("e", now, now, 0);
        circuit.record_failure("f", now, now + Duration::from_millis(100), 0);
        let mut backoffs = Vec::new();
        for _ in 0..7 {
            let probe_at = circuit.probe_at().unwrap();
            backoffs.push((probe_at - now).as_millis());
            now = probe_at;
            circuit.record_failure("a", now, now, 0);
        }
        assert_eq!(backoffs, [500, 1_000, 2_000, 4_000, 8_000, 15_000, 15_000]);
        circuit.close();
        assert_eq!(circuit.probe_at(), None);
    }

    #[test]
    fn single_poison_record_does_not_open_circuit() {
        let (mut circuit, now) = (CircuitBreaker::default(), Instant::now());
        (0..100).for_each(|_| circuit.record_failure("poison", now, now, 0));
        assert_eq!(circuit.probe_at(), None);
        (0..18).for_each(|id| circuit.record_rejection(&id.to_string(), now, now, 0));
        assert_eq!(circuit.probe_at(), None);
        circuit.record_rejection("one more", now, now, 0);
        assert!(circuit.probe_at().is_some(), "20 distinct failed requests open the circuit");
    }
}
