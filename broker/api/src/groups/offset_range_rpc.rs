//! The inter-broker RPC that queries a leader for the offset ranges of its partitions.

use std::sync::Arc;

use prost::Message as _;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::ids::{BrokerId, Offset, PartitionIndex, TopicPartition};
use wire::{internal, pb};

use crate::groups::ConsumerGroupLayer;
use crate::groups::leader_offset_ranges::{OffsetRangeQuery, PartitionOffsetRange, offset_ranges_local};
use crate::routing::peer_rpc::{PEER_RPC_TIMEOUT, PeerHandlers, PeerMethod, malformed_response};

const OFFSET_RANGES: PeerMethod<internal::BoundsRequest, internal::BoundsResponse> = PeerMethod::control(3);

pub(crate) fn register(handlers: &mut PeerHandlers<Arc<ConsumerGroupLayer>>) {
    handlers.add(OFFSET_RANGES, |api, request| async move {
        let queries: Vec<OffsetRangeQuery> = request.partitions.into_iter().map(query_from_proto).collect();
        let deadline = Instant::now() + PEER_RPC_TIMEOUT;
        let ranges = offset_ranges_local(&api, &queries, request.linearizable, deadline).await;
        Ok(internal::BoundsResponse { partitions: ranges.into_iter().map(range_to_proto).collect() })
    });
}

impl ConsumerGroupLayer {
    /// Requests offset ranges from the broker that leads the partitions. Returns one result per query, in the
    /// same order.
    pub(crate) async fn request_offset_ranges(
        &self,
        broker: BrokerId,
        queries: &[OffsetRangeQuery],
        linearizable: bool,
        deadline: Instant,
    ) -> Result<Vec<Result<PartitionOffsetRange, ApiError>>, ApiError> {
        let partitions = queries.iter().map(query_to_proto).collect();
        let request = internal::BoundsRequest { partitions, linearizable };
        let response = self.routing.call_peer(broker, OFFSET_RANGES, &request, deadline).await?;
        Ok(response.partitions.into_iter().map(range_from_proto).collect())
    }
}

fn query_to_proto(query: &OffsetRangeQuery) -> internal::BoundsQuery {
    internal::BoundsQuery {
        topic: query.topic_partition.topic.clone(),
        partition: query.topic_partition.partition.0,
        age_of: query.age_at_offset.map(|offset| offset.0),
        timestamp_ms: query.timestamp_ms,
    }
}

fn query_from_proto(query: internal::BoundsQuery) -> OffsetRangeQuery {
    OffsetRangeQuery {
        topic_partition: TopicPartition { topic: query.topic, partition: PartitionIndex(query.partition) },
        age_at_offset: query.age_of.map(Offset),
        timestamp_ms: query.timestamp_ms,
    }
}

fn range_to_proto(range: Result<PartitionOffsetRange, ApiError>) -> internal::Bounds {
    match range {
        Ok(range) => internal::Bounds {
            log_start_offset: range.log_start.0,
            high_watermark: range.high_watermark.0,
            age_ms: range.age_ms,
            offset_at_time: range.offset_at_time.map(|offset| offset.0),
            ..Default::default()
        },
        Err(error) => internal::Bounds {
            error: pb::ErrorDetail::from(error).encode_to_vec().into(),
            ..Default::default()
        },
    }
}

fn range_from_proto(range: internal::Bounds) -> Result<PartitionOffsetRange, ApiError> {
    if !range.error.is_empty() {
        return Err(pb::ErrorDetail::decode(range.error).map_err(|_| malformed_response())?.into());
    }
    Ok(PartitionOffsetRange {
        log_start: Offset(range.log_start_offset),
        high_watermark: Offset(range.high_watermark),
        age_ms: range.age_ms,
        offset_at_time: range.offset_at_time.map(Offset),
    })
}

#[cfg(test)]
mod tests {
    use wire::error_code::ErrorCode;

    use super::*;

    #[test]
    fn offset_range_messages_round_trip() {
        let topic_partition = TopicPartition { topic: "orders".into(), partition: PartitionIndex(3) };
        let query =
            OffsetRangeQuery { topic_partition, age_at_offset: Some(Offset(1)), timestamp_ms: Some(2) };
        assert_eq!(query_from_proto(query_to_proto(&query)), query);
        let range = PartitionOffsetRange {
            log_start: Offset(1),
            high_watermark: Offset(2),
            age_ms: Some(3),
            offset_at_time: Some(Offset(4)),
        };
        assert_eq!(range_from_proto(range_to_proto(Ok(range))), Ok(range));
        let error = ApiError::new(ErrorCode::NoLeader, "no leader");
        assert_eq!(range_from_proto(range_to_proto(Err(error.clone()))), Err(error));
    }
}
