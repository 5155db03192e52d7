//! Repeats the remote reads that found a missing or corrupt object.
//!
//! The health checks report such a read until it succeeds. Its consumer may have given up or moved to another
//! replica, so nothing else would notice that the object was restored, or that only the download was corrupt.

use std::sync::Arc;

use wire::ids::Offset;

use super::reads::RemoteReadOutcome;
use crate::partition::manager_context::PartitionManagerContext;
use crate::partition::replica::Replica;

/// A read needs the segment's index and one chunk.
const DOWNLOADS_PER_READ: usize = 2;

/// Repeats the failed read of each replica once per probe interval, one replica at a time. Never returns.
pub(crate) async fn run(shared: Arc<PartitionManagerContext>) {
    loop {
        tokio::time::sleep(shared.env.remote_tuning.probe_interval).await;
        for replica in shared.replicas.all_by_group() {
            if let Some(failure) = replica.last_failed_remote_read().filter(|failure| failure.is_damaged) {
                repeat_read(&replica, failure.offset).await;
            }
        }
    }
}

/// The read itself records its result in the replica.
async fn repeat_read(replica: &Replica, offset: Offset) {
    for _ in 0..=DOWNLOADS_PER_READ {
        match replica.read_remote(offset..Offset(offset.0 + 1), 1) {
            Ok(RemoteReadOutcome::Pending(download)) => download.finished().await,
            _ => return,
        }
    }
}
