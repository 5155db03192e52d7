//! Keeps the runtime's workers running while a file system call on one of their threads stalls.
//!
//! Appending to a segment normally takes microseconds, which is less than passing the work to another thread, so it
//! runs on a worker's thread. `block_in_place` offers that worker to the blocking pool of the *current* runtime, and
//! takes it back if no thread has accepted it. Waking a thread for each offer would be just as costly. The offers
//! therefore go to a standby pool, whose only thread watches the calls, and turns to the offers once a call stalls.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use disk::locked;
use tokio::runtime::{Builder, Runtime, worker_index};

/// Another thread takes over a worker after its call has lasted one to two times this long.
const CHECK_INTERVAL: Duration = Duration::from_millis(20);
/// A standby ends after this many calls, because their offers stay in its queue.
const MAX_CALLS: u64 = 20_000;
/// A standby ends after this many checks without a call, so that an idle broker does not keep waking it.
const MAX_IDLE_CHECKS: u32 = 10;
/// Each stalled call occupies a thread. Beyond this number, a call blocks its worker.
const MAX_STALLED_CALLS: usize = 1_024;

/// The standby threads of the workers of one multi-threaded runtime.
pub struct WorkerStandbys {
    by_worker: Vec<Mutex<Option<Arc<StandbyPool>>>>,
    /// The number of pools. A pool outlives its watch only while one of its calls is stalled.
    pool_count: Arc<AtomicUsize>,
}

/// A blocking pool with one thread, which receives the offers of one worker.
struct StandbyPool {
    /// `None` only during the drop.
    runtime: Option<Runtime>,
    calls: Arc<CallCounters>,
    pool_count: Arc<AtomicUsize>,
}

#[derive(Default)]
struct CallCounters {
    started: AtomicU64,
    finished: AtomicU64,
    is_unwatched: AtomicBool,
}

impl WorkerStandbys {
    /// Creates the standbys for a runtime with this many workers. Their threads start on demand.
    #[must_use]
    pub fn new(workers: usize) -> Self {
        Self { by_worker: (0..workers).map(|_| Mutex::default()).collect(), pool_count: Arc::default() }
    }

    /// Runs `call` on the current thread. If it stalls, another thread runs the other tasks of this thread.
    pub fn run(&self, call: &mut dyn FnMut()) {
        let Some(pool) = self.current_pool() else { return call() };
        let _context = pool.runtime.as_ref().map(Runtime::enter);
        pool.calls.started.fetch_add(1, Ordering::Relaxed);
        tokio::task::block_in_place(call);
        pool.calls.finished.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns `None` if the current thread is not a worker, or no further thread can be started.
    fn current_pool(&self) -> Option<Arc<StandbyPool>> {
        let mut pool = locked(self.by_worker.get(worker_index()?)?);
        if pool.as_ref().is_none_or(|pool| pool.calls.is_unwatched.load(Ordering::Relaxed)) {
            *pool = self.start_pool();
        }
        pool.clone()
    }

    fn start_pool(&self) -> Option<Arc<StandbyPool>> {
        if self.pool_count.load(Ordering::Relaxed) >= MAX_STALLED_CALLS {
            return None;
        }
        let runtime =
            Builder::new_current_thread().max_blocking_threads(1).thread_name("altair").build().ok()?;
        let (handle, calls) = (runtime.handle().clone(), Arc::<CallCounters>::default());
        self.pool_count.fetch_add(1, Ordering::Relaxed);
        let pool =
            StandbyPool { runtime: Some(runtime), calls: calls.clone(), pool_count: self.pool_count.clone() };
        // tokio panics if the operating system refuses a thread.
        catch_unwind(AssertUnwindSafe(|| drop(handle.spawn_blocking(move || calls.watch())))).ok()?;
        Some(Arc::new(pool))
    }
}

impl Drop for StandbyPool {
    fn drop(&mut self) {
        self.pool_count.fetch_sub(1, Ordering::Relaxed);
        // The thread may have become a worker, so it must not be joined.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

impl CallCounters {
    /// Returns once a call has stalled, or the standby should end.
    fn watch(&self) {
        let (mut started_before, mut idle_checks) = (0, 0);
        while self.finished.load(Ordering::Relaxed) >= started_before
            && started_before < MAX_CALLS
            && idle_checks < MAX_IDLE_CHECKS
        {
            let started = self.started.load(Ordering::Relaxed);
            idle_checks = if started == started_before { idle_checks + 1 } else { 0 };
            started_before = started;
            std::thread::sleep(CHECK_INTERVAL);
        }
        self.is_unwatched.store(true, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    /// Also fails if tokio stops sending the offers to the current runtime, because the runtime's own pool is too small.
    #[test]
    fn only_worker_keeps_running_while_many_calls_stall() {
        let runtime = Builder::new_multi_thread().worker_threads(1).max_blocking_threads(1).build().unwrap();
        let (standbys, (events, received)) = (Arc::new(WorkerStandbys::new(1)), mpsc::channel());
        let mut releases = Vec::new();
        for _ in 0..8 {
            let (standbys, events, (release, released)) =
                (standbys.clone(), events.clone(), mpsc::channel::<()>());
            releases.push(release);
            runtime.spawn(async move {
                (0..MAX_CALLS / 3).for_each(|_| standbys.run(&mut || {}));
                standbys.run(&mut || {
                    events.send("stalled").unwrap();
                    released.recv().unwrap_err();
                });
                tokio::task::yield_now().await;
                events.send("resumed").unwrap();
            });
        }
        let expect_all = |event| {
            (0..8).for_each(|_| assert_eq!(received.recv_timeout(Duration::from_secs(60)), Ok(event)))
        };
        expect_all("stalled");
        drop(releases);
        expect_all("resumed");
        assert_eq!(standbys.pool_count.load(Ordering::Relaxed), 1);
    }
}
