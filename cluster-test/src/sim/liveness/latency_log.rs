//! The latencies that the clients of the liveness phase observed.

use std::collections::BTreeMap;
use std::time::Duration;

/// An operation is on time if it takes at most twice as long as the slowest one without a fault, plus this margin.
const LATENCY_MARGIN: Duration = Duration::from_millis(50);

/// The successful operations of one period, by the name of their client.
#[derive(Debug, Default)]
pub(super) struct LatencyLog(BTreeMap<&'static str, ClientLatencies>);

#[derive(Debug, Default)]
struct ClientLatencies {
    /// The interval at which the client offers operations.
    interval: Duration,
    latencies: Vec<Duration>,
}

impl LatencyLog {
    pub(super) fn record(&mut self, client: &'static str, interval: Duration, latency: Duration) {
        self.0
            .entry(client)
            .or_insert(ClientLatencies { interval, latencies: Vec::new() })
            .latencies
            .push(latency);
    }

    /// Returns the clients that have completed an operation.
    pub(super) fn active_clients(&self) -> Vec<&'static str> {
        self.0.keys().copied().collect()
    }

    /// Describes each client of `baseline` for which less than `percent` of the operations that it offered during
    /// `period` were on time. One operation may still be in flight.
    pub(super) fn find_slow_clients(&self, baseline: &Self, period: Duration, percent: u128) -> Vec<String> {
        let describe = |(client, healthy): (&&str, &ClientLatencies)| {
            let limit = *healthy.latencies.iter().max()? * 2 + LATENCY_MARGIN;
            let latencies = self.0.get(client).map_or(&[][..], |found| &found.latencies);
            let on_time = latencies.iter().filter(|latency| **latency <= limit).count() as u128;
            let offered = period.as_micros() / healthy.interval.as_micros();
            ((on_time + 1) * 100 < offered * percent)
                .then(|| format!("{client}: {on_time} of {offered} within {limit:?}"))
        };
        baseline.0.iter().filter_map(describe).collect()
    }
}
