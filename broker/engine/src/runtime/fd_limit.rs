//! The process's open file limit, which bounds the number of partitions and connections.

use rustix::process::{Resource, getrlimit};

/// File descriptors that a broker needs besides those of its partitions: for the WAL, peer connections and
/// some clients.
const BASE_OPEN_FILES: u64 = 1024;

/// Returns the process's limit on open files, including sockets.
#[must_use]
pub fn open_files_max() -> u64 {
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}

/// Logs a warning at startup if the open file limit is too low for the number of replicas.
pub fn check_open_files(replicas: usize) {
    let (limit, wanted) = (open_files_max(), required_open_files(replicas));
    if limit < wanted {
        tracing::warn!(
            limit,
            recommended = wanted,
            replicas,
            "open file limit is low, so replicas or connections may be rejected; raise it with ulimit \
                 -n or systemd's LimitNOFILE="
        );
    }
}

/// Returns the open file limit needed for the given number of replicas. Each replica that has been written to
/// keeps a file open, and a quarter of all descriptors is reserved for other uses.
#[must_use]
pub fn required_open_files(replicas: usize) -> u64 {
    let replicas = u64::try_from(replicas).unwrap_or(u64::MAX);
    BASE_OPEN_FILES.saturating_add(replicas.saturating_mul(4) / 3)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn required_open_files_reserves_a_quarter_for_other_uses() {
        assert_eq!((required_open_files(0), required_open_files(3000)), (1024, 5024));
    }
}
