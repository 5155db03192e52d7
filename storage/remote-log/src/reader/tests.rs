//! Tests of the reader and its cache, in simulated time.

use futures::future::{BoxFuture, join_all};
use object_storage::{FileEntry, MemoryStore};
use partition_log::AppendTimeRange;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use wire::ids::LeaderEpoch;
use wire::record::{BatchHeader, Compression, RecordBatchBuilder, stamp};

use super::time_lookup::{TimeLookup, downloaded};
use super::*;
use crate::segment_writer::SegmentWriter;

const LATENCY: Duration = Duration::from_millis(50);
const END: Offset = Offset(u64::MAX);

#[derive(Debug, Default)]
struct SlowStore {
    objects: MemoryStore,
    downloads: AtomicU64,
    max_downloads: AtomicU64,
}

impl ObjectStore for SlowStore {
    fn location(&self) -> String {
        self.objects.location()
    }
    fn get(&self, name: String) -> BoxFuture<'_, Result<Bytes, StoreError>> {
        Box::pin(async move {
            let chunks = u64::from(!name.ends_with("index"));
            self.max_downloads
                .fetch_max(self.downloads.fetch_add(chunks, Ordering::Relaxed) + chunks, Ordering::Relaxed);
            sleep(LATENCY).await;
            self.downloads.fetch_sub(chunks, Ordering::Relaxed);
            self.objects.get(name).await
        })
    }
    fn put(&self, name: String, content: Bytes) -> BoxFuture<'_, Result<(), StoreError>> {
        self.objects.put(name, content)
    }
    fn list_files(&self, dir: String) -> BoxFuture<'_, Result<Vec<FileEntry>, StoreError>> {
        self.objects.list_files(dir)
    }
    fn list_dirs(&self, dir: String) -> BoxFuture<'_, Result<Vec<String>, StoreError>> {
        self.objects.list_dirs(dir)
    }
    fn remove(&self, name: String) -> BoxFuture<'_, Result<(), StoreError>> {
        self.objects.remove(name)
    }
}

/// A remote log with two records per batch, two batches per chunk and four chunks per segment.
struct TestLog {
    reader: RemoteLogReader,
    store: Arc<SlowStore>,
    partition: RemotePartition,
    segments: Vec<RemoteSegment>,
    value_len: usize,
}

/// The timestamps are out of order, and repeat.
fn timestamp(offset: u64) -> i64 {
    (offset * 7 % 23 + offset / 20).cast_signed()
}

impl TestLog {
    async fn new(segments: u64, chunk_bytes: usize, cache_bytes: u64) -> Self {
        let (store, tasks) = (Arc::new(SlowStore::default()), std::sync::Mutex::new(JoinSet::new()));
        let spawn = move |task: BoxFuture<'static, ()>| drop(disk::locked(&tasks).spawn(task));
        let partition = RemotePartition {
            store: store.clone(),
            dir: "p".to_owned(),
            keys: None,
            timeout: LATENCY * 2,
            observer: Arc::new(|_| {}),
        };
        let reader = RemoteLogReader::new(cache_bytes, Arc::new(spawn));
        let mut log = Self { reader, store, partition, segments: Vec::new(), value_len: chunk_bytes / 4 };
        for base in (0..segments * 16).step_by(16) {
            log.upload(base, &[base, base + 4, base + 8, base + 12]).await;
        }
        log
    }

    async fn upload(&mut self, base: u64, chunks: &[u64]) {
        let name = SegmentName { base: Offset(base), next: Offset(base + 16), upload_id: 1 };
        let mut writer = SegmentWriter::new("p".to_owned(), name, None);
        for offset in chunks {
            let object = writer.add_chunk(&vec![self.batch(*offset), self.batch(offset + 2)].into()).unwrap();
            self.store.put(object.name, object.content).await.unwrap();
        }
        let (index, segment) = writer.finish(AppendTimeRange { first_ms: 0, last_ms: 0 });
        self.store.put(index.name, index.content).await.unwrap();
        self.segments.push(segment);
    }

    fn batch(&self, base: u64) -> Bytes {
        let mut builder = RecordBatchBuilder::new(Compression::None);
        (base..base + 2)
            .for_each(|offset| builder.push(timestamp(offset), None, Some(&vec![0; self.value_len]), &[]));
        let mut batch = Vec::from(builder.build().unwrap());
        stamp(&mut batch, Offset(base), LeaderEpoch(1));
        batch.into()
    }

    fn try_read(
        &self,
        from: u64,
        end: Offset,
        max_bytes: usize,
    ) -> Result<(Vec<Bytes>, u64), RemoteReadError> {
        let segments = &self.segments[saturating_usize(from / 16)..];
        let (batches, next) = self.reader.read(&self.partition, segments, Offset(from)..end, max_bytes)?;
        Ok((batches.into(), next.0))
    }

    /// Reads one batch.
    async fn read(&self, from: u64) -> Result<(Vec<Bytes>, u64), RemoteReadError> {
        downloaded(|| self.try_read(from, END, 1)).await
    }

    fn requests(&self) -> usize {
        self.store.objects.count("get ")
    }
}

#[tokio::test(start_paused = true)]
async fn read_respects_limits_and_crosses_gaps() {
    let mut log = TestLog::new(0, 400, 1 << 20).await;
    log.upload(0, &[0, 8]).await;
    log.upload(16, &[]).await;
    for (from, end, max_bytes, bases, next) in [
        (1, 32, 9_999, vec![0, 2], 4),
        (0, 32, 1, vec![0], 2),
        (0, 2, 9_999, vec![0], 2),
        (3, 32, 9_999, vec![2], 4),
        (5, 32, 1, vec![8], 10),
        (5, 8, 1, vec![], 8),
        (12, 32, 1, vec![], 16),
        (16, 32, 1, vec![], 32),
    ] {
        let expected: Vec<_> = bases.into_iter().map(|base| log.batch(base)).collect();
        assert_eq!(
            downloaded(|| log.try_read(from, Offset(end), max_bytes)).await.unwrap(),
            (expected, next)
        );
    }
}

#[tokio::test(start_paused = true)]
async fn download_is_shared_and_outlives_its_read() {
    let log = TestLog::new(2, 400, 1 << 20).await;
    assert!(join_all((0..10).map(|_| log.read(0))).await.iter().all(Result::is_ok));
    assert!(matches!(log.try_read(8, END, 1), Err(RemoteReadError::Pending(_))));
    sleep(LATENCY * 4).await;
    assert!(log.try_read(8, END, 1).is_ok());
    assert_eq!(log.requests(), 3, "one index and two chunks, and no prefetch for single reads");
}

#[tokio::test(start_paused = true)]
async fn thousand_readers_progress_within_the_memory_limit() {
    let cache_bytes = 100_000;
    let log = &TestLog::new(250, 2_000, cache_bytes).await;
    let readers = (0..1_000).map(|reader| async move {
        // Half of the readers never wait for a download, so it must still be cached when they return.
        while reader % 2 == 0 && log.try_read(reader * 4, END, 1).is_err() {
            sleep(Duration::from_millis(400)).await;
        }
        let (batches, _) = log.read(reader * 4 + 3).await.unwrap();
        assert!(log.reader.cached_bytes() <= cache_bytes);
        assert_eq!(batches, [log.batch(reader * 4 + 2)]);
        batches
    });
    timeout(Duration::from_secs(60), join_all(readers)).await.unwrap();
    assert!(log.store.max_downloads.load(Ordering::Relaxed) <= cache_bytes / 2_000);
    let chunk_requests =
        |segment| log.store.objects.count(&format!("get {}/0", SegmentName::from(segment).dir("p")));
    assert!(log.segments.iter().step_by(25).all(|segment| chunk_requests(segment) == 4));
}

#[tokio::test(start_paused = true)]
async fn oversized_chunks_take_turns_even_if_one_is_read_continuously() {
    let log = TestLog::new(3, 4_000, 100).await;
    let repeat = async {
        while log.read(0).await.is_ok() {
            sleep(LATENCY).await;
        }
    };
    let others = timeout(Duration::from_secs(10), join_all([4, 20, 40].map(|offset| log.read(offset))));
    tokio::select! {
        biased;
        () = repeat => panic!("a read failed"),
        results = others => assert!(results.unwrap().iter().all(Result::is_ok)),
    }
    assert_eq!(log.store.max_downloads.load(Ordering::Relaxed), 1);
}

#[tokio::test(start_paused = true)]
async fn sequential_reader_overlaps_its_downloads() {
    let log = TestLog::new(6, 4 << 20, 64 << 20).await;
    let (started, mut offset) = (Instant::now(), 0);
    while offset < 96 {
        offset = log.read(offset).await.unwrap().1;
    }
    assert_eq!(log.requests(), 30);
    assert!(started.elapsed() < LATENCY * 10, "96 MiB took {:?} of simulated time", started.elapsed());
}

#[tokio::test(start_paused = true)]
async fn prefetch_keeps_the_chunk_of_a_slow_reader() {
    let log = TestLog::new(6, 10_000, 70_000).await;
    log.read(0).await.unwrap();
    sleep(Duration::from_secs(3)).await;
    for offset in (16..96).step_by(2) {
        log.read(offset).await.unwrap();
    }
    assert!(log.store.max_downloads.load(Ordering::Relaxed) > 1);
    assert!(log.try_read(2, END, 1).is_ok());
}

#[tokio::test(start_paused = true)]
async fn failure_names_the_object_and_is_remembered_briefly() {
    let mut log = TestLog::new(2, 400, 1 << 20).await;
    let names: Vec<_> = log.segments.iter().map(SegmentName::from).collect();
    for (offset, name) in [(4, names[0].chunk_object("p", 1)), (16, names[1].index_object("p"))] {
        let original = log.store.get(name.clone()).await.unwrap();
        log.store.remove(name.clone()).await.unwrap();
        for (problem, replacement) in [("is missing", original.slice(1..)), ("is corrupt", original)] {
            let error = log.read(offset).await.unwrap_err().to_string();
            assert!(error.contains(&format!("{name} {problem}")), "{error}");
            assert_eq!(log.try_read(offset, END, 1).unwrap_err().to_string(), error);
            log.store.put(name.clone(), replacement).await.unwrap();
            sleep(Duration::from_secs(3)).await;
        }
        log.read(offset).await.unwrap();
    }
    let cached_bytes = log.reader.cached_bytes();
    log.partition.timeout = LATENCY / 2;
    assert!(matches!(log.read(12).await, Err(RemoteReadError::Unavailable(_))));
    assert_eq!(log.reader.cached_bytes(), cached_bytes);
}

#[tokio::test(start_paused = true)]
async fn time_lookup_equals_a_scan_of_all_records() {
    let log = TestLog::new(4, 4, 1 << 20).await;
    let find = async |at_ms, offsets: Range<u64>, hidden: u64, best| {
        let is_hidden = |header: &BatchHeader| header.base_offset % 6 == hidden;
        let lookup = TimeLookup {
            at_ms,
            offsets: Offset(offsets.start)..Offset(offsets.end),
            is_hidden: &is_hidden,
            best,
        };
        log.reader.find_by_time(&log.partition, &log.segments, lookup).await.unwrap()
    };
    assert_eq!(find(Some(99), 0..64, 1, None).await, None);
    assert_eq!(find(None, 0..64, 1, Some((END, 99))).await, Some((END, 99)));
    assert_eq!(log.requests(), 0);
    assert_eq!(find(None, 0..64, 1, Some((END, 24))).await, Some((Offset(59), 24)));
    assert_eq!(log.requests(), 2);
    for (offsets, hidden) in [(0..64, 1), (3..64, 0), (14..58, 2), (37..48, 4), (59..60, 4), (27..36, 1)] {
        let visible = offsets.clone().filter(|offset| offset / 2 * 2 % 6 != hidden);
        let records: Vec<_> = visible.map(|offset| (Offset(offset), timestamp(offset))).collect();
        for at_ms in (0..27).map(Some).chain([None]) {
            let wanted = at_ms.or(records.iter().map(|(_, time)| *time).max());
            let expected = records.iter().copied().find(|(_, time)| Some(*time) >= wanted);
            assert_eq!(
                find(at_ms, offsets.clone(), hidden, None).await,
                expected,
                "{at_ms:?} in {offsets:?}"
            );
        }
    }
}
