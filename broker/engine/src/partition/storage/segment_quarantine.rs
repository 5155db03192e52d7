//! Copies a segment into the quarantine before it is replaced by one with other records (I17).

use std::path::PathBuf;

use partition_log::{LogError, PartitionName, SegmentInfo, SegmentRebuild};
use raft_store::data_dir_layout::{group_dir, quarantine_dir};
use wire::ids::Offset;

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
    let compacted_end = snapshot.compaction.target.end;
    let start = offered.first().map_or(snapshot.state.next_offset, |first| first.base).max(compacted_end);
    let local = std::iter::successors(reader.segment_from(start), |last| {
        reader.segment_from(last.next).filter(|next| next.base > last.base)
    });
    for segment in
        local.filter(|segment| segment.base >= start && may_lose_records(segment, offered, compacted_end))
    {
        if let Some(rebuild) = reader.rebuild_segment(segment.base)
            && let Some(entry) = quarantine_original(log, &rebuild)?
        {
            tracing::warn!(raft_group = %log.group(), entry = %entry.display(), "quarantined a segment that may have records which the leader has skipped");
        }
    }
    Ok(())
}

/// Returns true if the offered segments with the same offsets differ, and are smaller or were rewritten.
///
/// Each replica rolls its segment when it begins to compact, so the leader's last compacted one can reach further.
fn may_lose_records(local: &SegmentInfo, offered: &[SegmentInfo], compacted_end: Offset) -> bool {
    let first = offered.partition_point(|other| other.next <= local.base);
    let overlapping = || offered[first..].iter().take_while(|other| other.base < local.next);
    overlapping().map(|other| other.len).sum::<u64>() < local.len
        || overlapping()
            .any(|other| other.generation > 0 && other.base >= compacted_end && other.crc != local.crc)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn segment(base: u64, next: u64, generation: u32) -> SegmentInfo {
        SegmentInfo {
            base: Offset(base),
            next: Offset(next),
            len: next - base,
            max_timestamp: 0,
            crc: generation,
            index_entries: 0,
            index_crc: 0,
            time_index_crc: 0,
            append_times: None,
            generation,
        }
    }

    #[test]
    fn compaction_that_the_leader_began_later_loses_no_records_but_another_rewrite_may() {
        let is_at_risk = |generation| {
            let offered = [segment(0, 120, 1), segment(120, 300, generation)];
            may_lose_records(&segment(110, 200, 0), &offered, Offset(100))
        };
        assert_eq!([0, 2].map(is_at_risk), [false, true]);
    }
}
