//! The inter-broker RPC that queries a leader for the offset ranges of its partitions.

use bytes::Bytes;
use prost::Message as _;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::ids::{BrokerId, Offset, PartitionIndex, TopicPartition};
use wire::{internal, pb};

use crate::groups::ConsumerGroups;
use crate::groups::bounds::{Bounds, BoundsQuery, bounds_here};
use crate::routes::relay::{ANSWER_WITHIN, damaged, encode};

pub(crate) const BOUNDS: u8 = 3;

/// Handles an [`OFFSET_RANGES_RPC`] request from another broker.
pub(crate) async fn answer(api: &ConsumerGroups, body: Bytes) -> Result<Bytes, String> {
    let request = internal::BoundsRequest::decode(body).map_err(|error| error.to_string())?;
    let queries: Vec<BoundsQuery> = request.partitions.into_iter().map(query_in).collect();
    let bounds = bounds_here(api, &queries, request.linearizable, Instant::now() + ANSWER_WITHIN);
    let partitions = bounds.await.into_iter().map(bounds_out).collect();
    Ok(encode(Ok(internal::BoundsResponse { partitions })))
}

impl ConsumerGroups {
    /// Requests offset ranges from the broker that leads the partitions. Returns one result per query, in the
    /// same order.
    pub(crate) async fn ask_bounds(
        &self,
        broker: BrokerId,
        queries: &[BoundsQuery],
        linearizable: bool,
        deadline: Instant,
    ) -> Result<Vec<Result<Bounds, ApiError>>, ApiError> {
        let partitions = queries.iter().map(query_out).collect();
        let question = internal::BoundsRequest { partitions, linearizable };
        let answer: internal::BoundsResponse = self.ask(broker, BOUNDS, &question, deadline).await?;
        Ok(answer.partitions.into_iter().map(bounds_in).collect())
    }
}

fn query_out(query: &BoundsQuery) -> internal::BoundsQuery {
    internal::BoundsQuery {
        topic: query.of.topic.clone(),
        partition: query.of.partition.0,
        age_of: query.age_of.map(|offset| offset.0),
        timestamp_ms: query.timestamp_ms,
    }
}

fn query_in(query: internal::BoundsQuery) -> BoundsQuery {
    BoundsQuery {
        of: TopicPartition { topic: query.topic, partition: PartitionIndex(query.partition) },
        age_of: query.age_of.map(Offset),
        timestamp_ms: query.timestamp_ms,
    }
}

fn bounds_out(bounds: Result<Bounds, ApiError>) -> internal::Bounds {
    match bounds {
        Ok(bounds) => internal::Bounds {
            log_start_offset: bounds.log_start.0,
            high_watermark: bounds.high_watermark.0,
            age_ms: bounds.age_ms,
            offset_at_time: bounds.offset_at_time.map(|offset| offset.0),
            ..Default::default()
        },
        Err(error) => internal::Bounds {
            error: pb::ErrorDetail::from(error).encode_to_vec().into(),
            ..Default::default()
        },
    }
}

fn bounds_in(bounds: internal::Bounds) -> Result<Bounds, ApiError> {
    if !bounds.error.is_empty() {
        return Err(pb::ErrorDetail::decode(bounds.error).map_err(|_| damaged())?.into());
    }
    Ok(Bounds {
        log_start: Offset(bounds.log_start_offset),
        high_watermark: Offset(bounds.high_watermark),
        age_ms: bounds.age_ms,
        offset_at_time: bounds.offset_at_time.map(Offset),
    })
}

#[cfg(test)]
mod tests {
    use wire::error_code::ErrorCode;

    use super::*;

    #[test]
    fn questions_about_ends_survive_the_way() {
        let of = TopicPartition { topic: "orders".into(), partition: PartitionIndex(3) };
        let query = BoundsQuery { of, age_of: Some(Offset(1)), timestamp_ms: Some(2) };
        assert_eq!(query_in(query_out(&query)), query);
        let bounds = Bounds {
            log_start: Offset(1),
            high_watermark: Offset(2),
            age_ms: Some(3),
            offset_at_time: Some(Offset(4)),
        };
        assert_eq!(bounds_in(bounds_out(Ok(bounds))), Ok(bounds));
        let error = ApiError::new(ErrorCode::NoLeader, "no leader");
        assert_eq!(bounds_in(bounds_out(Err(error.clone()))), Err(error));
    }
}
