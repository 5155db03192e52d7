//! Detects a failing disk, and announces the [`DiskStatus`] that takes the broker's work away.
//!
//! A broker withdraws only while a majority of the brokers can replace it. Each broker announces a slow disk well
//! before it would withdraw, so no leadership moves if all disks are slow.

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use disk::locked;
use tokio::time::Instant;

use crate::metadata::feature_level;
use crate::partition::manager_context::PartitionManagerContext;
use crate::raft::{DiskStatus, PeerLiveness};
use crate::runtime::TaskInterval;

const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The disk is slow, and then hung, once a write to the WAL has been pending for this long.
const SLOW_AFTER: Duration = Duration::from_secs(2);
const HUNG_AFTER: Duration = Duration::from_secs(5);
/// A flush may take this many times as long, because it syncs far more data.
const FLUSH_FACTOR: u32 = 12;
/// A disk stays slow for this long after its last slow write.
const RECOVERY_PERIOD: Duration = Duration::from_secs(10);

/// Measures how long one operation has been pending. It counts checks, so a paused process does not blame its disk.
#[derive(Default)]
struct StallTimer {
    operation: Option<u64>,
    checks: u32,
}

impl StallTimer {
    fn check(&mut self, pending: Option<u64>) -> Duration {
        let is_same = pending.is_some() && pending == self.operation;
        *self = Self { operation: pending, checks: if is_same { self.checks.saturating_add(1) } else { 0 } };
        CHECK_INTERVAL * self.checks
    }
}

/// Spawns the task that watches the disk. The task takes no lock that is held during I/O.
pub(crate) fn spawn(shared: &Arc<PartitionManagerContext>) {
    let (mut wal_timer, mut flush_timer) = (StallTimer::default(), StallTimer::default());
    let mut slow_until = Instant::now();
    let interval = TaskInterval::new(CHECK_INTERVAL);
    shared.tasks.every("watching the disk", interval, shared.clone(), move |shared| {
        let health = shared.disk_guard.health();
        let wal = wal_timer.check(shared.wal.pending_write());
        let flush = flush_timer.check(health.pending_flush());
        let stall = wal.max(flush / FLUSH_FACTOR);
        if stall >= SLOW_AFTER {
            slow_until = Instant::now() + RECOVERY_PERIOD;
        }
        let (is_slow, is_hung) = (Instant::now() < slow_until, stall >= HUNG_AFTER);
        let previous = shared.disk_status();
        let status = if is_hung && (previous == DiskStatus::Hung || is_replaceable(shared)) {
            DiskStatus::Hung
        } else if is_slow && previous.is_withdrawn() && is_replaceable(shared) {
            DiskStatus::Recovering
        } else if health.read_error().is_some() {
            DiskStatus::Unreadable
        } else if is_slow {
            DiskStatus::Slow
        } else {
            DiskStatus::Normal
        };
        if status != previous {
            tracing::warn!(?status, ?previous, "the status of the disk has changed");
            shared.metadata.report_disk_status(status);
        }
        *locked(&health.hung_for) = is_hung.then(|| wal.max(flush));
        Box::pin(ready(Ok(())))
    });
}

/// Returns true if a majority of the brokers has working disks, and no broker would ignore a withdrawal.
fn is_replaceable(shared: &PartitionManagerContext) -> bool {
    let (image, peers) = (shared.metadata.image(), shared.groups.peers());
    let alive = image
        .brokers
        .keys()
        .filter(|id| **id != shared.broker && peers.liveness(**id) == PeerLiveness::Alive);
    let hellos: Vec<_> = alive.filter_map(|id| peers.hello(*id)).collect();
    let working = hellos.iter().filter(|hello| hello.disk_status == DiskStatus::Normal).count();
    working > image.brokers.len() / 2
        && hellos.iter().all(|hello| hello.feature_level >= feature_level::LOST_DATA_DETECTION)
}
