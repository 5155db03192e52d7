//! Simulates disk latency by delaying each I/O job.

use std::sync::Arc;
use std::time::Duration;

use disk::faulty::FaultyDisk;
use disk::{Io, Submit};
use engine::runtime::{Random, Tasks};

/// Runs disk jobs in tasks of the simulated host, each after a simulated delay.
struct Device {
    tasks: Tasks,
    disk: FaultyDisk,
    random: Random,
    /// Maximum latency of a healthy device, in milliseconds.
    base_ms: u64,
}

impl Submit for Device {
    fn submit(&self, job: Box<dyn FnOnce() + Send>) {
        let healthy = Duration::from_millis(self.random.range(0..self.base_ms + 1));
        let wait = healthy + self.disk.slow();
        if wait.is_zero() {
            job();
            return;
        }
        self.tasks.spawn("device", 0, async move {
            tokio::time::sleep(wait).await;
            job();
        });
    }
}

/// Creates the I/O handle for `disk`, valid until the broker's next restart. Pending jobs are dropped
/// together with `tasks`.
pub(super) fn io(tasks: Tasks, disk: FaultyDisk, random: Random, base_ms: u64) -> Io {
    Io::new(Arc::new(Device { tasks, disk, random, base_ms }))
}
