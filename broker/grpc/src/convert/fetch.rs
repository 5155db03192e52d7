//! Protobuf conversions for fetch requests and responses. Data is returned as record batches or as decoded
//! records.

use api::{FetchItem, Fetched, FetchedItem};
use bytes::Bytes;
use prost::Message as _;
use wire::api_error::ApiError;
use wire::ids::{LeaderEpoch, Offset, PartitionIndex};
use wire::limits::INFLATED_BYTES_MAX;
use wire::pb;
use wire::record::{BatchHeader, OwnedRecord, decode_records, dense};

use super::bounded;

/// Maximum protobuf overhead per record in a response: the field tag and the length prefix.
pub(crate) const FRAME_BYTES: usize = 6;
/// Per-partition fetch size if the client sets no limit.
const PARTITION_BYTES_DEFAULT: usize = 1 << 20;

/// Validates and converts the partitions of a fetch request.
pub(crate) fn items(partitions: Vec<pb::PartitionFetch>) -> Result<Vec<FetchItem>, ApiError> {
    bounded(partitions.len())?;
    let items = partitions.into_iter().map(|item| FetchItem {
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
pub(crate) struct Room {
    left: usize,
    is_whole: bool,
}

impl Room {
    pub(crate) fn new(left: usize) -> Self {
        Self { left, is_whole: true }
    }

    /// Reserves space for a record if enough remains. The first record of a response always fits; otherwise
    /// an oversized record could never be read.
    pub(crate) fn take(&mut self, bytes: usize) -> bool {
        let fits = bytes <= self.left || self.is_whole;
        if fits {
            self.left = self.left.saturating_sub(bytes);
            self.is_whole = false;
        }
        fits
    }
}

/// Converts the data fetched from one partition, starting at `offset`. With `plain`, returns decoded records
/// for as long as they fit in `budget`. Otherwise returns batches, which are rewritten to have no offset gaps
/// unless `gaps` is set. The result includes the next offset to fetch.
pub(crate) fn fetched(
    item: FetchedItem,
    offset: Offset,
    (plain, gaps): (bool, bool),
    room: &mut Room,
) -> pb::PartitionFetched {
    let FetchedItem { topic, partition, shape, result } = item;
    let blank = pb::PartitionFetched {
        topic,
        partition: partition.0,
        topic_id: shape.map(|shape| shape.id.to_string()).unwrap_or_default(),
        topic_partitions: shape.map_or(0, |shape| shape.partitions),
        ..Default::default()
    };
    let fetched = match result {
        Ok(fetched) => fetched,
        Err(error) => return pb::PartitionFetched { error: Some(error.into()), ..blank },
    };
    let known = pb::PartitionFetched {
        high_watermark: fetched.high_watermark.0,
        log_start_offset: fetched.log_start.0,
        leader_epoch: fetched.leader_epoch.0,
        ..blank
    };
    let next = fetched.batches.last().map_or(offset, next_offset).max(offset);
    let told = match (plain, gaps) {
        (true, _) => plain_records(&fetched, offset, room)
            .map(|(records, left)| (pb::PartitionFetched { records, ..known.clone() }, left)),
        (false, true) => {
            Ok((pb::PartitionFetched { batches: fetched.batches.joined(), ..known.clone() }, None))
        }
        (false, false) => fetched
            .batches
            .iter()
            .map(dense)
            .collect::<Result<Vec<_>, _>>()
            .map(|batches| {
                // Batches that were rewritten without gaps can be larger than the stored ones.
                let wanted = batches.concat().into_iter().filter(|batch| next_offset(batch) > offset);
                let (mut batches, mut left) = (Vec::new(), None);
                for batch in wanted {
                    if !room.take(batch.len()) {
                        left = BatchHeader::parse(&batch).ok().map(|first| Offset(first.base_offset));
                        break;
                    }
                    batches.push(batch);
                }
                (
                    pb::PartitionFetched {
                        batches: fetched.batches.instead(batches).joined(),
                        ..known.clone()
                    },
                    left,
                )
            })
            .map_err(ApiError::from),
    };
    match told {
        Ok((told, left)) => pb::PartitionFetched { next_offset: Some(left.unwrap_or(next).0), ..told },
        Err(error) => pb::PartitionFetched { error: Some(error.into()), ..known },
    }
}

fn next_offset(batch: &Bytes) -> Offset {
    BatchHeader::parse(batch).map_or(Offset(0), |header| header.next_offset())
}

/// Decodes records until `budget` is exhausted. Also returns the offset of the first record that did not fit.
fn plain_records(
    fetched: &Fetched,
    offset: Offset,
    room: &mut Room,
) -> Result<(Vec<pb::StoredRecord>, Option<Offset>), ApiError> {
    let mut records = Vec::new();
    for batch in &fetched.batches {
        for record in decode_records(batch, INFLATED_BYTES_MAX)? {
            if record.offset < offset {
                continue;
            }
            let place = record.offset;
            let record = record_out(record);
            if !room.take(record.encoded_len() + FRAME_BYTES) {
                return Ok((records, Some(place)));
            }
            records.push(record);
        }
    }
    Ok((records, None))
}

/// Converts a stored record to its protobuf form.
pub(crate) fn record_out(record: OwnedRecord) -> pb::StoredRecord {
    let plain = pb::Record {
        key: record.key,
        value: record.value,
        timestamp_ms: record.timestamp_ms,
        ..Default::default()
    };
    pb::StoredRecord { offset: record.offset.0, record: Some(plain.with_headers(record.headers)) }
}
