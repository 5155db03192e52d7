//! The sizes and intervals of tiered storage. Users cannot set them, but tests and simulations shrink them.

use std::time::Duration;

/// The sizes and intervals of tiered storage.
#[derive(Debug, Clone, Copy)]
pub struct RemoteStorageTuning {
    /// Target size of a chunk.
    pub chunk_bytes: usize,
    /// Timeout of one request to remote storage, including its retries.
    pub request_timeout: Duration,
    /// Interval between two health probes, and the timeout for reading the marker object.
    pub probe_interval: Duration,
    /// Interval at which a leader looks for abandoned uploads.
    pub cleanup_interval: Duration,
    /// Interval at which an idle leader looks for segments to upload or delete.
    pub upload_check_interval: Duration,
}

impl Default for RemoteStorageTuning {
    fn default() -> Self {
        Self {
            chunk_bytes: remote_log::CHUNK_BYTES,
            request_timeout: Duration::from_secs(60),
            probe_interval: Duration::from_secs(10),
            cleanup_interval: Duration::from_secs(24 * 3600),
            upload_check_interval: Duration::from_secs(1),
        }
    }
}
