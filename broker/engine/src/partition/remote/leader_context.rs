//! What the tiering tasks of a partition's leader share, with each other and with the other
//! partitions of the broker.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use disk::locked;
use remote_log::{CHUNK_BYTES, SegmentName};
use tokio::sync::{Notify, Semaphore};
use tokio::time::Instant;
use wire::api_error::ApiError;

use super::connection::{RemoteAccess, RemoteStorage};
use super::put_concurrency::PutConcurrency;
use super::quarantine::RemoteSegmentId;
use crate::partition::replica::Replica;
use crate::queue::Backoff;
use crate::runtime::memory_limit;

/// Timeout for committing or fencing an upload.
pub(super) const PROPOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// With more concurrent segments, each would take longer to complete and to free its disk space.
const MAX_CONCURRENT_SEGMENTS: usize = 16;
const MAX_CONCURRENT_CLEANUP_REQUESTS: usize = 32;
/// Each verification holds one listing and a few copies of one chunk.
const MAX_CONCURRENT_VERIFICATIONS: usize = 4;
/// Minimum interval between a broker's warnings.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);
/// The bits that all upload IDs of one term share.
const PREFIX_MASK: u64 = u64::MAX << 32;

/// The limits that all partitions of a broker share. The semaphores are fair, and are never closed.
pub(super) struct BrokerWriteLimits {
    /// A partition queues again after each segment, so that its backlog cannot starve the others.
    pub segments: Semaphore,
    /// A permit is held from before a chunk is read until it is stored, which bounds memory.
    pub chunks: Arc<Semaphore>,
    pub puts: PutConcurrency,
    pub cleanup_requests: Semaphore,
    pub verifications: Semaphore,
    pub max_bytes_per_second: Option<u64>,
    /// Wakes all idle tasks together, which is cheaper than a timer for each.
    pub tick: Notify,
    next_warning: Mutex<Instant>,
}

impl BrokerWriteLimits {
    pub(super) fn new(max_bytes_per_second: Option<u64>) -> Self {
        // Enough to reach the limit if a request takes half a second. Without one, a thirty-second of the memory.
        let bytes = max_bytes_per_second.map_or(memory_limit().bytes / 32, |rate| rate / 2);
        let chunks = (bytes / CHUNK_BYTES as u64).clamp(4, 64);
        Self {
            segments: Semaphore::new(MAX_CONCURRENT_SEGMENTS),
            chunks: Arc::new(Semaphore::new(disk::saturating_usize(chunks))),
            puts: PutConcurrency::new(),
            cleanup_requests: Semaphore::new(MAX_CONCURRENT_CLEANUP_REQUESTS),
            verifications: Semaphore::new(MAX_CONCURRENT_VERIFICATIONS),
            max_bytes_per_second,
            tick: Notify::new(),
            next_warning: Mutex::new(Instant::now()),
        }
    }
}

/// The leader of a tiered partition, for one term.
pub(super) struct TieredLeaderContext {
    pub replica: Arc<Replica>,
    pub remote: Arc<RemoteStorage>,
    pub limits: Arc<BrokerWriteLimits>,
    /// The uploads since the last cleanup pass. Locked during an upload, because a fence would invalidate it.
    pub recent_uploads: tokio::sync::Mutex<Vec<SegmentName>>,
    /// A random number that identifies the uploads of this term.
    pub upload_id_prefix: u64,
    /// Starts a verification of the partition's listing.
    pub verification_requested: Notify,
}

impl TieredLeaderContext {
    pub(super) fn partition_dir(&self, access: &RemoteAccess) -> String {
        access.partition_dir(self.replica.topic_partition())
    }

    pub(super) fn request_timeout(&self) -> Duration {
        self.remote.env.remote_tuning.request_timeout
    }

    /// Returns the ID of a new upload. The time separates clones of a running machine, whose random numbers are equal.
    pub(super) fn new_upload_id(&self) -> u64 {
        let env = &self.remote.env;
        let suffix = env.random.u64() ^ env.clock.now_ms().cast_unsigned();
        (self.upload_id_prefix & PREFIX_MASK) | (suffix & !PREFIX_MASK)
    }

    /// Returns true if the upload began in this term.
    pub(super) fn began_in_this_term(&self, name: SegmentName) -> bool {
        (name.upload_id ^ self.upload_id_prefix) & PREFIX_MASK == 0
    }

    pub(super) fn segment_id(&self, name: SegmentName) -> RemoteSegmentId {
        RemoteSegmentId { partition: self.replica.topic_partition(), name }
    }

    /// Waits after `failures` consecutive failures: 200 ms after the first by default, and never more than `max`.
    pub(super) async fn back_off(&self, failures: u32, max: Duration) {
        let millis = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX).max(1);
        let backoff = Backoff { first_ms: millis(self.request_timeout() / 300), max_ms: millis(max) };
        let delay_ms = backoff.delay_ms(failures, self.remote.env.random.u64());
        tokio::time::sleep(Duration::from_millis(delay_ms)).await;
    }

    /// Logs a failure, mostly at debug level, because in an outage every partition fails repeatedly.
    pub(super) fn log_failure(&self, operation: &str, error: &ApiError) {
        let error = &error.message;
        let (partition, mut next_warning) = (self.replica.name(), locked(&self.limits.next_warning));
        if Instant::now() < *next_warning {
            tracing::debug!(%partition, operation, %error, "remote storage operation failed, will retry");
        } else {
            *next_warning = Instant::now() + WARNING_INTERVAL;
            tracing::warn!(%partition, operation, %error, "remote storage operation failed, will retry");
        }
    }
}
