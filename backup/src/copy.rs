//! Backs up the records of one partition into record files.

use bytes::{Bytes, BytesMut};
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::record::{BatchHeader, split_batches, validate_batch};

use crate::cut::fillers;
use crate::exclusions::Exclusions;
use crate::layout;
use crate::manifest::{FileCopy, PartitionCopy};
use crate::partition::Partition;
use crate::progress::Progress;
use crate::store::Store;

/// A record file is closed once it reaches this size. Each partition that is being copied buffers one file in
/// memory.
const FILE_BYTES: usize = 32 << 20;
/// Maximum size of one fetch.
pub(crate) const FETCH_BYTES: u32 = 4 << 20;

/// Destination and options for the backup of one partition.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Target<'a> {
    pub(crate) store: &'a dyn Store,
    /// The topic's directory in the store.
    pub(crate) folder: &'a str,
    pub(crate) topic_id: &'a str,
    pub(crate) index: u32,
    pub(crate) progress: &'a Progress,
    /// The last stable offset. Files from this offset on are provisional.
    pub(crate) stable: u64,
    pub(crate) exclusions: &'a Exclusions,
}

/// Copies the records between the end of `chain` and the partition's end offset into new files.
pub(crate) async fn copy(
    target: Target<'_>,
    partition: &mut Partition,
    mut chain: Vec<FileCopy>,
    (start, end): (u64, u64),
) -> Result<PartitionCopy, ApiError> {
    let mut copy = PartitionCopy { start, end, ..PartitionCopy::default() };
    let mut at = chain.last().map_or(start, |file| file.end);
    let mut open = Open::default();
    let mut moved = Instant::now();
    while at < end {
        if moved.elapsed() >= partition.timeout() {
            return Err(partition
                .stalled()
                .reason(format!("the leader returns no records from offset {at}")));
        }
        let fetched = match partition.fetch(at, FETCH_BYTES).await {
            Ok(fetched) => fetched,
            Err(error) if error.code == ErrorCode::OffsetOutOfRange => {
                // Retention deleted the next records, and therefore all earlier ones. Restart at the new log
                // start offset.
                let now = partition.start().await?;
                if now <= at {
                    return Err(error);
                }
                (copy.start, copy.end) = (now, end.max(now));
                target.progress.add(now.min(end) - at, 0);
                (at, open) = (now, Open::default());
                chain.clear();
                continue;
            }
            Err(error) => return Err(error),
        };
        if fetched.topic_id != target.topic_id {
            let message =
                format!("the topic of partition {} was deleted during the backup", partition.name());
            return Err(ApiError::new(ErrorCode::UnknownTopic, message));
        }
        let limit = if at < target.stable { target.stable } else { end };
        for batch in split_batches(fetched.batches) {
            let (header, batch) = batch?;
            validate_batch(&batch)?;
            // The leader skips only offsets that have no record to copy: compacted records and, in a
            // read-committed fetch, transaction markers and aborted records. It reports corruption as an
            // error. Empty filler batches keep the offsets contiguous.
            let before = at;
            let is_empty = header.record_count == 0 || target.exclusions.contains(&header);
            let gap_end = if is_empty { header.next_offset().0 } else { header.base_offset }.min(limit);
            for (header, filler) in fillers(at..gap_end)? {
                at = open.add(&header, &filler, at).ok_or_else(|| gap(partition, at, &header))?;
            }
            if !is_empty && at < limit {
                at = open.add(&header, &batch, at).ok_or_else(|| gap(partition, at, &header))?;
            }
            target.progress.add(at - before, batch.len());
            if open.content.len() >= FILE_BYTES || at >= limit {
                chain.extend(std::mem::take(&mut open).close(target).await?);
            }
            if at > before {
                moved = Instant::now();
            }
            if at >= limit {
                break;
            }
        }
    }
    copy.end = copy.end.max(at);
    copy.files = chain;
    Ok(copy)
}

fn gap(partition: &Partition, at: u64, found: &BatchHeader) -> ApiError {
    let message = format!(
        "partition {} returned a batch at offset {}, expected offset {at}",
        partition.name(),
        found.base_offset
    );
    ApiError::new(ErrorCode::Internal, message)
}

/// Buffers the batches of the record file that is being built.
#[derive(Debug, Default)]
struct Open {
    content: BytesMut,
    range: Option<(u64, u64)>,
    tail: u32,
}

impl Open {
    /// Appends a batch and returns the offset after it, or `None` if the batch does not continue the file at
    /// `offset`.
    fn add(&mut self, header: &BatchHeader, batch: &Bytes, at: u64) -> Option<u64> {
        let next = header.next_offset().0;
        // Only the first batch may start before the requested offset.
        let fits = if self.range.is_none() { header.base_offset <= at } else { header.base_offset == at };
        if !fits || next <= at {
            return None;
        }
        let first = self.range.map_or(header.base_offset, |(first, _)| first);
        self.range = Some((first, next));
        self.tail = header.crc;
        self.content.extend_from_slice(batch);
        Some(next)
    }

    async fn close(self, target: Target<'_>) -> Result<Option<FileCopy>, ApiError> {
        let Some((first, end)) = self.range else { return Ok(None) };
        let content = self.content.freeze();
        let bytes = u64::try_from(content.len()).unwrap_or(u64::MAX);
        let tail = if end > target.stable { FileCopy::PROVISIONAL } else { self.tail };
        let file = FileCopy { first, end, bytes, crc: crc32c::crc32c(&content), tail };
        let name = format!("{}/{}", target.folder, layout::records(target.index, &file));
        target.store.put(name, content).await?;
        Ok(Some(file))
    }
}
