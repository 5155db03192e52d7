//! Keeps the metadata log short: periodically takes a snapshot, records it in a WAL checkpoint, and purges
//! the log entries that it covers.
//!
//! The order of these steps is an invariant. The snapshot file is durable before the checkpoint refers to it,
//! and openraft purges only up to the *older* of the two retained snapshots, so that the state can be rebuilt
//! from the log if the newest snapshot is corrupt.

use std::sync::Arc;
use std::time::Duration;

use raft_store::{LogPosition, ReplicaFlushPosition};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use wire::ids::RaftGroupId;

use crate::metadata::shared_context::SharedMetadataContext;

/// Number of entries since the last snapshot that triggers a new one immediately.
const SNAPSHOT_ENTRY_THRESHOLD: u64 = 1_000;
/// Maximum time before a change triggers a snapshot.
const MAX_SNAPSHOT_DELAY: Duration = Duration::from_secs(5);
/// Interval between two checks of whether a snapshot is due.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Timeout for building a snapshot.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(30);

/// Takes snapshots when they are due, until `token` is cancelled.
pub(crate) async fn run(core: Arc<SharedMetadataContext>, token: CancellationToken) {
    let mut first_change: Option<(u64, Instant)> = None;
    loop {
        tokio::select! {
            biased;
            () = token.cancelled() => return,
            () = tokio::time::sleep(CHECK_INTERVAL) => {}
        }
        let snapshot_index = core.shared.snapshot_position().map_or(0, |position| position.index);
        let version = core.image.borrow().version;
        if version <= snapshot_index {
            first_change = None;
            continue;
        }
        let (_, since) = *first_change.get_or_insert((version, Instant::now()));
        if version - snapshot_index >= SNAPSHOT_ENTRY_THRESHOLD || since.elapsed() >= MAX_SNAPSHOT_DELAY {
            first_change = None;
            if let Err(reason) = snapshot_and_purge(&core).await {
                tracing::warn!(reason, "failed to take a metadata snapshot, will retry");
            }
        }
    }
}

/// Takes a snapshot, writes a checkpoint and purges the log.
async fn snapshot_and_purge(core: &SharedMetadataContext) -> Result<(), String> {
    let previous = core.shared.snapshot_position();
    core.group.trigger().snapshot().await.map_err(|error| error.to_string())?;
    let Some(position) = wait_for_snapshot(core, previous).await else {
        return Err("timed out waiting for the snapshot to be written".to_owned());
    };
    let mark = ReplicaFlushPosition {
        group: RaftGroupId::METADATA.0,
        replica: core.replica().0,
        applied: position,
        next_offset: 0,
        segment_base: 0,
        synced_len: 0,
        state_index: position.index,
    };
    core.wal.checkpoint(vec![mark]).await.map_err(|error| error.to_string())?;
    let fallback = core.shared.fallback_index().map_err(|error| error.to_string())?;
    if let Some(upto) = fallback {
        core.group.trigger().purge_log(upto).await.map_err(|error| error.to_string())?;
    }
    Ok(())
}

/// Waits until a snapshot newer than `previous` is on disk and returns its position, or `None` on timeout.
async fn wait_for_snapshot(
    core: &SharedMetadataContext,
    previous: Option<LogPosition>,
) -> Option<LogPosition> {
    let deadline = Instant::now() + SNAPSHOT_TIMEOUT;
    while Instant::now() < deadline {
        let current = core.shared.snapshot_position();
        if current > previous {
            return current;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    None
}
