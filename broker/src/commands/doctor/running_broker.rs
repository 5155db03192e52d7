//! Detects whether a broker is running in a data directory. It never takes the directory lock, because that
//! could make a broker that is just starting fail.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use raft_store::data_dir_layout;

/// The process that holds the lock of the data directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct DataDirLockHolder {
    pub(super) pid: u32,
}

impl DataDirLockHolder {
    /// Finds the broker that holds the lock of `root`. Also returns `None` if the kernel does not show the
    /// holder, for example a broker in another container.
    pub(super) fn in_directory(root: &Path) -> Option<Self> {
        let inode = std::fs::metadata(data_dir_layout::lock_file(root)).ok()?.ino();
        let pid = find_lock_holder(&std::fs::read_to_string("/proc/locks").ok()?, inode)?;
        // Inode numbers are unique only within a file system, so also check that the holder is a broker.
        let command = std::fs::read_to_string(format!("/proc/{pid}/comm")).ok()?;
        (command.trim_end() == "altair").then_some(Self { pid })
    }

    /// Returns the broker's limit on open files, which includes connections.
    pub(super) fn open_files_max(self) -> Option<u64> {
        let limits = std::fs::read_to_string(format!("/proc/{}/limits", self.pid)).ok()?;
        parse_open_files_limit(&limits)
    }
}

/// Finds the PID that holds an exclusive lock on `inode` in the contents of `/proc/locks`. A line looks like
/// `1: FLOCK  ADVISORY  WRITE 4711 fe:00:131 0 EOF`; see proc(5).
fn find_lock_holder(locks: &str, inode: u64) -> Option<u32> {
    let locks_inode = |line: &&str| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        // A process that is only waiting for the lock has `->` before the lock type, so it does not match.
        let is_held = matches!(fields.as_slice(), [_, "FLOCK", _, "WRITE", ..]);
        is_held && fields.get(5).and_then(|file| file.rsplit(':').next()) == Some(&inode.to_string())
    };
    locks.lines().find(locks_inode)?.split_whitespace().nth(4)?.parse().ok()
}

/// Parses the soft open file limit from the contents of `/proc/<pid>/limits`.
fn parse_open_files_limit(limits: &str) -> Option<u64> {
    let soft =
        limits.lines().find_map(|line| line.strip_prefix("Max open files"))?.split_whitespace().next()?;
    if soft == "unlimited" { Some(u64::MAX) } else { soft.parse().ok() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lock_holder_is_found_by_inode() {
        let locks = "1: POSIX  ADVISORY  READ 7 fe:00:131 128 128\n\
                     2: FLOCK  ADVISORY  WRITE 4711 fe:00:131 0 EOF\n\
                     2: -> FLOCK  ADVISORY  WRITE 4712 fe:00:131 0 EOF\n\
                     3: FLOCK  ADVISORY  WRITE 12 fe:00:31 0 EOF\n";
        assert_eq!(
            (find_lock_holder(locks, 131), find_lock_holder(locks, 31), find_lock_holder(locks, 1)),
            (Some(4711), Some(12), None)
        );
    }

    #[test]
    fn soft_open_files_limit_is_parsed() {
        let limits = "Limit                     Soft Limit           Hard Limit           Units\n\
                      Max open files            1024                 1048576              files\n";
        assert_eq!((parse_open_files_limit(limits), parse_open_files_limit("")), (Some(1024), None));
    }
}
