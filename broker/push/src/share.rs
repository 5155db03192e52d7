//! This broker's share of a queue's rate and concurrency limits.

use std::time::Duration;

use api::{Api, Queue, RequestContext};
use tokio::time::Instant;
use wire::ids::BrokerId;

/// Timeout for the metadata lookup, which is served from memory.
const WITHIN: Duration = Duration::from_secs(1);

/// The limits for one broker's requests to an endpoint, chosen so that all brokers together stay within the
/// queue's limits. A broker's share is proportional to the number of the queue's partitions that it leads.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Share {
    /// Interval between requests. Zero means unlimited.
    pub(crate) interval: Duration,
    /// Maximum number of concurrent requests. `None` means unlimited.
    pub(crate) in_flight: Option<usize>,
}

impl Share {
    /// Computes the quota of the broker `broker_id`.
    pub(crate) fn of(api: &Api, me: BrokerId, queue: &Queue) -> Self {
        let bounds = queue.settings.push.as_ref().map(|push| (push.rate, push.terms.max_in_flight));
        let (rate, in_flight) = bounds.unwrap_or_default();
        if (rate, in_flight) == (0, 0) {
            return Self::default();
        }
        let topics = &queue.settings.topics;
        // Matching patterns requires the metadata of all topics, which an empty list requests.
        let named: Vec<String> =
            if topics.patterns.is_empty() { topics.topics.iter().cloned().collect() } else { Vec::new() };
        let asker = RequestContext::of_broker("push", Instant::now() + WITHIN);
        let map = api.metadata(&asker, &named);
        let read = map.iter().flat_map(|map| &map.topics).filter(|topic| topics.covers(&topic.name));
        let partitions =
            read.filter_map(|topic| topic.result.as_ref().ok()).flat_map(|topic| &topic.partitions);
        let mut led = Led::default();
        for partition in partitions {
            led.all += 1;
            led.own += u32::from(partition.leader == Some(me));
            led.before += u32::from(partition.leader.is_some_and(|leader| leader < me));
        }
        Self {
            interval: if rate == 0 { Duration::ZERO } else { led.interval(rate) },
            in_flight: (in_flight > 0).then(|| led.places(in_flight)),
        }
    }
}

/// Counts of a queue's partitions by leader.
#[derive(Debug, Clone, Copy, Default)]
struct Led {
    all: u32,
    own: u32,
    /// Partitions led by brokers with lower IDs.
    before: u32,
}

impl Led {
    fn interval(self, rate: u32) -> Duration {
        Duration::from_secs(1) * self.all.max(1) / rate.saturating_mul(self.own.max(1))
    }

    /// Returns this broker's share of a concurrency limit. The shares of all brokers add up to `limit`,
    /// except that each broker gets at least one.
    fn places(self, most: u32) -> usize {
        let upto = |led: u32| u64::from(most) * u64::from(led) / u64::from(self.all.max(1));
        let own = upto(self.before + self.own) - upto(self.before);
        usize::try_from(own).unwrap_or(usize::MAX).max(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BROKERS: [Led; 3] = [
        Led { all: 12, own: 1, before: 0 },
        Led { all: 12, own: 3, before: 1 },
        Led { all: 12, own: 8, before: 4 },
    ];

    #[test]
    fn brokers_share_a_rate_by_their_partitions() {
        let a_second = |interval: Duration| 1.0 / interval.as_secs_f64();
        let shares = BROKERS.map(|led| a_second(led.interval(50)));
        assert!((shares.iter().sum::<f64>() - 50.0).abs() < 0.01, "{shares:?}");
        assert_eq!(Led::default().interval(1), Duration::from_secs(1));
    }

    #[test]
    fn brokers_share_requests_in_flight_and_each_has_one() {
        for (most, shares) in [(100, [8, 25, 67]), (7, [1, 2, 5]), (1, [1, 1, 1])] {
            assert_eq!(BROKERS.map(|led| led.places(most)), shares, "{most}");
        }
        assert_eq!(Led::default().places(9), 1, "a broker that leads no partitions still gets one");
    }
}
