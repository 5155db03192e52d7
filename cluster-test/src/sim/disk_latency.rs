//! Simulates disk latency by delaying each I/O job.

use std::sync::Arc;
use std::time::Duration;

use disk::faulty::FaultyDisk;
use disk::{BlockingExecutor, BlockingIoRunner};
use engine::runtime::{Random, TaskScope};

use super::pause_switch::PauseSwitch;

/// Runs disk jobs in tasks of the simulated host, each after a simulated delay.
struct DelayedDiskJobRunner {
    tasks: TaskScope,
    pause: PauseSwitch,
    disk: FaultyDisk,
    random: Random,
    /// Maximum latency of a healthy device, in milliseconds.
    max_latency_ms: u64,
}

impl BlockingExecutor for DelayedDiskJobRunner {
    fn submit(&self, job: Box<dyn FnOnce() + Send>) {
        let base_latency = Duration::from_millis(self.random.range(0..self.max_latency_ms + 1));
        let delay = base_latency + self.disk.sync_latency();
        if delay.is_zero() && !self.pause.is_paused() {
            job();
            return;
        }
        self.tasks.spawn("device", async move {
            tokio::time::sleep(delay).await;
            job();
        });
    }
}

/// Creates the I/O handle for `disk`, valid until the broker's next restart. Pending jobs are dropped
/// together with `tasks`.
pub(super) fn create_io(
    tasks: TaskScope,
    pause: PauseSwitch,
    disk: FaultyDisk,
    random: Random,
    max_latency_ms: u64,
) -> BlockingIoRunner {
    BlockingIoRunner::new(Arc::new(DelayedDiskJobRunner { tasks, pause, disk, random, max_latency_ms }))
}
