//! Backs up the records of one partition into record files.

use bytes::{Bytes, BytesMut};
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::limits::OFFSET_GAP_MIN;
use wire::record::{BatchHeader, split_batches, validate_batch};

use crate::batch_editing::fillers;
use crate::excluded_batches::ExcludedBatches;
use crate::file_naming;
use crate::manifest_format::{PartitionBackup, RecordFileMetadata};
use crate::partition_client::PartitionClient;
use crate::progress_counters::CopyProgress;
use crate::store::{BackupStore, current_key, name_checksum};

/// A record file is closed once it reaches this size. Each partition that is being copied buffers one file in
/// memory.
const TARGET_FILE_BYTES: usize = 32 << 20;
/// Maximum size of one fetch.
pub(crate) const FETCH_BYTES: u32 = 4 << 20;

/// Destination and options for the backup of one partition.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PartitionBackupParams<'a> {
    pub(crate) store: &'a BackupStore,
    /// The topic's directory in the store.
    pub(crate) topic_dir: &'a str,
    pub(crate) topic_id: &'a str,
    pub(crate) index: u32,
    pub(crate) progress: &'a CopyProgress,
    /// The last stable offset. Files from this offset on are provisional.
    pub(crate) stable_offset: u64,
    pub(crate) exclusions: &'a ExcludedBatches,
}

/// Copies the records between the end of `chain` and the partition's end offset into new files.
pub(crate) async fn backup_partition(
    target: PartitionBackupParams<'_>,
    partition: &mut PartitionClient,
    mut chain: Vec<RecordFileMetadata>,
    start: u64,
    end: u64,
) -> Result<PartitionBackup, ApiError> {
    let mut backup = PartitionBackup { start, end, ..PartitionBackup::default() };
    let mut offset = chain.last().map_or(start, |file| file.end);
    let mut builder = RecordFileBuilder::default();
    let mut last_progress = Instant::now();
    while offset < end {
        if last_progress.elapsed() >= partition.timeout() {
            return Err(partition
                .stalled_error()
                .reason(format!("the leader returns no records from offset {offset}")));
        }
        let fetched = match partition.fetch(offset, FETCH_BYTES).await {
            Ok(fetched) => fetched,
            Err(error) if error.code == ErrorCode::OffsetOutOfRange => {
                // Retention deleted the next records, and therefore all earlier ones. Restart at the new log
                // start offset.
                let log_start = partition.start_offset().await?;
                if log_start <= offset {
                    return Err(error);
                }
                (backup.start, backup.end) = (log_start, end.max(log_start));
                target.progress.add(log_start.min(end) - offset, 0);
                (offset, builder) = (log_start, RecordFileBuilder::default());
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
        let limit = if offset < target.stable_offset { target.stable_offset } else { end };
        for batch in split_batches(fetched.batches) {
            let (header, batch) = batch?;
            validate_batch(&batch)?;
            // The leader skips only offsets that have no record to copy: compacted records and, in a
            // read-committed fetch, transaction markers and aborted records. It reports corruption as an
            // error. Empty filler batches keep the offsets contiguous.
            let previous_offset = offset;
            let is_empty = header.record_count == 0 || target.exclusions.contains(&header);
            let gap_end = if is_empty { header.next_offset().0 } else { header.base_offset }.min(limit);
            let mut skipped = 0;
            if gap_end.saturating_sub(offset) >= OFFSET_GAP_MIN {
                skipped = gap_end - offset;
                let first = backup.gaps.pop_if(|gap| gap.1 == offset).map_or(offset, |gap| gap.0);
                backup.gaps.push((first, gap_end));
                target.progress.remove_from_total(skipped);
            }
            for (header, filler) in fillers(offset..gap_end)? {
                offset = builder
                    .add(&header, &filler, offset)
                    .ok_or_else(|| offset_gap_error(partition, offset, &header))?;
            }
            if !is_empty && offset < limit {
                offset = builder
                    .add(&header, &batch, offset)
                    .ok_or_else(|| offset_gap_error(partition, offset, &header))?;
            }
            target.progress.add(offset - previous_offset - skipped, batch.len());
            if builder.content.len() >= TARGET_FILE_BYTES || offset >= limit {
                chain.extend(std::mem::take(&mut builder).finish(target).await?);
            }
            if offset > previous_offset {
                last_progress = Instant::now();
            }
            if offset >= limit {
                break;
            }
        }
    }
    backup.end = backup.end.max(offset);
    backup.files = chain;
    Ok(backup)
}

fn offset_gap_error(partition: &PartitionClient, offset: u64, found: &BatchHeader) -> ApiError {
    let message = format!(
        "partition {} returned a batch at offset {}, expected offset {offset}",
        partition.name(),
        found.base_offset
    );
    ApiError::new(ErrorCode::Internal, message)
}

/// Buffers the batches of the record file that is being built.
#[derive(Debug, Default)]
struct RecordFileBuilder {
    content: BytesMut,
    range: Option<(u64, u64)>,
    last_batch_crc: u32,
}

impl RecordFileBuilder {
    /// Appends a batch and returns the offset after it, or `None` if the batch does not continue the file at
    /// `offset`.
    fn add(&mut self, header: &BatchHeader, batch: &Bytes, offset: u64) -> Option<u64> {
        let next = header.next_offset().0;
        // Only the first batch may start before the requested offset.
        let is_contiguous =
            if self.range.is_none() { header.base_offset <= offset } else { header.base_offset == offset };
        if !is_contiguous || next <= offset {
            return None;
        }
        let first = self.range.map_or(header.base_offset, |(first, _)| first);
        self.range = Some((first, next));
        self.last_batch_crc = header.crc;
        self.content.extend_from_slice(batch);
        Some(next)
    }

    async fn finish(self, target: PartitionBackupParams<'_>) -> Result<Option<RecordFileMetadata>, ApiError> {
        let Some((first, end)) = self.range else { return Ok(None) };
        let content = self.content.freeze();
        let bytes = u64::try_from(content.len()).unwrap_or(u64::MAX);
        let tail = if end > target.stable_offset {
            RecordFileMetadata::PROVISIONAL
        } else {
            name_checksum(target.store, self.last_batch_crc)
        };
        let crc = name_checksum(target.store, crc32c::crc32c(&content));
        let file = RecordFileMetadata { first, end, bytes, crc, tail, key: current_key(target.store) };
        let name = format!("{}/{}", target.topic_dir, file_naming::record_file_name(target.index, &file));
        target.store.put(name, content).await?;
        Ok(Some(file))
    }
}
