use std::path::Path;
use std::pin::pin;
use std::task::{Context, Waker};

use disk::faulty::FaultyDisk;
use disk::{BlockingExecutor, Disk, OpenOptions};

use super::*;

/// Holds the started jobs until the test runs them.
#[derive(Default)]
struct HeldJobs(Mutex<VecDeque<Box<dyn FnOnce() + Send>>>);

impl BlockingExecutor for HeldJobs {
    fn submit(&self, job: Box<dyn FnOnce() + Send>) {
        locked(&self.0).push_back(job);
    }
}

impl HeldJobs {
    fn len(&self) -> usize {
        locked(&self.0).len()
    }

    fn run_next(&self) -> bool {
        let next = locked(&self.0).pop_front();
        next.map(|job| job()).is_some()
    }
}

/// Returns a scheduler with more scrub jobs than it starts, and the number that it has started.
fn with_full_background_class() -> (DiskScheduler, Arc<HeldJobs>, usize) {
    let held = Arc::new(HeldJobs::default());
    let scheduler = DiskScheduler::new(BlockingIoRunner::new(held.clone()));
    (0..100).for_each(|_| scheduler.spawn(DiskWork::Scrub, || ()));
    let started = held.len();
    assert!((1..10).contains(&started), "{started}");
    (scheduler, held, started)
}

#[tokio::test(start_paused = true)]
async fn user_does_not_wait_behind_the_jobs_of_another() {
    let (scheduler, held, started) = with_full_background_class();
    scheduler.spawn(DiskWork::Compaction, || ());
    scheduler.spawn(DiskWork::Compaction, || panic!("must not keep its place"));
    scheduler.spawn(DiskWork::ColdRead, || ());
    assert_eq!(held.len(), started + 2);
    assert_eq!(std::iter::from_fn(|| held.run_next().then_some(())).count(), 103);
    assert_eq!(scheduler.lock().windows.running, PerWork::<usize>::default());
}

#[tokio::test(start_paused = true)]
async fn job_is_dropped_if_its_caller_has_left_before_it_starts() {
    let ((scheduler, held, _), runs) = (with_full_background_class(), Arc::new(AtomicU64::new(0)));
    let counter = runs.clone();
    {
        let call = pin!(scheduler.run(DiskWork::Scrub, move || counter.fetch_add(1, Ordering::Relaxed)));
        assert!(call.poll(&mut Context::from_waker(Waker::noop())).is_pending());
    }
    while held.run_next() {}
    assert_eq!(runs.load(Ordering::Relaxed), 0);
}

#[tokio::test(start_paused = true)]
async fn long_job_lets_the_next_one_start() {
    let held = Arc::new(HeldJobs::default());
    let scheduler = DiskScheduler::new(BlockingIoRunner::new(held.clone()));
    let (observed, (sender, counts)) = (held.clone(), std::sync::mpsc::channel());
    scheduler.spawn(DiskWork::ReplicaCopy, move || {
        let options = OpenOptions { create: true, ..OpenOptions::default() };
        let file = FaultyDisk::without_crashes().open(Path::new("/segment"), options).unwrap();
        for _ in 0..3 {
            sender.send(observed.len()).unwrap();
            file.zero_range(0, LONG_JOB_BYTES / 2).and_then(|()| file.sync_data()).unwrap();
        }
    });
    (0..100).for_each(|_| scheduler.spawn(DiskWork::ReplicaCopy, || ()));
    let others = held.len() - 1;
    while held.run_next() {}
    assert_eq!(Vec::from_iter(counts), [others, others, others + 1]);
    assert_eq!(scheduler.usage(DiskWork::ReplicaCopy).bytes, LONG_JOB_BYTES * 3 / 2);
    assert_eq!(scheduler.lock().windows.long_running, PerWork::<usize>::default());
}

#[tokio::test]
#[should_panic(expected = "bad block")]
async fn panic_reaches_the_caller() {
    DiskScheduler::new(BlockingIoRunner::inline()).run(DiskWork::Flush, || panic!("bad block")).await
}

#[tokio::test(start_paused = true)]
async fn callers_of_one_user_share_its_upper_limit() {
    let (scheduler, started) = (DiskScheduler::new(BlockingIoRunner::inline()), Instant::now());
    let transfer = async |work, ranges, limit| {
        for _ in 0..ranges {
            scheduler.wait_for_limit(work, 1 << 18, limit).await;
        }
    };
    let (copy, limit) = (DiskWork::ReplicaCopy, Some(1 << 20));
    tokio::join!(transfer(copy, 50, limit), transfer(copy, 50, limit), transfer(DiskWork::Upload, 50, limit));
    // The last of the 100 ranges starts after the first 99 slots of 250 ms each.
    assert_eq!(started.elapsed().as_millis(), 24_750);
    tokio::time::sleep(Duration::from_secs(60)).await;
    let idle = Instant::now();
    transfer(copy, 5, limit).await;
    transfer(copy, 1_000, None).await;
    assert_eq!(idle.elapsed().as_millis(), 1_000, "idle time must not accumulate as burst credit");
}

#[tokio::test(start_paused = true)]
async fn replays_and_background_work_keep_to_their_shares_while_the_wal_has_a_backlog() {
    let scheduler = DiskScheduler::new(BlockingIoRunner::inline());
    let record_write = |has_backlog| {
        scheduler.record_wal_write(DeviceRequest { bytes: 2 << 20, latency: Duration::ZERO }, has_backlog);
    };
    let transfer = async |users: [DiskWork; 2], mib: usize| {
        let started = Instant::now();
        for work in users.repeat(mib / 2) {
            scheduler.wait_for_limit(work, 1 << 20, None).await;
        }
        started.elapsed().as_secs()
    };
    let (background, replay) = ([DiskWork::Scrub, DiskWork::Compaction], [DiskWork::ReadAhead; 2]);
    record_write(true);
    assert_eq!(tokio::join!(transfer(background, 200), transfer(replay, 200)), (12, 4));
    record_write(true);
    record_write(false);
    assert_eq!(transfer(background, 200).await, 1, "the shares end a second after the backlog");
}

#[tokio::test(start_paused = true)]
async fn job_pays_for_the_bytes_that_reached_the_device_but_not_for_long() {
    let scheduler = DiskScheduler::new(BlockingIoRunner::inline());
    let transfer = async |jobs, bytes| {
        let started = Instant::now();
        for _ in 0..jobs {
            let job = move || {
                let options = OpenOptions { create: true, ..OpenOptions::default() };
                let file = FaultyDisk::without_crashes().open(Path::new("/segment"), options).unwrap();
                file.zero_range(0, bytes).and_then(|()| file.sync_data()).unwrap();
            };
            scheduler.run_within_share(DiskWork::ReplicaCopy, job).await;
        }
        started.elapsed()
    };
    assert_eq!(transfer(5, 1 << 20).await, Duration::ZERO, "the WAL has no backlog");
    scheduler.record_wal_write(DeviceRequest { bytes: 2 << 20, latency: Duration::ZERO }, true);
    assert_eq!(transfer(20, 1 << 20).await.as_secs(), 1, "an eighth of 125 MiB/s");
    scheduler.wait_for_limit(DiskWork::ReplicaCopy, 1 << 30, None).await;
    assert_eq!((transfer(40, 0).await, transfer(1, 1 << 20).await), (Duration::ZERO, MAX_WAIT_AFTER_JOB));
}

#[tokio::test(start_paused = true)]
async fn many_callers_of_one_user_do_not_crowd_out_another() {
    let (scheduler, started) = (DiskScheduler::new(BlockingIoRunner::inline()), Instant::now());
    scheduler.record_wal_write(DeviceRequest { bytes: 2 << 20, latency: Duration::ZERO }, true);
    let uploads = (0..64).map(|_| scheduler.wait_for_limit(DiskWork::Upload, 4 << 20, None));
    let copy = async {
        scheduler.wait_for_limit(DiskWork::ReplicaCopy, 1 << 20, None).await;
        started.elapsed()
    };
    let (_, waited) = tokio::join!(biased; futures::future::join_all(uploads), copy);
    assert!(waited < Duration::from_secs(1), "{waited:?}");
}

#[tokio::test(start_paused = true)]
async fn users_of_a_class_get_equal_bandwidth_whatever_the_size_of_their_jobs() {
    let (scheduler, started) = (DiskScheduler::new(BlockingIoRunner::inline()), Instant::now());
    scheduler.record_wal_write(DeviceRequest { bytes: 2 << 20, latency: Duration::ZERO }, true);
    let transfer = async |work, job_mib: u64| {
        let mut mib = 0;
        while started.elapsed() < Duration::from_secs(60) {
            scheduler.wait_for_limit(work, job_mib << 20, None).await;
            mib += job_mib;
        }
        mib
    };
    let (scrub, copy) = tokio::join!(transfer(DiskWork::Scrub, 16), transfer(DiskWork::ReplicaCopy, 1));
    // Half of an eighth of 125 MiB/s is 469 MiB per minute.
    assert!((450..510).contains(&scrub) && (450..510).contains(&copy), "{scrub} and {copy} MiB");
}

#[tokio::test(start_paused = true)]
async fn wait_for_a_share_ends_with_the_backlog_of_the_wal() {
    let (scheduler, started) = (DiskScheduler::new(BlockingIoRunner::inline()), Instant::now());
    let write = DeviceRequest { bytes: 2 << 20, latency: Duration::ZERO };
    scheduler.record_wal_write(write, true);
    scheduler.wait_for_limit(DiskWork::Scrub, 1 << 30, None).await;
    tokio::join!(biased; scheduler.wait_for_limit(DiskWork::Scrub, 1, None), async {
        tokio::time::sleep(Duration::from_secs(3)).await;
        scheduler.record_wal_write(write, false);
    });
    assert_eq!(started.elapsed().as_secs(), 3);
}
