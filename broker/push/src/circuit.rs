//! A circuit breaker that stops sending to a failing endpoint, except for occasional trial requests.

use std::time::Duration;

use api::Backoff;
use tokio::time::Instant;

/// Number of distinct requests that must fail consecutively to open the circuit. A single poison record fails
/// on every retry and must not block all the others.
const FAILURES: usize = 5;
/// The threshold that applies when the endpoint rejects the records themselves. This many rejections suggest
/// that it rejects everything, for example because of a wrong signature.
const REFUSALS: usize = 20;
/// Backoff between trial requests. Also used when an endpoint reports that it is overloaded.
pub(crate) const PAUSE: Backoff = Backoff { first_ms: 1_000, most_ms: 30_000 };

/// The circuit breaker of one endpoint. It starts closed.
#[derive(Debug, Default)]
pub(crate) struct Circuit {
    /// IDs of the requests that have failed since the last success.
    failed: Vec<String>,
    open: Option<Open>,
}

#[derive(Debug)]
struct Open {
    /// When the circuit opened or the last trial request failed.
    since: Instant,
    probe_at: Instant,
    probes: u32,
}

impl Circuit {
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
    pub(crate) fn failed(&mut self, id: &str, sent: Instant, now: Instant, chance: u64) {
        self.count(FAILURES, id, (sent, now), chance);
    }

    /// Like [`CircuitBreaker::record_failure`], for an endpoint that is reachable but rejected the records.
    pub(crate) fn refused(&mut self, id: &str, sent: Instant, now: Instant, chance: u64) {
        self.count(REFUSALS, id, (sent, now), chance);
    }

    fn count(&mut self, enough: usize, id: &str, (sent, now): (Instant, Instant), chance: u64) {
        let probes = match &self.open {
            // The request was already in flight when the circuit opened.
            Some(open) if sent <= open.since => return,
            Some(open) => open.probes.saturating_add(1),
            None => {
                if !self.failed.iter().any(|failed| failed == id) {
                    self.failed.push(id.to_owned());
                }
                if self.failed.len() < enough {
                    return;
                }
                1
            }
        };
        let pause = Duration::from_millis(PAUSE.pause_ms(probes, chance));
        self.open = Some(Open { since: now, probe_at: now + pause, probes });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_opens_after_failures_in_a_row_and_its_probes_get_rare() {
        let (mut circuit, mut now) = (Circuit::default(), Instant::now());
        for id in ["a", "b", "c", "d"] {
            circuit.failed(id, now, now, 0);
        }
        circuit.close();
        for id in ["a", "b", "c", "d"] {
            circuit.failed(id, now, now, 0);
            assert_eq!(circuit.probe_at(), None);
        }
        circuit.failed("e", now, now, 0);
        circuit.failed("f", now, now + Duration::from_millis(100), 0);
        let mut pauses = Vec::new();
        for _ in 0..7 {
            let probe_at = circuit.probe_at().unwrap();
            pauses.push((probe_at - now).as_millis());
            now = probe_at;
            circuit.failed("a", now, now, 0);
        }
        assert_eq!(pauses, [500, 1_000, 2_000, 4_000, 8_000, 15_000, 15_000]);
        circuit.close();
        assert_eq!(circuit.probe_at(), None);
    }

    #[test]
    fn one_record_that_fails_for_ever_does_not_open_it() {
        let (mut circuit, now) = (Circuit::default(), Instant::now());
        (0..100).for_each(|_| circuit.failed("poison", now, now, 0));
        assert_eq!(circuit.probe_at(), None);
        (0..18).for_each(|id| circuit.refused(&id.to_string(), now, now, 0));
        assert_eq!(circuit.probe_at(), None);
        circuit.refused("one more", now, now, 0);
        assert!(circuit.probe_at().is_some(), "20 distinct failed requests open the circuit");
    }
}
