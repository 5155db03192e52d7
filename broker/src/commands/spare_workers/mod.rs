//! Suspends all worker threads but one while the load consists of many short steps.
//!
//! Whenever two tasks are ready, tokio wakes an idle worker, which usually finds that the running one has already done
//! the work. At a light load, that is more than half of all wake-ups of the workers. tokio does not wake a worker that is
//! inside a task, so each spare worker waits in one, until the [load](load_monitor) needs it again.

mod load_monitor;
#[cfg(test)]
mod tests;

use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::Duration;

use disk::locked;
use rustix::time::{ClockId, clock_gettime};
use tokio::runtime::{Builder, Handle};
use tokio::time::Instant;

use load_monitor::WorkerLoadMonitor;

/// Each suspension wakes every worker, and makes it fill about 1 MiB of the allocator's caches, whereas its gain does not grow
/// with their number. With 64 workers, it saves no CPU time.
const MAX_WORKERS: usize = 16;

/// Decides when the spare workers of one runtime are suspended.
pub(super) struct SpareWorkers {
    spare_count: usize,
    cpu_time: fn() -> Duration,
    state: Mutex<SuspensionState>,
    resumed: Condvar,
    /// A runtime that has shut down, and so never takes over a worker.
    closed_runtime: Handle,
}

struct SuspensionState {
    load: WorkerLoadMonitor,
    /// The number of the current suspension. A task of an earlier one may start late.
    current: Option<u64>,
    suspension_count: u64,
    /// Whether a suspended worker already watches the remaining one.
    has_watcher: bool,
}

impl SpareWorkers {
    /// Makes the runtime of `builder`, which has this many `workers`, suspend its spare ones if that is worthwhile.
    pub(super) fn install(builder: &mut Builder, workers: usize) -> std::io::Result<()> {
        if (2..=MAX_WORKERS).contains(&workers) {
            Arc::new(Self::new(workers, process_cpu_time)?).observe(builder);
        }
        Ok(())
    }

    fn observe(self: Arc<Self>, builder: &mut Builder) {
        let spares = self.clone();
        builder.on_thread_park(move || spares.on_park()).on_thread_unpark(move || self.on_unpark());
    }

    fn new(workers: usize, cpu_time: fn() -> Duration) -> std::io::Result<Self> {
        let load = WorkerLoadMonitor::new(workers, Instant::now());
        Ok(Self {
            spare_count: workers - 1,
            cpu_time,
            state: Mutex::new(SuspensionState {
                load,
                current: None,
                suspension_count: 0,
                has_watcher: false,
            }),
            resumed: Condvar::new(),
            closed_runtime: Builder::new_current_thread().build()?.handle().clone(),
        })
    }

    fn on_unpark(&self) {
        locked(&self.state).load.record_wakeup(current_worker(), Instant::now());
    }

    fn on_park(self: &Arc<Self>) {
        let mut state = locked(&self.state);
        let now = Instant::now();
        state.load.record_sleep(current_worker(), now);
        match (state.load.finish_window(now, self.cpu_time), state.current) {
            (Some(true), None) => {
                let number = state.start_suspension();
                drop(state);
                self.spawn_suspending_tasks(number);
            }
            (Some(false), Some(_)) => self.resume(&mut state),
            _ => {}
        }
    }

    fn spawn_suspending_tasks(self: &Arc<Self>, number: u64) {
        for _ in 0..self.spare_count {
            let spares = self.clone();
            Handle::current().spawn(async move { spares.suspend_current_worker(number) });
        }
    }

    /// Leaves the other tasks of the current worker to the remaining workers, so that the caller can block it.
    fn release_queued_tasks(&self) {
        let workers = Handle::current();
        // `block_in_place` lets other workers steal even the task that would run next, and the empty task wakes one of them.
        // It also offers this worker to the entered runtime, which is why that is the closed one. The wait must be outside
        // of `block_in_place`, where a standby thread could accept the offer of an earlier file system call.
        let _context = self.closed_runtime.enter();
        tokio::task::block_in_place(|| drop(workers.spawn(async {})));
    }

    fn suspend_current_worker(&self, number: u64) {
        self.release_queued_tasks();
        let mut state = locked(&self.state);
        let is_watcher = state.current == Some(number) && !std::mem::replace(&mut state.has_watcher, true);
        state.load.record_sleep(current_worker(), Instant::now());
        while state.current == Some(number) {
            if !is_watcher {
                state = self.resumed.wait(state).unwrap_or_else(PoisonError::into_inner);
            } else if let Some(timeout) = state.load.time_until_next_check(Instant::now()) {
                state = self.resumed.wait_timeout(state, timeout).unwrap_or_else(PoisonError::into_inner).0;
            } else {
                self.resume(&mut state);
            }
        }
        state.load.record_wakeup(current_worker(), Instant::now());
    }

    fn resume(&self, state: &mut SuspensionState) {
        state.current = None;
        state.load.discard_window();
        self.resumed.notify_all();
    }
}

impl SuspensionState {
    fn start_suspension(&mut self) -> u64 {
        self.suspension_count += 1;
        self.current = Some(self.suspension_count);
        self.has_watcher = false;
        self.suspension_count
    }
}

fn current_worker() -> usize {
    tokio::runtime::worker_index().unwrap_or(0)
}

fn process_cpu_time() -> Duration {
    clock_gettime(ClockId::ProcessCPUTime).try_into().unwrap_or_default()
}
