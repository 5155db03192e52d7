//! Stops sending to an endpoint that fails, but for a probe now and then.

use std::time::Duration;

use api::Backoff;
use tokio::time::Instant;

/// So many different requests have to fail one after the other. A single one that the endpoint cannot digest fails as often as it is
/// sent, and must not hold up all others.
const FAILURES: usize = 5;
/// The same where the endpoint looked at the records and refused them. Who refuses so many means all: a wrong signature looks like that.
const REFUSALS: usize = 20;
/// Pauses between two probes, and those of an endpoint that has too much to do.
pub(crate) const PAUSE: Backoff = Backoff { first_ms: 1_000, most_ms: 30_000 };

/// The circuit of one endpoint; closed at first.
#[derive(Debug, Default)]
pub(crate) struct Circuit {
    /// Ids of requests that failed since the last good answer.
    failed: Vec<String>,
    open: Option<Open>,
}

#[derive(Debug)]
struct Open {
    /// Since it opened, or since the last probe failed.
    since: Instant,
    probe_at: Instant,
    probes: u32,
}

impl Circuit {
    /// When the next probe may go; `None` while the circuit is closed.
    pub(crate) fn probe_at(&self) -> Option<Instant> {
        self.open.as_ref().map(|open| open.probe_at)
    }

    /// The endpoint is well.
    pub(crate) fn close(&mut self) {
        *self = Self::default();
    }

    /// There is reason to believe that the endpoint is well: the next probe may go now.
    pub(crate) fn probe_now(&mut self, now: Instant) {
        if let Some(open) = &mut self.open {
            open.probe_at = open.probe_at.min(now);
        }
    }

    /// The request `id`, sent then, failed. `chance` spreads the probes of many.
    pub(crate) fn failed(&mut self, id: &str, sent: Instant, now: Instant, chance: u64) {
        self.count(FAILURES, id, (sent, now), chance);
    }

    /// As [`Circuit::failed`], where the endpoint is there but wants none of the records.
    pub(crate) fn refused(&mut self, id: &str, sent: Instant, now: Instant, chance: u64) {
        self.count(REFUSALS, id, (sent, now), chance);
    }

    fn count(&mut self, enough: usize, id: &str, (sent, now): (Instant, Instant), chance: u64) {
        let probes = match &self.open {
            // It was on its way when the circuit opened.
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
