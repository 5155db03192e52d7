//! The process's open file limit, and the one budget that divides it among replicas and connections.

use rustix::process::{Resource, getrlimit};

/// File descriptors that a broker needs besides those of its partitions: for the WAL, peer connections and
/// some clients.
const BASE_OPEN_FILES: u64 = 1024;

/// Returns the process's limit on open files, including sockets.
#[must_use]
pub fn open_files_max() -> u64 {
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}

/// Divides an open file limit.
///
/// The disk opens no segment for writing once three quarters of the limit are in use, which keeps the last quarter
/// for flushes, reads, health checks and other brief uses. Everything that stays open must fit below that mark: a
/// reserve for the WAL, listeners, peers and cached segments, and a pool that replicas and clients share.
#[derive(Debug, Clone, Copy)]
pub struct FileDescriptorBudget {
    limit: usize,
}

impl FileDescriptorBudget {
    /// For the WAL, the listeners, the key index and the runtime.
    const FIXED: usize = 24;
    /// Two traffic classes in each direction.
    const PER_PEER: usize = 4;

    /// Creates the budget for an open file limit.
    #[must_use]
    pub fn new(limit: u64) -> Self {
        Self { limit: usize::try_from(limit).unwrap_or(usize::MAX) }
    }

    /// Returns the budget of this process.
    #[must_use]
    pub fn current() -> Self {
        Self::new(open_files_max())
    }

    /// Maximum number of sealed segments that stay open for readers.
    #[must_use]
    pub fn cached_segments(self) -> usize {
        (self.limit / 32).max(1)
    }

    /// Maximum number of WAL files that stay open for the readers of segments. They count among the brief uses.
    #[must_use]
    pub fn linked_wal_files(self) -> usize {
        (self.limit / 64).clamp(1, 64)
    }

    /// Maximum number of connections above the client limit that a listener responds to at a time.
    #[must_use]
    pub fn rejected_connections(self) -> usize {
        (self.limit / 32).clamp(1, 64)
    }

    /// Maximum number of concurrent webhook requests, and of the connections that stay open for later ones. Together,
    /// they fit into the last quarter.
    #[must_use]
    pub fn webhook_connections(self) -> usize {
        (self.limit / 10).clamp(1, u32::MAX as usize)
    }

    /// Maximum number of replicas, which leaves clients their minimum in a cluster of three brokers.
    #[must_use]
    pub fn replicas(self) -> usize {
        self.pool(2).saturating_sub(self.min_connections())
    }

    /// Maximum number of client connections. A broker with too many replicas still serves the minimum.
    #[must_use]
    pub fn connections(self, replicas: usize, peers: usize) -> usize {
        self.pool(peers).saturating_sub(replicas).clamp(self.min_connections(), self.limit / 2)
    }

    fn min_connections(self) -> usize {
        self.limit / 16
    }

    fn pool(self, peers: usize) -> usize {
        (self.limit / 4 * 3).saturating_sub(Self::FIXED + peers * Self::PER_PEER + self.cached_segments())
    }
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
/// keeps a file open, and about a third of the [`FileDescriptorBudget`] is for other uses.
#[must_use]
pub fn required_open_files(replicas: usize) -> u64 {
    let replicas = u64::try_from(replicas).unwrap_or(u64::MAX);
    BASE_OPEN_FILES.saturating_add(replicas.saturating_mul(32) / 21)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn required_open_files_reserves_a_third_for_other_uses() {
        assert_eq!((required_open_files(0), required_open_files(3000)), (1024, 5595));
    }

    #[test]
    fn replicas_and_connections_together_leave_the_reserve() {
        for limit in [256, 512, 1024, 65_536] {
            let budget = FileDescriptorBudget::new(limit as u64);
            for replicas in 0..=budget.replicas() {
                assert!(
                    replicas + budget.connections(replicas, 2) + budget.cached_segments() + 32
                        <= limit / 4 * 3
                );
            }
            assert_eq!((budget.connections(0, 2), budget.connections(limit, 2)), (limit / 2, limit / 16));
            assert!(FileDescriptorBudget::new(required_open_files(limit)).replicas() >= limit);
        }
    }
}
