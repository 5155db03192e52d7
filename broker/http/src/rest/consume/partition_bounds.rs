//! Looks up the start and end offsets of partitions at their leaders.

use std::time::Duration;

use api::{Api, ListOffsetsRequest, OffsetQuery, OffsetSpec, RequestContext};
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::ids::TopicPartition;

use crate::rest::framework::argument_lookup;

const LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);

/// The current start and end offsets of a partition, and the offsets for the requested timestamps.
pub(super) struct PartitionBounds {
    pub(super) first: u64,
    pub(super) end: u64,
    pub(super) timestamp_offsets: Vec<u64>,
}

/// Returns the partitions whose leaders do not respond, each with its error.
pub(super) async fn unavailable_partitions(
    api: &Api,
    context: &RequestContext,
    tps: &[TopicPartition],
) -> Result<Vec<(TopicPartition, ApiError)>, ApiError> {
    let found = query_bounds(api, context, tps, &[]).await?;
    Ok(tps.iter().zip(found).filter_map(|(tp, found)| Some((tp.clone(), found.err()?))).collect())
}

/// Queries the leaders for the bounds of each partition. A partition without a leader gets an error.
pub(super) async fn query_bounds(
    api: &Api,
    context: &RequestContext,
    tps: &[TopicPartition],
    timestamps: &[i64],
) -> Result<Vec<Result<PartitionBounds, ApiError>>, ApiError> {
    let specs = [OffsetSpec::Earliest, OffsetSpec::Latest].into_iter();
    let specs: Vec<OffsetSpec> = specs.chain(timestamps.iter().copied().map(OffsetSpec::Timestamp)).collect();
    let query =
        |tp: &TopicPartition, spec| OffsetQuery { topic: tp.topic.clone(), partition: tp.partition, spec };
    let queries = tps.iter().flat_map(|tp| specs.iter().map(move |spec| query(tp, *spec))).collect();
    let request = ListOffsetsRequest { queries, linearizable: false };
    let context = context.with_deadline(Instant::now() + LOOKUP_TIMEOUT);
    let found = api.records.list_offsets(&context, request).await?;
    let bounds = found.chunks(specs.len()).map(|items| {
        let offsets = items.iter().map(|item| Ok(item.result.as_ref().map_err(ApiError::clone)?.offset.0));
        match offsets.collect::<Result<Vec<u64>, ApiError>>()?.as_slice() {
            [first, end, timestamp_offsets @ ..] => Ok(PartitionBounds {
                first: *first,
                end: *end,
                timestamp_offsets: timestamp_offsets.to_vec(),
            }),
            _ => Err(argument_lookup::missing_result()),
        }
    });
    Ok(bounds.collect())
}
