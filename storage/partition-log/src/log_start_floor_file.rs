//! The `log-start.floor` file: stores the offset below which segments were deleted intentionally, so that
//! recovery does not report them as lost.

use std::path::Path;

use disk::Disk;
use disk::framed_file::{FramedFileError, read_framed, write_framed};

use crate::LogError;
use crate::paths::floor_file;

/// Magic bytes of the floor file.
const FLOOR_MAGIC: [u8; 8] = *b"ALTRFLOR";
const FLOOR_VERSION: u16 = 1;

/// Lower bounds for the start offsets of a restored state. The file has both as little-endian `u64`, and omits
/// the second if they are equal.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct StartOffsetFloor {
    pub(crate) log_start: u64,
    /// Segment files below this offset may be missing. From `log_start` on, remote storage has their records.
    pub(crate) local_start: u64,
}

/// Returns the stored floor, or 0 if there is none.
pub(crate) fn read_floor(disk: &dyn Disk, dir: &Path) -> Result<StartOffsetFloor, LogError> {
    match read_framed(disk, &floor_file(dir), FLOOR_MAGIC) {
        Ok((_, payload)) => {
            let offset = |bytes: Option<&[u8; 8]>| bytes.map_or(0, |bytes| u64::from_le_bytes(*bytes));
            Ok(StartOffsetFloor {
                log_start: offset(payload.first_chunk()),
                local_start: offset(payload.last_chunk()),
            })
        }
        Err(FramedFileError::Missing { .. }) => Ok(StartOffsetFloor::default()),
        // Without a floor, a missing segment is treated as lost, which is the safe choice.
        Err(FramedFileError::Corrupt { path, reason }) => {
            tracing::warn!(path = %path.display(), reason, "ignoring a corrupt file that stores the partition's minimum log start offset");
            Ok(StartOffsetFloor::default())
        }
        Err(FramedFileError::Disk(error)) => Err(error.into()),
    }
}

/// Stores `floor` unless the stored floor is higher. A reader may have kept an older segment alive while
/// newer ones were deleted, and the floor must still cover those.
pub(crate) fn raise_floor(disk: &dyn Disk, dir: &Path, floor: StartOffsetFloor) -> Result<(), LogError> {
    let stored = read_floor(disk, dir)?;
    write_floor(disk, dir, floor.log_start.max(stored.log_start), floor.local_start.max(stored.local_start))
}

/// Lowers the `stored` floor to the end of a restored log. If unclean recovery continues the log from there, a
/// higher floor would make the next restart delete new records.
pub(crate) fn limit_floor(
    disk: &dyn Disk,
    dir: &Path,
    stored: StartOffsetFloor,
    log_end: u64,
) -> Result<(), LogError> {
    if stored.local_start <= log_end {
        return Ok(());
    }
    match write_floor(disk, dir, stored.log_start.min(log_end), log_end) {
        // A replica must open on a full disk.
        Err(error) if error.is_resource_exhausted() => Ok(()),
        result => result,
    }
}

pub(crate) fn write_floor(
    disk: &dyn Disk,
    dir: &Path,
    log_start: u64,
    local_start: u64,
) -> Result<(), LogError> {
    let mut offsets = vec![log_start, local_start];
    offsets.dedup();
    let payload: Vec<u8> = offsets.into_iter().flat_map(u64::to_le_bytes).collect();
    Ok(write_framed(disk, &floor_file(dir), FLOOR_MAGIC, FLOOR_VERSION, &payload)?)
}
