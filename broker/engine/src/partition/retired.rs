//! Cleanup of retired replicas, which will never run again but still have files on disk.
//!
//! A retired replica is deleted from the WAL immediately. Its files are kept until the metadata image permits
//! their removal, and the broker may restart before that. A marker file is therefore written next to them
//! first, so that the next start can identify their owner.
//!
//! **Invariant (I11):** nothing is removed unless the image names it. Files without a marker are left alone.

use std::path::Path;

use disk::{Disk, DiskError, OpenOptions, locked};
use raft_store::layout;
use wire::ids::{RaftGroupId, ReplicaId, TopicId};

use super::shared::{Retired, Shared};
use crate::metadata::image::MetadataImage;
use crate::raft::GroupError;

/// Permanently deletes a replica from the WAL. [`remove_files`] deletes its files later.
pub(crate) async fn retire(shared: &Shared, old: Retired) -> Result<(), GroupError> {
    let (disk, root) = (shared.seams.disk.clone(), shared.root.clone());
    if let Err(error) = shared.seams.io.run(move || write_note(disk.as_ref(), &root, old)).await {
        shared.seams.fatal.stop_on_failed_sync(&error);
        // Continue even if the disk is too full for the marker file, because the deletion frees space.
        tracing::warn!(raft_group = %old.group, %error, "failed to write marker for retired replica, a restart would leave its files behind");
    }
    shared.groups.delete(old.group, old.replica).await?;
    locked(&shared.recovered).remove(&old.group.0);
    locked(&shared.retired).push(old);
    Ok(())
}

/// Removes the files of the retired replicas that the image allows to be removed.
pub(crate) async fn remove_files(shared: &Shared, image: &MetadataImage) {
    let is_free = |old: &Retired| image.may_remove(old.topic, old.group, old.replica);
    let gone: Vec<Retired> = locked(&shared.retired).extract_if(.., |old| is_free(old)).collect();
    for old in gone {
        let (disk, root) = (shared.seams.disk.clone(), shared.root.clone());
        match shared.seams.io.run(move || remove(disk.as_ref(), &root, old)).await {
            Ok(()) => {
                tracing::info!(raft_group = %old.group, replica = %old.replica, "deleted replica files")
            }
            Err(error) => {
                shared.seams.fatal.stop_on_failed_sync(&error);
                tracing::warn!(raft_group = %old.group, %error, "failed to delete replica files, will retry after the next restart");
            }
        }
    }
}

/// Finds replicas whose files were not removed before the restart.
pub(crate) async fn find_retired(shared: &Shared) {
    let (disk, root) = (shared.seams.disk.clone(), shared.root.clone());
    match shared.seams.io.run(move || notes(disk.as_ref(), &root)).await {
        Ok(mut noted) => {
            // A replica that is still in the WAL was not actually retired.
            let recovered = locked(&shared.recovered).clone();
            noted
                .retain(|old| recovered.get(&old.group.0).is_none_or(|known| known.replica != old.replica.0));
            locked(&shared.retired).extend(noted);
        }
        Err(error) => {
            tracing::warn!(%error, "failed to scan for retired replicas, their files are kept until the next restart")
        }
    }
}

fn write_note(disk: &dyn Disk, root: &Path, old: Retired) -> Result<(), DiskError> {
    let note = layout::retired_note(root, old.group.0, old.replica.0, old.topic.0);
    let options = OpenOptions { create: true, write: true, ..OpenOptions::default() };
    match disk.open(&note, options) {
        // If there is no directory, there are no files.
        Err(DiskError::NotFound { .. }) => Ok(()),
        Err(error) => Err(error),
        Ok(_) => note.parent().map_or(Ok(()), |shard| disk.sync_dir(shard)),
    }
}

fn remove(disk: &dyn Disk, root: &Path, old: Retired) -> Result<(), DiskError> {
    let dir = layout::group_dir(root, old.group.0, old.replica.0);
    let Some(shard) = dir.parent().filter(|shard| disk.exists(shard)) else { return Ok(()) };
    disk.remove_dir_all(&dir)?;
    disk.sync_dir(shard)?;
    match disk.remove(&layout::retired_note(root, old.group.0, old.replica.0, old.topic.0)) {
        Err(DiskError::NotFound { .. }) => Ok(()),
        other => other,
    }
}

fn notes(disk: &dyn Disk, root: &Path) -> Result<Vec<Retired>, DiskError> {
    let groups = layout::groups_dir(root);
    let mut notes = Vec::new();
    if !disk.exists(&groups) {
        return Ok(notes);
    }
    for shard in disk.list(&groups)? {
        for entry in disk.list(&groups.join(&shard.name))? {
            let named = layout::parse_retired_name(&entry.name);
            notes.extend(named.map(|(group, replica, topic)| Retired {
                topic: TopicId(topic),
                group: RaftGroupId(group),
                replica: ReplicaId(replica),
            }));
        }
    }
    Ok(notes)
}
