//! The one door to files.
//!
//! Everything that Altair stores goes through [`Disk`] and [`DiskFile`]: `OsDisk` is the operating system,
//! `FaultyDisk` (feature `faulty`) an in-memory disk that loses, tears and refuses writes, controlled by a
//! seed. Both are synchronous; async callers use `Io`, which runs jobs on threads in production and in the
//! calling task in simulation.
//!
//! **Invariant:** no other crate touches `std::fs`.

mod aligned;
mod durable_dir;
#[cfg(feature = "faulty")]
pub mod faulty;
mod filesystem;
pub mod frame;
mod io;
mod kernel_clock;
mod locked;
mod memory_len;
pub mod mutant;
mod os;
mod reserve;
mod writeback;

use std::path::{Path, PathBuf};
use std::sync::Arc;

pub use aligned::AlignedBuf;
pub use durable_dir::create_dir_durably;
pub use filesystem::has_links;
pub use io::{Io, Submit};
pub use kernel_clock::{KernelClock, kernel_clock};
pub use locked::locked;
pub use memory_len::memory_len;
pub use os::OsDisk;
pub use reserve::Reserve;

/// How a file is opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct OpenOptions {
    /// Create the file if it is not there.
    pub create: bool,
    /// Fail with [`DiskError::AlreadyExists`] if the file is there; implies `create`.
    pub create_new: bool,
    /// Allow writes.
    pub write: bool,
    /// Bypass the page cache: buffers, offsets and lengths are multiples of [`DIRECT_ALIGN`]. Opening fails
    /// with [`DiskError::DirectRefused`] if the filesystem does not support it.
    pub direct: bool,
    /// The file may stay open for the whole life of the process, and there may be many of them. Refused with
    /// [`DiskError::TooManyOpen`] while few descriptors are left, so that connections and short-lived files
    /// still get one.
    pub lasting: bool,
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

/// Space on the filesystem that holds a path, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Space {
    /// Free for this process.
    pub free: u64,
    /// Size of the filesystem.
    pub total: u64,
}

/// Operation names of the two kinds of sync in [`DiskError::Io`].
const SYNC_FILE: &str = "fdatasync";
const SYNC_DIRECTORY: &str = "fsync directory";

/// What went wrong with a file.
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
    TooManyOpen {
        /// The file or directory.
        path: PathBuf,
        /// The limit.
        limit: u64,
    },
    /// The file or directory is not there.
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
    /// The filesystem has no locks, so nothing keeps two processes from using one directory.
    #[error(
        "the filesystem of {path} does not support file locks: mount it with locking enabled (Lustre: \
             -o flock), or use another filesystem"
    )]
    LockRefused {
        /// The lock file.
        path: PathBuf,
        /// The operating system's error.
        #[source]
        source: std::io::Error,
    },
    /// The filesystem refuses direct I/O.
    #[error("the filesystem of {path} does not support direct I/O")]
    DirectRefused {
        /// The file.
        path: PathBuf,
    },
    /// The file has fewer bytes than requested.
    #[error(
        "short read from {path}: requested {wanted} bytes at offset {offset}, but the file ends at {len}"
    )]
    ShortRead {
        /// The file.
        path: PathBuf,
        /// Offset of the read.
        offset: u64,
        /// Bytes wanted.
        wanted: usize,
        /// Length of the file.
        len: u64,
    },
    /// Any other error of the operating system.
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
    /// True if something ran out and nothing else is wrong: the same call may succeed later. A failed sync is
    /// never a mere shortage: the data that it should have written may be gone (I3).
    #[must_use]
    pub fn is_shortage(&self) -> bool {
        matches!(self, Self::Full { .. } | Self::TooManyOpen { .. })
    }

    /// True if the sync of a file or directory failed. The broker must stop then, whichever file it was (I3).
    #[must_use]
    pub fn is_failed_sync(&self) -> bool {
        matches!(self, Self::Io { operation: SYNC_FILE | SYNC_DIRECTORY, .. })
    }
}

/// Result of a disk operation.
pub type Result<T> = std::result::Result<T, DiskError>;

/// Files of one machine. All methods block.
pub trait Disk: Send + Sync + std::fmt::Debug + 'static {
    /// Opens a file.
    ///
    /// # Errors
    /// [`DiskError::NotFound`], [`DiskError::AlreadyExists`], [`DiskError::DirectRefused`],
    /// [`DiskError::Full`], [`DiskError::TooManyOpen`] or [`DiskError::Io`].
    fn open(&self, path: &Path, options: OpenOptions) -> Result<Arc<dyn DiskFile>>;
    /// Creates a directory and its parents; fine if it is there. Durable only after [`Disk::sync_dir`] of
    /// each parent.
    ///
    /// # Errors
    /// As the operating system says.
    fn create_dir_all(&self, path: &Path) -> Result<()>;
    /// Makes creations, renames and removals in a directory durable, as far as the filesystem supports this.
    ///
    /// # Errors
    /// As the operating system says; the caller must treat it as fatal.
    fn sync_dir(&self, path: &Path) -> Result<()>;
    /// Renames a file, replacing what stands at `to`.
    ///
    /// # Errors
    /// As the operating system says.
    fn rename(&self, from: &Path, to: &Path) -> Result<()>;
    /// Gives a file a second name (a hard link): its bytes exist as long as it has a name.
    ///
    /// # Errors
    /// [`DiskError::NotFound`], [`DiskError::AlreadyExists`], or [`DiskError::Io`] if the filesystem has no
    /// hard links.
    fn link(&self, from: &Path, to: &Path) -> Result<()>;
    /// How many names a file has.
    ///
    /// # Errors
    /// [`DiskError::NotFound`] or [`DiskError::Io`].
    fn links(&self, path: &Path) -> Result<u64>;
    /// Removes a file's name, and the file if it was the last one.
    ///
    /// # Errors
    /// [`DiskError::NotFound`] or [`DiskError::Io`].
    fn remove(&self, path: &Path) -> Result<()>;
    /// Removes a directory with everything in it; fine if it does not exist. On NFS, files that are still
    /// open remain, without their names, and so does the directory until they are closed.
    ///
    /// # Errors
    /// As the operating system says.
    fn remove_dir_all(&self, path: &Path) -> Result<()>;
    /// The entries of a directory, sorted by name.
    ///
    /// # Errors
    /// [`DiskError::NotFound`] or [`DiskError::Io`].
    fn list(&self, path: &Path) -> Result<Vec<DirEntry>>;
    /// Space on the filesystem of `path`.
    ///
    /// # Errors
    /// As the operating system says.
    fn space(&self, path: &Path) -> Result<Space>;
    /// Takes an exclusive lock on a file (created if missing) until the guard is dropped or the process ends.
    ///
    /// # Errors
    /// [`DiskError::Locked`] if somebody else holds it, [`DiskError::LockRefused`] if the filesystem has no
    /// locks.
    fn lock(&self, path: &Path) -> Result<Box<dyn DiskLock>>;
    /// True if a file or directory exists at `path`.
    fn exists(&self, path: &Path) -> bool;
    /// How the filesystem of `path` differs from those that are recommended for a broker, as text for its
    /// log.
    fn peculiarity(&self, path: &Path) -> Option<&'static str> {
        let _ = path;
        None
    }
}

/// A held lock; dropping it releases it.
pub trait DiskLock: Send + Sync + std::fmt::Debug {}

/// One open file. All methods block, take explicit offsets and may be called from several threads; a file has
/// one writer.
pub trait DiskFile: Send + Sync + std::fmt::Debug {
    /// Reads up to `buf.len()` bytes at `offset`; fewer only at the end of the file.
    ///
    /// # Errors
    /// As the operating system says.
    fn read_at(&self, buf: &mut [u8], offset: u64) -> Result<usize>;
    /// Fills `buf` from the page cache. False if that would mean waiting for the device; the content of `buf`
    /// is then undefined.
    ///
    /// This says nothing about the length of the file, not even if it ends within `buf`: for pages that are
    /// not in the cache, Linux 5.9 and 5.10 answer as if the file ended before them.
    ///
    /// # Errors
    /// As the operating system says.
    fn read_nowait(&self, buf: &mut [u8], offset: u64) -> Result<bool>;
    /// Writes all of `buf` at `offset`, extending the file if needed.
    ///
    /// # Errors
    /// [`DiskError::Full`] or [`DiskError::Io`]; how much was written is then unknown.
    fn write_at(&self, buf: &[u8], offset: u64) -> Result<()>;
    /// Writes all of `bufs`, one after the other, at `offset`. Any number of buffers is fine.
    ///
    /// # Errors
    /// As [`DiskFile::write_at`].
    fn write_vectored_at(&self, bufs: &[&[u8]], offset: u64) -> Result<()>;
    /// Makes the data and the metadata needed to read it durable (fdatasync).
    ///
    /// # Errors
    /// Fatal to the broker (I3): the page cache may have dropped the data, so a second call proves nothing.
    fn sync_data(&self) -> Result<()>;
    /// Starts write-back of a range without waiting and without any guarantee (sync_file_range). The range
    /// stays in the page cache.
    ///
    /// # Errors
    /// As the operating system says.
    fn start_writeback(&self, offset: u64, len: u64) -> Result<()>;
    /// Drops the part of a range that has reached the disk from the page cache. Only a hint.
    ///
    /// # Errors
    /// As the operating system says.
    fn release_cache(&self, offset: u64, len: u64) -> Result<()>;
    /// Truncates or extends the file.
    ///
    /// # Errors
    /// As the operating system says.
    fn set_len(&self, len: u64) -> Result<()>;
    /// Writes zeros over a range, so that later writes into it need no journal.
    ///
    /// # Errors
    /// As [`DiskFile::write_at`].
    fn zero(&self, offset: u64, len: u64) -> Result<()>;
    /// Makes the file at least `len` bytes long and allocates the space. This is fast because nothing is
    /// written, but the first write into each part then needs the journal. New bytes read as zeros.
    ///
    /// # Errors
    /// As [`DiskFile::write_at`].
    fn reserve(&self, len: u64) -> Result<()>;
    /// Length in bytes.
    ///
    /// # Errors
    /// As the operating system says.
    fn len(&self) -> Result<u64>;
    /// True if the file has no bytes.
    ///
    /// # Errors
    /// As the operating system says.
    fn is_empty(&self) -> Result<bool> {
        Ok(self.len()? == 0)
    }
    /// Fills `buf` from `offset`.
    ///
    /// # Errors
    /// [`DiskError::ShortRead`] at the end of the file, else as [`DiskFile::read_at`].
    fn read_exact_at(&self, buf: &mut [u8], offset: u64) -> Result<()>;
    /// Path with which the file was opened.
    fn path(&self) -> &Path;
}
