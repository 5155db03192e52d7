//! This broker's share of a queue's concurrency limit.

use std::time::Duration;

use api::{Api, QueueDefinition, RequestContext};
use tokio::time::Instant;
use wire::ids::BrokerId;

/// Timeout for the metadata lookup, which is served from memory.
const METADATA_TIMEOUT: Duration = Duration::from_secs(1);

/// The limit on one broker's concurrent requests to an endpoint, in proportion to the number of the queue's
/// partitions that it leads. `None` means unlimited.
pub(crate) fn max_in_flight_share(api: &Api, broker_id: BrokerId, queue: &QueueDefinition) -> Option<usize> {
    let limit =
        queue.settings.push.as_ref().map(|push| push.terms.max_in_flight).filter(|limit| *limit > 0)?;
    let topics = &queue.settings.topics;
    // Matching patterns requires the metadata of all topics, which an empty list requests.
    let topic_names: Vec<String> =
        if topics.patterns.is_empty() { topics.topics.iter().cloned().collect() } else { Vec::new() };
    let context = RequestContext::internal("push", Instant::now() + METADATA_TIMEOUT);
    let metadata = api.records.metadata(&context, &topic_names);
    let subscribed =
        metadata.iter().flat_map(|metadata| &metadata.topics).filter(|topic| topics.covers(&topic.name));
    let partitions =
        subscribed.filter_map(|topic| topic.result.as_ref().ok()).flat_map(|topic| &topic.partitions);
    let mut counts = QueuePartitionLeaderCounts::default();
    for partition in partitions {
        counts.total += 1;
        counts.local += u32::from(partition.leader == Some(broker_id));
        counts.on_lower_ids += u32::from(partition.leader.is_some_and(|leader| leader < broker_id));
    }
    Some(counts.in_flight_share(limit))
}

/// Counts of a queue's partitions by leader.
#[derive(Debug, Clone, Copy, Default)]
struct QueuePartitionLeaderCounts {
    total: u32,
    local: u32,
    /// Partitions led by brokers with lower IDs.
    on_lower_ids: u32,
}

impl QueuePartitionLeaderCounts {
    /// Returns this broker's share of a concurrency limit. The shares of all brokers add up to `limit`,
    /// except that each broker gets at least one.
    fn in_flight_share(self, limit: u32) -> usize {
        let cumulative =
            |partitions: u32| u64::from(limit) * u64::from(partitions) / u64::from(self.total.max(1));
        let local = cumulative(self.on_lower_ids + self.local) - cumulative(self.on_lower_ids);
        usize::try_from(local).unwrap_or(usize::MAX).max(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BROKERS: [QueuePartitionLeaderCounts; 3] = [
        QueuePartitionLeaderCounts { total: 12, local: 1, on_lower_ids: 0 },
        QueuePartitionLeaderCounts { total: 12, local: 3, on_lower_ids: 1 },
        QueuePartitionLeaderCounts { total: 12, local: 8, on_lower_ids: 4 },
    ];

    #[test]
    fn in_flight_limit_is_split_with_at_least_one_per_broker() {
        for (limit, shares) in [(100, [8, 25, 67]), (7, [1, 2, 5]), (1, [1, 1, 1])] {
            assert_eq!(BROKERS.map(|counts| counts.in_flight_share(limit)), shares, "{limit}");
        }
        assert_eq!(
            QueuePartitionLeaderCounts::default().in_flight_share(9),
            1,
            "a broker that leads no partitions still gets one"
        );
    }
}
