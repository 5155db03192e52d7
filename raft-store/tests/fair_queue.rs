//! The order in which the WAL writes a backlog, and who waits in front of it.

use std::path::Path;
use std::sync::Arc;
use std::task::{Context, Waker};
use std::time::Duration;

use disk::faulty::FaultyDisk;
use disk_scheduler::DiskWork;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use openraft::storage::{IOFlushed, RaftLogStorage};
use raft_store::{
    EntryData, LocalDurabilityNotifier, Payload, ProposalWindowPermit, Wal, WalConfig, WalWriter,
    WriterStepOutcome, WriterStepWaitMode,
};
use tokio::time::{Instant, timeout};

use crate::common::{TestLog, entry, group_spec, open, small_config};
use crate::sim::ROOT;

const BULK_ENTRY_BYTES: usize = 256 << 10;

/// A WAL with groups 1 to 3, whose writer runs only when the test says so.
struct SteppedWal {
    wal: Wal,
    writer: WalWriter,
    appended: [u64; 4],
}

impl SteppedWal {
    async fn new(max_outstanding_bytes: u64) -> Self {
        let config = WalConfig { file_bytes: 8 << 20, max_outstanding_bytes, ..small_config() };
        let (wal, mut writer, _) =
            open(Arc::new(FaultyDisk::without_crashes()), Path::new(ROOT), config, 1).unwrap();
        for group in 1..=3 {
            let step = async { writer.step(WriterStepWaitMode::NonBlocking) };
            tokio::join!(biased; wal.create_group(group_spec(group)), step).0.unwrap();
        }
        Self { wal, writer, appended: [0; 4] }
    }

    async fn append(&mut self, group: u8, entries: u64, bytes: usize) {
        let mut log: TestLog = self.wal.log(group.into(), 100 + u64::from(group)).unwrap();
        for _ in 0..entries {
            let index = &mut self.appended[usize::from(group)];
            log.append([entry(1, *index, &vec![0; bytes])], IOFlushed::noop()).await.unwrap();
            *index += 1;
        }
    }

    async fn propose(&mut self, group: u8, bytes: usize, permit: ProposalWindowPermit) {
        let mut log: TestLog = self.wal.log(group.into(), 100 + u64::from(group)).unwrap();
        let (index, token) =
            (&mut self.appended[usize::from(group)], LocalDurabilityNotifier::holding(permit).0);
        let mut entry = entry(1, *index, &[]);
        entry.payload = Payload::Normal(EntryData::with_token(vec![0; bytes].into(), token));
        log.append([entry], IOFlushed::noop()).await.unwrap();
        *index += 1;
    }

    /// Returns the size of the write.
    fn write(&mut self) -> u64 {
        match self.writer.step(WriterStepWaitMode::NonBlocking) {
            WriterStepOutcome::Wrote { bytes, .. } => bytes,
            _ => 0,
        }
    }

    fn written_entries(&self, group: u64) -> usize {
        (0..).take_while(|index| self.wal.entry_location(group, *index).is_some()).count()
    }

    fn has_room(&self, group: u64) -> bool {
        self.wal.poll_room_for_proposal(group, &Context::from_waker(Waker::noop())).is_ready()
    }
}

#[tokio::test(start_paused = true)]
async fn light_group_passes_a_backlog_and_heavy_groups_share_the_rest() {
    let mut wal = SteppedWal::new(1 << 30).await;
    wal.append(1, 100, BULK_ENTRY_BYTES).await;
    wal.write();
    let head_start = wal.written_entries(1);
    wal.append(2, 100, BULK_ENTRY_BYTES).await;
    wal.append(3, 1, 1_000).await;
    wal.write();
    assert_eq!(wal.written_entries(3), 1);
    (0..5).for_each(|_| _ = wal.write());
    let (first, second) = (wal.written_entries(1) - head_start, wal.written_entries(2));
    assert!(second > 15 && first.abs_diff(second) <= 1, "{first}, {second}");
}

#[tokio::test(start_paused = true)]
async fn barrier_waits_for_exactly_the_requests_that_it_covers() {
    let mut wal = SteppedWal::new(1 << 30).await;
    wal.append(1, 50, BULK_ENTRY_BYTES).await;
    wal.append(2, 10, BULK_ENTRY_BYTES).await;
    let handle = wal.wal.clone();
    let (mut all, mut own) = (Box::pin(handle.wait_durable()), Box::pin(handle.wait_group_durable(2)));
    assert!((&mut all).now_or_never().is_none());
    while (&mut own).now_or_never().is_none() {
        wal.write();
    }
    assert!(wal.written_entries(2) == 10 && wal.written_entries(1) < 20);
    while (&mut all).now_or_never().is_none() {
        wal.append(3, 10, BULK_ENTRY_BYTES).await;
        wal.write();
        assert!(wal.written_entries(3) < 100, "later requests must not starve the barrier");
    }
    assert_eq!(wal.written_entries(1), 50);
}

#[tokio::test(start_paused = true)]
async fn backlog_is_reported_also_if_no_write_has_finished_since_the_last_sample() {
    let mut wal = SteppedWal::new(1 << 30).await;
    wal.append(1, 100, BULK_ENTRY_BYTES).await;
    wal.write();
    let fastest_with_backlog = || wal.wal.sample_write_latency().unwrap().fastest_with_backlog;
    assert_eq!(fastest_with_backlog(), Some(Duration::ZERO));
    tokio::time::advance(Duration::from_millis(500)).await;
    assert_eq!(fastest_with_backlog(), Some(Duration::from_millis(500)));
}

#[tokio::test(start_paused = true)]
async fn only_heavy_groups_wait_in_front_of_a_backlog_and_not_for_a_hung_disk() {
    let mut wal = SteppedWal::new(1 << 30).await;
    wal.append(2, 1, BULK_ENTRY_BYTES).await;
    wal.append(3, 1, 1_000).await;
    assert!(wal.has_room(2), "the queue is short");
    wal.append(1, 100, BULK_ENTRY_BYTES).await;
    assert_eq!([1, 2, 3].map(|group| wal.has_room(group)), [false, false, true]);
    let handle = wal.wal.clone();
    let wait = std::future::poll_fn(|context| handle.poll_room_for_proposal(2, context));
    // This collection polls the future again only after a wake-up.
    let mut waiting = FuturesUnordered::from_iter([wait]);
    assert!(waiting.next().now_or_never().is_none());
    wal.write();
    assert!(waiting.next().now_or_never().is_some());
    assert!(!wal.has_room(1));
    tokio::time::advance(Duration::from_millis(500)).await;
    assert!(!wal.has_room(1), "a small volume at its limit takes this long");
    tokio::time::advance(Duration::from_millis(500)).await;
    assert!(wal.has_room(1));
    wal.write();
    assert!(wal.has_room(1), "nor for a disk whose last write was slow");
    wal.write();
    assert!(!wal.has_room(1));
}

#[tokio::test(start_paused = true)]
async fn writes_shrink_gradually_as_the_wal_fills_up() {
    let mut wal = SteppedWal::new(40 << 20).await;
    wal.append(1, 600, 64 << 10).await;
    let sizes: Vec<u64> = std::iter::from_fn(|| Some(wal.write()).filter(|bytes| *bytes > 0)).collect();
    let sizes = &sizes[..sizes.len() - 1];
    assert!(sizes[0] > 1 << 20 && sizes[sizes.len() - 1] < 512 << 10, "{sizes:?}");
    assert!(sizes.windows(2).all(|pair| pair[1] > pair[0] / 2), "{sizes:?}");
}

#[tokio::test(start_paused = true)]
async fn writes_that_a_checkpoint_waits_for_do_not_shrink() {
    let mut wal = SteppedWal::new(40 << 20).await;
    wal.append(1, 700, 64 << 10).await;
    while wal.write() > 512 << 10 {}
    let handle = wal.wal.clone();
    let mut checkpoint = Box::pin(handle.checkpoint(Vec::new()));
    assert!((&mut checkpoint).now_or_never().is_none());
    assert!(wal.write() > 1 << 20);
}

#[tokio::test(start_paused = true)]
async fn proposals_wait_in_order_until_earlier_ones_are_written() {
    let mut wal = SteppedWal::new(1 << 30).await;
    let handle = wal.wal.clone();
    let mut proposed = 0;
    while let Some(mut permit) = handle.reserve_proposal(1 << 20).now_or_never().filter(|_| proposed < 200) {
        permit.shrink_to(BULK_ENTRY_BYTES);
        wal.propose(1, BULK_ENTRY_BYTES, permit).await;
        proposed += 1;
    }
    assert_eq!(proposed, 125, "the window is 32 MiB, and the next entry may need 1 MiB of it");
    let mut large = Box::pin(handle.reserve_proposal(1 << 20));
    let mut small = Box::pin(handle.reserve_proposal(100 << 10));
    for _ in 0..3 {
        assert!((&mut large).now_or_never().is_none() && (&mut small).now_or_never().is_none());
        tokio::time::advance(Duration::from_millis(200)).await;
    }
    wal.write();
    assert!(large.now_or_never().is_some() && small.now_or_never().is_some());
}

#[tokio::test(start_paused = true)]
async fn proposals_wait_neither_for_a_hung_disk_nor_behind_entries_that_do_not_reach_it() {
    let mut wal = SteppedWal::new(1 << 30).await;
    let (handle, started) = (wal.wal.clone(), Instant::now());
    let whole_window = handle.reserve_proposal(64 << 20).await;
    handle.reserve_proposal(1 << 20).await;
    assert_eq!(started.elapsed(), Duration::from_millis(100));

    wal.append(1, 20, BULK_ENTRY_BYTES).await;
    wal.propose(1, BULK_ENTRY_BYTES, whole_window).await;
    let started = Instant::now();
    for _ in 0..10 {
        handle.reserve_proposal(1 << 20).await;
        assert_eq!(started.elapsed(), Duration::from_secs(1));
    }
}

#[tokio::test(start_paused = true)]
async fn appends_of_peers_keep_producers_out_of_a_full_queue_only_if_the_disk_is_slow() {
    let mut wal = SteppedWal::new(1 << 30).await;
    let (peers, producers) = (wal.wal.budget().clone(), wal.wal.budget().for_producers());
    wal.append(1, 70, 1 << 20).await;
    assert!(peers.lacks_room_for(1 << 20) && producers.acquire(1 << 20).now_or_never().is_some());
    tokio::time::advance(Duration::from_secs(1)).await;
    wal.append(2, 1, 1 << 20).await;
    assert!(producers.acquire(1 << 20).now_or_never().is_none() && !producers.lacks_room_for(1_000));
}

#[tokio::test(start_paused = true)]
async fn verification_of_a_file_keeps_to_its_share_beside_a_backlog() {
    let mut wal = SteppedWal::new(1 << 30).await;
    wal.append(1, 100, BULK_ENTRY_BYTES).await;
    let first_file = *wal.wal.live_files().end();
    while *wal.wal.live_files().end() == first_file {
        wal.write();
    }
    let read_bytes = || wal.wal.disk_scheduler().usage(DiskWork::Scrub).bytes;
    let mut verification = Box::pin(wal.wal.verify_file(first_file, None));
    assert!(timeout(Duration::from_millis(1), &mut verification).await.is_err());
    let first_step = read_bytes();
    let file_bytes = verification.await.unwrap().unwrap();
    assert!(0 < first_step && first_step < file_bytes && file_bytes <= read_bytes());
}
