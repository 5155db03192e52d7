//! The limits and the retry policy of an object store.

use std::time::Duration;

pub(crate) const TIMED_OUT: &str = "the request timed out";

/// The limits and the retry policy of an object store.
#[derive(Debug, Clone, Copy)]
pub struct StoreOptions {
    /// Limits each wait for an unresponsive server.
    pub timeout: Duration,
    /// Limits a request, including its retries. Each page of a bucket's listing is one request. The download
    /// of an object from a bucket may take fifteen times as long.
    pub deadline: Option<Duration>,
    /// Maximum attempts for a request that fails with a transient error.
    pub max_attempts: u32,
    /// Maximum size of an object that is read.
    pub max_object_bytes: usize,
    /// Whether a write creates a missing root directory. Otherwise, every operation fails while the directory
    /// is missing, because its file system may not be mounted.
    pub creates_root: bool,
    /// The default name of a session of an AWS role.
    pub role_session_name: &'static str,
}

impl StoreOptions {
    /// The options of a broker, which reports a failure early and retries later.
    pub const BROKER: Self = Self {
        timeout: Duration::from_secs(10),
        deadline: Some(Duration::from_secs(60)),
        max_attempts: 3,
        // Fits the description of a partition with the most segments and aborted transactions.
        max_object_bytes: 256 << 20,
        creates_root: false,
        role_session_name: "altair",
    };

    /// The options of a backup command, which retries for about a minute, and never interrupts a transfer that
    /// makes progress.
    pub const fn for_backups(timeout: Duration) -> Self {
        Self {
            timeout,
            deadline: None,
            max_attempts: 12,
            // Fits a record file, including the batch that took it over the target size.
            max_object_bytes: 256 << 20,
            creates_root: true,
            role_session_name: "altair-backup",
        }
    }

    /// Returns `None` if the deadline passes before `request` completes.
    pub(crate) async fn within_deadline<T>(&self, request: impl Future<Output = T>) -> Option<T> {
        tokio::time::timeout(self.deadline.unwrap_or(Duration::MAX), request).await.ok()
    }
}
