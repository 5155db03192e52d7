//! Sends the new data of segments to the disk in small parts, through the disk scheduler.
//!
//! Dirty pages that accumulate reach the device in one burst, at a flush or whenever the kernel decides, and the WAL
//! waits behind them. This task is separate from the flushes, whose checkpoints can wait for seconds on a busy disk.

use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt, stream};
use partition_log::CachedRange;
use tokio::time::MissedTickBehavior;
use tokio_util::sync::CancellationToken;

use super::page_cache_limiter::{PageCacheLimiter, evict};
use crate::partition::manager_context::PartitionManagerContext;
use crate::partition::replica::Replica;
use crate::runtime::DiskWork;

const WRITE_BACK_INTERVAL: Duration = Duration::from_millis(250);
/// The replicas that wait for their write-back at a time. The disk scheduler decides how many of them it runs.
const WRITE_BACK_CONCURRENCY: usize = 64;

/// Runs until `stop` is cancelled.
pub(crate) async fn run(shared: Arc<PartitionManagerContext>, stop: CancellationToken) {
    let mut rounds = tokio::time::interval(WRITE_BACK_INTERVAL);
    rounds.set_missed_tick_behavior(MissedTickBehavior::Skip);
    let mut active = shared.groups.active_groups();
    let mut recent = PageCacheLimiter::new(shared.storage.page_cache_bytes);
    while stop.run_until_cancelled(rounds.tick()).await.is_some() {
        let mut replicas: Vec<Arc<Replica>> =
            shared.take_active(&mut active).into_iter().filter_map(|(_, replica)| replica).collect();
        replicas.retain(|replica| replica.core().log.reader().needs_writeback());
        let mut ranges = stream::iter(replicas)
            .map(|replica| write_back(&shared, replica))
            .buffered(WRITE_BACK_CONCURRENCY);
        while let Some(range) = ranges.next().await {
            range.into_iter().for_each(|range| recent.push(range));
        }
        let excess = recent.take_excess();
        if !excess.is_empty() {
            shared.env.io.run(move || evict(excess)).await;
        }
    }
}

/// Returns the range that it has written. After a failure, the next flush writes the data or reports the error.
async fn write_back(shared: &PartitionManagerContext, replica: Arc<Replica>) -> Option<CachedRange> {
    let reader = replica.core().log.reader();
    let result = shared.env.disk_scheduler.run(DiskWork::Flush, move || reader.start_writeback()).await;
    result.unwrap_or_else(|error| {
        tracing::debug!(raft_group = %replica.group(), %error, "failed to write back segment data");
        None
    })
}
