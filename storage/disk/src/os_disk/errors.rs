//! Converts the operating system's errors.

use std::io::{self, ErrorKind};
use std::path::Path;

use rustix::io::Errno;
use rustix::process::{Resource, getrlimit};

use crate::DiskError;

/// Maps a sync error. A sync that fails for lack of space has lost the data that it should have persisted, so
/// it is never reported as [`DiskError::Full`].
pub(super) fn sync_error(operation: &'static str, path: &Path, source: io::Error) -> DiskError {
    DiskError::Io { operation, path: path.to_path_buf(), source }
}

pub(super) fn map_io_error(operation: &'static str, path: &Path, source: io::Error) -> DiskError {
    let path = path.to_path_buf();
    if source.raw_os_error() == Some(Errno::MFILE.raw_os_error()) {
        return DiskError::TooManyOpenFiles {
            path,
            limit: getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX),
        };
    }
    match source.kind() {
        ErrorKind::NotFound => DiskError::NotFound { path },
        ErrorKind::AlreadyExists => DiskError::AlreadyExists { path },
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded => DiskError::Full { path },
        _ => DiskError::Io { operation, path, source },
    }
}
