//! Caches the consumer group coordinator reported in broker responses, so that group requests do not have to
//! be forwarded. Any broker can serve those requests, so a stale entry does not affect correctness.

use std::time::Duration;

use tokio::time::Instant;

use crate::non_poisoning_locks::Mutex;

/// How long an unresponsive coordinator is contacted only through other brokers. They may be able to reach it
/// when this client cannot, or may keep reporting it as coordinator because they have not yet detected its
/// failure.
const AVOID_PERIOD: Duration = Duration::from_secs(30);

/// The cached group coordinator, shared by all group members of a client.
#[derive(Debug, Default)]
pub(crate) struct CoordinatorCache(Mutex<CoordinatorCacheState>);

#[derive(Debug, Default)]
struct CoordinatorCacheState {
    coordinator_id: Option<u32>,
    /// The broker that should not be tried first, and the time at which that expires.
    avoided: Option<(u32, Instant)>,
}

impl CoordinatorCache {
    /// Stores the coordinator reported in a response. `None` means that the responding broker does not know
    /// the coordinator.
    pub(crate) fn update(&self, broker: Option<u32>) {
        self.0.lock().coordinator_id = broker;
    }

    /// Returns the broker to try first.
    pub(crate) fn preferred_broker(&self, now: Instant) -> Option<u32> {
        let avoided = self.avoided_broker(now);
        self.0.lock().coordinator_id.filter(|id| avoided != Some(*id))
    }

    /// Returns the broker to try last.
    pub(crate) fn avoided_broker(&self, now: Instant) -> Option<u32> {
        self.0.lock().avoided.filter(|(_, until)| now < *until).map(|(broker, _)| broker)
    }

    /// Records that a broker did not respond or should be reached through other brokers. It is not tried
    /// first for `AVOID_PERIOD`.
    pub(crate) fn avoid(&self, broker: u32, now: Instant) {
        self.0.lock().avoided = Some((broker, now + AVOID_PERIOD));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_coordinator_is_avoided_temporarily() {
        let coordinator = CoordinatorCache::default();
        let now = Instant::now();
        assert_eq!(coordinator.preferred_broker(now), None);
        coordinator.update(Some(1));
        assert_eq!(coordinator.preferred_broker(now), Some(1));
        coordinator.avoid(1, now);
        // The responding broker has not yet detected the coordinator's failure.
        coordinator.update(Some(1));
        assert_eq!(coordinator.preferred_broker(now), None);
        coordinator.update(Some(2));
        assert_eq!(coordinator.preferred_broker(now), Some(2), "a new coordinator is used immediately");
        coordinator.update(Some(1));
        assert_eq!(coordinator.preferred_broker(now), None);
        assert_eq!(coordinator.preferred_broker(now + AVOID_PERIOD), Some(1));
        coordinator.update(None);
        assert_eq!(coordinator.preferred_broker(now + AVOID_PERIOD), None);
    }
}
