//! The file system abstraction through which Altair performs all file I/O.
//!
//! All storage goes through the [`Disk`] and [`DiskFile`] traits. `OsDisk` implements them on the operating
//! system's files. `FaultyDisk` (feature `faulty`) is an in-memory disk that loses, tears and rejects writes,
//! driven by a seed. Both are synchronous. Async callers use `Io`, which runs jobs on a thread pool in
//! production and in the calling task in simulation.
//!
//! **Invariant:** no other crate uses `std::fs`.

mod aligned_buffer;
mod blocking_call;
mod blocking_io;
mod cache_eviction;
mod dirty_ranges;
mod durable_dir;
#[cfg(feature = "faulty")]
pub mod faulty;
mod filesystem_detection;
pub mod framed_file;
mod free_space_reserve;
mod kernel_clock;
mod locked;
mod os_disk;
mod page_cache;
mod saturating_usize;
mod scheduled_job;

use std::path::{Path, PathBuf};
use std::sync::Arc;

pub use aligned_buffer::AlignedBuf;
pub use blocking_call::{BlockingCallWrapper, locked_for_io, wrap_blocking_calls};
pub use blocking_io::{BlockingExecutor, BlockingIoRunner};
pub use cache_eviction::evict_from_cache;
pub use durable_dir::create_dir_durably;
pub use filesystem_detection::supports_links_and_holes;
pub use free_space_reserve::FreeSpaceReserve;
pub use kernel_clock::{KernelClockSyncStatus, kernel_clock};
pub use locked::locked;
pub use os_disk::OsDisk;
pub use saturating_usize::saturating_usize;
pub use scheduled_job::{DeviceRequest, JobPacing, run_paced};

/// Options for opening a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct OpenOptions {
    /// Create the file if it does not exist.
    pub create: bool,
    /// Fail with [`DiskError::AlreadyExists`] if the file exists. Implies `create`.
    pub create_new: bool,
    /// Allow writes.
    pub write: bool,
    /// Bypass the page cache (`O_DIRECT`). Buffers, offsets and lengths must be multiples of
    /// [`DIRECT_ALIGN`]. Opening fails with [`DiskError::DirectIoUnsupported`] if the filesystem does not
    /// support direct I/O.
    pub direct: bool,
    /// The file may stay open for the lifetime of the process, and there may be many such files. Opening
    /// fails with [`DiskError::TooManyOpenFiles`] when few file descriptors are left, so that connections and
    /// short-lived files can still get one.
    pub long_lived: bool,
    /// Read only the requested bytes from the device, because the following ones belong to other readers.
    pub without_read_ahead: bool,
}

/// Alignment in bytes of buffers, offsets and lengths of direct I/O.
pub const DIRECT_ALIGN: usize = 4096;
const _: () =
    assert!(DIRECT_ALIGN.is_power_of_two(), "the alignment must be a multiple of every device block size");

/// One entry of a directory.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct DirEntry {
    /// File name without its directory.
    pub name: String,
    /// True for a directory.
    pub is_dir: bool,
    /// Length in bytes; 0 for a directory.
    pub len: u64,
}

/// Free and total space of a filesystem, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FilesystemSpace {
    /// Bytes available to this process.
    pub free: u64,
    /// Total size of the filesystem.
    pub total: u64,
}

/// Operation names that file syncs and directory syncs report in [`DiskError::Io`].
const SYNC_FILE: &str = "fdatasync";
const SYNC_DIRECTORY: &str = "fsync directory";

/// An error from a file or directory operation.
#[derive(Debug, thiserror::Error)]
pub enum DiskError {
    /// No space is left on the device.
    #[error("no space left on the device that holds {path}")]
    Full {
        /// The file or directory.
        path: PathBuf,
    },
    /// The process has reached its limit of open files.
    #[error("too many open files: cannot open {path}, the limit is {limit} (ulimit -n)")]
    TooManyOpenFiles {
        /// The file or directory.
        path: PathBuf,
        /// The file descriptor limit of the process.
        limit: u64,
    },
    /// The file or directory does not exist.
    #[error("{path} does not exist")]
    NotFound {
        /// The file or directory.
        path: PathBuf,
    },
    /// `create_new` found an existing file.
    #[error("{path} already exists")]
    AlreadyExists {
        /// The file.
        path: PathBuf,
    },
    /// Another process holds the lock.
    #[error("{path} is locked by another process")]
    Locked {
        /// The lock file.
        path: PathBuf,
    },
    /// The filesystem does not support file locks, so nothing would prevent two processes from using the same
    /// directory.
    #[error(
        "the filesystem of {path} does not support file locks: mount it with locking enabled (Lustre: \
             -o flock), or use another filesystem"
    )]
    LockUnsupported {
        /// The lock file.
        path: PathBuf,
        /// The operating system's error.
        #[source]
        source: std::io::Error,
    },
    /// The filesystem does not support direct I/O.
    #[error("the filesystem of {path} does not support direct I/O")]
    DirectIoUnsupported {
        /// The file.
        path: PathBuf,
    },
    /// The file ends before the end of the requested range.
    #[error(
        "short read from {path}: requested {requested} bytes at offset {offset}, but the file ends at {len}"
    )]
    ShortRead {
        /// The file.
        path: PathBuf,
        /// Offset of the read.
        offset: u64,
        /// Number of bytes requested.
        requested: usize,
        /// Length of the file.
        len: u64,
    },
    /// Any other operating system error.
    #[error("{operation} {path}")]
    Io {
        /// Name of the operation, for example "fdatasync".
        operation: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The operating system's error.
        #[source]
        source: std::io::Error,
    },
}

impl DiskError {
    /// Returns true if the operation failed only because disk space or file descriptors ran out, so the same
    /// call may succeed later. A failed sync never counts as resource exhaustion, because the data that it
    /// should have persisted may be lost (I3).
    #[must_use]
    pub fn is_resource_exhausted(&self) -> bool {
        matches!(self, Self::Full { .. } | Self::TooManyOpenFiles { .. })
    }

    /// Returns true if syncing a file or directory failed. The broker must then stop, regardless of which
    /// file it was (I3).
    #[must_use]
    pub fn is_failed_sync(&self) -> bool {
        matches!(self, Self::Io { operation: SYNC_FILE | SYNC_DIRECTORY, .. })
    }
}

/// Result of a disk operation.
pub type Result<T> = std::result::Result<T, DiskError>;

/// The filesystem of one machine. All methods block.
pub trait Disk: Send + Sync + std::fmt::Debug + 'static {
    /// Opens a file.
    ///
    /// # Errors
    /// [`DiskError::NotFound`], [`DiskError::AlreadyExists`], [`DiskError::DirectIoUnsupported`],
    /// [`DiskError::Full`], [`DiskError::TooManyOpenFiles`] or [`DiskError::Io`].
    fn open(&self, path: &Path, options: OpenOptions) -> Result<Arc<dyn DiskFile>>;
    /// Creates a directory and its parents. Succeeds if the directory already exists. The new directories are
    /// durable only after [`Disk::sync_dir`] on each parent.
    ///
    /// # Errors
    /// Returns any operating system error.
    fn create_dir_all(&self, path: &Path) -> Result<()>;
    /// Makes creations, renames and removals in a directory durable, as far as the filesystem supports this.
    ///
    /// # Errors
    /// Returns any operating system error. The caller must treat it as fatal.
    fn sync_dir(&self, path: &Path) -> Result<()>;
    /// Renames a file, replacing any existing file at `to`.
    ///
    /// # Errors
    /// Returns any operating system error.
    fn rename(&self, from: &Path, to: &Path) -> Result<()>;
    /// Creates a hard link to a file. The file's data exists as long as at least one link does.
    ///
    /// # Errors
    /// [`DiskError::NotFound`], [`DiskError::AlreadyExists`], or [`DiskError::Io`] if the filesystem does not
    /// support hard links.
    fn hard_link(&self, from: &Path, to: &Path) -> Result<()>;
    /// Returns the number of hard links to a file.
    ///
    /// # Errors
    /// [`DiskError::NotFound`] or [`DiskError::Io`].
    fn link_count(&self, path: &Path) -> Result<u64>;
    /// Returns an ID that all hard links to a file share, and that no other existing file has.
    ///
    /// # Errors
    /// [`DiskError::NotFound`] or [`DiskError::Io`].
    fn file_id(&self, path: &Path) -> Result<u128>;

    /// Returns a value that survives renames and reboots, but differs for a copy of the file or directory. It is 0 if the
    /// disk cannot tell.
    ///
    /// # Errors
    /// [`DiskError::NotFound`] or [`DiskError::Io`].
    fn creation_stamp(&self, _path: &Path) -> Result<u128> {
        Ok(0)
    }
    /// Unlinks a file. Its data is deleted if this was the last link.
    ///
    /// # Errors
    /// [`DiskError::NotFound`] or [`DiskError::Io`].
    fn remove(&self, path: &Path) -> Result<()>;
    /// Removes a directory recursively. Succeeds if the directory does not exist. On NFS, files that are
    /// still open remain under temporary names, and the directory remains until they are closed.
    ///
    /// # Errors
    /// Returns any operating system error.
    fn remove_dir_all(&self, path: &Path) -> Result<()>;
    /// Returns the entries of a directory, sorted by name.
    ///
    /// # Errors
    /// [`DiskError::NotFound`] or [`DiskError::Io`].
    fn list(&self, path: &Path) -> Result<Vec<DirEntry>>;
    /// Returns the free and total space of the filesystem that contains `path`.
    ///
    /// # Errors
    /// Returns any operating system error.
    fn space(&self, path: &Path) -> Result<FilesystemSpace>;
    /// Takes an exclusive lock on a file (created if missing) until the guard is dropped or the process ends.
    ///
    /// # Errors
    /// [`DiskError::Locked`] if the lock is already held, [`DiskError::LockUnsupported`] if the filesystem
    /// does not support locks.
    fn lock(&self, path: &Path) -> Result<Box<dyn DiskLock>>;
    /// True if a file or directory exists at `path`.
    fn exists(&self, path: &Path) -> bool;
    /// Returns a warning for the operator if `path` is on a filesystem type that has known drawbacks for a
    /// broker.
    fn filesystem_warning(&self, path: &Path) -> Option<&'static str> {
        let _ = path;
        None
    }
    /// Returns true if this disk encrypts the files that it stores.
    fn is_encrypted(&self) -> bool {
        false
    }
    /// Restores the damaged copies of an encrypted directory's keyring and file headers, and returns their files.
    ///
    /// # Errors
    /// Returns any operating system error.
    fn repair_key_material(&self) -> Result<Vec<PathBuf>> {
        Ok(Vec::new())
    }

    /// Returns true if an encrypted file reads as empty because no copy of its encryption header is valid.
    fn has_corrupt_header(&self, path: &Path) -> bool {
        let _ = path;
        false
    }
    /// Returns true if the file is encrypted with an earlier key than new files. A file keeps its key, so
    /// the caller should replace such a file instead of reusing it for new data.
    fn has_old_key(&self, path: &Path) -> bool {
        let _ = path;
        false
    }
}

/// A file lock guard. Dropping it releases the lock.
pub trait DiskLock: Send + Sync + std::fmt::Debug {}

/// An open file. All methods block, take explicit offsets and may be called from several threads. Each file
/// has a single writer.
pub trait DiskFile: Send + Sync + std::fmt::Debug {
    /// Reads up to `buf.len()` bytes at `offset`. Returns fewer bytes only at the end of the file.
    ///
    /// # Errors
    /// Returns any operating system error.
    fn read_at(&self, buf: &mut [u8], offset: u64) -> Result<usize>;
    /// Fills `buf` from the page cache without blocking. Returns false if the read would have to wait for the
    /// device; the content of `buf` is then undefined.
    ///
    /// The result does not reveal the file length, even if the file ends within `buf`: Linux 5.9 and 5.10
    /// report end-of-file for pages that are not cached.
    ///
    /// # Errors
    /// Returns any operating system error.
    fn read_nowait(&self, buf: &mut [u8], offset: u64) -> Result<bool>;
    /// Writes all of `buf` at `offset`, extending the file if needed.
    ///
    /// # Errors
    /// [`DiskError::Full`] or [`DiskError::Io`]. The number of bytes written is then unknown.
    fn write_at(&self, buf: &[u8], offset: u64) -> Result<()>;
    /// Writes all of `bufs` contiguously at `offset`. There is no limit on the number of buffers.
    ///
    /// # Errors
    /// Same as [`DiskFile::write_at`].
    fn write_vectored_at(&self, bufs: &[&[u8]], offset: u64) -> Result<()>;
    /// Makes the data and the metadata needed to read it durable (fdatasync).
    ///
    /// # Errors
    /// Any error is fatal to the broker (I3): the page cache may have dropped the data, so a successful retry
    /// would not prove that the data is durable.
    fn sync_data(&self) -> Result<()>;
    /// Starts write-back of a range (sync_file_range). Gives no durability guarantee, and the range stays
    /// in the page cache. Only a [paced job](run_paced) waits for the device, and it writes all dirty pages of the file.
    ///
    /// # Errors
    /// Returns any operating system error.
    fn start_writeback(&self, offset: u64, len: u64) -> Result<()>;
    /// Advises the kernel to evict the already written pages of a range from the page cache.
    ///
    /// # Errors
    /// Returns any operating system error.
    fn release_cache(&self, offset: u64, len: u64) -> Result<()>;
    /// Truncates or extends the file.
    ///
    /// # Errors
    /// Returns any operating system error.
    fn set_len(&self, len: u64) -> Result<()>;
    /// Writes zeros over a range, so that later writes to the range do not need a filesystem journal commit.
    ///
    /// # Errors
    /// Same as [`DiskFile::write_at`].
    fn zero_range(&self, offset: u64, len: u64) -> Result<()>;
    /// Makes a range read as zeros, and frees the blocks that lie entirely within it. The length of the file
    /// does not change. An encrypted file keeps up to 15 bytes at each end, which share a cipher block with
    /// bytes outside the range.
    ///
    /// # Errors
    /// [`DiskError::Io`] if the filesystem does not support holes, otherwise like [`DiskFile::write_at`].
    fn punch_hole(&self, offset: u64, len: u64) -> Result<()>;
    /// Extends the file to at least `len` bytes and allocates the space. This is fast because no data is
    /// written, but the first write to each block then needs a filesystem journal commit. New bytes read as
    /// zeros.
    ///
    /// # Errors
    /// Same as [`DiskFile::write_at`].
    fn preallocate(&self, len: u64) -> Result<()>;
    /// Returns the file length in bytes.
    ///
    /// # Errors
    /// Returns any operating system error.
    fn len(&self) -> Result<u64>;
    /// Returns true if the file is empty.
    ///
    /// # Errors
    /// Returns any operating system error.
    fn is_empty(&self) -> Result<bool> {
        Ok(self.len()? == 0)
    }
    /// Reads exactly `buf.len()` bytes at `offset`.
    ///
    /// # Errors
    /// [`DiskError::ShortRead`] if the file ends too early, otherwise the same as [`DiskFile::read_at`].
    fn read_exact_at(&self, buf: &mut [u8], offset: u64) -> Result<()>;
    /// Path with which the file was opened.
    fn path(&self) -> &Path;
}
