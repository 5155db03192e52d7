//! The sizes and intervals of tiered storage. Users cannot set them, but tests and simulations change them.

use std::time::Duration;

/// The sizes and intervals of tiered storage.
#[derive(Debug, Clone, Copy)]
pub struct RemoteStorageTuning {
    /// Target size of a chunk.
    pub chunk_bytes: usize,
    /// Timeout of one request to remote storage, including its retries.
    pub request_timeout: Duration,
    /// Timeout of the download for a read, which may share a slow link with many others. A store ends a stalled one sooner.
    pub download_timeout: Duration,
    /// How long a read waits for a download before it fails with a retriable error. The download continues. The
    /// SDKs abandon a fetch 2 s after its wait time.
    pub read_wait: Duration,
    /// How long a Kafka fetch waits for a download before it returns no records, like `remote.fetch.max.wait.ms`.
    pub poll_wait: Duration,
    /// Interval between two health probes, and the timeout for reading the marker object.
    pub probe_interval: Duration,
    /// Interval at which a leader looks for abandoned uploads.
    pub cleanup_interval: Duration,
    /// How long another leader's incomplete upload must stay unchanged before it counts as abandoned.
    pub upload_grace_period: Duration,
    /// Interval at which an idle leader looks for segments to upload or delete.
    pub upload_check_interval: Duration,
}

impl Default for RemoteStorageTuning {
    fn default() -> Self {
        Self {
            chunk_bytes: remote_log::CHUNK_BYTES,
            request_timeout: Duration::from_secs(60),
            download_timeout: Duration::from_secs(15 * 60),
            read_wait: Duration::from_millis(1_500),
            poll_wait: Duration::from_millis(500),
            probe_interval: Duration::from_secs(10),
            cleanup_interval: Duration::from_secs(24 * 3600),
            upload_grace_period: Duration::from_secs(60),
            upload_check_interval: Duration::from_secs(1),
        }
    }
}
