//! Protobuf conversions for offset lookups: earliest, latest or by timestamp.

use api::{ListOffsetsRequest, OffsetQueryResult};
use wire::api_error::ApiError;
use wire::pb;

use super::check_partition_count;

/// Validates and converts a `ListOffsets` request.
pub(crate) fn request(request: pb::ListOffsetsRequest) -> Result<ListOffsetsRequest, ApiError> {
    check_partition_count(request.partitions.len())?;
    api::list_offsets_from_proto(request)
}

/// Converts one partition's result. If no record is at or after the requested timestamp, the offset is the
/// high watermark.
pub(crate) fn offset_to_proto(item: OffsetQueryResult) -> pb::PartitionOffset {
    let topic_id = item.topic_id.map(|id| id.to_string()).unwrap_or_default();
    pb::PartitionOffset { topic: item.topic.clone(), topic_id, ..api::found_offset_to_proto(item) }
}
