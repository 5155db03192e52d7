//! Copies a segment into the quarantine before it is replaced by one with other records (I17).

use std::path::PathBuf;

use partition_log::{LogError, PartitionName, SegmentInfo, SegmentRebuild};
use raft_store::data_dir_layout::{group_dir, quarantine_dir};

use super::manifest::ReplicaStateManifest;
use crate::partition::apply::replica_log::ReplicaLog;

/// Returns the new entry of the quarantine, or `None` if the segment's file is missing. Blocks on disk I/O.
pub(crate) fn quarantine_original(
    log: &ReplicaLog,
    rebuild: &SegmentRebuild,
) -> Result<Option<PathBuf>, LogError> {
    let (disk, replica, original) = (&*log.env.disk, &log.env.identity, rebuild.original());
    if !disk.exists(&original.log_file(&replica.dir)) {
        return Ok(None);
    }
    let name = format!("segment-{}-{}-{:08x}", replica.replica, original.base, original.crc);
    let entry = quarantine_dir(&log.env.root).join(name);
    let dir = group_dir(&entry, replica.group.0, replica.replica.0);
    disk::create_dir_durably(disk, &dir, 5)?;
    PartitionName::load(disk, &replica.dir).map(|name| name.save(disk, &dir)).transpose()?;
    rebuild.copy_original_to(&dir)?;
    Ok(Some(entry))
}

/// Quarantines the segments that may have records which the leader has skipped while this replica was down. Compacted
/// segments differ for other reasons. Blocks on disk I/O.
pub(crate) fn quarantine_before_snapshot(
    log: &ReplicaLog,
    snapshot: &ReplicaStateManifest,
) -> Result<(), LogError> {
    let (reader, offered) = (log.reader(), &snapshot.state.segments);
    let start = offered
        .first()
        .map_or(snapshot.state.next_offset, |first| first.base)
        .max(snapshot.compaction.target.end);
    let local = std::iter::successors(reader.segment_from(start), |last| {
        reader.segment_from(last.next).filter(|next| next.base > last.base)
    });
    for segment in local.filter(|segment| segment.base >= start && may_lose_records(segment, offered)) {
        if let Some(rebuild) = reader.rebuild_segment(segment.base)
            && let Some(entry) = quarantine_original(log, &rebuild)?
        {
            tracing::warn!(raft_group = %log.group(), entry = %entry.display(), "quarantined a segment that may have records which the leader has skipped");
        }
    }
    Ok(())
}

/// Returns true if the offered segments with the same offsets differ, and are smaller or were rewritten.
fn may_lose_records(local: &SegmentInfo, offered: &[SegmentInfo]) -> bool {
    let first = offered.partition_point(|other| other.next <= local.base);
    let overlapping = || offered[first..].iter().take_while(|other| other.base < local.next);
    overlapping().map(|other| other.len).sum::<u64>() < local.len
        || overlapping().any(|other| other.generation > 0 && other.crc != local.crc)
}
