//! Keeps the metadata log short: periodically takes a snapshot, records it in a WAL checkpoint, and purges
//! the log entries that it covers.
//!
//! The order of these steps is an invariant. The snapshot file is durable before the checkpoint refers to it,
//! and openraft purges only up to the *older* of the two retained snapshots, so that the state can be rebuilt
//! from the log if the newest snapshot is corrupt.

use std::sync::Arc;
use std::time::Duration;

use raft_store::{GroupMark, LogPosition};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use wire::ids::RaftGroupId;

use super::core::Core;

/// Number of entries since the last snapshot that triggers a new one immediately.
const ENTRIES: u64 = 1_000;
/// Maximum time before a change triggers a snapshot.
const AGE: Duration = Duration::from_secs(5);
/// Interval between two checks of whether a snapshot is due.
const LOOK: Duration = Duration::from_millis(500);
/// Timeout for building a snapshot.
const BUILD: Duration = Duration::from_secs(30);

/// Takes snapshots when they are due, until `token` is cancelled.
pub(crate) async fn run(core: Arc<Core>, token: CancellationToken) {
    let mut changed: Option<(u64, Instant)> = None;
    loop {
        tokio::select! {
            biased;
            () = token.cancelled() => return,
            () = tokio::time::sleep(LOOK) => {}
        }
        let covered = core.shared.snapshot_position().map_or(0, |at| at.index);
        let version = core.image.borrow().version;
        if version <= covered {
            changed = None;
            continue;
        }
        let (_, since) = *changed.get_or_insert((version, Instant::now()));
        if version - covered >= ENTRIES || since.elapsed() >= AGE {
            changed = None;
            if let Err(reason) = snapshot(&core).await {
                tracing::warn!(reason, "failed to take a metadata snapshot, will retry");
            }
        }
    }
}

/// Takes a snapshot, writes a checkpoint and purges the log.
async fn snapshot(core: &Core) -> Result<(), String> {
    let before = core.shared.snapshot_position();
    core.group.trigger().snapshot().await.map_err(|error| error.to_string())?;
    let Some(at) = wait_newer(core, before).await else {
        return Err("timed out waiting for the snapshot to be written".to_owned());
    };
    let mark = GroupMark {
        group: RaftGroupId::METADATA.0,
        replica: core.replica().0,
        applied: at,
        next_offset: 0,
        segment_base: 0,
        synced_len: 0,
        state_index: at.index,
    };
    core.wal.checkpoint(vec![mark]).await.map_err(|error| error.to_string())?;
    let fallback = core.shared.fallback_index().map_err(|error| error.to_string())?;
    if let Some(upto) = fallback {
        core.group.trigger().purge_log(upto).await.map_err(|error| error.to_string())?;
    }
    Ok(())
}

/// Waits until a snapshot newer than `previous` is on disk and returns its position, or `None` on timeout.
async fn wait_newer(core: &Core, before: Option<LogPosition>) -> Option<LogPosition> {
    let deadline = Instant::now() + BUILD;
    while Instant::now() < deadline {
        let now = core.shared.snapshot_position();
        if now > before {
            return now;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    None
}
