//! Persists the last trusted cluster time in the data directory's `last-time` file. After a restart, it shows
//! whether the clock advanced normally or jumped. The file is framed, and its payload is Unix time in
//! milliseconds as a little-endian `i64`.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use disk::framed_file::{FramedFileError, read_framed, write_framed};
use disk::{Disk, DiskError};
use raft_store::data_dir_layout::last_time_file;
use tokio_util::sync::CancellationToken;

use super::cluster_time::ClusterTime;
use crate::runtime::{Env, TaskSubject, format_error_chain};

const MAGIC: [u8; 8] = *b"ALTRTIME";
const VERSION: u16 = 1;
/// Interval between writes. A restarted broker trusts its clock if it is close to the persisted time; see
/// `MAX_JUMP_MS` in `cluster_time.rs`.
const WRITE_INTERVAL: Duration = Duration::from_secs(60);

/// Reads the persisted time. Returns `None` if the file is missing or corrupt.
///
/// # Errors
/// [`DiskError`] if the file cannot be read.
pub fn read_last_time(disk: &dyn Disk, root: &Path) -> Result<Option<i64>, DiskError> {
    match read_framed(disk, &last_time_file(root), MAGIC) {
        Ok((_, payload)) => Ok(payload.first_chunk().map(|ms| i64::from_le_bytes(*ms))),
        Err(FramedFileError::Missing { .. } | FramedFileError::Corrupt { .. }) => Ok(None),
        Err(FramedFileError::Disk(error)) => Err(error),
    }
}

/// Persists the cluster time as soon as there is one, and then periodically until `stop` is cancelled. Skips
/// the write while the time is uncertain.
pub(crate) async fn persist_periodically(
    time: ClusterTime,
    env: Env,
    root: PathBuf,
    stop: CancellationToken,
) {
    let root: Arc<Path> = root.into();
    loop {
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            () = time.first_trusted() => {}
            () = tokio::time::sleep(WRITE_INTERVAL) => {}
        }
        if let Some(ms) = time.for_storage() {
            let (disk, root) = (env.disk.clone(), root.clone());
            let write =
                move || write_framed(&*disk, &last_time_file(&root), MAGIC, VERSION, &ms.to_le_bytes());
            let result = env.io.run(write).await;
            env.tasks.failures().record_slow(
                "saving the cluster time",
                TaskSubject::Broker,
                WRITE_INTERVAL,
                &result.as_ref().map_err(|error| format_error_chain(error)),
            );
            match result {
                Ok(()) => {}
                Err(error) if error.is_failed_sync() => return env.fatal.stop(format_error_chain(&error)),
                // A failed write only delays deletions after the next restart, so the broker keeps running.
                Err(error) => {
                    tracing::warn!(error = %error, "failed to save the cluster time (the time that the brokers agree on) to disk")
                }
            }
        }
    }
}
