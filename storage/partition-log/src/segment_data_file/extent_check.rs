//! Checks that a segment has not lost extents, before any of its links is removed or its WAL files get holes.
//!
//! A crash can tear the end of the extent table, and leave links that no extent uses. Recovery overwrites
//! those entries and removes those links. A corrupt table looks the same, but then the links hold records (I17).

use std::collections::BTreeMap;
use std::sync::Arc;

use super::SegmentDataFile;
use crate::LogError;
use crate::batch_scanner::{BatchScanner, ScanStepOutcome};
use crate::state_snapshot::SegmentInfo;
use crate::wal_links::extent_table::{ENTRY_LEN, TABLE_FILE};

impl SegmentDataFile {
    /// Fails if a linked WAL file is too short, or if the table has lost extents that `info` covers. Reads
    /// records only if the table looks torn, and only from the last extent on.
    pub(crate) fn check_extents(self: &Arc<Self>, info: &SegmentInfo) -> Result<(), LogError> {
        let state = self.lock();
        if state.linked.is_empty() {
            return Ok(());
        }
        let extents = state.extents.clone();
        drop(state);
        let durable = &extents[..extents.partition_point(|extent| extent.end() <= info.len)];
        let needed_lens: BTreeMap<u64, u64> =
            durable.iter().map(|extent| (extent.file, extent.offset + u64::from(extent.len))).collect();
        let mut looks_torn = false;
        for entry in self.disk.list(&self.dir)? {
            match entry.name.parse().ok().and_then(|file: u64| needed_lens.get(&file)) {
                Some(needed_len) if entry.len < *needed_len => {
                    let reason = "a WAL file that holds some of its records is too short";
                    return Err(LogError::Unrestorable { segment: info.base, reason });
                }
                Some(_) => {}
                None if entry.name == TABLE_FILE => {
                    looks_torn |= entry.len > (extents.len() * ENTRY_LEN) as u64
                }
                None => looks_torn = true,
            }
        }
        // A valid entry beyond the durable bytes proves that no earlier one is missing.
        if !looks_torn || durable.len() < extents.len() {
            return Ok(());
        }
        // A batch starts with its base offset.
        let last = durable.last().and_then(|extent| {
            Some((u64::from_be_bytes(*extent.head.first_chunk()?), u64::from(extent.position)))
        });
        let (offset, position) = last.unwrap_or((info.base.0, 0));
        let mut scan = BatchScanner::new(self.clone(), info.base.0, offset, position, info.len);
        while let ScanStepOutcome::Batch(_) = scan.next()? {}
        Ok(())
    }
}
