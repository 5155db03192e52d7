//! Tracks a consumer's in-flight fetches, to limit their number per broker and to find idle fetches that can
//! be aborted.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::task::AbortHandle;
use tokio::time::Instant;

/// Maximum number of concurrent fetches per broker.
const MAX_FETCHES_PER_BROKER: usize = 3;

/// A fetch with no response after this time is considered idle: the broker is just waiting for new records.
const IDLE_THRESHOLD: Duration = Duration::from_millis(500);

#[derive(Debug)]
struct InFlightFetch {
    broker: u32,
    started_at: Instant,
    handle: AbortHandle,
}

/// The in-flight fetches of a consumer, keyed by call ID.
#[derive(Debug)]
pub(super) struct InFlightFetches {
    fetches: BTreeMap<u64, InFlightFetch>,
    last_call_id: u64,
    /// The long-poll duration. An older fetch is no longer idle: its response is being transferred, and
    /// aborting it would force the broker to send it again.
    max_wait: Duration,
}

impl InFlightFetches {
    pub(super) fn new(max_wait: Duration) -> Self {
        Self { fetches: BTreeMap::new(), last_call_id: 0, max_wait }
    }

    /// Allocates an ID for a new call.
    pub(super) fn next_call_id(&mut self) -> u64 {
        self.last_call_id += 1;
        self.last_call_id
    }

    pub(super) fn insert(&mut self, call: u64, broker: u32, handle: AbortHandle) {
        self.fetches.insert(call, InFlightFetch { broker, started_at: Instant::now(), handle });
    }

    pub(super) fn remove(&mut self, call: u64) {
        self.fetches.remove(&call);
    }

    /// True if another fetch may be sent to the broker.
    pub(super) fn has_capacity(&self, broker: u32) -> bool {
        self.fetches.values().filter(|fetch| fetch.broker == broker).count() < MAX_FETCHES_PER_BROKER
    }

    /// Aborts and removes the fetches for which `is_needed` returns false.
    pub(super) fn retain(&mut self, is_needed: impl Fn(u64) -> bool) {
        self.fetches.retain(|call, fetch| {
            let keep = is_needed(*call);
            if !keep {
                fetch.handle.abort();
            }
            keep
        });
    }

    /// Returns the fetch to `broker` that has been idle longest, so that it can be replaced by a fetch that
    /// includes a blocked partition. If no fetch is idle, `Err` holds the time to check again.
    pub(super) fn longest_idle(&self, broker: u32, now: Instant) -> Result<u64, Instant> {
        let polling = self
            .fetches
            .iter()
            .filter(|(_, fetch)| fetch.broker == broker && now < fetch.started_at + self.max_wait);
        let Some((call, fetch)) = polling.min_by_key(|(_, fetch)| fetch.started_at) else {
            return Err(now + IDLE_THRESHOLD);
        };
        let idle_at = fetch.started_at + IDLE_THRESHOLD;
        if idle_at <= now { Ok(*call) } else { Err(idle_at) }
    }
}

#[cfg(test)]
mod tests {
    use tokio::task::JoinSet;

    use super::*;

    #[tokio::test]
    async fn fetch_is_idle_only_during_long_poll() {
        let mut in_flight = InFlightFetches::new(Duration::from_secs(20));
        let mut tasks: JoinSet<()> = JoinSet::new();
        let mut start = |in_flight: &mut InFlightFetches| {
            let call = in_flight.next_call_id();
            in_flight.insert(call, 1, tasks.spawn(std::future::pending()));
            call
        };
        let first = start(&mut in_flight);
        let start_time = Instant::now();
        assert!(in_flight.longest_idle(1, start_time).unwrap_err() <= start_time + IDLE_THRESHOLD);
        assert_eq!(in_flight.longest_idle(1, start_time + IDLE_THRESHOLD), Ok(first));
        assert!(
            in_flight.longest_idle(2, start_time + IDLE_THRESHOLD).is_err(),
            "broker 2 has no fetch in flight"
        );
        let late = start_time + Duration::from_secs(20);
        assert!(
            in_flight.longest_idle(1, late).unwrap_err() > late,
            "a fetch past its long-poll duration is not idle"
        );
    }
}
