//! Reads remote segments by offset, through the broker's cache.
//!
//! A read copies its batches out of the chunk, as a local read copies them out of the page cache. A slow client or
//! a queue that keeps records therefore never keeps a chunk in memory.

#[cfg(test)]
mod tests;
pub(crate) mod time_lookup;

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use disk::saturating_usize;
use encryption::RootKeys;
use object_storage::{ObjectStore, StoreError};
use partition_log::{BufferBackedBatches, RemoteSegment};
use wire::ids::Offset;
use wire::record::split_batches;

use crate::download_cache::{Download, DownloadCache, DownloadPriority, TaskSpawner};
use crate::object_encoding::{ObjectError, describe_object_error};
use crate::object_names::SegmentName;
use crate::read_error::RemoteReadError;
use crate::segment_index::SegmentIndex;

/// How far a sequential reader prefetches. With 50 ms of latency, this allows over 300 MiB/s.
const PREFETCH_BYTES: u64 = 16 << 20;
const PREFETCH_OBJECTS: u64 = 16;
/// Number of read positions that are remembered in order to recognize sequential readers.
const POSITION_SLOTS: u64 = 1_021;

/// Receives the size or the error of each download.
pub type DownloadObserver = Arc<dyn Fn(Result<u64, &RemoteReadError>) + Send + Sync>;

/// Access to the objects of one partition.
#[derive(Clone)]
pub struct RemotePartition {
    /// The store that holds the objects.
    pub store: Arc<dyn ObjectStore>,
    /// The partition's directory in the store.
    pub dir: String,
    /// The keys of encrypted objects.
    pub keys: Option<RootKeys>,
    /// The time limit of one download.
    pub timeout: Duration,
    /// Called once per download, however many readers share it.
    pub observer: DownloadObserver,
}

/// A broker's reader of remote segments.
pub struct RemoteLogReader {
    /// Indexes have their own cache, so that they do not queue behind chunks.
    indexes: Arc<DownloadCache<Arc<SegmentIndex>>>,
    /// A chunk keeps its index. Otherwise each could be evicted while a reader waits for the other.
    chunks: Arc<DownloadCache<(Bytes, Arc<SegmentIndex>)>>,
    /// Hashes of the positions at which recent reads ended.
    read_ends: Vec<AtomicU64>,
}

impl RemoteLogReader {
    /// Creates a reader whose cached objects and downloads use at most `cache_bytes`, or one chunk if that is more.
    #[must_use]
    pub fn new(cache_bytes: u64, spawn: TaskSpawner) -> Self {
        let index_bytes = cache_bytes / 16;
        Self {
            indexes: DownloadCache::new(index_bytes, spawn.clone()),
            chunks: DownloadCache::new(cache_bytes - index_bytes, spawn),
            read_ends: (0..POSITION_SLOTS).map(|_| AtomicU64::new(0)).collect(),
        }
    }

    /// The memory reserved for cached objects and for downloads in flight, in bytes.
    #[must_use]
    pub fn cached_bytes(&self) -> u64 {
        self.indexes.used_bytes() + self.chunks.used_bytes()
    }

    /// Reads whole batches from the first of `segments`, up to `max_bytes` but at least one. Returns none only
    /// if that segment has no batch in `offsets`. Also returns the offset at which to continue.
    /// A sequential reader also prefetches from the other segments.
    ///
    /// # Errors
    /// [`RemoteReadError::Pending`] unless the records are cached, or the error of a recent download.
    pub fn read(
        &self,
        partition: &RemotePartition,
        segments: &[RemoteSegment],
        offsets: Range<Offset>,
        max_bytes: usize,
    ) -> Result<(BufferBackedBatches, Offset), RemoteReadError> {
        let Some(segment) = segments.first() else {
            return Ok((BufferBackedBatches::default(), offsets.end));
        };
        let index = self.index(partition, segment, DownloadPriority::Demand)?;
        let Some(number) = index.chunk_for(offsets.start) else {
            return Ok((BufferBackedBatches::default(), segment.next));
        };
        let (name, chunk) = self.chunk(partition, segment, &index, number, DownloadPriority::Demand)?;
        let (batches, next) = copy_batches(&chunk, &offsets, max_bytes);
        drop(chunk);
        let chunk_end = index.chunks[number].next;
        self.chunks.release(&name, next >= chunk_end);
        if self.record_position(partition, offsets.start, next) {
            self.prefetch(partition, segments, chunk_end);
        }
        Ok((batches, next))
    }

    /// Remembers where a read ended. Returns true if it began where an earlier read ended.
    fn record_position(&self, partition: &RemotePartition, from: Offset, next: Offset) -> bool {
        let seed = u64::from(crc32c::crc32c(partition.dir.as_bytes())) << 32;
        let slot = |offset: Offset| &self.read_ends[saturating_usize((seed ^ offset.0) % POSITION_SLOTS)];
        let is_sequential = slot(from).load(Ordering::Relaxed) == (seed ^ from.0);
        slot(next).store(seed ^ next.0, Ordering::Relaxed);
        is_sequential
    }

    fn prefetch(&self, partition: &RemotePartition, segments: &[RemoteSegment], from: Offset) {
        let cost = |bytes: u64| bytes.max(PREFETCH_BYTES / PREFETCH_OBJECTS);
        let mut ahead_bytes = 0;
        for segment in segments.iter().filter(|segment| segment.next > from) {
            // A chunk's download can only follow that of its index, so indexes are prefetched twice as far.
            if ahead_bytes >= 2 * PREFETCH_BYTES {
                return;
            }
            let index = self.index(partition, segment, DownloadPriority::Prefetch).ok();
            let Some((first, index)) = index.and_then(|index| Some((index.chunk_for(from)?, index))) else {
                ahead_bytes += cost(segment.size_bytes);
                continue;
            };
            for (number, info) in index.chunks.iter().enumerate().skip(first) {
                if ahead_bytes < PREFETCH_BYTES {
                    let chunk = self.chunk(partition, segment, &index, number, DownloadPriority::Prefetch);
                    if matches!(chunk, Err(RemoteReadError::Unavailable(_))) {
                        return;
                    }
                }
                ahead_bytes += cost(info.len.into());
            }
        }
    }

    fn index(
        &self,
        partition: &RemotePartition,
        segment: &RemoteSegment,
        priority: DownloadPriority,
    ) -> Result<Arc<SegmentIndex>, RemoteReadError> {
        if let Some((_, index)) = self.chunks.peek(&SegmentName::from(segment).dir(&partition.dir)) {
            return Ok(index);
        }
        let name = SegmentName::from(segment).index_object(&partition.dir);
        let crc = Some(segment.index_crc);
        let download = || {
            partition.download(&name, segment.base..segment.next, move |name, stored, keys| {
                SegmentIndex::from_object(name, stored, crc, keys).map(Arc::new)
            })
        };
        let index = self.indexes.get(&name, index_bytes(segment), priority, download)?;
        self.indexes.release(&name, true);
        Ok(index)
    }

    /// Returns the name and the batches of a chunk.
    fn chunk(
        &self,
        partition: &RemotePartition,
        segment: &RemoteSegment,
        index: &Arc<SegmentIndex>,
        number: usize,
        priority: DownloadPriority,
    ) -> Result<(String, Bytes), RemoteReadError> {
        let (info, index) = (index.chunks[number], index.clone());
        let name = SegmentName::from(segment).chunk_object(&partition.dir, number);
        let download = || {
            partition.download(&name, info.base..info.next, move |name, stored, keys| {
                Ok((info.decode(name, stored, index.is_sealed, keys)?, index))
            })
        };
        let (chunk, _) =
            self.chunks.get(&name, u64::from(info.len) + index_bytes(segment), priority, download)?;
        Ok((name, chunk))
    }
}

impl RemotePartition {
    fn download<V: Send + 'static>(
        &self,
        name: &str,
        offsets: Range<Offset>,
        decode: impl FnOnce(&str, Bytes, Option<&RootKeys>) -> Result<V, ObjectError> + Send + 'static,
    ) -> Download<V> {
        let (Self { store, keys, timeout, observer, .. }, name) = (self.clone(), name.to_owned());
        Box::pin(async move {
            let response = tokio::time::timeout(timeout, store.get(name.clone())).await;
            let unreadable = |problem| RemoteReadError::Unreadable { object: name.clone(), problem, offsets };
            let result = match response {
                Ok(Ok(stored)) => {
                    observer(Ok(stored.len() as u64));
                    decode(&name, stored, keys.as_ref())
                        .map_err(|error| unreadable(describe_object_error(error)))
                }
                Ok(Err(StoreError::Missing(_))) => Err(unreadable("is missing".to_owned())),
                Ok(Err(error)) => Err(RemoteReadError::Unavailable(error.to_string())),
                Err(_) => Err(RemoteReadError::Unavailable(format!("timed out downloading {name}"))),
            };
            result.inspect_err(|error| observer(Err(error)))
        })
    }
}

/// Estimates the memory of a segment's index: 32 bytes per chunk, if chunks are half full.
fn index_bytes(segment: &RemoteSegment) -> u64 {
    256 + (segment.size_bytes >> 16)
}

/// Copies the requested batches of a verified chunk into one buffer. Also returns the offset after them.
fn copy_batches(chunk: &Bytes, offsets: &Range<Offset>, max_bytes: usize) -> (BufferBackedBatches, Offset) {
    let (mut start, mut len, mut next) = (0, 0, offsets.end);
    for (header, batch) in split_batches(chunk.clone()).flatten() {
        if len == 0 && header.next_offset() <= offsets.start {
            start += batch.len();
        } else if header.next_offset() <= offsets.end && (len == 0 || len + batch.len() <= max_bytes) {
            (len, next) = (len + batch.len(), header.next_offset());
        } else {
            break;
        }
    }
    let buffer = Bytes::copy_from_slice(&chunk[start..start + len]);
    let batches = split_batches(buffer.clone()).flatten().map(|(_, batch)| batch).collect();
    (BufferBackedBatches::from_buffer(buffer, batches), next)
}
