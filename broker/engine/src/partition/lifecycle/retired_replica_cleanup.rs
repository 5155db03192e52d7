//! Cleanup of retired replicas, which will never run again but still have files on disk.
//!
//! A retired replica is deleted from the WAL immediately. Its files are kept until the metadata image permits
//! their removal, and the broker may restart before that. A marker file is therefore written next to them
//! first, so that the next start can identify their owner.
//!
//! **Invariant (I11):** nothing is removed unless the image names it. Files without a marker are left alone.
//!
//! **Invariant (I17):** the files of a replica that may have the last copy of records are quarantined instead.

use std::io;
use std::path::Path;
use std::sync::Arc;

use disk::{Disk, DiskError, OpenOptions, locked};
use partition_log::LinkedWalFiles;
use raft_store::{data_dir_layout, quarantine_replica};
use tokio_util::sync::CancellationToken;
use wire::ids::{RaftGroupId, ReplicaId, TopicId};

use super::replica_quarantine::{needs_quarantine, save_unflushed_batches};
use crate::metadata::image::MetadataImage;
use crate::partition::manager_context::{PartitionManagerContext, RetiredReplica};
use crate::runtime::format_error_chain;

/// Permanently deletes a replica from the WAL. [`schedule_removal`] has its files deleted later.
pub(crate) async fn retire(shared: &PartitionManagerContext, retired: RetiredReplica) -> io::Result<()> {
    let unopened = locked(&shared.scrub.unopened).remove(&retired.group);
    if let Some(log) = unopened {
        // Waits for the current step of its repair.
        drop(log.files.lock().await);
    }
    let saved = save_unflushed_batches(shared, retired).await;
    shared.tasks.failures().record_until_success(
        "saving the batches of an excluded replica",
        retired.group,
        &saved,
    );
    saved?;
    let (disk, root) = (shared.env.disk.clone(), shared.root.clone());
    if let Err(error) = shared.env.io.run(move || write_marker(disk.as_ref(), &root, retired)).await {
        shared.env.fatal.stop_on_failed_sync(&error);
        // Continue even if the disk is too full for the marker file, because the deletion frees space.
        tracing::warn!(raft_group = %retired.group, %error, "failed to mark a removed replica for deletion; if the broker restarts, the replica's files \
             stay on disk");
    }
    shared.groups.delete(retired.group, retired.replica).await.map_err(io::Error::other)?;
    shared.unclean_start.resolve(retired.group);
    locked(&shared.recovered).remove(&retired.group.0);
    locked(&shared.retired).push(retired);
    Ok(())
}

/// Quarantines the retired replicas that the image allows to be removed, or hands them to [`run`]. A deletion takes
/// time in proportion to the data, and must not hold up the opening of other replicas.
pub(crate) async fn schedule_removal(shared: &PartitionManagerContext, image: &MetadataImage) {
    let is_removable =
        |retired: &RetiredReplica| image.may_remove(retired.topic, retired.group, retired.replica);
    let removable: Vec<RetiredReplica> =
        locked(&shared.retired).extract_if(.., |retired| is_removable(retired)).collect();
    for retired in removable {
        if needs_quarantine(shared, image, retired) {
            remove_files(shared, retired, true).await;
        } else {
            locked(&shared.obsolete_replicas).push_back(retired);
            shared.obsolete_replica_added.notify_one();
        }
    }
}

/// Deletes the files of obsolete replicas until `stop` is cancelled. The next start finds the rest by their markers.
pub(crate) async fn run(shared: Arc<PartitionManagerContext>, stop: CancellationToken) {
    while !stop.is_cancelled() {
        let next = locked(&shared.obsolete_replicas).front().copied();
        match next {
            Some(retired) => {
                remove_files(&shared, retired, false).await;
                locked(&shared.obsolete_replicas).pop_front();
            }
            None => _ = stop.run_until_cancelled(shared.obsolete_replica_added.notified()).await,
        }
    }
}

/// After a failure, a later [`schedule_removal`] finds the replica again.
async fn remove_files(shared: &PartitionManagerContext, retired: RetiredReplica, is_quarantined: bool) {
    let (disk, root, wal_files) = (shared.env.disk.clone(), shared.root.clone(), shared.wal_files.clone());
    let remove = move || remove_replica_files(disk.as_ref(), &wal_files, &root, retired, is_quarantined);
    let result = shared.env.io.run(remove).await;
    shared.tasks.failures().record_until_success(
        "deleting the files of a removed replica",
        retired.group,
        &result.as_ref().map_err(|error| format_error_chain(error)),
    );
    match result {
        Ok(()) if is_quarantined => {}
        Ok(()) => {
            tracing::info!(raft_group = %retired.group, replica = %retired.replica, "deleted replica files")
        }
        Err(error) => {
            shared.env.fatal.stop_on_failed_sync(&error);
            tracing::warn!(raft_group = %retired.group, %error, "failed to delete replica files, will retry");
            locked(&shared.retired).push(retired);
        }
    }
}

/// Finds replicas whose files were not removed before the restart.
pub(crate) async fn find_retired(shared: &PartitionManagerContext) {
    let (disk, root) = (shared.env.disk.clone(), shared.root.clone());
    match shared.env.io.run(move || read_markers(disk.as_ref(), &root)).await {
        Ok(mut marked) => {
            // A replica that is still in the WAL was not actually retired.
            let recovered = locked(&shared.recovered).clone();
            marked.retain(|retired| {
                recovered.get(&retired.group.0).is_none_or(|known| known.replica != retired.replica.0)
            });
            locked(&shared.retired).extend(marked);
        }
        Err(error) => {
            tracing::warn!(%error, "failed to scan for removed replicas; their files are kept until the next restart")
        }
    }
}

fn write_marker(disk: &dyn Disk, root: &Path, retired: RetiredReplica) -> Result<(), DiskError> {
    let marker = data_dir_layout::retired_marker(root, retired.group.0, retired.replica.0, retired.topic.0);
    let options = OpenOptions { create: true, write: true, ..OpenOptions::default() };
    match disk.open(&marker, options) {
        // If there is no directory, there are no files.
        Err(DiskError::NotFound { .. }) => Ok(()),
        Err(error) => Err(error),
        Ok(_) => marker.parent().map_or(Ok(()), |shard| disk.sync_dir(shard)),
    }
}

fn remove_replica_files(
    disk: &dyn Disk,
    wal_files: &LinkedWalFiles,
    root: &Path,
    retired: RetiredReplica,
    is_quarantined: bool,
) -> Result<(), DiskError> {
    let dir = data_dir_layout::group_dir(root, retired.group.0, retired.replica.0);
    let Some(shard) = dir.parent().filter(|shard| disk.exists(shard)) else { return Ok(()) };
    if is_quarantined && disk.exists(&dir) {
        let quarantine_dir = quarantine_replica(disk, root, retired.group.0, retired.replica.0)?;
        tracing::warn!(
            raft_group = %retired.group,
            quarantine_dir = %quarantine_dir.display(),
            "quarantined a replica that the cluster has excluded; it may have records that the partition lost"
        );
    } else {
        wal_files.remove_dir(disk, &dir)?;
    }
    disk.sync_dir(shard)?;
    match disk.remove(&data_dir_layout::retired_marker(
        root,
        retired.group.0,
        retired.replica.0,
        retired.topic.0,
    )) {
        Err(DiskError::NotFound { .. }) => Ok(()),
        other => other,
    }
}

fn read_markers(disk: &dyn Disk, root: &Path) -> Result<Vec<RetiredReplica>, DiskError> {
    let groups = data_dir_layout::groups_dir(root);
    let mut retired = Vec::new();
    if !disk.exists(&groups) {
        return Ok(retired);
    }
    for shard in disk.list(&groups)? {
        for entry in disk.list(&groups.join(&shard.name))? {
            let parsed = data_dir_layout::parse_retired_name(&entry.name);
            retired.extend(parsed.map(|(group, replica, topic)| RetiredReplica {
                topic: TopicId(topic),
                group: RaftGroupId(group),
                replica: ReplicaId(replica),
                was_open: false,
            }));
        }
    }
    Ok(retired)
}
