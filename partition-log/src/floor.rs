//! The floor file: the offset below which segments were removed on purpose, so that recovery does not report them
//! as lost.

use std::path::Path;

use disk::Disk;
use disk::frame::{FrameError, read_framed, write_framed};

use crate::LogError;
use crate::paths::floor_file;

/// Magic of the floor file; its payload is the floor as u64, little endian.
const FLOOR_MAGIC: [u8; 8] = *b"ALTRFLOR";
const FLOOR_VERSION: u16 = 1;

/// Returns the stored floor, or 0 if there is none.
pub(crate) fn read_floor(disk: &dyn Disk, dir: &Path) -> Result<u64, LogError> {
    match read_framed(disk, &floor_file(dir), FLOOR_MAGIC) {
        Ok((_, payload)) => Ok(payload.first_chunk().map_or(0, |floor| u64::from_le_bytes(*floor))),
        Err(FrameError::Missing { .. }) => Ok(0),
        // Without a floor, a missing segment counts as lost, which is the safe side.
        Err(FrameError::Damaged { path, what }) => {
            tracing::warn!(path = %path.display(), what, "ignoring corrupt log start floor file");
            Ok(0)
        }
        Err(FrameError::Disk(error)) => Err(error.into()),
    }
}

/// Stores `floor` unless the stored one is higher. A reader may have held an older segment while newer ones were
/// removed, and the floor must still cover those.
pub(crate) fn raise_floor(disk: &dyn Disk, dir: &Path, floor: u64) -> Result<(), LogError> {
    let floor = floor.max(read_floor(disk, dir)?);
    Ok(write_framed(disk, &floor_file(dir), FLOOR_MAGIC, FLOOR_VERSION, &floor.to_le_bytes())?)
}
