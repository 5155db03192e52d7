//! Converts the record batches of a Kafka fetch response to the committed batches that a mirror appends.
//!
//! Kafka returns its log as stored, so the client must drop aborted batches and transaction markers. Kafka
//! also stores header values that Altair's own batches never have: a marker has a producer ID but no sequence
//! number, and the log cleaner sets a delete horizon attribute.

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::limits::BATCH_BYTES_MAX;
use wire::record::{self, BATCH_HEADER_LEN, MAGIC, Marker, RecordError};

use kafka_server::apis::fetch::AbortedTransaction;

/// Byte positions in a batch header; see [`wire::record`].
const LENGTH: Range<usize> = 8..12;
const MAGIC_POSITION: usize = 16;
const CRC: Range<usize> = 17..21;
const LOW_ATTRIBUTES_POSITION: usize = 22;
const PRODUCER_ID_POSITION: usize = 43;
const PRODUCER_EPOCH_POSITION: usize = 51;
const BASE_SEQUENCE_POSITION: usize = 53;
const PRODUCER_FIELDS: Range<usize> = PRODUCER_ID_POSITION..57;
const TRANSACTIONAL: u8 = 1 << 4;
/// The base timestamp is the time at which the cleaner may remove the batch's tombstones (KIP-534). Record
/// timestamps remain relative to it, so clearing the attribute does not change them.
const DELETE_HORIZON: u8 = 1 << 6;

/// The committed records of one partition in a fetch response.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct CommittedBatches {
    /// Valid, non-empty and non-transactional batches in offset order.
    pub(super) batches: Vec<u8>,
    /// The offset after the last batch that was kept or dropped.
    pub(super) next_offset: u64,
    /// True if Kafka's log itself lacks some of the fetched offsets.
    pub(super) has_compacted_gap: bool,
}

/// Extracts the committed records in `offsets`, which runs from the fetch offset to the last stable offset.
///
/// # Errors
/// If the first new batch cannot be copied. A later invalid batch ends the result instead, so that the
/// records before it are copied and the next fetch reports it.
pub(super) fn extract_committed(
    mut log: Bytes,
    offsets: Range<u64>,
    mut aborted: Vec<AbortedTransaction>,
) -> Result<CommittedBatches, ApiError> {
    aborted.sort_by_key(|transaction| std::cmp::Reverse(transaction.first_offset));
    let mut extractor = Extractor {
        fetch_offset: offsets.start,
        aborted,
        aborting_producers: BTreeSet::new(),
        result: CommittedBatches {
            batches: Vec::with_capacity(log.len()),
            next_offset: offsets.start,
            has_compacted_gap: false,
        },
    };
    while extractor.result.next_offset < offsets.end {
        let added = match split_batch(&mut log) {
            Ok(Some(batch)) => extractor.add(batch, offsets.end),
            Ok(None) => break,
            Err(error) => Err(error),
        };
        match added {
            Ok(true) => {}
            Err(error) if extractor.result.next_offset == offsets.start => {
                return Err(describe_error(&error, offsets.start));
            }
            Ok(false) | Err(_) => break,
        }
    }
    Ok(extractor.result)
}

struct Extractor {
    fetch_offset: u64,
    /// The aborted transactions that have not started yet, latest first.
    aborted: Vec<AbortedTransaction>,
    /// The producers whose current transaction ends with an abort marker.
    aborting_producers: BTreeSet<i64>,
    result: CommittedBatches,
}

impl Extractor {
    /// Processes the next batch of the log. Returns false if it is not below `last_stable_offset`.
    fn add(&mut self, stored: Bytes, last_stable_offset: u64) -> Result<bool, RecordError> {
        let producer_id =
            stored[PRODUCER_ID_POSITION..].first_chunk().copied().map_or(-1, i64::from_be_bytes);
        let is_transactional = stored[LOW_ATTRIBUTES_POSITION] & TRANSACTIONAL != 0;
        let batch = normalize_header(stored)?;
        let header = record::validate_batch(&batch)?;
        let (position, end) = (self.result.next_offset, header.next_offset().0);
        if end > last_stable_offset {
            return Ok(false);
        }
        while let Some(started) = self.aborted.pop_if(|next| next.first_offset < end.cast_signed()) {
            self.aborting_producers.insert(started.producer_id);
        }
        let is_aborted = is_transactional && self.aborting_producers.contains(&producer_id);
        if header.record_count == 0 {
            // The cleaner keeps the header of a producer's last batch.
        } else if header.is_control() {
            if record::read_marker(&batch)? == Marker::Abort {
                self.aborting_producers.remove(&producer_id);
            }
        } else if !is_aborted && end > position {
            if batch.len() > BATCH_BYTES_MAX {
                return Err(RecordError::TooLarge);
            }
            if header.base_offset < position && position > self.fetch_offset {
                return Err(RecordError::Malformed("its offsets overlap those of the previous batch"));
            }
            self.result.batches.extend_from_slice(&batch);
        }
        if end > position {
            self.result.has_compacted_gap |= header.base_offset > position || header.has_gaps();
            self.result.next_offset = end;
        }
        Ok(true)
    }
}

/// Removes the first batch from `log`. Returns `None` if it is incomplete: Kafka cuts a response at its size
/// limit, also in the middle of a batch.
fn split_batch(log: &mut Bytes) -> Result<Option<Bytes>, RecordError> {
    // The length and the magic byte have the same position in all message formats.
    let Some(magic) = log.get(MAGIC_POSITION).map(|magic| magic.cast_signed()) else { return Ok(None) };
    let length = log[LENGTH].try_into().map_or(0, u32::from_be_bytes) as usize;
    let length = length.saturating_add(LENGTH.end);
    if length > log.len() {
        Ok(None)
    } else if magic != MAGIC {
        Err(RecordError::Magic(magic))
    } else if length < BATCH_HEADER_LEN {
        Err(RecordError::Malformed("the batch length is shorter than the header"))
    } else {
        Ok(Some(log.split_to(length)))
    }
}

/// Clears the transactional and delete horizon attributes, and the producer fields unless all are set.
fn normalize_header(stored: Bytes) -> Result<Bytes, RecordError> {
    let is_set = [PRODUCER_ID_POSITION, PRODUCER_EPOCH_POSITION, BASE_SEQUENCE_POSITION]
        .map(|position| stored[position].cast_signed() >= 0);
    let has_partial_producer = is_set.contains(&true) && is_set.contains(&false);
    if !has_partial_producer && stored[LOW_ATTRIBUTES_POSITION] & (TRANSACTIONAL | DELETE_HORIZON) == 0 {
        return Ok(stored);
    }
    // Verify the old checksum first, because the new one would hide corruption.
    let mut batch = stored.to_vec();
    record::seal(&mut batch);
    let crc = |batch: &[u8]| batch[CRC].try_into().map_or(0, u32::from_be_bytes);
    if crc(&batch) != crc(&stored) {
        return Err(RecordError::Crc { stored: crc(&stored), computed: crc(&batch) });
    }
    batch[LOW_ATTRIBUTES_POSITION] &= !(TRANSACTIONAL | DELETE_HORIZON);
    if has_partial_producer {
        batch[PRODUCER_FIELDS].fill(0xff);
    }
    record::seal(&mut batch);
    Ok(batch.into())
}

fn describe_error(error: &RecordError, offset: u64) -> ApiError {
    let (code, problem) = match error {
        RecordError::Magic(magic @ (0 | 1)) => (
            ErrorCode::UnsupportedVersion,
            format!("it has message format v{magic}, and only v2 is supported"),
        ),
        RecordError::TooLarge => {
            (ErrorCode::CorruptBatch, format!("it is larger than {} MiB", BATCH_BYTES_MAX >> 20))
        }
        _ => (ErrorCode::CorruptBatch, error.to_string()),
    };
    ApiError::new(code, format!("cannot copy the Kafka batch at offset {offset}: {problem}")).reason(
        "delete the records up to and including that batch in Kafka, or copy this topic with a consumer and \
         a producer instead of a mirror",
    )
}
