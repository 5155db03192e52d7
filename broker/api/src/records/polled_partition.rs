//! One partition of a long-polling fetch: its latest read, and the wait for its next record.

use std::sync::{Arc, Weak};

use bytes::Bytes;
use engine::group::CatalogTopic;
use engine::partition::{BufferBackedBatches, FetchResult, Isolation, PendingDownload, Replica};
use futures::FutureExt as _;
use futures::task::AtomicWaker;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{LeaderEpoch, Offset, TopicId};
use wire::record::{BatchHeader, filler_for_skipped};

use crate::records::fetch_filter::apply_filter;
use crate::records::fetch_types::{FetchRequest, PartitionFetchRequest, PartitionFetchResult};
use crate::wake_tracked_future::WakeTrackedFuture;

/// The state of one partition in a fetch. If a caller keeps it for its next fetch, an idle partition is not looked
/// up, authorized, read or subscribed to again. It must therefore be used for only one principal.
#[derive(Debug)]
pub struct PolledPartition {
    pub(super) item: PartitionFetchRequest,
    pub(super) shape: Option<CatalogTopic>,
    /// The version of the metadata image in which the topic was last looked up and authorized.
    pub(super) checked_version: u64,
    /// The replica that was read. An unused session must not keep the files of a deleted replica open.
    pub(super) replica: Weak<Replica>,
    pub(super) is_denied: bool,
    result: Option<Result<FetchResult, ApiError>>,
    isolation: Isolation,
    /// The offset at which the next read starts. It advances past filtered-out records as long as no record
    /// has matched.
    scan_offset: Offset,
    /// Completes when records beyond `result` are readable, or when `download` finishes.
    watch: Option<WakeTrackedFuture<()>>,
    /// Set if `result` is empty because its records are being downloaded from remote storage.
    download: Option<PendingDownload>,
}

impl PolledPartition {
    /// Creates the state of a partition that has not been read yet.
    #[must_use]
    pub fn new(item: PartitionFetchRequest) -> Self {
        Self {
            scan_offset: item.offset,
            item,
            shape: None,
            checked_version: 0,
            replica: Weak::new(),
            is_denied: false,
            result: None,
            isolation: Isolation::default(),
            watch: None,
            download: None,
        }
    }

    /// The partition and the position to read.
    #[must_use]
    pub fn item(&self) -> &PartitionFetchRequest {
        &self.item
    }

    /// The ID of the topic that had the requested name during the last fetch.
    #[must_use]
    pub fn topic_id(&self) -> Option<TopicId> {
        self.shape.map(|shape| shape.id)
    }

    /// Returns the result of a completed fetch, and releases its records. Call it once after every fetch.
    ///
    /// # Errors
    /// The partition's error.
    pub fn take_result(&mut self) -> Result<FetchResult, ApiError> {
        self.scan_offset = self.item.offset;
        if let Some(idle) = self.fetched().filter(|fetched| fetched.readable_end <= self.item.offset) {
            return Ok(idle.clone());
        }
        (self.watch, self.download, self.is_denied) = (None, None, false);
        self.result
            .take()
            .unwrap_or_else(|| Err(ApiError::new(ErrorCode::Internal, "the partition was not read")))
    }

    pub(super) fn into_result(mut self) -> PartitionFetchResult {
        let result = self.take_result();
        PartitionFetchResult {
            topic: self.item.topic,
            partition: self.item.partition,
            shape: self.shape,
            result,
        }
    }

    /// The latest read, if it succeeded.
    pub(super) fn fetched(&self) -> Option<&FetchResult> {
        self.result.as_ref()?.as_ref().ok()
    }

    pub(super) fn bytes(&self) -> usize {
        self.fetched().map_or(0, fetched_bytes)
    }

    pub(super) fn is_downloading(&self) -> bool {
        self.download.is_some() && self.fetched().is_some()
    }

    pub(super) fn has_remote_error(&self) -> bool {
        matches!(&self.result, Some(Err(error)) if error.code == ErrorCode::RemoteStorageUnavailable)
    }

    pub(super) fn error_mut(&mut self) -> Option<(&PartitionFetchRequest, &mut ApiError)> {
        Some((&self.item, self.result.as_mut()?.as_mut().err()?))
    }

    /// The offset after the last record that was read, if there is any.
    pub(super) fn next_offset(&self) -> Option<Offset> {
        Some(BatchHeader::parse(self.fetched()?.batches.last()?).ok()?.next_offset())
    }

    /// Returns true if the filter dropped every record that was read.
    fn is_all_filtered(&self) -> bool {
        self.scan_offset > self.item.offset
            && self.fetched().is_some_and(|fetched| fetched.batches.is_empty())
    }

    /// If the filter dropped every record, inserts an empty batch that advances the consumer past them.
    pub(super) fn skip_filtered(&mut self) {
        if self.is_all_filtered()
            && let Some(Ok(fetched)) = &mut self.result
        {
            let skipped = self.item.offset.0..self.scan_offset.0;
            fetched.batches = vec![filler_for_skipped(skipped, fetched.leader_epoch)].into();
        }
    }

    /// Returns true if the filter dropped every record so far and the log has more to scan.
    pub(super) fn has_more_to_scan(&self) -> bool {
        self.is_all_filtered()
            && !self.is_downloading()
            && self.fetched().is_some_and(|fetched| self.scan_offset < fetched.readable_end)
    }

    /// Returns true if a size limit excluded available records, so waiting longer would not add any.
    pub(super) fn is_truncated(&self) -> bool {
        self.fetched()
            .is_some_and(|fetched| self.next_offset().unwrap_or(self.item.offset) < fetched.readable_end)
    }

    /// Returns true if reading from `replica` again would give the same result.
    pub(super) fn is_current(&self, replica: &Arc<Replica>, isolation: Isolation) -> bool {
        let Some(fetched) = self.fetched() else { return false };
        let (stable, high_watermark) =
            (replica.readable_end(Isolation::Stable), replica.readable_end(Isolation::Uncommitted));
        let readable_end = if isolation == Isolation::Uncommitted { high_watermark } else { stable };
        std::ptr::eq(self.replica.as_ptr(), Arc::as_ptr(replica))
            && self.isolation == isolation
            && fetched.readable_end == readable_end
            && fetched.high_watermark == high_watermark
            && fetched.last_stable_offset == stable
            && fetched.log_start == replica.log_start()
            && fetched.leader_epoch == replica.leader_epoch()
            && !self.has_more_to_scan()
            && !self.is_downloading()
    }

    /// Drops the records of the latest read, so that the next one reads them again.
    pub(super) fn discard_records(&mut self) {
        if self.bytes() > 0 {
            (self.result, self.watch, self.scan_offset) = (None, None, self.item.offset);
        }
    }

    pub(super) fn set_result(&mut self, result: Result<FetchResult, ApiError>) {
        (self.result, self.watch) = (Some(result), None);
    }

    /// Reads from `replica`. Other partitions already use `used_bytes` of the response, which may have `remaining`
    /// more. With `None`, it reads only the offsets.
    pub(super) async fn read(
        &mut self,
        replica: &Arc<Replica>,
        (used_bytes, remaining): (usize, Option<usize>),
        request: &FetchRequest,
    ) -> Result<FetchResult, ApiError> {
        (self.replica, self.isolation) = (Arc::downgrade(replica), request.isolation);
        let (item, from) = (&self.item, self.scan_offset);
        // The first batch of a response is returned whatever its size. If the response is already full, no
        // records are read.
        let remaining = remaining.filter(|remaining| *remaining > 0 || used_bytes == 0);
        let max_bytes = remaining.map_or(0, |remaining| item.max_bytes.min(remaining).max(1));
        (self.watch, self.download) = (None, None);
        let result = replica.fetch_or_download(from, max_bytes, request.isolation).await;
        let check_epoch = |epoch| {
            check_leader_epoch(|| format!("{}/{}", item.topic, item.partition), item.leader_epoch, epoch)
        };
        match &result {
            Ok((fetched, _)) => check_epoch(fetched.leader_epoch)?,
            // A consumer with stale metadata must refresh it before it resets its position.
            Err(error) if error.code == ErrorCode::OffsetOutOfRange => check_epoch(replica.leader_epoch())?,
            Err(_) => {}
        }
        let (mut fetched, download) = result?;
        self.download = download;
        if let Some(filter) = &request.filter {
            let mut batches = std::mem::take(&mut fetched.batches).into();
            self.scan_offset =
                apply_filter(&mut batches, filter, from, fetched.leader_epoch)?.unwrap_or(from);
            fetched.batches = batches.into();
        }
        if used_bytes > 0 && fetched_bytes(&fetched) > remaining.unwrap_or(0) {
            // The first batch alone exceeds the remaining space. A later response returns it.
            fetched.batches = BufferBackedBatches::default();
        }
        Ok(fetched)
    }

    /// Returns true if the log has grown or the download has finished since the latest read. Otherwise, `task`
    /// is woken when that happens.
    pub(super) fn poll_growth(&mut self, task: &Arc<AtomicWaker>) -> bool {
        if self.watch.is_none()
            && let Some(end) = self.fetched().map(|fetched| fetched.readable_end)
            && let Some(replica) = self.replica.upgrade()
        {
            let readable = match self.download.clone() {
                Some(download) => download.finished().boxed(),
                None => replica.watch_readable(end, self.isolation),
            };
            self.watch = Some(WakeTrackedFuture::new(readable, task.clone()));
        }
        self.watch.take_if(|watch| watch.poll_if_woken().is_ready()).is_some()
    }
}

pub(super) fn fetched_bytes(fetched: &FetchResult) -> usize {
    fetched.batches.iter().map(Bytes::len).sum()
}

/// Rejects a request whose leader epoch differs from the local replica's.
pub(crate) fn check_leader_epoch(
    partition_name: impl FnOnce() -> String,
    known_epoch: Option<LeaderEpoch>,
    local_epoch: LeaderEpoch,
) -> Result<(), ApiError> {
    let Some(known_epoch) = known_epoch else { return Ok(()) };
    if known_epoch < local_epoch {
        return Err(ApiError::new(
            ErrorCode::FencedLeaderEpoch,
            format!(
                "{} is at leader epoch {local_epoch}, which is newer than the requested epoch {known_epoch}",
                partition_name()
            ),
        ));
    }
    if known_epoch > local_epoch {
        return Err(ApiError::new(
            ErrorCode::UnknownLeaderEpoch,
            format!(
                "{} is at leader epoch {local_epoch} on this broker, which is older than the requested \
                 epoch {known_epoch}",
                partition_name()
            ),
        )
        .retry_after_ms(50));
    }
    Ok(())
}
