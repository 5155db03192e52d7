//! Simulates the latency and the bandwidth of a disk by delaying each I/O job.
//!
//! A job itself takes no time. The bytes that it has transferred delay the jobs after it, as in a device's queue.
//! A job of the disk scheduler has only one request in flight, so other jobs, such as the WAL's, wait only for that.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use disk::{BlockingExecutor, BlockingIoRunner, locked};
use engine::runtime::{Random, TaskScope};
use tokio::time::Instant;

use super::pause_switch::PauseSwitch;
use super::transfer_meter::TransferMeter;

/// The speed of a healthy device.
#[derive(Debug, Clone, Copy)]
pub(super) struct DiskSpeed {
    pub(super) max_latency_ms: u64,
    pub(super) bytes_per_second: Option<u64>,
}

/// Runs disk jobs in tasks of the simulated host, each after a simulated delay.
struct DelayedDiskJobRunner {
    device: Arc<SimulatedDevice>,
    /// Whether these are the jobs of the disk scheduler.
    is_scheduled: bool,
    /// Makes the jobs that wait for bandwidth run in order.
    queue: Arc<tokio::sync::Mutex<()>>,
}

struct SimulatedDevice {
    tasks: TaskScope,
    pause: PauseSwitch,
    random: Random,
    meter: TransferMeter,
    speed: DiskSpeed,
    backlog: Mutex<DeviceBacklog>,
    /// Held during a job. A job that it starts must not run inside it, where it may hold locks.
    running: Mutex<()>,
}

/// When the transfers of the earlier jobs end.
struct DeviceBacklog {
    all: Instant,
    unscheduled: Instant,
}

impl SimulatedDevice {
    fn transfer_time(&self, bytes: u64) -> Duration {
        Duration::from_micros(self.speed.bytes_per_second.map_or(0, |rate| bytes * 1_000_000 / rate))
    }

    fn run(&self, job: Box<dyn FnOnce() + Send>, is_scheduled: bool) {
        let (_running, before) = (locked(&self.running), self.meter.transferred_bytes());
        job();
        let time = self.transfer_time(self.meter.transferred_bytes().saturating_sub(before));
        let mut backlog = locked(&self.backlog);
        backlog.all = Instant::now().max(backlog.all) + time;
        if !is_scheduled {
            backlog.unscheduled = Instant::now().max(backlog.unscheduled) + time;
        }
    }

    /// A transfer that ends within the resolution of the simulated timers delays nothing yet.
    fn next_free_time(&self, is_scheduled: bool) -> Option<Instant> {
        let (now, request_time) =
            (Instant::now(), self.transfer_time(self.meter.disk().stats().max_request_bytes));
        let backlog = locked(&self.backlog);
        let time = match is_scheduled {
            true => backlog.all,
            false => backlog.all.min(backlog.unscheduled.max(now) + request_time),
        };
        Some(time).filter(|time| *time > now + Duration::from_millis(1))
    }
}

impl BlockingExecutor for DelayedDiskJobRunner {
    fn submit(&self, job: Box<dyn FnOnce() + Send>) {
        let (device, queue, is_scheduled) = (self.device.clone(), self.queue.clone(), self.is_scheduled);
        let base_latency = Duration::from_millis(device.random.range(0..device.speed.max_latency_ms + 1));
        let delay = base_latency + device.meter.disk().sync_latency();
        let is_idle = device.running.try_lock().is_ok() && device.next_free_time(is_scheduled).is_none();
        if delay.is_zero() && is_idle && !device.pause.is_paused() {
            return device.run(job, is_scheduled);
        }
        self.device.tasks.spawn("device", async move {
            tokio::time::sleep(delay).await;
            let _turn = queue.lock().await;
            if let Some(time) = device.next_free_time(is_scheduled) {
                tokio::time::sleep_until(time).await;
            }
            device.run(job, is_scheduled);
        });
    }
}

/// Creates the I/O handles for the disk of `meter`, valid until the broker's next restart. The second is for the disk scheduler.
/// Pending jobs are dropped together with `tasks`.
pub(super) fn create_io(
    tasks: TaskScope,
    pause: PauseSwitch,
    meter: TransferMeter,
    random: Random,
    speed: DiskSpeed,
) -> (BlockingIoRunner, BlockingIoRunner) {
    let backlog = Mutex::new(DeviceBacklog { all: Instant::now(), unscheduled: Instant::now() });
    let device =
        Arc::new(SimulatedDevice { tasks, pause, random, meter, speed, backlog, running: Mutex::default() });
    let runner = |is_scheduled| {
        let runner = DelayedDiskJobRunner { device: device.clone(), is_scheduled, queue: Arc::default() };
        BlockingIoRunner::new(Arc::new(runner))
    };
    (runner(false), runner(true))
}
