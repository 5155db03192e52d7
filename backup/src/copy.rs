//! Copies the records of one partition into files.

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

/// A file is full from this size on. It is in memory while it is made, once for each partition that is copied at the same time.
const FILE_BYTES: usize = 32 << 20;
/// Asked for at a time.
pub(crate) const FETCH_BYTES: u32 = 4 << 20;

/// Where the files go.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Target<'a> {
    pub(crate) store: &'a dyn Store,
    /// The folder of the topic.
    pub(crate) folder: &'a str,
    pub(crate) topic_id: &'a str,
    pub(crate) index: u32,
    pub(crate) progress: &'a Progress,
    /// Files from this offset on are provisional.
    pub(crate) stable: u64,
    pub(crate) exclusions: &'a Exclusions,
}

/// Copies what lies between a chain of files and the end of a partition.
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
                // Retention removed what was to come next, and so all that lies before it.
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
            // The leader skips only offsets without a record to copy: compacted ones, and in a committed read markers and aborted
            // records. It reports corruption as an error. Fillers keep the offsets contiguous.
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

/// A file that is being made.
#[derive(Debug, Default)]
struct Open {
    content: BytesMut,
    range: Option<(u64, u64)>,
    tail: u32,
}

impl Open {
    /// Adds a batch; the offset behind it, or `None` if it does not belong here.
    fn add(&mut self, header: &BatchHeader, batch: &Bytes, at: u64) -> Option<u64> {
        let next = header.next_offset().0;
        // Only the first batch of a log may begin before what is asked for.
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
