//! The `log-start.floor` file: stores the offset below which segments were deleted intentionally, so that
//! recovery does not report them as lost.

use std::path::Path;

use disk::Disk;
use disk::framed_file::{FramedFileError, read_framed, write_framed};

use crate::LogError;
use crate::paths::floor_file;

/// Magic bytes of the floor file. Its payload is the floor offset as a little-endian `u64`.
const FLOOR_MAGIC: [u8; 8] = *b"ALTRFLOR";
const FLOOR_VERSION: u16 = 1;

/// Returns the stored floor, or 0 if there is none.
pub(crate) fn read_floor(disk: &dyn Disk, dir: &Path) -> Result<u64, LogError> {
    match read_framed(disk, &floor_file(dir), FLOOR_MAGIC) {
        Ok((_, payload)) => Ok(payload.first_chunk().map_or(0, |floor| u64::from_le_bytes(*floor))),
        Err(FramedFileError::Missing { .. }) => Ok(0),
        // Without a floor, a missing segment is treated as lost, which is the safe choice.
        Err(FramedFileError::Corrupt { path, reason }) => {
            tracing::warn!(path = %path.display(), reason, "ignoring a corrupt file that stores the partition's minimum log start offset");
            Ok(0)
        }
        Err(FramedFileError::Disk(error)) => Err(error.into()),
    }
}

/// Stores `floor` unless the stored floor is higher. A reader may have kept an older segment alive while
/// newer ones were deleted, and the floor must still cover those.
pub(crate) fn raise_floor(disk: &dyn Disk, dir: &Path, floor: u64) -> Result<(), LogError> {
    let floor = floor.max(read_floor(disk, dir)?);
    Ok(write_framed(disk, &floor_file(dir), FLOOR_MAGIC, FLOOR_VERSION, &floor.to_le_bytes())?)
}
