//! The file `last-time` in a data directory: the last time that its broker was sure of. After a restart it
//! shows whether the clock ran on or jumped. Framed; the payload is the time as i64 ms since 1970, little
//! endian.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use disk::frame::{FrameError, read_framed, write_framed};
use disk::{Disk, DiskError};
use raft_store::layout::last_time_file;
use tokio_util::sync::CancellationToken;

use super::agreed_time::AgreedTime;
use crate::runtime::{Seams, causes};

const MAGIC: [u8; 8] = *b"ALTRTIME";
const VERSION: u16 = 1;
/// Interval between writes. A start is sure of the time if it comes soon after the last one; see `LEAP_MS` in
/// `agreed_time.rs`.
const WRITE_EVERY: Duration = Duration::from_secs(60);

/// Reads the file. 0 if it is missing or damaged: then the time is unknown.
///
/// # Errors
/// Those of the disk.
pub fn read_last_time(disk: &dyn Disk, root: &Path) -> Result<i64, DiskError> {
    match read_framed(disk, &last_time_file(root), MAGIC) {
        Ok((_, payload)) => Ok(payload.first_chunk().map_or(0, |ms| i64::from_le_bytes(*ms))),
        Err(FrameError::Missing { .. } | FrameError::Damaged { .. }) => Ok(0),
        Err(FrameError::Disk(error)) => Err(error),
    }
}

/// Writes the file regularly until the token is cancelled. A time in doubt is not written.
pub(crate) async fn keep(time: AgreedTime, seams: Seams, root: PathBuf, stop: CancellationToken) {
    let root: Arc<Path> = root.into();
    loop {
        if let Ok(ms) = time.for_removal() {
            let (disk, root) = (seams.disk.clone(), root.clone());
            let write =
                move || write_framed(&*disk, &last_time_file(&root), MAGIC, VERSION, &ms.to_le_bytes());
            match seams.io.run(write).await {
                Ok(()) => {}
                Err(error) if error.is_failed_sync() => return seams.fatal.stop(causes(&error)),
                // This only delays removals after the next start, so the broker need not stop.
                Err(error) => tracing::warn!(error = %error, "failed to persist the cluster time"),
            }
        }
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            () = tokio::time::sleep(WRITE_EVERY) => {}
        }
    }
}
