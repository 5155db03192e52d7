//! Restores the records of one partition at their original offsets.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::ProducerId;
use wire::limits::OFFSET_GAP_MIN;
use wire::record::{BatchHeader, settled, split_batches};

use crate::append_packer::{AppendPacker, PackedAppend};
use crate::batch_editing::{self, fillers, slice_batch};
use crate::excluded_batches::ExcludedBatches;
use crate::file_naming;
use crate::manifest_format::{PartitionBackup, RecordFileMetadata};
use crate::partition_client::PartitionClient;
use crate::progress_counters::CopyProgress;
use crate::store::{BackupStore, checksum_matches, corrupt_file_error};

const RETRY_BACKOFF: Duration = Duration::from_millis(200);

/// Reads the record files of one partition from a store.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RecordFileReader<'a> {
    pub(crate) store: &'a BackupStore,
    /// The topic's directory in the store.
    pub(crate) topic_dir: &'a str,
    pub(crate) index: u32,
    pub(crate) progress: &'a CopyProgress,
}

impl RecordFileReader<'_> {
    /// Reads a record file and verifies its size and checksum.
    ///
    /// # Errors
    /// `DamagedBackup` if the file is missing or corrupt.
    pub(crate) async fn read(&self, file: &RecordFileMetadata) -> Result<Bytes, ApiError> {
        let name = format!("{}/{}", self.topic_dir, file_naming::record_file_name(self.index, file));
        let content = self
            .store
            .get(&name)
            .await?
            .ok_or_else(|| corrupt_file_error(&name, "the file does not exist"))?;
        let bytes = u64::try_from(content.len()).unwrap_or(u64::MAX);
        if bytes != file.bytes {
            return Err(corrupt_file_error(
                &name,
                &format!("the file has {bytes} bytes, expected {}", file.bytes),
            ));
        }
        if !checksum_matches(self.store, file.key, file.crc, crc32c::crc32c(&content)) {
            return Err(corrupt_file_error(&name, "checksum mismatch"));
        }
        Ok(content)
    }
}

/// Restores a partition up to the end offset of its backup. A partially restored partition resumes at its
/// current end.
pub(crate) async fn restore_partition(
    source: RecordFileReader<'_>,
    partition: &mut PartitionClient,
    (backup, exclusions): (&PartitionBackup, &ExcludedBatches),
    producer: ProducerId,
) -> Result<(), ApiError> {
    let (mut writer, mut position) =
        RestoredBatchWriter::resume(partition, backup.start..backup.end, producer, source.progress).await?;
    for file in &backup.files {
        if file.end <= position || position >= backup.end {
            continue;
        }
        let content = source.read(file).await?;
        let mut batches = Vec::new();
        for batch in split_batches(content) {
            let (header, batch) = batch?;
            // The log start offset can lie within the first batch. The records before it were deleted and are
            // not restored.
            let parts = batches_to_restore(batch, &header, position..backup.end, exclusions)?.into_iter();
            batches.extend(parts.map(|(header, batch)| (header.base_offset, header.next_offset().0, batch)));
        }
        position = writer.append_all(batches, position, source.progress).await?;
    }
    writer.check_end(position, backup.end).await
}

/// Returns the part of a batch within `offsets` as non-transactional batches. Fillers replace markers and
/// excluded records.
pub(crate) fn batches_to_restore(
    batch: Bytes,
    header: &BatchHeader,
    offsets: Range<u64>,
    exclusions: &ExcludedBatches,
) -> Result<batch_editing::ContiguousBatches, ApiError> {
    let (start, end) = (offsets.start.max(header.base_offset), offsets.end.min(header.next_offset().0));
    let (batch, kept_end) = if header.is_control() || exclusions.contains(header) {
        (batch, start)
    } else if header.is_transactional() {
        (settled(&batch), end)
    } else {
        (batch, exclusions.non_transactional_end.map_or(end, |limit| limit.min(end)))
    };
    let mut batches = slice_batch(batch, header, start..kept_end)?;
    batches.extend(fillers(kept_end.max(start)..end)?);
    Ok(batches)
}

/// Batches as tuples of base offset, next offset and content.
type BatchesWithOffsetRanges = Vec<(u64, u64, Bytes)>;

pub(crate) struct RestoredBatchWriter<'a> {
    partition: &'a mut PartitionClient,
    packer: AppendPacker,
    /// When the partition last accepted an append.
    last_progress: Instant,
}

impl<'a> RestoredBatchWriter<'a> {
    /// Prepares a partition that must get `offsets`. Also returns the first offset that it does not have yet.
    pub(crate) async fn resume(
        partition: &'a mut PartitionClient,
        offsets: Range<u64>,
        producer: ProducerId,
        progress: &CopyProgress,
    ) -> Result<(Self, u64), ApiError> {
        let mut position = partition.end_offset().await?;
        if position == 0 && offsets.start > 0 {
            partition.set_start_offset(offsets.start).await?;
            position = offsets.start;
        }
        if position < offsets.start || position > offsets.end {
            return Err(concurrent_write_error(partition, position));
        }
        progress.add(position - offsets.start, 0);
        let packer = AppendPacker::new(producer, position);
        Ok((Self { partition, packer, last_progress: Instant::now() }, position))
    }

    /// Fails unless both the writer's position and the partition's end offset are `expected`.
    pub(crate) async fn check_end(self, position: u64, expected: u64) -> Result<(), ApiError> {
        let end = self.partition.end_offset().await?;
        if position == expected && end == expected {
            Ok(())
        } else {
            Err(concurrent_write_error(self.partition, end))
        }
    }

    /// Appends batches starting at offset `position`, and returns the offset after them.
    ///
    /// An append with an unknown outcome may still be committed later. Each retry therefore resumes at the
    /// partition's end offset, and sequence numbers and keys are derived from offsets, so the broker detects
    /// duplicates.
    pub(crate) async fn append_all(
        &mut self,
        batches: BatchesWithOffsetRanges,
        mut position: u64,
        progress: &CopyProgress,
    ) -> Result<u64, ApiError> {
        let end = batches.last().map_or(position, |(_, next, _)| *next);
        self.last_progress = Instant::now();
        while position < end {
            let from = batches.partition_point(|(base, ..)| *base < position);
            if batches.get(from).is_none_or(|(base, ..)| *base != position) {
                return Err(concurrent_write_error(self.partition, position));
            }
            let PackedAppend { next, bytes, is_trusted } =
                self.packer.pack(batches.get(from..).unwrap_or_default());
            let (start, size) = (position, bytes.len());
            match self.partition.append(bytes).await {
                Ok(offset) if offset == position => {
                    let sizes = batches[from..]
                        .iter()
                        .take_while(|(base, ..)| *base < next)
                        .map(|(base, end, _)| end - base);
                    progress.add(sizes.filter(|offsets| *offsets < OFFSET_GAP_MIN).sum(), size);
                    (position, self.last_progress) = (next, Instant::now());
                }
                Ok(offset) => return Err(concurrent_write_error(self.partition, offset)),
                Err(error) if is_trusted && lacks_trusted_batches(&error) => self.packer.keeps_trust = false,
                Err(error) => {
                    let backoff = RETRY_BACKOFF.max(Duration::from_millis(u64::from(error.retry_after_ms)));
                    if error.code == ErrorCode::QuotaExceeded {
                        // Throttling is not an outage, so it does not count towards the timeout.
                        self.last_progress = Instant::now() + backoff;
                    }
                    let is_retriable = error.retriable() || error.code == ErrorCode::OutOfOrderSequence;
                    if !is_retriable || self.last_progress.elapsed() >= self.partition.timeout() {
                        return Err(error);
                    }
                    sleep(backoff).await;
                    let log_end = self.partition.end_offset().await?;
                    if log_end < position || log_end > end {
                        return Err(concurrent_write_error(self.partition, log_end));
                    }
                    progress.add(log_end - position, 0);
                    position = log_end;
                }
            }
            if is_trusted {
                self.packer.skip_offsets(position - start);
            }
        }
        Ok(position)
    }
}

/// True if a cluster has rejected trusted batches because it does not support redelivery to one queue.
fn lacks_trusted_batches(error: &ApiError) -> bool {
    matches!(error.code, ErrorCode::NotSupported | ErrorCode::UnknownProducer)
}

fn concurrent_write_error(partition: &PartitionClient, position: u64) -> ApiError {
    let name = partition.name();
    ApiError::new(ErrorCode::Conflict, format!("another client wrote to {name} during the restore"))
        .reason(format!("the partition ends at offset {position}, which does not match the backup"))
        .hint("stop the producers of the topic, delete the topic, and restore it again")
}
