//! Transaction markers: the control batches that record a commit or abort in a partition.

use bytes::Bytes;

use super::batch_header::{ATTRIBUTE_CONTROL, ATTRIBUTE_TRANSACTIONAL, CRC_START, set_producer};
use super::builder::RecordBatchBuilder;
use super::compression_type::Compression;
use super::decode::decode_records;
use super::error::RecordError;
use crate::ids::ProducerId;
use crate::limits::INFLATED_BYTES_MAX;

/// The name of the record header that holds a [`CommitStamp`]. Kafka clients ignore the headers of a marker.
const STAMP_HEADER: &str = "txn";

/// Identifies a committed transaction. It is the same in the markers of all its partitions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CommitStamp {
    /// The number of the transaction, unique in its cluster.
    pub number: u64,
    /// When the commit was decided, in Unix milliseconds.
    pub decided_ms: i64,
}

/// The content of a marker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Marker {
    /// The transaction was aborted.
    Abort,
    /// The transaction was committed. Markers written below feature level 12 have no stamp.
    Commit(Option<CommitStamp>),
}

/// Builds a Kafka-compatible commit or abort marker. The broker appends it to a partition after the records
/// of the producer's transaction.
///
/// # Errors
/// Never fails in practice, because a marker is only a few bytes long.
pub fn marker(id: ProducerId, epoch: u16, is_commit: bool, time_ms: i64) -> Result<Bytes, RecordError> {
    build_marker(id, epoch, is_commit, time_ms, &[])
}

/// A commit [`marker`] that also identifies its transaction.
///
/// # Errors
/// As [`marker`].
pub fn commit_marker(
    id: ProducerId,
    epoch: u16,
    stamp: CommitStamp,
    time_ms: i64,
) -> Result<Bytes, RecordError> {
    let stamp = [stamp.number.to_be_bytes(), stamp.decided_ms.to_be_bytes()];
    build_marker(id, epoch, true, time_ms, &[(STAMP_HEADER, stamp.as_flattened())])
}

/// Decodes a control batch.
///
/// # Errors
/// As [`decode_records`]; [`RecordError::Malformed`] if the batch is empty.
pub fn read_marker(batch: &[u8]) -> Result<Marker, RecordError> {
    let record = decode_records(batch, INFLATED_BYTES_MAX)?.pop();
    let record = record.ok_or(RecordError::Malformed("a marker has no record"))?;
    if record.key.is_none_or(|key| key.last() != Some(&1)) {
        return Ok(Marker::Abort);
    }
    let header = record.headers.iter().find(|(name, _)| name == STAMP_HEADER);
    Ok(Marker::Commit(header.and_then(|(_, value)| {
        let (number, rest) = value.split_first_chunk()?;
        let decided_ms = i64::from_be_bytes(*rest.first_chunk()?);
        Some(CommitStamp { number: u64::from_be_bytes(*number), decided_ms })
    })))
}

fn build_marker(
    id: ProducerId,
    epoch: u16,
    is_commit: bool,
    time_ms: i64,
    headers: &[(&str, &[u8])],
) -> Result<Bytes, RecordError> {
    // The key and the value both start with version 0. It is followed by the marker type in the key, and by
    // the coordinator epoch in the value.
    let (key, value) = ([0, 0, 0, u8::from(is_commit)], [0; 6]);
    let mut builder = RecordBatchBuilder::new(Compression::None);
    builder.push(time_ms, Some(&key), Some(&value), headers);
    let mut batch = Vec::from(builder.build()?);
    batch[CRC_START + 1] |= (ATTRIBUTE_TRANSACTIONAL | ATTRIBUTE_CONTROL).to_be_bytes()[1];
    set_producer(&mut batch, id, epoch, 0);
    Ok(batch.into())
}
