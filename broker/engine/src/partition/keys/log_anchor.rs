//! Decides whether a table from an earlier start has indexed the log that its replica has now.
//!
//! A log can lose its newest records without `storage.fsync` or in a restored directory, and then get other ones.

use key_index::{LogAnchor, Table};
use wire::ids::Offset;
use wire::limits::OFFSET_GAP_MIN;
use wire::record::BatchHeader;

use super::log_scan::{KeySearchError, ReadMode, read_batches};
use crate::partition::apply::replica_log::ReplicaLog;

/// The result of [`check_anchor`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum AnchorCheck {
    Found,
    /// The replica has not applied all entries that it had applied before. It may never do so.
    NotReached,
    /// The log has another history, or no longer has any indexed record.
    Missing,
}

/// Returns the anchor for the end of the log, or `None` if the log is empty or unreadable. Blocks.
pub(super) fn read_anchor(log: &ReplicaLog) -> Option<LogAnchor> {
    let last = log.lock().end().0.checked_sub(1)?;
    Some(read_anchor_at(log, Offset(last)).ok()??.0)
}

/// Looks for the unconfirmed anchor of `table` in the log. Blocks.
pub(super) fn check_anchor(log: &ReplicaLog, table: &Table) -> AnchorCheck {
    let Some(anchor) = table.unconfirmed_anchor else { return AnchorCheck::Found };
    let (offset, state) = (Offset(anchor.offset), log.lock());
    if state.end() <= offset
        || state.stable_offset().0 < table.next_offset
        || state.log.log_start().0 < table.start_offset
    {
        return AnchorCheck::NotReached;
    }
    let is_skipped = state.applied_gaps.skip(offset) != offset;
    drop(state);
    let (found, header) = match read_anchor_at(log, offset) {
        Ok(Some(found)) => found,
        Ok(None) => return AnchorCheck::Missing,
        Err(_) => return AnchorCheck::NotReached,
    };
    // Compaction changes the checksum. The epoch still identifies the history, because a leader that may have lost
    // records skips their offsets.
    let is_gap = is_skipped || header.next_offset().0 - header.base_offset >= OFFSET_GAP_MIN;
    let is_compacted = header.base_offset < log.lock().compaction.target.end.0 && !is_gap;
    if found.leader_epoch == anchor.leader_epoch && (found.crc == anchor.crc || is_compacted) {
        AnchorCheck::Found
    } else {
        AnchorCheck::Missing
    }
}

fn read_anchor_at(
    log: &ReplicaLog,
    offset: Offset,
) -> Result<Option<(LogAnchor, BatchHeader)>, KeySearchError> {
    let (reader, epoch) = (log.reader(), log.lock().log.epochs().epoch_at(offset));
    let Some(epoch) = epoch.filter(|_| offset >= reader.log_start()) else { return Ok(None) };
    let end = reader.next_offset().max(Offset(offset.0.saturating_add(1)));
    let batches = read_batches(&reader, offset..end, 1, ReadMode::Blocking)?;
    let header = batches.first().map(|batch| BatchHeader::parse(batch)).transpose()?;
    Ok(header.map(|header| (LogAnchor { offset: offset.0, leader_epoch: epoch.0, crc: header.crc }, header)))
}
