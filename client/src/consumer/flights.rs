//! Tracks a consumer's in-flight fetches, to limit their number per broker and to find idle fetches that can
//! be aborted.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::task::AbortHandle;
use tokio::time::Instant;

/// Maximum number of concurrent fetches per broker.
const CALLS_MAX: usize = 3;

/// A fetch with no response after this time is considered idle: the broker is just waiting for new records.
const IDLE_AFTER: Duration = Duration::from_millis(500);

#[derive(Debug)]
struct Flight {
    broker: u32,
    since: Instant,
    handle: AbortHandle,
}

/// The in-flight fetches of a consumer, keyed by call ID.
#[derive(Debug)]
pub(super) struct Flights {
    fetches: BTreeMap<u64, Flight>,
    numbers: u64,
    /// The long-poll duration. An older fetch is no longer idle: its response is being transferred, and
    /// aborting it would force the broker to send it again.
    wait: Duration,
}

impl Flights {
    pub(super) fn new(wait: Duration) -> Self {
        Self { fetches: BTreeMap::new(), numbers: 0, wait }
    }

    /// Allocates an ID for a new call.
    pub(super) fn number(&mut self) -> u64 {
        self.numbers += 1;
        self.numbers
    }

    pub(super) fn started(&mut self, call: u64, broker: u32, handle: AbortHandle) {
        self.fetches.insert(call, Flight { broker, since: Instant::now(), handle });
    }

    pub(super) fn ended(&mut self, call: u64) {
        self.fetches.remove(&call);
    }

    /// True if another fetch may be sent to the broker.
    pub(super) fn has_room(&self, broker: u32) -> bool {
        self.fetches.values().filter(|flight| flight.broker == broker).count() < CALLS_MAX
    }

    /// Aborts and removes the fetches for which `is_needed` returns false.
    pub(super) fn keep(&mut self, is_wanted: impl Fn(u64) -> bool) {
        self.fetches.retain(|call, flight| {
            let keep = is_wanted(*call);
            if !keep {
                flight.handle.abort();
            }
            keep
        });
    }

    /// Returns the fetch to `broker` that has been idle longest, so that it can be replaced by a fetch that
    /// includes a blocked partition. If no fetch is idle, `Err` holds the time to check again.
    pub(super) fn longest_idle(&self, broker: u32, now: Instant) -> Result<u64, Instant> {
        let waiting = self
            .fetches
            .iter()
            .filter(|(_, flight)| flight.broker == broker && now < flight.since + self.wait);
        let Some((call, flight)) = waiting.min_by_key(|(_, flight)| flight.since) else {
            return Err(now + IDLE_AFTER);
        };
        let idle = flight.since + IDLE_AFTER;
        if idle <= now { Ok(*call) } else { Err(idle) }
    }
}

#[cfg(test)]
mod tests {
    use tokio::task::JoinSet;

    use super::*;

    #[tokio::test]
    async fn a_fetch_is_idle_only_while_its_broker_may_wait() {
        let mut flights = Flights::new(Duration::from_secs(20));
        let mut tasks: JoinSet<()> = JoinSet::new();
        let mut start = |flights: &mut Flights| {
            let call = flights.number();
            flights.started(call, 1, tasks.spawn(std::future::pending()));
            call
        };
        let first = start(&mut flights);
        let began = Instant::now();
        assert!(flights.longest_idle(1, began).unwrap_err() <= began + IDLE_AFTER);
        assert_eq!(flights.longest_idle(1, began + IDLE_AFTER), Ok(first));
        assert!(flights.longest_idle(2, began + IDLE_AFTER).is_err(), "broker 2 has no fetch in flight");
        let late = began + Duration::from_secs(20);
        assert!(
            flights.longest_idle(1, late).unwrap_err() > late,
            "a fetch past its long-poll duration is not idle"
        );
    }
}
