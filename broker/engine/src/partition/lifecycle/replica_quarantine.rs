//! Decides which retired replicas may have the last copy of records (I17), and keeps their records from the WAL.

use std::io;

use disk::{DiskError, OpenOptions, locked};
use futures::TryStreamExt as _;
use mutant::Mutant;
use openraft::RaftLogReader as _;
use raft_store::{Payload, data_dir_layout};

use crate::metadata::feature_level;
use crate::metadata::image::{MetadataImage, Replica};
use crate::partition::apply::command::Command;
use crate::partition::manager_context::{PartitionManagerContext, RetiredReplica};
use crate::raft::TypeConfig;

/// Returns true if the cluster went on without the replica: an unclean recovery fenced it, its disk was replaced
/// and has returned, or the recovered metadata may never have listed it.
pub(super) fn needs_quarantine(
    shared: &PartitionManagerContext,
    image: &MetadataImage,
    retired: RetiredReplica,
) -> bool {
    let is_mutated = mutant::is_active(Mutant::UnknownReplicaDeleted)
        || mutant::is_active(Mutant::OrphanDeleted) && image.group(retired.group).is_none();
    let may_be_unknown = image.predates_recovery(retired.replica) && !retired.was_open && !is_mutated;
    let is_excluded = image.is_lost(Replica { id: retired.replica, broker: shared.broker })
        || image.fenced_replicas(retired.group).contains(retired.replica);
    may_be_unknown || is_excluded && !image.purged.contains_key(&retired.topic)
}

/// Durably copies the batches after the last flush from the WAL to the directory of a replica that needs the
/// quarantine. Its segments may lack them.
pub(super) async fn save_unflushed_batches(
    shared: &PartitionManagerContext,
    retired: RetiredReplica,
) -> io::Result<()> {
    let (group, replica, image) = (retired.group.0, retired.replica.0, shared.metadata.image());
    if image.feature_level < feature_level::LOST_DATA_DETECTION || !needs_quarantine(shared, &image, retired)
    {
        return Ok(());
    }
    let Some(state) =
        shared.wal.group_state(group).filter(|state| state.replica == replica && !state.corrupt)
    else {
        return Ok(());
    };
    // After a failure, the reconciler finds the replica there and tries again.
    locked(&shared.recovered).insert(group, state.clone());
    let flushed = state.flush_mark.map(|flush| flush.applied).max(state.purged);
    let [first, end] = [flushed, state.last].map(|entry| entry.map_or(0, |entry| entry.index + 1));
    let (mut log, mut bytes) = (shared.wal.log::<TypeConfig>(group, replica)?, Vec::new());
    let mut entries = log.entries_stream(first..end.max(first)).await;
    while let Some(entry) = entries.try_next().await? {
        if let Payload::Normal(data) = entry.payload {
            let batches = Command::decode(&data.body).map_err(io::Error::other)?.into_batches();
            batches.iter().for_each(|batch| bytes.extend_from_slice(batch));
        }
    }
    if bytes.is_empty() {
        return Ok(());
    }
    let (disk, dir) = (shared.env.disk.clone(), data_dir_layout::group_dir(&shared.root, group, replica));
    let path =
        data_dir_layout::unflushed_batches_file(&dir, state.flush_mark.map_or(0, |flush| flush.next_offset));
    let write = move || -> Result<(), DiskError> {
        disk::create_dir_durably(&*disk, &dir, 2)?;
        let file = disk.open(&path, OpenOptions { create: true, write: true, ..OpenOptions::default() })?;
        file.write_at(&bytes, 0)?;
        file.sync_data()?;
        disk.sync_dir(&dir)
    };
    let written = shared.env.io.run(write).await;
    written.inspect_err(|error| shared.env.fatal.stop_on_failed_sync(error)).map_err(io::Error::other)
}
