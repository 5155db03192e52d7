//! Simulates the latency and the bandwidth of a disk by delaying each I/O job.
//!
//! A job itself takes no time. The bytes that it has transferred delay the jobs after it, as in a device's queue.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use disk::faulty::FaultyDisk;
use disk::{BlockingExecutor, BlockingIoRunner, locked};
use engine::runtime::{Random, TaskScope};
use tokio::time::Instant;

use super::pause_switch::PauseSwitch;

/// The speed of a healthy device.
#[derive(Debug, Clone, Copy)]
pub(super) struct DiskSpeed {
    pub(super) max_latency_ms: u64,
    pub(super) bytes_per_second: Option<u64>,
}

/// Runs disk jobs in tasks of the simulated host, each after a simulated delay.
struct DelayedDiskJobRunner {
    tasks: TaskScope,
    pause: PauseSwitch,
    random: Random,
    device: Arc<SimulatedDevice>,
}

struct SimulatedDevice {
    disk: FaultyDisk,
    speed: DiskSpeed,
    busy_until: Mutex<Instant>,
    /// Held during a job. A job that it starts must not run inside it, where it may hold locks.
    running: Mutex<()>,
    /// Makes the jobs that wait for bandwidth run in order.
    queue: tokio::sync::Mutex<()>,
}

impl SimulatedDevice {
    fn run(&self, job: Box<dyn FnOnce() + Send>) {
        let (_running, before) = (locked(&self.running), self.disk.stats().transferred_bytes);
        job();
        let bytes = self.disk.stats().transferred_bytes.saturating_sub(before);
        let micros = self.speed.bytes_per_second.map_or(0, |rate| bytes * 1_000_000 / rate);
        let mut busy_until = locked(&self.busy_until);
        *busy_until = Instant::now().max(*busy_until) + Duration::from_micros(micros);
    }

    /// A transfer that ends within the resolution of the simulated timers delays nothing yet.
    fn next_free_time(&self) -> Option<Instant> {
        Some(*locked(&self.busy_until)).filter(|time| *time > Instant::now() + Duration::from_millis(1))
    }
}

impl BlockingExecutor for DelayedDiskJobRunner {
    fn submit(&self, job: Box<dyn FnOnce() + Send>) {
        let device = self.device.clone();
        let base_latency = Duration::from_millis(self.random.range(0..device.speed.max_latency_ms + 1));
        let delay = base_latency + device.disk.sync_latency();
        let is_idle = device.running.try_lock().is_ok() && device.next_free_time().is_none();
        if delay.is_zero() && is_idle && !self.pause.is_paused() {
            return device.run(job);
        }
        self.tasks.spawn("device", async move {
            tokio::time::sleep(delay).await;
            let _turn = device.queue.lock().await;
            if let Some(time) = device.next_free_time() {
                tokio::time::sleep_until(time).await;
            }
            device.run(job);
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
    speed: DiskSpeed,
) -> BlockingIoRunner {
    let (busy_until, running, queue) =
        (Mutex::new(Instant::now()), Mutex::default(), tokio::sync::Mutex::default());
    let device = Arc::new(SimulatedDevice { disk, speed, busy_until, running, queue });
    BlockingIoRunner::new(Arc::new(DelayedDiskJobRunner { tasks, pause, random, device }))
}
