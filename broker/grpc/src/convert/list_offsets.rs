//! Protobuf conversions for offset lookups: earliest, latest or by timestamp.

use api::{ListOffsetsRequest, OffsetQuery, OffsetQueryResult, OffsetSpec};
use wire::api_error::ApiError;
use wire::ids::PartitionIndex;
use wire::pb;

use super::{check_partition_count, invalid};

/// Validates and converts a `ListOffsets` request.
pub(crate) fn request(request: pb::ListOffsetsRequest) -> Result<ListOffsetsRequest, ApiError> {
    use pb::partition_offset_query::At;
    check_partition_count(request.partitions.len())?;
    let queries = request.partitions.into_iter().map(|item| {
        let at = match item.at {
            Some(At::Earliest(true)) => OffsetSpec::Earliest,
            Some(At::Latest(true)) => OffsetSpec::Latest,
            Some(At::TimestampMs(ms)) => OffsetSpec::Timestamp(ms),
            Some(At::Earliest(false) | At::Latest(false)) | None => {
                return Err(invalid("each partition must set one of earliest, latest or timestamp_ms"));
            }
        };
        Ok(OffsetQuery { topic: item.topic, partition: PartitionIndex(item.partition), spec: at })
    });
    Ok(ListOffsetsRequest {
        queries: queries.collect::<Result<_, ApiError>>()?,
        linearizable: request.linearizable,
    })
}

/// Converts one partition's result. If no record is at or after the requested timestamp, the offset is the
/// high watermark.
pub(crate) fn offset_to_proto(item: OffsetQueryResult) -> pb::PartitionOffset {
    let OffsetQueryResult { topic, partition, topic_id, result } = item;
    let topic_id = topic_id.map(|id| id.to_string()).unwrap_or_default();
    let base = pb::PartitionOffset { topic, partition: partition.0, topic_id, ..Default::default() };
    match result {
        Err(error) => pb::PartitionOffset { error: Some(error.into()), ..base },
        Ok(listed) => pb::PartitionOffset {
            offset: listed.offset.0,
            timestamp_ms: listed.timestamp_ms.unwrap_or_default(),
            leader_epoch: listed.leader_epoch.0,
            ..base
        },
    }
}
