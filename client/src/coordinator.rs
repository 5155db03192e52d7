//! Caches the consumer group coordinator reported in broker responses, so that group requests do not have to
//! be forwarded. Any broker can serve those requests, so a stale entry does not affect correctness.

use std::time::Duration;

use tokio::time::Instant;

use crate::sync::Mutex;

/// How long an unresponsive coordinator is contacted only through other brokers. They may be able to reach it
/// when this client cannot, or may keep reporting it as coordinator because they have not yet detected its
/// failure.
const SHUNNED_FOR: Duration = Duration::from_secs(30);

/// The cached group coordinator, shared by all group members of a client.
#[derive(Debug, Default)]
pub(crate) struct Coordinator(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    known: Option<u32>,
    /// The broker that should not be tried first, and the time at which that expires.
    shunned: Option<(u32, Instant)>,
}

impl Coordinator {
    /// Stores the coordinator reported in a response. `None` means that the responding broker does not know
    /// the coordinator.
    pub(crate) fn learn(&self, broker: Option<u32>) {
        self.0.lock().known = broker;
    }

    /// Returns the broker to try first.
    pub(crate) fn broker(&self, now: Instant) -> Option<u32> {
        let shunned = self.shunned(now);
        self.0.lock().known.filter(|known| shunned != Some(*known))
    }

    /// Returns the broker to try last.
    pub(crate) fn shunned(&self, now: Instant) -> Option<u32> {
        self.0.lock().shunned.filter(|(_, until)| now < *until).map(|(broker, _)| broker)
    }

    /// Records that a broker did not respond or should be reached through other brokers. It is not tried
    /// first for `AVOID_PERIOD`.
    pub(crate) fn shun(&self, broker: u32, now: Instant) {
        self.0.lock().shunned = Some((broker, now + SHUNNED_FOR));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_coordinator_that_failed_is_left_alone_for_a_while() {
        let coordinator = Coordinator::default();
        let now = Instant::now();
        assert_eq!(coordinator.broker(now), None);
        coordinator.learn(Some(1));
        assert_eq!(coordinator.broker(now), Some(1));
        coordinator.shun(1, now);
        // The responding broker has not yet detected the coordinator's failure.
        coordinator.learn(Some(1));
        assert_eq!(coordinator.broker(now), None);
        coordinator.learn(Some(2));
        assert_eq!(coordinator.broker(now), Some(2), "a new coordinator is used immediately");
        coordinator.learn(Some(1));
        assert_eq!(coordinator.broker(now), None);
        assert_eq!(coordinator.broker(now + SHUNNED_FOR), Some(1));
        coordinator.learn(None);
        assert_eq!(coordinator.broker(now + SHUNNED_FOR), None);
    }
}
