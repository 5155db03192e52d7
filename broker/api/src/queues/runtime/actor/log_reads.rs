//! Reads the committed records of a local replica for queues.

use std::sync::Arc;
use std::time::Duration;

use engine::partition::{Isolation, Replica};
use engine::queue::DispatcherInputRecord;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::Offset;
use wire::record::{BatchHeader, OwnedRecord};

use crate::queues::redelivery_headers::decode_for_queue;

/// Maximum number of bytes per read from the log.
const MAX_READ_BYTES: usize = 512 << 10;
/// A read stops decoding further batches once it has decompressed this many bytes.
const MAX_DECOMPRESSED_READ_BYTES: usize = 16 << 20;

/// Records read from the log, and the offset to read from next.
pub(crate) struct RecordsReadFromLog {
    pub(crate) records: Vec<OwnedRecord>,
    pub(crate) next_offset: u64,
    /// True if the log had no further records at the time of the read.
    pub(crate) has_reached_end: bool,
}

/// Reads committed records starting at `from`, or at the log start offset if retention has removed `from`.
pub(crate) async fn read_chunk(
    replica: &Replica,
    from: u64,
    remote_wait: Duration,
) -> Result<RecordsReadFromLog, ApiError> {
    read_selected_batches(replica, from, remote_wait, None).await
}

/// Like [`read_chunk`]. With ascending `wanted` offsets, it decodes only the batches that contain one of them.
async fn read_selected_batches(
    replica: &Replica,
    from: u64,
    remote_wait: Duration,
    wanted: Option<&[u64]>,
) -> Result<RecordsReadFromLog, ApiError> {
    let from = from.max(replica.log_start().0);
    let fetched =
        replica.fetch_within(Offset(from), MAX_READ_BYTES, Isolation::Committed, remote_wait).await?;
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
    Ok(RecordsReadFromLog { records, next_offset, has_reached_end: next_offset >= fetched.readable_end.0 })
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
    let (mut found, mut bytes, mut scanned) = (Vec::new(), 0, 0);
    while let Some(first) = offsets.get(scanned).filter(|_| found.is_empty() || bytes < max_bytes) {
        let chunk = match read_selected_batches(replica, *first, remote_wait, Some(offsets)).await {
            Err(error) if scanned > 0 && error.code == ErrorCode::RemoteStorageUnavailable => break,
            chunk => chunk?,
        };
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
            bytes += DispatcherInputRecord::size(&record);
            found.push(Arc::new(record));
        }
        scanned = end_index;
    }
    Ok((found, scanned))
}
