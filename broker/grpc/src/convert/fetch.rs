//! Protobuf conversions for fetch requests and responses. Data is returned as record batches or as decoded
//! records.

use api::{FetchResult, PartitionFetchRequest, PartitionFetchResult};
use bytes::Bytes;
use prost::Message as _;
use wire::api_error::ApiError;
use wire::ids::{LeaderEpoch, Offset, PartitionIndex};
use wire::limits::INFLATED_BYTES_MAX;
use wire::pb;
use wire::record::{BatchHeader, decode_records, dense};

use super::check_partition_count;

/// Maximum protobuf overhead per record in a response: the field tag and the length prefix.
pub(crate) const RECORD_OVERHEAD_BYTES: usize = 6;
/// Per-partition fetch size if the client sets no limit.
const PARTITION_BYTES_DEFAULT: usize = 1 << 20;

/// Validates and converts the partitions of a fetch request.
pub(crate) fn items_from_proto(
    partitions: Vec<pb::PartitionFetch>,
) -> Result<Vec<PartitionFetchRequest>, ApiError> {
    check_partition_count(partitions.len())?;
    let items = partitions.into_iter().map(|item| PartitionFetchRequest {
        topic: item.topic,
        partition: PartitionIndex(item.partition),
        offset: Offset(item.offset),
        max_bytes: match item.max_bytes {
            0 => PARTITION_BYTES_DEFAULT,
            bytes => usize::try_from(bytes).unwrap_or(usize::MAX),
        },
        leader_epoch: (item.leader_epoch != 0).then_some(LeaderEpoch(item.leader_epoch)),
    });
    Ok(items.collect())
}

/// The number of bytes that remain for records in a response.
pub(crate) struct FetchResponseByteBudget {
    remaining: usize,
    is_unused: bool,
}

impl FetchResponseByteBudget {
    pub(crate) fn new(remaining: usize) -> Self {
        Self { remaining, is_unused: true }
    }

    /// Reserves space for a record if enough remains. The first record of a response always fits; otherwise
    /// an oversized record could never be read.
    pub(crate) fn try_reserve(&mut self, bytes: usize) -> bool {
        let fits = bytes <= self.remaining || self.is_unused;
        if fits {
            self.remaining = self.remaining.saturating_sub(bytes);
            self.is_unused = false;
        }
        fits
    }
}

/// Converts the data fetched from one partition, starting at `offset`. With `plain`, returns decoded records
/// for as long as they fit in `budget`. Otherwise returns batches, which are rewritten to have no offset gaps
/// unless `gaps` is set. The result includes the next offset to fetch.
pub(crate) fn partition_to_proto(
    item: PartitionFetchResult,
    offset: Offset,
    plain: bool,
    gaps: bool,
    budget: &mut FetchResponseByteBudget,
) -> pb::PartitionFetched {
    let PartitionFetchResult { topic, partition, shape, result } = item;
    let base = pb::PartitionFetched {
        topic,
        partition: partition.0,
        topic_id: shape.map(|shape| shape.id.to_string()).unwrap_or_default(),
        topic_partitions: shape.map_or(0, |shape| shape.partitions),
        ..Default::default()
    };
    let fetched = match result {
        Ok(fetched) => fetched,
        Err(error) => return pb::PartitionFetched { error: Some(error.into()), ..base },
    };
    let with_offsets = pb::PartitionFetched {
        high_watermark: fetched.readable_end.0,
        log_start_offset: fetched.log_start.0,
        leader_epoch: fetched.leader_epoch.0,
        ..base
    };
    let next = fetched.batches.last().map_or(offset, next_offset).max(offset);
    let converted = match (plain, gaps) {
        (true, _) => plain_records(&fetched, offset, budget).map(|(records, first_omitted)| {
            (pb::PartitionFetched { records, ..with_offsets.clone() }, first_omitted)
        }),
        (false, true) => Ok((
            pb::PartitionFetched { batches: fetched.batches.to_contiguous(), ..with_offsets.clone() },
            None,
        )),
        (false, false) => batches_without_gaps(&fetched, offset, budget).map(|(batches, first_omitted)| {
            let batches = fetched.batches.with_batches(batches).to_contiguous();
            (pb::PartitionFetched { batches, ..with_offsets.clone() }, first_omitted)
        }),
    };
    match converted {
        Ok((converted, first_omitted)) => {
            pb::PartitionFetched { next_offset: Some(first_omitted.unwrap_or(next).0), ..converted }
        }
        Err(error) => pb::PartitionFetched { error: Some(error.into()), ..with_offsets },
    }
}

fn next_offset(batch: &Bytes) -> Offset {
    BatchHeader::parse(batch).map_or(Offset(0), |header| header.next_offset())
}

/// Rewrites batches without gaps, which can make them larger, until `budget` is exhausted. Also returns the offset of
/// the first batch that did not fit.
fn batches_without_gaps(
    fetched: &FetchResult,
    offset: Offset,
    budget: &mut FetchResponseByteBudget,
) -> Result<(Vec<Bytes>, Option<Offset>), ApiError> {
    let mut batches = Vec::new();
    for stored in &fetched.batches {
        for batch in dense(stored)?.into_iter().filter(|batch| next_offset(batch) > offset) {
            if !budget.try_reserve(batch.len()) {
                return Ok((batches, Some(Offset(BatchHeader::parse(&batch)?.base_offset))));
            }
            batches.push(batch);
        }
    }
    Ok((batches, None))
}

/// Decodes records until `budget` is exhausted. Also returns the offset of the first record that did not fit.
fn plain_records(
    fetched: &FetchResult,
    offset: Offset,
    budget: &mut FetchResponseByteBudget,
) -> Result<(Vec<pb::StoredRecord>, Option<Offset>), ApiError> {
    let mut records = Vec::new();
    for batch in &fetched.batches {
        for record in decode_records(batch, INFLATED_BYTES_MAX)? {
            if record.offset < offset {
                continue;
            }
            let record_offset = record.offset;
            let record = pb::StoredRecord::from(record);
            if !budget.try_reserve(record.encoded_len() + RECORD_OVERHEAD_BYTES) {
                return Ok((records, Some(record_offset)));
            }
            records.push(record);
        }
    }
    Ok((records, None))
}
