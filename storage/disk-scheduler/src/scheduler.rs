//! Queues the jobs of each user, and starts them as the windows allow.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use disk::{BlockingIoRunner, DeviceRequest, JobPacing, locked, run_paced};
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::capacity::DiskCapacity;
use crate::shares::ShareDebts;
use crate::usage::{DiskSaturation, DiskUsage};
use crate::windows::{DiskWindows, MAX_JOBS_PER_CLASS};
use crate::work::{DiskClass, DiskWork, PerWork};

/// A job counts as long once it has transferred this much, like the zeroing of a WAL file.
const LONG_JOB_BYTES: u64 = 16 << 20;
/// How often a user that waits for its share checks whether the estimate has risen or the WAL's backlog has ended.
const SHARE_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// The longest wait after a job. It is well below the timeout of a peer that has requested the result.
const MAX_WAIT_AFTER_JOB: Duration = Duration::from_secs(5);

/// Must not panic.
type QueuedJob = Box<dyn FnOnce(Arc<RunningJob>) + Send>;

/// The scheduler of one disk. Cheap to clone.
///
/// Its callers bound its queues: each waits for its job, or spawns only a few.
#[derive(Clone)]
pub struct DiskScheduler {
    io: BlockingIoRunner,
    state: Arc<Mutex<SchedulerState>>,
    /// The callers of one user wait in turn, so that none of them starves.
    turns: Arc<PerWork<tokio::sync::Mutex<()>>>,
}

struct SchedulerState {
    windows: DiskWindows,
    queues: PerWork<VecDeque<QueuedJob>>,
    limits: PerWork<RateSchedule>,
    shares: BTreeMap<DiskClass, ShareDebts>,
}

/// Spaces transfers so that they stay within a rate.
#[derive(Default)]
struct RateSchedule {
    /// When the bytes that have been granted are used up.
    granted_until: Option<Instant>,
}

impl RateSchedule {
    /// Returns when the transfer may start.
    fn reserve(&mut self, bytes: u64, bytes_per_second: u64) -> Instant {
        let start = self.granted_until.map_or_else(Instant::now, |until| until.max(Instant::now()));
        let duration = Duration::from_micros(bytes.saturating_mul(1_000_000) / bytes_per_second.max(1));
        self.granted_until = Some(start + duration);
        start
    }
}

/// Connects the files of a running job with the scheduler.
struct RunningJob {
    scheduler: DiskScheduler,
    work: DiskWork,
    /// The wait for a thread, which counts toward the first request. The simulator puts the device's latency there.
    start_delay: Mutex<Duration>,
    transferred_bytes: AtomicU64,
}

impl DiskScheduler {
    /// The threads that its jobs can occupy, apart from a few long ones.
    pub const MAX_THREADS: usize = 3 * MAX_JOBS_PER_CLASS + DiskWork::ALL.len();

    /// Creates a scheduler whose jobs run on `io`.
    #[must_use]
    pub fn new(io: BlockingIoRunner) -> Self {
        let (queues, limits, shares) = Default::default();
        let state = SchedulerState { windows: DiskWindows::new(), queues, limits, shares };
        Self { io, state: Arc::new(Mutex::new(state)), turns: Arc::default() }
    }

    /// Runs a blocking job when its turn comes, and [paces](run_paced) its requests. A panic is propagated to the caller.
    ///
    /// # Cancel safety
    /// A job that has started runs to its end. One that has not is dropped.
    pub async fn run<T, F>(&self, work: DiskWork, job: F) -> T
    where
        T: Send + 'static,
        F: FnOnce() -> T + Send + 'static,
    {
        self.run_and_count(work, job).await.0
    }

    /// Like [`DiskScheduler::run`], for reads that the page cache may serve. It then [waits](Self::wait_for_limit) for a
    /// grant of the bytes that came from the device. After five seconds without one, they are free.
    pub async fn run_within_share<T, F>(&self, work: DiskWork, job: F) -> T
    where
        T: Send + 'static,
        F: FnOnce() -> T + Send + 'static,
    {
        let (value, bytes) = self.run_and_count(work, job).await;
        if bytes > 0 {
            drop(tokio::time::timeout(MAX_WAIT_AFTER_JOB, self.wait_for_limit(work, bytes, None)).await);
        }
        value
    }

    /// Also returns the bytes that the job has transferred.
    async fn run_and_count<T, F>(&self, work: DiskWork, job: F) -> (T, u64)
    where
        T: Send + 'static,
        F: FnOnce() -> T + Send + 'static,
    {
        let (sender, result) = oneshot::channel();
        self.enqueue(
            work,
            Box::new(move |running| {
                if !sender.is_closed() {
                    let result = catch_unwind(AssertUnwindSafe(|| run_paced(running.clone(), job)));
                    let bytes = running.transferred_bytes.load(Ordering::Relaxed);
                    drop(sender.send(result.map(|value| (value, bytes))));
                }
            }),
        );
        match result.await {
            Ok(Ok(value)) => value,
            Ok(Err(panic)) => resume_unwind(panic),
            // The executor drops jobs only while the runtime shuts down, which drops this task too.
            Err(_) => std::future::pending().await,
        }
    }

    /// Like [`DiskScheduler::run`], for a job that nobody waits for.
    pub fn spawn(&self, work: DiskWork, job: impl FnOnce() + Send + 'static) {
        self.enqueue(
            work,
            Box::new(move |running| drop(catch_unwind(AssertUnwindSafe(|| run_paced(running, job))))),
        );
    }

    /// Waits until `work` may transfer `bytes`: under an upper limit, which all its callers share, and within the share
    /// of its class while the WAL has a backlog. Callers hold no lock meanwhile. Cancel safe.
    ///
    /// The windows alone would leave it more than its share. They cannot be smaller than one request, and a write of the
    /// WAL waits for the device several times if its sync commits the file system's journal.
    pub async fn wait_for_limit(&self, work: DiskWork, bytes: u64, bytes_per_second: Option<u64>) {
        match bytes_per_second.map(|rate| self.lock().limits[work as usize].reserve(bytes, rate)) {
            Some(start) => tokio::time::sleep_until(start).await,
            // A loop over jobs that run inline would otherwise never let other tasks run.
            None => tokio::task::yield_now().await,
        }
        let _turn = self.turns[work as usize].lock().await;
        loop {
            let Err(wait) = self.lock().try_grant_share(work, bytes) else { return };
            tokio::time::sleep(wait.min(SHARE_CHECK_INTERVAL)).await;
        }
    }

    /// Returns the size up to which the WAL should combine entries into one write.
    #[must_use]
    pub fn max_wal_write_bytes(&self) -> u64 {
        self.lock().windows.max_wal_write_bytes()
    }

    /// Records a write of the WAL with its sync, and whether more is queued than fits into the next one.
    pub fn record_wal_write(&self, request: DeviceRequest, has_backlog: bool) {
        let mut state = self.lock();
        state.windows.has_wal_backlog = has_backlog;
        state.windows.record(DiskWork::Wal, request);
        self.start_jobs(state);
    }

    /// Returns the present estimate.
    #[must_use]
    pub fn capacity(&self) -> DiskCapacity {
        self.lock().windows.estimator.capacity()
    }

    /// Returns what a user has taken since the start.
    #[must_use]
    pub fn usage(&self, work: DiskWork) -> DiskUsage {
        self.lock().windows.ledger.total(work)
    }

    /// Returns the time since the start for which the disk was at its limit.
    #[must_use]
    pub fn saturated_time(&self) -> Duration {
        self.lock().windows.ledger.saturated_time()
    }

    /// Returns `None` unless the disk was at its limit for a third of the last 30 seconds.
    #[must_use]
    pub fn saturation(&self) -> Option<DiskSaturation> {
        self.lock().windows.ledger.saturation()
    }

    fn lock(&self) -> MutexGuard<'_, SchedulerState> {
        locked(&self.state)
    }

    fn enqueue(&self, work: DiskWork, job: QueuedJob) {
        let mut state = self.lock();
        state.queues[work as usize].push_back(job);
        self.start_jobs(state);
    }

    fn start_jobs(&self, mut state: MutexGuard<'_, SchedulerState>) {
        let jobs: Vec<_> = std::iter::from_fn(|| state.take_next_job()).collect();
        // The executor may run a job at once.
        drop(state);
        for (work, job) in jobs {
            let (scheduler, submitted) = (self.clone(), Instant::now());
            self.io.submit(Box::new(move || {
                let (start_delay, transferred_bytes) = (Mutex::new(submitted.elapsed()), AtomicU64::new(0));
                let running = Arc::new(RunningJob { scheduler, work, start_delay, transferred_bytes });
                job(running.clone());
                running.finish();
            }));
        }
    }
}

impl SchedulerState {
    fn try_grant_share(&mut self, work: DiskWork, bytes: u64) -> Result<(), Duration> {
        let Some(rate) = self.windows.share_bytes_per_second(work.class()) else {
            self.shares.clear();
            return Ok(());
        };
        self.shares.entry(work.class()).or_default().try_grant(work, bytes, rate)
    }

    /// Within a class, the user with the fewest running jobs goes first.
    fn take_next_job(&mut self) -> Option<(DiskWork, QueuedJob)> {
        let is_ready =
            |work: &DiskWork| !self.queues[*work as usize].is_empty() && self.windows.can_start(*work);
        let work = DiskWork::ALL
            .into_iter()
            .filter(is_ready)
            .min_by_key(|work| self.windows.running[*work as usize])?;
        self.windows.running[work as usize] += 1;
        Some((work, self.queues[work as usize].pop_front()?))
    }
}

impl RunningJob {
    fn finish(&self) {
        let is_long = self.transferred_bytes.load(Ordering::Relaxed) >= LONG_JOB_BYTES;
        let mut state = self.scheduler.lock();
        state.windows.running[self.work as usize] -= 1;
        state.windows.long_running[self.work as usize] -= usize::from(is_long);
        self.scheduler.start_jobs(state);
    }
}

impl JobPacing for RunningJob {
    fn max_request_bytes(&self) -> u64 {
        self.scheduler.lock().windows.max_request_bytes(self.work.class())
    }

    fn record(&self, mut request: DeviceRequest) {
        request.latency += std::mem::take(&mut *locked(&self.start_delay));
        let before = self.transferred_bytes.fetch_add(request.bytes, Ordering::Relaxed);
        let mut state = self.scheduler.lock();
        state.windows.record(self.work, request);
        if before < LONG_JOB_BYTES && before + request.bytes >= LONG_JOB_BYTES {
            state.windows.long_running[self.work as usize] += 1;
            self.scheduler.start_jobs(state);
        }
    }
}

impl fmt::Debug for DiskScheduler {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DiskScheduler").field("capacity", &self.capacity()).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests;
