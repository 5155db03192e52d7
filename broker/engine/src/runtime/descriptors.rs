//! How many files this process may have open, which limits partitions and connections.

use rustix::process::{Resource, getrlimit};

/// Files that a broker needs besides those of its partitions: log, peers, some clients.
const WANTED_MIN: u64 = 1024;

/// Files, including connections, that the process may have open.
#[must_use]
pub fn open_files_max() -> u64 {
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}

/// Warns at startup if the limit is tight for the number of replicas.
pub fn check_open_files(replicas: usize) {
    let (limit, wanted) = (open_files_max(), open_files_wanted(replicas));
    if limit < wanted {
        tracing::warn!(
            limit,
            wanted,
            replicas,
            "open file limit is low, so replicas or connections may be rejected; raise it with ulimit \
                 -n or systemd's LimitNOFILE="
        );
    }
}

/// Files that a broker with so many replicas needs. Each replica that has been written to keeps a file open; a quarter of all descriptors is reserved for
/// everything else.
#[must_use]
pub fn open_files_wanted(replicas: usize) -> u64 {
    let replicas = u64::try_from(replicas).unwrap_or(u64::MAX);
    WANTED_MIN.saturating_add(replicas.saturating_mul(4) / 3)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replicas_leave_a_quarter_for_everything_else() {
        assert_eq!((open_files_wanted(0), open_files_wanted(3000)), (1024, 5024));
    }
}
