//! Reads the records of a replica that are only in remote storage.
//!
//! A failure here is always retriable, and never marks the replica as damaged: all replicas share the objects, so
//! rebuilding one would repair nothing.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use disk::locked;
use partition_log::{BufferBackedBatches, RemoteSegment, RemoteSegmentList, StoredRange};
use remote_log::{PendingDownload, RemotePartition, RemoteReadError, TimeLookup, partition_dir};
use tokio::time::{Instant, timeout};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{Offset, TopicIdPartition};

use super::connection::{RemoteAccess, RemoteStorage};
use super::damage::RemoteDamage;
use super::read_failure::RemoteReadFailure;
use crate::partition::replica::Replica;
use crate::partition::shared_replica_state::RETRY_AFTER_MS;

/// How long a lookup by timestamp waits for its downloads. They continue, so a retry gets further.
const TIME_LOOKUP_WAIT: Duration = Duration::from_secs(5);
/// Retry delay suggested after a failed download.
const FAILURE_RETRY_AFTER_MS: u32 = 500;

pub(crate) enum RemoteReadOutcome {
    Data(BufferBackedBatches),
    Pending(PendingDownload),
    /// The requested range has no batch below this offset.
    GapUntil(Offset),
}

/// Returns the error for a read of the named partition that stopped waiting for its download.
#[must_use]
pub fn slow_download_error(partition: &str) -> ApiError {
    let message = format!("remote storage has not returned the records of {partition} yet");
    ApiError::new(ErrorCode::RemoteStorageUnavailable, message)
        .reason("the store is slow or does not respond, or other downloads fill remote_storage.cache_bytes")
        .retry_after_ms(RETRY_AFTER_MS)
}

impl RemoteStorage {
    fn partition_access(self: &Arc<Self>, id: TopicIdPartition) -> Result<RemotePartition, ApiError> {
        let remote = self.clone();
        let RemoteAccess { store, cluster, keys } = remote.for_reading()?;
        let timeout = remote.env.remote_tuning.download_timeout;
        let observer = Arc::new(move |result: Result<u64, &RemoteReadError>| match result {
            Ok(bytes) => remote.record_read(bytes),
            Err(error) => remote.record_error(error),
        });
        Ok(RemotePartition {
            store,
            dir: partition_dir(cluster, id.topic, id.partition.0),
            keys,
            timeout,
            observer,
        })
    }

    /// Reads the start of `offsets` from a segment for a repair, and waits for the download.
    pub(crate) async fn read_stored(
        self: &Arc<Self>,
        id: TopicIdPartition,
        segment: &RemoteSegment,
        offsets: Range<Offset>,
        max_bytes: usize,
    ) -> Result<StoredRange, ApiError> {
        let partition = self.partition_access(id)?;
        loop {
            match self.reader().read(&partition, &[*segment], offsets.start..segment.next, max_bytes) {
                Ok((batches, next)) => {
                    return StoredRange::intact(batches, next, offsets.end).map_err(ApiError::from);
                }
                Err(RemoteReadError::Pending(download)) => download.finished().await,
                Err(RemoteReadError::Unreadable { offsets: damaged, .. })
                    if self.status().problem.is_none() =>
                {
                    return Ok(StoredRange { end: damaged.end.min(offsets.end), batches: None });
                }
                Err(_) => {
                    return Err(ApiError::new(
                        ErrorCode::RemoteStorageUnavailable,
                        "remote storage cannot be read",
                    ));
                }
            }
        }
    }
}

impl Replica {
    /// Returns the latest failed remote read, unless its offset has been read or deleted since. On the leader,
    /// damage that a verification has found counts as a failed read.
    #[must_use]
    pub fn remote_read_failure(&self) -> Option<RemoteReadFailure> {
        let failure = self.last_failed_remote_read();
        if failure.as_ref().is_some_and(|failure| failure.is_damaged) || !self.is_leader() {
            return failure;
        }
        let found = self.remote_damage().pop().map(|RemoteDamage { offsets, reason, .. }| {
            let last = Offset(offsets.end.0 - 1);
            let message = format!("{reason} (offsets {} to {last})", offsets.start);
            RemoteReadFailure { offset: last, message, is_damaged: true }
        });
        found.or(failure)
    }

    pub(super) fn last_failed_remote_read(&self) -> Option<RemoteReadFailure> {
        let failure = locked(&self.read_failure).clone();
        failure.filter(|failure| {
            failure.offset >= self.log_start()
                && self.remote_segments().find(failure.offset).is_some()
                && self.remote_segments().skipped_until(failure.offset).is_none()
        })
    }

    /// Reads from the cache, or starts the download.
    pub(crate) fn read_remote(
        &self,
        offsets: Range<Offset>,
        max_bytes: usize,
    ) -> Result<RemoteReadOutcome, ApiError> {
        let (list, from) = (self.remote_segments(), offsets.start);
        if let Some(end) = list.skipped_until(from) {
            return self.read_skipped(from..end.min(offsets.end));
        }
        let segments = self.remote_only_segments(&list, from)?;
        match self.core().remote.reader().read(&self.remote_partition()?, segments, offsets, max_bytes) {
            Ok((batches, next)) => {
                locked(&self.read_failure).take_if(|failure| (from..next).contains(&failure.offset));
                Ok(if batches.is_empty() {
                    RemoteReadOutcome::GapUntil(next)
                } else {
                    RemoteReadOutcome::Data(batches)
                })
            }
            Err(RemoteReadError::Pending(download)) => Ok(RemoteReadOutcome::Pending(download)),
            Err(error) => {
                self.record_read_failure(from, &error);
                Err(self.remote_error(&error))
            }
        }
    }

    pub(crate) async fn find_remote_by_time(
        &self,
        lookup: TimeLookup<'_>,
        deadline: Instant,
    ) -> Result<Option<(Offset, i64)>, ApiError> {
        let (list, partition) = (self.remote_segments(), self.remote_partition()?);
        if list.end() < Some(lookup.offsets.end) {
            return Err(self.unlisted_error());
        }
        // The error must reach the client before the client's own deadline.
        let wait = (deadline.saturating_duration_since(Instant::now()) / 4 * 3).min(TIME_LOOKUP_WAIT);
        let search = Box::pin(async {
            let (mut best, mut start, end) = (lookup.best, lookup.offsets.start, lookup.offsets.end);
            for skipped in list.skipped().iter().chain([&(end..end)]) {
                let offsets = start..skipped.start.min(end);
                if !offsets.is_empty() {
                    best = self
                        .core()
                        .remote
                        .reader()
                        .find_by_time(&partition, list.segments(), TimeLookup { offsets, best, ..lookup })
                        .await?;
                }
                start = start.max(skipped.end);
            }
            Ok(best)
        });
        let found = timeout(wait, search).await.map_err(|_| slow_download_error(&self.name()))?;
        found.map_err(|error| self.remote_error(&error))
    }

    /// The segment that contains `from`, and the later ones that begin below the local start.
    fn remote_only_segments<'a>(
        &self,
        list: &'a RemoteSegmentList,
        from: Offset,
    ) -> Result<&'a [RemoteSegment], ApiError> {
        list.find(from).ok_or_else(|| self.unlisted_error())?;
        let (segments, local_start) = (list.segments(), self.local_start());
        let first = segments.partition_point(|segment| segment.next <= from);
        let end = segments.partition_point(|segment| segment.base < local_start);
        Ok(&segments[first..end.max(first + 1)])
    }

    /// A replica that replays its WAL or awaits a snapshot can lack the entries for records that it has deleted.
    fn unlisted_error(&self) -> ApiError {
        let message = format!("this replica of {} does not know its remote segments yet", self.name());
        ApiError::new(ErrorCode::NotReady, message).retry_after_ms(RETRY_AFTER_MS)
    }

    fn remote_partition(&self) -> Result<RemotePartition, ApiError> {
        self.core().remote.partition_access(self.topic_partition())
    }

    fn record_read_failure(&self, offset: Offset, error: &RemoteReadError) {
        let is_damaged = matches!(error, RemoteReadError::Unreadable { .. })
            && self.core().remote.status().problem.is_none();
        let was_damaged = self.remote_read_failure().is_some_and(|failure| failure.is_damaged);
        if is_damaged && !was_damaged {
            tracing::error!(partition = %self.name(), %error, "failed to read remote records");
        }
        // An outage must not hide the damage.
        if is_damaged || !was_damaged {
            *locked(&self.read_failure) =
                Some(RemoteReadFailure { offset, message: error.to_string(), is_damaged });
        }
    }

    /// Readers get neither the URL nor the store's message, which can name the bucket and the brokers' account.
    fn remote_error(&self, error: &RemoteReadError) -> ApiError {
        let (code, name) = (ErrorCode::RemoteStorageUnavailable, self.name());
        let error = match (error, self.core().remote.status().problem) {
            // In a wrong bucket or an empty mount point, every object is missing although none is lost.
            (RemoteReadError::Unreadable { offsets, .. }, None) => ApiError::new(code, error.to_string())
                .reason(format!(
                    "offsets {} to {} of {name} cannot be read without it",
                    offsets.start,
                    offsets.end.0 - 1
                ))
                .hint(format!(
                    "check the bucket or the mount; if the object is lost, later records start at offset {}",
                    offsets.end
                )),
            _ => ApiError::new(code, format!("failed to read {name} from remote storage"))
                .reason("the store is unreachable, rejects the broker, or lacks the cluster's marker object")
                .hint("an operator finds the store's error in the cluster's diagnosis"),
        };
        error.retry_after_ms(FAILURE_RETRY_AFTER_MS)
    }
}
