//! Reads one replica of a partition in full from the broker that hosts it.

use client::PinnedBroker;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::limits::INFLATED_BYTES_MAX;
use wire::pb;
use wire::record::{decode_records, split_batches, validate_batch};

use super::common_worker_state::WorkloadPartition;
use super::value_encoding;
use crate::history::{FinalReadRecord, FinalReadResponse};

/// Maximum size of one fetch, in bytes.
const MAX_FETCH_BYTES: u32 = 4 << 20;

/// Returns the high watermark or log start offset of the broker's local replica.
pub(super) async fn list_offset(
    broker: &PinnedBroker,
    partition: &WorkloadPartition,
    at: pb::partition_offset_query::At,
    linearizable: bool,
) -> Result<u64, ApiError> {
    let query = pb::PartitionOffsetQuery {
        topic: partition.topic.to_string(),
        partition: partition.part,
        at: Some(at),
    };
    let request = pb::ListOffsetsRequest { partitions: vec![query], linearizable };
    let response = broker.list_offsets(request).await.map_err(client::ClientError::into_api)?;
    let result = response.partitions.into_iter().next().ok_or_else(|| missing_partition_error(broker))?;
    match result.error {
        Some(detail) => Err(detail.into()),
        None => Ok(result.offset),
    }
}

/// Reads all records from the replica's log start offset to its high watermark as of the start of the call.
///
/// # Errors
/// Returns the broker's error, `corrupt_batch` if a batch fails its checksum, or `internal` if a fetch below
/// the high watermark returns no data.
pub(super) async fn read_all(
    broker: &PinnedBroker,
    partition: &WorkloadPartition,
) -> Result<FinalReadResponse, ApiError> {
    let earliest = pb::partition_offset_query::At::Earliest(true);
    let start = list_offset(broker, partition, earliest, false).await?;
    let mut contents = FinalReadResponse { start, hw: start, recs: Vec::new() };
    let mut from = start;
    loop {
        let page = fetch_page(broker, partition, from).await?;
        // The first page fixes the end offset, which could otherwise keep advancing.
        if from == start {
            contents.hw = page.high_watermark;
        }
        let next = append_page(&mut contents, from, page.batches)?;
        if next >= contents.hw {
            return Ok(contents);
        }
        if next == from {
            let message = format!(
                "{} returned no data at offset {from}, which is below its high watermark {}",
                broker.address(),
                contents.hw
            );
            return Err(ApiError::new(ErrorCode::Internal, message));
        }
        from = next;
    }
}

async fn fetch_page(
    broker: &PinnedBroker,
    partition: &WorkloadPartition,
    offset: u64,
) -> Result<pb::PartitionFetched, ApiError> {
    let request = pb::FetchRequest {
        partitions: vec![pb::PartitionFetch {
            topic: partition.topic.to_string(),
            partition: partition.part,
            offset,
            max_bytes: MAX_FETCH_BYTES,
            leader_epoch: 0,
        }],
        min_bytes: 1,
        max_bytes: MAX_FETCH_BYTES,
        max_wait_ms: 0,
        plain: false,
        gaps: true,
        filter: String::new(),
    };
    let response = broker.fetch(request).await.map_err(client::ClientError::into_api)?;
    let fetched = response.partitions.into_iter().next().ok_or_else(|| missing_partition_error(broker))?;
    match fetched.error.clone() {
        Some(detail) => Err(detail.into()),
        None => Ok(fetched),
    }
}

/// Appends the records of a page that lie between `from` and the high watermark. Returns the offset after the
/// page's last batch.
fn append_page(contents: &mut FinalReadResponse, from: u64, batches: bytes::Bytes) -> Result<u64, ApiError> {
    let mut next = from;
    for batch in split_batches(batches) {
        let (_, batch) = batch.map_err(ApiError::from)?;
        let header = validate_batch(&batch).map_err(ApiError::from)?;
        let epoch = u32::try_from(header.leader_epoch).unwrap_or(0);
        for record in decode_records(&batch, INFLATED_BYTES_MAX).map_err(ApiError::from)? {
            let off = record.offset.0;
            if (next..contents.hw).contains(&off) {
                let val = value_encoding::decode(record.value.as_deref());
                contents.recs.push(FinalReadRecord { off, val, epoch, sum: header.crc });
            }
        }
        next = next.max(header.next_offset().0);
    }
    Ok(next)
}

fn missing_partition_error(broker: &PinnedBroker) -> ApiError {
    ApiError::new(
        ErrorCode::Internal,
        format!("the response from {} does not include the partition", broker.address()),
    )
}
