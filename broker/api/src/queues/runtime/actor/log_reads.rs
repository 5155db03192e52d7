//! Reads the committed records of a local replica for queues.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use engine::partition::{FetchResult, Isolation, Replica};
use engine::queue::DispatcherInputRecord;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::Offset;
use wire::record::{BatchHeader, OwnedRecord};

use crate::queues::read_span::ReadSpanEstimator;
use crate::queues::redelivery_headers::decode_for_queue;

/// Maximum number of bytes per read from the log.
pub(crate) const MAX_READ_BYTES: usize = 512 << 10;
/// A read stops decoding further batches once it has decompressed this many bytes.
const MAX_DECOMPRESSED_READ_BYTES: usize = 16 << 20;

/// Records read from the log, and the offset to read from next.
pub(crate) struct RecordsReadFromLog {
    pub(crate) records: Vec<OwnedRecord>,
    pub(crate) next_offset: u64,
    /// The size of all records in the decoded batches.
    pub(crate) decoded_bytes: usize,
    /// True if the log had no further records at the time of the read.
    pub(crate) has_reached_end: bool,
}

/// Reads committed records starting at `from`, or at the log start offset if retention has removed `from`.
pub(crate) async fn read_chunk(
    replica: &Replica,
    from: u64,
    max_bytes: usize,
    remote_wait: Duration,
) -> Result<RecordsReadFromLog, ApiError> {
    let from = from.max(replica.log_start().0);
    let fetched = replica.fetch_within(Offset(from), max_bytes, Isolation::Committed, remote_wait).await?;
    decode_batches(&fetched, from, None)
}

/// Copies a record out of the buffer that it was read into, so that it does not keep that buffer alive.
pub(crate) fn detach(mut record: OwnedRecord) -> OwnedRecord {
    let headers =
        record.headers.iter_mut().map(|(_, value)| value).filter(|value| !wire::record::is_null(value));
    for bytes in record.key.iter_mut().chain(&mut record.value).chain(headers) {
        *bytes = Bytes::copy_from_slice(bytes);
    }
    record
}

/// Decodes the records from offset `from` on. With ascending `wanted` offsets, it decodes only the batches that contain
/// one of them.
fn decode_batches(
    fetched: &FetchResult,
    from: u64,
    wanted: Option<&[u64]>,
) -> Result<RecordsReadFromLog, ApiError> {
    let (mut records, mut decompressed, mut next_offset) = (Vec::new(), 0, from);
    for batch in &fetched.batches {
        if decompressed >= MAX_DECOMPRESSED_READ_BYTES {
            break;
        }
        let header = BatchHeader::parse(batch)?;
        next_offset = next_offset.max(header.next_offset().0);
        let count_below = |wanted: &[u64], end| wanted.partition_point(|offset| *offset < end);
        if wanted
            .is_some_and(|wanted| count_below(wanted, header.base_offset) == count_below(wanted, next_offset))
        {
            continue;
        }
        let decoded = decode_for_queue(batch).map_err(|error| {
            ApiError::new(ErrorCode::StorageFault, "failed to decode the records of a queue")
                .reason(error.to_string())
        })?;
        decompressed += decoded.iter().map(DispatcherInputRecord::size).sum::<usize>();
        records.extend(decoded.into_iter().filter(|record| record.offset.0 >= from));
    }
    let has_reached_end = next_offset >= fetched.readable_end.0;
    Ok(RecordsReadFromLog { records, next_offset, decoded_bytes: decompressed, has_reached_end })
}

/// Reads the records at the given ascending offsets, skipping those that no longer exist. Stops once it has
/// read `max_bytes`, or at a later record that remote storage does not return within `remote_wait`.
/// Also returns the number of offsets that it processed.
pub(crate) async fn read_offsets(
    replica: &Replica,
    offsets: &[u64],
    max_bytes: usize,
    remote_wait: Duration,
) -> Result<(Vec<Arc<OwnedRecord>>, usize), ApiError> {
    let (mut found, mut bytes, mut scanned, mut span) = (Vec::new(), 0, 0, ReadSpanEstimator::default());
    while let Some(first) = offsets.get(scanned).filter(|_| found.is_empty() || bytes < max_bytes) {
        let from = replica.log_start().0.max(*first);
        let read_bytes = span.read_bytes(&offsets[scanned..], MAX_READ_BYTES);
        let fetched =
            match replica.fetch_within(Offset(from), read_bytes, Isolation::Committed, remote_wait).await {
                Err(error) if scanned > 0 && error.code == ErrorCode::RemoteStorageUnavailable => break,
                fetched => fetched?,
            };
        span.record(&fetched.batches);
        let chunk = decode_batches(&fetched, from, Some(offsets))?;
        // A chunk of only markers, aborted or compacted batches has no records, but later offsets may still exist.
        if chunk.next_offset <= *first {
            scanned = offsets.len();
            break;
        }
        let end_index = offsets.partition_point(|offset| *offset < chunk.next_offset);
        let in_chunk = &offsets[scanned..end_index];
        for record in
            chunk.records.into_iter().filter(|record| in_chunk.binary_search(&record.offset.0).is_ok())
        {
            if bytes >= max_bytes && !found.is_empty() {
                return Ok((found, offsets.partition_point(|offset| *offset < record.offset.0)));
            }
            bytes += DispatcherInputRecord::size(&record);
            found.push(Arc::new(detach(record)));
        }
        scanned = end_index;
        // Cached reads never wait, and each may decode a large batch.
        tokio::task::consume_budget().await;
    }
    Ok((found, scanned))
}
