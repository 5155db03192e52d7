//! Warns about existing keys that lookups will not find when a topic gets a key index.

use std::sync::Arc;
use std::time::Duration;

use diagnostics::format::pluralize;
use engine::metadata::image::Topic;
use futures::StreamExt as _;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::ids::PartitionIndex;

use crate::count;
use crate::duration::millis_u32;
use crate::routing::peer_rpc::{PeerHandlers, PeerMethod};
use crate::topics::TopicLayer;

const COUNT_MISPLACED: PeerMethod<CountMisplacedRequest, CountMisplacedResponse> = PeerMethod::bulk(32);
/// Maximum duration of the scans of all partitions. The indexer checks the remaining records later.
const SCAN_TIMEOUT: Duration = Duration::from_secs(5);
/// The time that a leader has to respond after its scan has timed out.
const RESPONSE_MARGIN: Duration = Duration::from_millis(500);
const MAX_CONCURRENT_SCANS: usize = 8;

/// Requests the number of a partition's keys that belong in another partition.
#[derive(Clone, PartialEq, prost::Message)]
struct CountMisplacedRequest {
    #[prost(string, tag = "1")]
    topic: String,
    #[prost(uint32, tag = "2")]
    partition: u32,
    #[prost(uint32, tag = "3")]
    timeout_ms: u32,
}

/// The default value describes a partition that was not checked.
#[derive(Clone, PartialEq, prost::Message)]
struct CountMisplacedResponse {
    #[prost(uint64, tag = "1")]
    keys: u64,
    #[prost(bool, tag = "2")]
    is_complete: bool,
}

pub(crate) fn register(handlers: &mut PeerHandlers<Arc<TopicLayer>>) {
    handlers
        .add(COUNT_MISPLACED, |api, request| async move { Ok(api.count_misplaced_local(&request).await?) });
}

impl TopicLayer {
    /// Returns warnings about misplaced keys if the change from `before` to `after` enables the key index.
    pub(super) async fn key_placement_warnings(
        &self,
        before: &Topic,
        after: &Topic,
        deadline: Instant,
    ) -> Vec<String> {
        if before.has_key_index() || !after.has_key_index() || before.partitions.len() < 2 {
            return Vec::new();
        }
        // Half of the remaining time is left for the change itself.
        let (name, now) = (&before.name, Instant::now());
        let deadline = now + (deadline.saturating_duration_since(now) / 2).min(SCAN_TIMEOUT);
        let mut scans = futures::stream::iter(0..count(before.partitions.len()))
            .map(|partition| self.count_misplaced(name, partition, deadline))
            .buffer_unordered(MAX_CONCURRENT_SCANS);
        let (mut keys, mut unchecked) = (0, 0);
        while let Some(response) = scans.next().await {
            let response = response.unwrap_or_default();
            keys += response.keys;
            unchecked += u64::from(!response.is_complete);
        }
        let mut warnings = Vec::new();
        if keys > 0 {
            warnings.push(format!(
                "topic {name:?} has {} in the wrong partition: lookups, conditional writes and deletes by key \
                 ignore these records, and new values in the wrong partition are rejected; produce each key \
                 again with the murmur2 partitioner (partitioner=murmur2_random in librdkafka)",
                pluralize(keys, "key")
            ));
        }
        if unchecked > 0 {
            warnings.push(format!(
                "{} of topic {name:?} could not be checked completely for keys that lookups will not find; \
                 use explain on the topic once the key index is built",
                pluralize(unchecked, "partition")
            ));
        }
        warnings
    }

    async fn count_misplaced(
        &self,
        topic: &str,
        partition: u32,
        deadline: Instant,
    ) -> Result<CountMisplacedResponse, ApiError> {
        let image = self.access.deps().metadata.image();
        let leader = self.routing.require_leader(&image, topic, PartitionIndex(partition))?;
        let timeout = deadline.saturating_duration_since(Instant::now());
        let request =
            CountMisplacedRequest { topic: topic.to_owned(), partition, timeout_ms: millis_u32(timeout) };
        if timeout.is_zero() {
            Ok(CountMisplacedResponse::default())
        } else if leader == self.access.broker_id {
            self.count_misplaced_local(&request).await
        } else {
            self.routing
                .call_peer_with_timeout(leader, COUNT_MISPLACED, &request, timeout + RESPONSE_MARGIN)
                .await
        }
    }

    /// Scans the local replica, which must be the leader.
    async fn count_misplaced_local(
        &self,
        request: &CountMisplacedRequest,
    ) -> Result<CountMisplacedResponse, ApiError> {
        let deadline = Instant::now() + Duration::from_millis(request.timeout_ms.into());
        let image = self.access.deps().metadata.image();
        let topic = self.routing.topic(&image, &request.topic)?;
        let replica = self.routing.replica(&image, topic, PartitionIndex(request.partition))?;
        let (keys, is_complete) =
            replica.scan_misplaced_keys(count(topic.partitions.len()), deadline).await?;
        Ok(CountMisplacedResponse { keys, is_complete })
    }
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;

    #[test]
    fn messages_match_golden_bytes() {
        let request = CountMisplacedRequest { topic: "t".to_owned(), partition: 2, timeout_ms: 3 };
        assert_eq!(request.encode_to_vec(), [10, 1, b't', 16, 2, 24, 3]);
        assert_eq!(CountMisplacedResponse { keys: 4, is_complete: true }.encode_to_vec(), [8, 4, 16, 1]);
    }
}
