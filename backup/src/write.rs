//! Restores the records of one partition at their original offsets.

use std::ops::Range;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::time::{Instant, sleep};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::ProducerId;
use wire::record::{BatchHeader, settled, split_batches};

use crate::cut::{self, adopt, fillers, part};
use crate::exclusions::Exclusions;
use crate::layout;
use crate::manifest::{FileCopy, PartitionCopy};
use crate::partition::Partition;
use crate::progress::Progress;
use crate::runs::damaged;
use crate::store::{Store, StoreError};

/// Maximum size of one append request, unless a single batch is larger.
const SEND_BYTES: usize = 4 << 20;
const PAUSE: Duration = Duration::from_millis(200);

/// Reads the record files of one partition from a store.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Source<'a> {
    pub(crate) store: &'a dyn Store,
    /// The topic's directory in the store.
    pub(crate) folder: &'a str,
    pub(crate) index: u32,
    pub(crate) progress: &'a Progress,
}

impl Source<'_> {
    /// Reads a record file and verifies its size and checksum.
    ///
    /// # Errors
    /// `DamagedBackup` if the file is missing or corrupt.
    pub(crate) async fn read(&self, file: &FileCopy) -> Result<Bytes, ApiError> {
        let name = format!("{}/{}", self.folder, layout::records(self.index, file));
        let content = self.store.get(name.clone()).await.map_err(|error| match error {
            StoreError::Missing(_) => damaged(&name, "the file does not exist"),
            error => error.into(),
        })?;
        let bytes = u64::try_from(content.len()).unwrap_or(u64::MAX);
        if bytes != file.bytes {
            return Err(damaged(&name, &format!("the file has {bytes} bytes, expected {}", file.bytes)));
        }
        if crc32c::crc32c(&content) != file.crc {
            return Err(damaged(&name, "checksum mismatch"));
        }
        Ok(content)
    }
}

/// Restores a partition up to the end offset of its backup. A partially restored partition resumes at its
/// current end.
pub(crate) async fn write(
    source: Source<'_>,
    partition: &mut Partition,
    (copy, exclusions): (&PartitionCopy, &Exclusions),
    producer: ProducerId,
) -> Result<(), ApiError> {
    let mut at = partition.end().await?;
    if at == 0 && copy.start > 0 {
        partition.begin(copy.start).await?;
        at = copy.start;
    }
    if at < copy.start || at > copy.end {
        return Err(changed(partition, at));
    }
    let mut writer = Writer { partition, producer: (producer, at), heard: Instant::now() };
    source.progress.add(at - copy.start, 0);
    for file in &copy.files {
        if file.end <= at || at >= copy.end {
            continue;
        }
        let content = source.read(file).await?;
        let mut batches = Vec::new();
        for batch in split_batches(content) {
            let (header, batch) = batch?;
            // The log start offset can lie within the first batch. The records before it were deleted and are
            // not restored.
            let parts = restorable(batch, &header, at..copy.end, exclusions)?.into_iter();
            batches.extend(parts.map(|(header, batch)| (header.base_offset, header.next_offset().0, batch)));
        }
        at = writer.write(batches, at, source.progress).await?;
    }
    let end = writer.partition.end().await?;
    if at == copy.end && end == copy.end { Ok(()) } else { Err(changed(partition, end)) }
}

/// Returns the part of a batch within `offsets` as non-transactional batches. Fillers replace markers and
/// excluded records.
fn restorable(
    batch: Bytes,
    header: &BatchHeader,
    offsets: Range<u64>,
    exclusions: &Exclusions,
) -> Result<cut::Batches, ApiError> {
    let (start, end) = (offsets.start.max(header.base_offset), offsets.end.min(header.next_offset().0));
    let (batch, kept_end) = if header.is_control() || exclusions.contains(header) {
        (batch, start)
    } else if header.is_transactional() {
        (settled(&batch), end)
    } else {
        (batch, exclusions.plain_end.map_or(end, |plain_end| plain_end.min(end)))
    };
    let mut batches = part(batch, header, start..kept_end)?;
    batches.extend(fillers(kept_end.max(start)..end)?);
    Ok(batches)
}

/// Batches as tuples of base offset, next offset and content.
type Batches = Vec<(u64, u64, Bytes)>;

struct Writer<'a> {
    partition: &'a mut Partition,
    /// The producer ID, and the offset that corresponds to sequence number 0.
    producer: (ProducerId, u64),
    /// When the partition last accepted an append.
    heard: Instant,
}

impl Writer<'_> {
    /// Appends batches starting at offset `position`, and returns the offset after them.
    ///
    /// An append with an unknown outcome may still be committed later. Each retry therefore resumes at the
    /// partition's end offset, and sequence numbers are derived from offsets, so the broker detects
    /// duplicates.
    async fn write(&mut self, batches: Batches, mut at: u64, progress: &Progress) -> Result<u64, ApiError> {
        let end = batches.last().map_or(at, |(_, next, _)| *next);
        self.heard = Instant::now();
        while at < end {
            let from = batches.partition_point(|(base, ..)| *base < at);
            if batches.get(from).is_none_or(|(base, ..)| *base != at) {
                return Err(changed(self.partition, at));
            }
            let (next, bytes) = self.pack(batches.get(from..).unwrap_or_default());
            let size = bytes.len();
            match self.partition.append(bytes).await {
                Ok(offset) if offset == at => {
                    progress.add(next - at, size);
                    (at, self.heard) = (next, Instant::now());
                }
                Ok(offset) => return Err(changed(self.partition, offset)),
                Err(error) => {
                    let backoff = PAUSE.max(Duration::from_millis(u64::from(error.retry_after_ms)));
                    if error.code == ErrorCode::QuotaExceeded {
                        // Throttling is not an outage, so it does not count towards the timeout.
                        self.heard = Instant::now() + backoff;
                    }
                    let may_help = error.retriable() || error.code == ErrorCode::OutOfOrderSequence;
                    if !may_help || self.heard.elapsed() >= self.partition.timeout() {
                        return Err(error);
                    }
                    sleep(backoff).await;
                    let now = self.partition.end().await?;
                    if now < at || now > end {
                        return Err(changed(self.partition, now));
                    }
                    progress.add(now - at, 0);
                    at = now;
                }
            }
        }
        Ok(at)
    }

    /// Concatenates as many of `batches` as fit in one request. Returns the offset after them and their
    /// bytes.
    fn pack(&self, batches: &[(u64, u64, Bytes)]) -> (u64, Bytes) {
        let mut packed = BytesMut::new();
        let mut end = 0;
        for (base, next, batch) in batches {
            if !packed.is_empty() && packed.len() + batch.len() > SEND_BYTES {
                break;
            }
            packed.extend_from_slice(&adopt(batch.clone(), *base, self.producer));
            end = *next;
        }
        (end, packed.freeze())
    }
}

fn changed(partition: &Partition, at: u64) -> ApiError {
    let name = partition.name();
    ApiError::new(ErrorCode::Conflict, format!("another client wrote to {name} during the restore"))
        .reason(format!("the partition ends at offset {at}, which does not match the backup"))
        .hint("stop the producers of the topic, delete the topic, and restore it again")
}
