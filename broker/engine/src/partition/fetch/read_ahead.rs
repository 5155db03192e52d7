//! Reads the next records of a consumer of old data while it is still processing the previous ones.
//!
//! A consumer is recognized by fetching from the offset at which an earlier read from the disk ended. The records go
//! into the page cache only, so the fetch still verifies them, and sees any deletion in between.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use disk::{locked, saturating_usize};
use futures::FutureExt;
use futures::future::Shared;
use partition_log::{BufferBackedBatches, CachedRange, LogError, LogReader, ReadOutcome, SegmentChunk};
use tokio::sync::{Semaphore, oneshot};
use tokio::time::Instant;
use wire::ids::{Offset, RaftGroupId};
use wire::record::BatchHeader;

use crate::partition::storage::page_cache_limiter::{PageCacheLimiter, evict};
use crate::runtime::{DiskScheduler, DiskWork};

/// The chunks that are requested ahead of one consumer of a partition.
const CHUNKS_AHEAD: usize = 4;
/// The chunks that a fetch of the default size can overlap.
const CHUNKS_PER_FETCH: usize = 2;
/// The disk can be faster than the tasks of many readers, and each read has at least one batch, whatever its size limit.
const MAX_UNDELIVERED_KIB: usize = 32 << 10;
const MAX_STREAMS: usize = 1024;
const STREAM_IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// The consumers of old data on one broker.
pub(crate) struct ReadAhead {
    scheduler: DiskScheduler,
    streams: Mutex<StreamTable>,
    /// Spares the consumers of new records the lock.
    has_streams: AtomicBool,
    /// With more, chunks would be evicted before their consumer has fetched them.
    max_streams_with_chunks: usize,
    /// What these reads have put into the page cache. Without a limit, a replay would evict the newest records.
    cached: Arc<Mutex<PageCacheLimiter>>,
    /// One permit for each KiB that has been read from the disk, and that its caller has not received yet.
    undelivered_kib: Arc<Semaphore>,
}

struct StreamTable {
    /// By the offset that the consumer is expected to fetch next.
    streams: BTreeMap<(RaftGroupId, Offset), ReadStream>,
    next_expiry: Instant,
}

struct ReadStream {
    last_used: Instant,
    /// The requested chunks. Each completes with whether it had to be read from the disk.
    chunks: Vec<(SegmentChunk, Shared<oneshot::Receiver<bool>>)>,
}

/// The part of a log that a fetch wants.
#[derive(Clone, Copy)]
pub(super) struct LogReadRange {
    pub(super) from: Offset,
    pub(super) upto: Offset,
    pub(super) max_bytes: usize,
}

impl LogReadRange {
    /// Returns `None` if the read would block.
    fn read(self, reader: &LogReader, nowait: bool) -> Result<Option<BufferBackedBatches>, LogError> {
        Ok(match reader.read(self.from, self.upto, self.max_bytes, nowait)? {
            ReadOutcome::Data(batches) => Some(batches),
            ReadOutcome::WouldBlock => None,
        })
    }
}

impl ReadAhead {
    pub(crate) fn new(scheduler: DiskScheduler, max_cached_bytes: u64) -> Self {
        let streams = StreamTable { streams: BTreeMap::new(), next_expiry: Instant::now() };
        Self {
            scheduler,
            streams: Mutex::new(streams),
            has_streams: AtomicBool::new(false),
            max_streams_with_chunks: saturating_usize(max_cached_bytes / 2 / SegmentChunk::BYTES)
                / CHUNKS_AHEAD,
            cached: Arc::new(Mutex::new(PageCacheLimiter::new(max_cached_bytes))),
            undelivered_kib: Arc::new(Semaphore::new(MAX_UNDELIVERED_KIB)),
        }
    }

    /// Reads from memory if possible. Otherwise it calls `on_wait`, and waits for the disk. Cancel safe.
    pub(super) async fn read(
        &self,
        group: RaftGroupId,
        reader: &Arc<LogReader>,
        range: LogReadRange,
        on_wait: impl FnOnce(),
    ) -> Result<BufferBackedBatches, LogError> {
        let stream = self.take_stream(group, range.from);
        let (batches, has_waited) = match range.read(reader, true)? {
            Some(batches) => (batches, false),
            None => {
                on_wait();
                (self.read_from_disk(reader, range, stream.as_ref()).await?, true)
            }
        };
        let is_cold = |(_, loaded): &(_, Shared<_>)| loaded.clone().now_or_never() != Some(Ok(false));
        if (has_waited || stream.as_ref().is_some_and(|stream| stream.chunks.iter().any(is_cold)))
            && let Some(Ok(last)) = batches.last().map(|batch| BatchHeader::parse(batch))
        {
            if stream.is_some() {
                self.scheduler.wait_for_limit(DiskWork::ReadAhead, total_bytes(&batches), None).await;
            }
            self.continue_stream(group, reader, last.next_offset(), stream);
        }
        Ok(batches)
    }

    async fn read_from_disk(
        &self,
        reader: &Arc<LogReader>,
        range: LogReadRange,
        stream: Option<&ReadStream>,
    ) -> Result<BufferBackedBatches, LogError> {
        for (_, loaded) in stream.iter().flat_map(|stream| &stream.chunks).take(CHUNKS_PER_FETCH) {
            drop(loaded.clone().await);
            if let Some(batches) = range.read(reader, true)? {
                return Ok(batches);
            }
        }
        if let Some(batches) = self.run_read(reader, range, true).await? {
            return Ok(batches);
        }
        // The records are in the page cache now.
        match range.read(reader, true)? {
            Some(batches) => Ok(batches),
            None => Ok(self.run_read(reader, range, false).await?.unwrap_or_default()),
        }
    }

    /// Reads in a job of the scheduler. With `may_discard`, returns `None` if too many results wait for their callers.
    async fn run_read(
        &self,
        reader: &Arc<LogReader>,
        range: LogReadRange,
        may_discard: bool,
    ) -> Result<Option<BufferBackedBatches>, LogError> {
        let (reader, cached, undelivered) =
            (reader.clone(), self.cached.clone(), self.undelivered_kib.clone());
        let read = move || {
            let batches = range.read(&reader, false)?.unwrap_or_default();
            let bytes = total_bytes(&batches);
            for chunk in reader.chunks_from(range.from, saturating_usize(bytes.div_ceil(SegmentChunk::BYTES)))
            {
                limit_cache(&cached, chunk.range());
            }
            let permit =
                undelivered.try_acquire_many_owned(u32::try_from(bytes >> 10).unwrap_or(u32::MAX)).ok();
            Ok::<_, LogError>((permit.is_some() || !may_discard).then_some((batches, permit)))
        };
        Ok(self.scheduler.run(DiskWork::ColdRead, read).await?.map(|(batches, _permit)| batches))
    }

    fn take_stream(&self, group: RaftGroupId, offset: Offset) -> Option<ReadStream> {
        if !self.has_streams.load(Ordering::Relaxed) {
            return None;
        }
        let (mut table, now) = (locked(&self.streams), Instant::now());
        if now >= table.next_expiry {
            table.next_expiry = now + STREAM_IDLE_TIMEOUT / 4;
            table.streams.retain(|_, stream| now - stream.last_used < STREAM_IDLE_TIMEOUT);
            self.has_streams.store(!table.streams.is_empty(), Ordering::Relaxed);
        }
        table.streams.remove(&(group, offset))
    }

    /// Remembers where a read has ended. If it has continued `previous`, the next chunks are requested.
    fn continue_stream(
        &self,
        group: RaftGroupId,
        reader: &LogReader,
        next: Offset,
        previous: Option<ReadStream>,
    ) {
        let has_room = || {
            let table = locked(&self.streams);
            table.streams.values().filter(|stream| !stream.chunks.is_empty()).count()
                < self.max_streams_with_chunks
        };
        let mut chunks = Vec::new();
        if let Some(previous) = previous.filter(|previous| !previous.chunks.is_empty() || has_room()) {
            for chunk in reader.chunks_from(next, CHUNKS_AHEAD) {
                let requested = previous.chunks.iter().find(|(requested, _)| *requested == chunk);
                chunks.push(requested.cloned().unwrap_or_else(|| (chunk.clone(), self.request(chunk))));
            }
        }
        let mut table = locked(&self.streams);
        if table.streams.len() < MAX_STREAMS || !chunks.is_empty() {
            table.streams.insert((group, next), ReadStream { last_used: Instant::now(), chunks });
            self.has_streams.store(true, Ordering::Relaxed);
        }
    }

    fn request(&self, chunk: SegmentChunk) -> Shared<oneshot::Receiver<bool>> {
        let ((sender, loaded), cached) = (oneshot::channel(), self.cached.clone());
        self.scheduler.spawn(DiskWork::ReadAhead, move || {
            if !sender.is_closed() {
                let range = chunk.load();
                let _ = sender.send(range.is_some());
                limit_cache(&cached, range);
            }
        });
        loaded.shared()
    }
}

fn total_bytes(batches: &BufferBackedBatches) -> u64 {
    batches.iter().map(|batch| batch.len() as u64).sum()
}

/// Counts a range that was read from the disk, and evicts the oldest ones. Blocks.
fn limit_cache(cached: &Mutex<PageCacheLimiter>, range: Option<CachedRange>) {
    let Some(range) = range else { return };
    let excess = {
        let mut cached = locked(cached);
        cached.push(range);
        cached.take_excess()
    };
    evict(excess);
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::atomic::AtomicUsize;

    use disk::BlockingIoRunner;
    use disk::faulty::{FaultAction, FaultyDisk, OpKind};
    use partition_log::{LogConfig, PartitionLog};
    use wire::ids::LeaderEpoch;
    use wire::record::{Compression, RecordBatchBuilder};

    use super::*;

    const BATCHES: u64 = 200;
    const MIB: u64 = 1 << 20;

    /// A log of 20 MiB in several segments, which is never in the page cache.
    struct ColdLog {
        disk: Arc<FaultyDisk>,
        reader: Arc<LogReader>,
        read_ahead: ReadAhead,
        _log: PartitionLog,
    }

    impl ColdLog {
        fn new(max_cached_bytes: u64) -> Self {
            let config = LogConfig { tail_cache_bytes: 0, segment_bytes: 6 * MIB, ..LogConfig::default() };
            let disk = Arc::new(FaultyDisk::without_crashes());
            let (mut log, _) =
                PartitionLog::open(disk.clone(), Path::new("/log"), config, None, None).unwrap();
            let mut builder = RecordBatchBuilder::new(Compression::None);
            builder.push(1, None, Some(&vec![7; 100 << 10]), &[]);
            let batch = builder.build().unwrap();
            (0..BATCHES).for_each(|_| _ = log.append(batch.clone(), LeaderEpoch(1), 1).unwrap());
            disk.set_cold_cache(true);
            let read_ahead = ReadAhead::new(DiskScheduler::new(BlockingIoRunner::inline()), max_cached_bytes);
            Self { disk, reader: Arc::new(log.reader()), read_ahead, _log: log }
        }

        /// Returns the next offset.
        async fn fetch(&self, group: u64, from: u64) -> u64 {
            let range = LogReadRange { from: Offset(from), upto: Offset(BATCHES), max_bytes: 1 << 20 };
            let batches = self.read_ahead.read(RaftGroupId(group), &self.reader, range, || ()).await.unwrap();
            assert_eq!(BatchHeader::parse(&batches[0]).unwrap().base_offset, from);
            from + batches.len() as u64
        }

        fn bytes_read_ahead(&self) -> u64 {
            self.read_ahead.scheduler.usage(DiskWork::ReadAhead).bytes
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_consumer_that_reads_in_sequence_gets_each_chunk_once() {
        let log = ColdLog::new(64 * MIB);
        for from in [150, 30, 90, 0] {
            log.fetch(1, from).await;
        }
        assert_eq!(log.bytes_read_ahead(), 0);
        let mut next = log.fetch(1, 10).await;
        assert_eq!(log.bytes_read_ahead(), CHUNKS_AHEAD as u64 * MIB);
        while next < BATCHES {
            next = log.fetch(1, next).await;
        }
        assert!((17 * MIB..19 * MIB).contains(&log.bytes_read_ahead()), "{}", log.bytes_read_ahead());
    }

    #[tokio::test(start_paused = true)]
    async fn replay_keeps_to_its_share_while_the_wal_has_a_backlog() {
        let (log, started) = (ColdLog::new(64 * MIB), Instant::now());
        let write = disk::DeviceRequest { bytes: 2 * MIB, latency: Duration::ZERO };
        log.read_ahead.scheduler.record_wal_write(write, true);
        let mut next = 0;
        while next < 50 {
            next = log.fetch(1, next).await;
        }
        // The first two of the five fetches start at once, and the share is three eighths of 125 MiB/s.
        assert_eq!(started.elapsed().as_millis() / 10, 6);
    }

    #[tokio::test(start_paused = true)]
    async fn read_ahead_ends_when_the_records_are_cached() {
        let log = ColdLog::new(64 * MIB);
        let mut next = log.fetch(1, 0).await;
        log.disk.set_cold_cache(false);
        while next < 50 {
            next = log.fetch(1, next).await;
        }
        assert!(locked(&log.read_ahead.streams).streams.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn many_consumers_get_no_more_than_stays_cached_until_they_are_idle() {
        let log = ColdLog::new(16 * MIB);
        let start_replay = async |group| log.fetch(group, log.fetch(group, 0).await).await;
        for group in 0..10 {
            start_replay(group).await;
        }
        assert_eq!(log.bytes_read_ahead(), 8 * MIB);
        tokio::time::advance(STREAM_IDLE_TIMEOUT).await;
        start_replay(10).await;
        assert_eq!(log.bytes_read_ahead(), 12 * MIB);
    }

    #[tokio::test(start_paused = true)]
    async fn replay_evicts_its_own_pages_beyond_the_limit() {
        for (max_cached_bytes, evicts) in [(8 * MIB, true), (64 * MIB, false)] {
            let (log, evictions) = (ColdLog::new(max_cached_bytes), Arc::new(AtomicUsize::new(0)));
            let counter = evictions.clone();
            // This disk reports an eviction as `Open`.
            log.disk.set_hook(move |operation| {
                counter.fetch_add(usize::from(operation.kind == OpKind::Open), Ordering::Relaxed);
                FaultAction::Proceed
            });
            let mut next = 0;
            while next < BATCHES {
                next = log.fetch(1, next).await;
            }
            assert_eq!(evictions.load(Ordering::Relaxed) >= 12, evicts);
        }
    }
}
