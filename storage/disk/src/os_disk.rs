//! `OsDisk`: the implementation of `Disk` on the operating system's files.
//!
//! This is the only module in the workspace that uses `std::fs`. Interrupted calls are retried and short
//! writes are continued. A failed sync is reported and never retried (I3).

#![expect(clippy::disallowed_methods, reason = "the simulator never uses the real disk, or its latencies")]

mod descriptor;
mod errors;
mod file;

use std::io::{self, ErrorKind};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::sync::Arc;

use rustix::fs::{Advice, Mode, OFlags, fadvise, statvfs};
use rustix::io::Errno;
use rustix::process::{Resource, getrlimit};

use self::descriptor::{File, record_sync};
use self::errors::{map_io_error, sync_error};
use self::file::OsFile;
use crate::blocking_call::may_block;
use crate::{
    DirEntry, Disk, DiskError, DiskFile, DiskLock, FilesystemSpace, OpenOptions, Result, filesystem_detection,
};

/// A [`Disk`] backed by the operating system's files.
#[derive(Debug, Clone, Copy, Default)]
pub struct OsDisk;

impl OsDisk {
    /// Creates a handle to the operating system's files.
    #[must_use]
    pub fn new() -> Self {
        Self
    }
}

impl Disk for OsDisk {
    fn open(&self, path: &Path, options: OpenOptions) -> Result<Arc<dyn DiskFile>> {
        if options.long_lived {
            check_fd_headroom(path)?;
        }
        let file = may_block(|| open_file(path, options)).map_err(|error| {
            // Filesystems without direct I/O (tmpfs, some overlays) return EINVAL here. Others fail only at
            // the first write; see `OsFile::write_error`.
            if options.direct && error.raw_os_error() == Some(Errno::INVAL.raw_os_error()) {
                return DiskError::DirectIoUnsupported { path: path.to_path_buf() };
            }
            map_io_error("open", path, error)
        })?;
        if options.without_read_ahead {
            // The advice only saves bandwidth, so a filesystem may reject it.
            let _ = fadvise(&file, 0, None, Advice::Random);
        }
        Ok(Arc::new(OsFile::new(file, path, options.direct)))
    }

    fn create_dir_all(&self, path: &Path) -> Result<()> {
        may_block(|| std::fs::create_dir_all(path))
            .map_err(|error| map_io_error("create directory", path, error))
    }

    fn sync_dir(&self, path: &Path) -> Result<()> {
        let directory =
            may_block(|| File::open(path)).map_err(|error| map_io_error("open directory", path, error))?;
        match record_sync(|| may_block(|| directory.sync_all())) {
            // SMB, exFAT and virtual machine shared folders cannot sync a directory. The durability of
            // directory entries is then up to the server.
            Err(error) if error.raw_os_error() == Some(Errno::INVAL.raw_os_error()) => Ok(()),
            synced => synced.map_err(|error| sync_error(crate::SYNC_DIRECTORY, path, error)),
        }
    }

    fn rename(&self, from: &Path, to: &Path) -> Result<()> {
        may_block(|| std::fs::rename(from, to)).map_err(|error| map_io_error("rename", from, error))
    }

    fn hard_link(&self, from: &Path, to: &Path) -> Result<()> {
        may_block(|| std::fs::hard_link(from, to)).map_err(|error| map_io_error("link", from, error))
    }

    fn link_count(&self, path: &Path) -> Result<u64> {
        Ok(may_block(|| std::fs::metadata(path)).map_err(|error| map_io_error("stat", path, error))?.nlink())
    }

    fn file_id(&self, path: &Path) -> Result<u128> {
        let metadata =
            may_block(|| std::fs::metadata(path)).map_err(|error| map_io_error("stat", path, error))?;
        Ok(u128::from(metadata.dev()) << 64 | u128::from(metadata.ino()))
    }

    fn creation_stamp(&self, path: &Path) -> Result<u128> {
        let metadata =
            may_block(|| std::fs::metadata(path)).map_err(|error| map_io_error("stat", path, error))?;
        // Some file systems assign new inode numbers when they are mounted, so the creation time is preferable.
        let created =
            metadata.created().ok().and_then(|time| time.duration_since(std::time::UNIX_EPOCH).ok());
        Ok(created.map_or(metadata.ino().into(), |time| time.as_nanos()))
    }

    fn remove(&self, path: &Path) -> Result<()> {
        may_block(|| std::fs::remove_file(path)).map_err(|error| map_io_error("remove", path, error))
    }

    fn remove_dir_all(&self, path: &Path) -> Result<()> {
        match may_block(|| std::fs::remove_dir_all(path)) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            Err(error) if error.kind() == ErrorKind::DirectoryNotEmpty && has_only_nfs_placeholders(path) => {
                Ok(())
            }
            other => other.map_err(|error| map_io_error("remove directory", path, error)),
        }
    }

    fn list(&self, path: &Path) -> Result<Vec<DirEntry>> {
        let map_error = |error| map_io_error("list", path, error);
        let mut entries = Vec::new();
        for entry in may_block(|| std::fs::read_dir(path).map(Vec::from_iter)).map_err(map_error)? {
            let entry = entry.map_err(map_error)?;
            let metadata = match may_block(|| entry.metadata()) {
                // The entry was removed between `read_dir` and `metadata`.
                Err(error) if error.kind() == ErrorKind::NotFound => continue,
                other => other.map_err(map_error)?,
            };
            let is_dir = metadata.is_dir();
            entries.push(DirEntry {
                name: entry.file_name().to_string_lossy().into_owned(),
                is_dir,
                len: if is_dir { 0 } else { metadata.len() },
            });
        }
        entries.sort();
        Ok(entries)
    }

    fn space(&self, path: &Path) -> Result<FilesystemSpace> {
        let stats =
            may_block(|| statvfs(path)).map_err(|error| map_io_error("statvfs", path, error.into()))?;
        Ok(FilesystemSpace {
            free: stats.f_bavail.saturating_mul(stats.f_frsize),
            total: stats.f_blocks.saturating_mul(stats.f_frsize),
        })
    }

    fn lock(&self, path: &Path) -> Result<Box<dyn DiskLock>> {
        let options = OpenOptions { create: true, write: true, ..OpenOptions::default() };
        let file =
            may_block(|| open_file(path, options)).map_err(|error| map_io_error("open", path, error))?;
        match file.try_lock() {
            Ok(()) => Ok(Box::new(OsLock { _file: file })),
            Err(std::fs::TryLockError::WouldBlock) => Err(DiskError::Locked { path: path.to_path_buf() }),
            Err(std::fs::TryLockError::Error(error)) => Err(lock_error(path, error)),
        }
    }

    fn exists(&self, path: &Path) -> bool {
        may_block(|| path.exists())
    }

    fn filesystem_warning(&self, path: &Path) -> Option<&'static str> {
        // The field's type differs between targets; magic numbers have 32 bits.
        #[expect(clippy::cast_sign_loss, reason = "a bit pattern")]
        let magic = rustix::fs::statfs(path).ok()?.f_type as u64 & 0xffff_ffff;
        filesystem_detection::warning_for_type(magic)
    }
}

/// Returns true if a directory tree contains only `.nfs*` files, which NFS keeps in place of deleted files
/// that are still open.
fn has_only_nfs_placeholders(path: &Path) -> bool {
    let Ok(entries) = std::fs::read_dir(path) else { return false };
    entries.flatten().all(|entry| {
        let is_dir = entry.file_type().is_ok_and(|kind| kind.is_dir());
        if is_dir {
            has_only_nfs_placeholders(&entry.path())
        } else {
            entry.file_name().as_encoded_bytes().starts_with(b".nfs")
        }
    })
}

/// The kernel releases the lock when the descriptor is closed.
#[derive(Debug)]
struct OsLock {
    _file: File,
}

impl DiskLock for OsLock {}

/// Fails if fewer than a quarter of the file descriptors are free. The kernel always assigns the lowest free
/// number, so the number of a new descriptor shows how many are in use.
fn check_fd_headroom(path: &Path) -> Result<()> {
    let limit = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    let probe_fd = rustix::fs::open("/", OFlags::PATH | OFlags::CLOEXEC, Mode::empty());
    let probe_fd = probe_fd.map_err(|error| map_io_error("open", path, error.into()))?;
    if u64::try_from(probe_fd.as_raw_fd()).is_ok_and(|number| number >= limit - limit / 4) {
        return Err(DiskError::TooManyOpenFiles { path: path.to_path_buf(), limit });
    }
    Ok(())
}

fn open_file(path: &Path, options: OpenOptions) -> io::Result<File> {
    let flags = if options.direct { OFlags::DIRECT } else { OFlags::empty() };
    let flags = i32::try_from(flags.bits()).map_err(|_| io::Error::from(ErrorKind::InvalidInput))?;
    let creates = options.create || options.create_new;
    File::options()
        .read(true)
        .write(options.write || creates)
        .create(options.create)
        .create_new(options.create_new)
        .truncate(false)
        .custom_flags(flags)
        .open(path)
}

/// Maps a lock error. Detects missing lock support, as on Lustre without `-o flock` or NFS without a lock
/// service.
fn lock_error(path: &Path, source: io::Error) -> DiskError {
    let no_locks = [Errno::NOSYS, Errno::NOLCK, Errno::OPNOTSUPP].map(Errno::raw_os_error);
    match source.raw_os_error() {
        Some(error) if no_locks.contains(&error) => {
            DiskError::LockUnsupported { path: path.to_path_buf(), source }
        }
        _ => map_io_error("lock", path, source),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tree_with_only_nfs_placeholders_counts_as_removed() {
        let temp_dir = tempfile::tempdir().unwrap();
        let (disk, inner) = (OsDisk::new(), temp_dir.path().join("segment/extents"));
        let create = OpenOptions { create: true, ..OpenOptions::default() };
        disk.create_dir_all(&inner).unwrap();
        disk.open(&inner.join(".nfs00000000038a4c2700000001"), create).unwrap();
        assert!(has_only_nfs_placeholders(temp_dir.path()));
        disk.open(&inner.join("table"), create).unwrap();
        assert!(!has_only_nfs_placeholders(temp_dir.path()));
    }

    #[test]
    fn unsupported_directory_sync_is_ignored() {
        // procfs rejects a directory sync with the same error as SMB.
        let process = Path::new("/proc/self");
        let error = File::open(process).and_then(|directory| directory.sync_all()).unwrap_err();
        assert_eq!(error.raw_os_error(), Some(Errno::INVAL.raw_os_error()));
        OsDisk::new().sync_dir(process).unwrap();
    }

    #[test]
    fn missing_lock_support_is_distinguished_from_io_errors() {
        let error_for = |errno: Errno| lock_error(Path::new("LOCK"), errno.into());
        for errno in [Errno::NOLCK, Errno::NOSYS, Errno::OPNOTSUPP] {
            assert!(matches!(error_for(errno), DiskError::LockUnsupported { .. }), "{errno:?}");
        }
        assert!(matches!(error_for(Errno::IO), DiskError::Io { .. }));
    }
}
