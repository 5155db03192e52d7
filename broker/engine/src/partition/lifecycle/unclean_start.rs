//! Leaves a gap in the offsets of partitions whose newest records this broker may have lost while it was down (I6).
//!
//! A marker file says so. It exists while a broker runs without fsync, and an operator creates it in a restored data
//! directory. A replica that then hears from another leader gets its records back. One that leads first skips offsets
//! before it accepts a write.

use std::sync::atomic::Ordering;
use std::time::Duration;

use disk::{DiskError, OpenOptions, locked};
use openraft::async_runtime::WatchReceiver as _;
use raft_store::data_dir_layout::skip_offsets_marker;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::ids::RaftGroupId;

use crate::metadata::feature_level;
use crate::metadata::image::MetadataImage;
use crate::offset_gaps::DEFAULT_GAP;
use crate::partition::leader_epoch::leader_epoch;
use crate::partition::manager_context::PartitionManagerContext;
use crate::partition::mirror::write_mode::WriteMode;
use crate::partition::replica::Replica;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Must run before a replica is opened.
pub(super) async fn read_marker(shared: &PartitionManagerContext, image: &MetadataImage) {
    let (state, disk, path) =
        (&shared.unclean_start, shared.env.disk.clone(), skip_offsets_marker(&shared.root));
    let has_marker = shared.env.io.run(move || disk.exists(&path)).await;
    if has_marker || !shared.wal.syncs_every_write() && image.feature_level < feature_level::OFFSET_GAPS {
        *locked(&state.unverified) = locked(&shared.recovered).keys().copied().map(RaftGroupId).collect();
    }
    state.found_marker.store(has_marker, Ordering::Relaxed);
    state.has_marker.store(has_marker, Ordering::Relaxed);
}

/// Creates or removes the marker of a running broker.
pub(super) async fn update_marker(shared: &PartitionManagerContext, image: &MetadataImage) {
    set_marker(shared, !shared.wal.syncs_every_write() && image.feature_level >= feature_level::OFFSET_GAPS)
        .await;
}

/// Removes the marker after all replicas have been closed.
pub(crate) async fn record_clean_stop(shared: &PartitionManagerContext) {
    if shared.unclean_start.has_marker.load(Ordering::Relaxed) && shared.wal.wait_durable().await.is_ok() {
        set_marker(shared, false).await;
    }
}

async fn set_marker(shared: &PartitionManagerContext, can_lose_writes: bool) {
    let state = &shared.unclean_start;
    let has_marker = state.has_marker.load(Ordering::Relaxed);
    let needs_marker = can_lose_writes || has_marker && !state.is_resolved();
    if needs_marker == has_marker {
        return;
    }
    let (disk, root) = (shared.env.disk.clone(), shared.root.clone());
    let update = move || -> Result<(), DiskError> {
        let path = skip_offsets_marker(&root);
        match (needs_marker, disk.exists(&path)) {
            (true, false) => {
                drop(disk.open(&path, OpenOptions { create: true, write: true, ..OpenOptions::default() })?)
            }
            (false, true) => disk.remove(&path)?,
            _ => {}
        }
        disk.sync_dir(&root)
    };
    let result = shared.env.io.run(update).await;
    shared.tasks.failures().record_until_success(
        "updating the file skip-offsets",
        RaftGroupId::METADATA,
        &result,
    );
    match result {
        Ok(()) => state.has_marker.store(needs_marker, Ordering::Relaxed),
        Err(error) => shared.env.fatal.stop_on_failed_sync(&error),
    }
}

/// Waits until the replica follows another leader, or leads and has left the gap.
pub(super) async fn follow_or_skip_offsets(shared: &PartitionManagerContext, replica: &Replica) {
    let (mut metrics, mut images) = (replica.core().group.metrics(), shared.metadata.watch_topology());
    loop {
        let (is_leader, followed_epoch) = {
            let current = metrics.borrow_and_update();
            // The leader of the stored vote may be gone, but only a running one reports a commit.
            let follows = current.current_leader.is_some_and(|leader| leader != current.id)
                && current.cluster_committed.is_some();
            (current.state.is_leader(), follows.then(|| leader_epoch(current.current_term)))
        };
        // A leader that must skip offsets itself reports its epoch only afterwards.
        let reported_epoch =
            images.borrow_and_update().group(replica.group()).map(|(_, partition)| partition.leader_epoch);
        if followed_epoch.is_some() && followed_epoch == reported_epoch {
            break;
        } else if is_leader {
            let result = skip_offsets_if_needed(shared, replica).await;
            shared.tasks.failures().record("skipping the offsets of lost records", replica.group(), &result);
            if result.is_ok() {
                break;
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        } else {
            tokio::select! {
                biased;
                changed = metrics.changed() => if changed.is_err() { return },
                Ok(()) = images.changed(), if followed_epoch.is_some() => {}
            }
        }
    }
    shared.unclean_start.resolve(replica.group());
    replica.core().may_lack_records.store(false, Ordering::Release);
    shared.notify_leadership_change(replica.group());
}

async fn skip_offsets_if_needed(shared: &PartitionManagerContext, replica: &Replica) -> Result<(), ApiError> {
    shared.metadata.wait_until_joined().await;
    let deadline = Instant::now() + REQUEST_TIMEOUT;
    let gap = replica.default_gap(deadline).await?;
    // Below the marker's feature level, only a committed offset reveals a loss.
    let is_needed = gap > DEFAULT_GAP || shared.unclean_start.found_marker.load(Ordering::Relaxed);
    let image = shared.metadata.image();
    replica.sync_write_mode(deadline).await?;
    let is_writable = replica.write_mode_status().state.mode == WriteMode::Writable;
    if is_needed
        && is_writable
        && image.topic_by_id(replica.core().topic).is_some_and(|topic| image.allows_gaps(topic))
    {
        let start = replica.skip_offsets(gap, deadline).await?;
        tracing::warn!(partition = %replica.name(), %start, gap, "skipped offsets, because this broker may have lost the newest records");
    }
    Ok(())
}
