//! Fetches records and looks up offsets by position or timestamp. Reads stay below the high watermark (I5).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::BoxFuture;
use mutant::Mutant;
use openraft::LinearizerOption;
use openraft::errors::{LinearizableReadError, RaftError};
use partition_log::{BufferBackedBatches, LogError, LogReader};
use remote_log::{PendingDownload, TimeLookup};
use tokio::time::{Instant, timeout_at};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{LeaderEpoch, Offset};
use wire::record::{BatchHeader, filler_for_skipped, is_outside_transactions, settled};

use super::high_watermark::OffsetWatermark;
use super::read_ahead::LogReadRange;
use super::request_response_types::{FetchResult, Isolation, ListedOffset, OffsetSpec};
use crate::partition::remote::reads::{RemoteReadOutcome, slow_download_error};
use crate::partition::replica::Replica;
use crate::partition::transaction::state::{AbortedRanges, aborted_between};
use crate::raft::RaftGroupError;
use crate::runtime::format_error_chain;

/// Retry delay suggested to a consumer whose replica has not caught up yet.
const RETRY_AFTER_MS: u32 = 100;
/// Timeout for confirming with a quorum that an offset is out of range.
const READ_INDEX_TIMEOUT: Duration = Duration::from_secs(1);

/// The batches of a read or, if there are none, possibly the download that has them.
type BatchesOrDownload = (BufferBackedBatches, Option<PendingDownload>);

impl Replica {
    /// Reads whole batches, starting with the one that contains `offset`: up to `max_bytes`, but at least one
    /// if there is any. With `max_bytes` 0 it reads none and only returns the offsets of the log.
    ///
    /// # Errors
    /// [`ErrorCode::OffsetOutOfRange`], [`ErrorCode::NotReady`], [`ErrorCode::NotLeader`],
    /// [`ErrorCode::StorageFault`]; [`ErrorCode::RemoteStorageUnavailable`] if a download fails or takes longer
    /// than [`Replica::remote_read_wait`].
    ///
    /// # Cancel safety
    /// Changes nothing; can be dropped at any time.
    pub async fn fetch(&self, offset: Offset, max_bytes: usize) -> Result<FetchResult, ApiError> {
        self.fetch_isolated(offset, max_bytes, Isolation::Committed).await
    }

    /// Like [`Replica::fetch`], with an explicit isolation level.
    ///
    /// # Errors
    /// As [`Replica::fetch`].
    ///
    /// # Cancel safety
    /// As [`Replica::fetch`].
    pub async fn fetch_isolated(
        &self,
        offset: Offset,
        max_bytes: usize,
        isolation: Isolation,
    ) -> Result<FetchResult, ApiError> {
        self.fetch_within(offset, max_bytes, isolation, self.remote_read_wait()).await
    }

    /// Returns how long a read waits for remote storage before it fails with a retriable error.
    #[must_use]
    pub fn remote_read_wait(&self) -> Duration {
        self.core().remote.env.remote_tuning.read_wait
    }

    /// Like [`Replica::fetch_isolated`], but waits at most `remote_wait` for remote storage. Cancel safe.
    ///
    /// # Errors
    /// As [`Replica::fetch`].
    pub async fn fetch_within(
        &self,
        offset: Offset,
        max_bytes: usize,
        isolation: Isolation,
        remote_wait: Duration,
    ) -> Result<FetchResult, ApiError> {
        let mut deadline = None;
        loop {
            let (fetched, download) = self.fetch_or_download(offset, max_bytes, isolation).await?;
            let Some(download) = download else { return Ok(fetched) };
            let deadline = *deadline.get_or_insert_with(|| Instant::now() + remote_wait);
            if Instant::now() >= deadline || timeout_at(deadline, download.finished()).await.is_err() {
                return Err(slow_download_error(&self.name()));
            }
        }
    }

    /// Like [`Replica::fetch_isolated`], but never waits for remote storage. If the records must be downloaded first,
    /// returns no batches and the download. Cancel safe.
    ///
    /// # Errors
    /// As [`Replica::fetch`].
    pub async fn fetch_or_download(
        &self,
        offset: Offset,
        max_bytes: usize,
        isolation: Isolation,
    ) -> Result<(FetchResult, Option<PendingDownload>), ApiError> {
        let log = &self.core().log;
        let mut readable_end = self.readable_end(isolation);
        if offset > readable_end {
            self.check_beyond_watermark(offset, readable_end, isolation).await?;
            readable_end = self.readable_end(isolation);
            if offset > readable_end {
                // The offset is beyond the last stable offset. Return no records until the open transactions
                // end.
                let (log_start, leader_epoch) = (log.log_start(), self.core().epoch());
                let (batches, aborted) = (BufferBackedBatches::default(), Vec::new());
                let fetched = FetchResult {
                    batches,
                    aborted,
                    readable_end,
                    last_stable_offset: log.last_stable_offset.get().min(readable_end),
                    high_watermark: log.high_watermark.get(),
                    tombstone_end: log.tombstone_end(),
                    log_start,
                    leader_epoch,
                };
                return Ok((fetched, None));
            }
        }
        assert!(offset <= readable_end, "offsets beyond the readable end were handled above");
        // This snapshot of the aborted transactions is complete up to the readable end, and concurrent
        // retention does not affect it.
        let aborted = log.aborted();
        self.check_log_start(offset, readable_end)?;
        if log.needs_compaction() {
            return Err(ApiError::new(
                ErrorCode::NotReady,
                format!("{} is being compacted on this broker", self.name()),
            )
            .reason(
                "this replica has not finished compaction and could return records for keys that have been \
                 deleted",
            )
            .retry_after_ms(RETRY_AFTER_MS));
        }
        let (batches, download) = match max_bytes {
            0 => BatchesOrDownload::default(),
            _ if isolation == Isolation::Committed => {
                self.read_committed(&aborted, offset, readable_end, max_bytes).await?
            }
            _ => self.read(offset, readable_end, max_bytes).await?,
        };
        let aborted = match (isolation, batches.last()) {
            (Isolation::Stable, Some(last)) => {
                aborted_between(&aborted, offset, BatchHeader::parse(last)?.next_offset())
            }
            _ => Vec::new(),
        };
        let (log_start, leader_epoch) = (log.log_start(), self.core().epoch());
        let fetched = FetchResult {
            batches,
            aborted,
            readable_end,
            last_stable_offset: log.last_stable_offset.get().min(readable_end),
            high_watermark: log.high_watermark.get(),
            log_start,
            tombstone_end: log.tombstone_end(),
            leader_epoch,
        };
        Ok((fetched, download))
    }

    /// Returns the first offset that is not yet readable at this isolation level.
    #[must_use]
    pub fn readable_end(&self, isolation: Isolation) -> Offset {
        self.watermark_for(isolation).get()
    }

    fn watermark_for(&self, isolation: Isolation) -> &OffsetWatermark {
        match isolation {
            Isolation::Uncommitted => &self.core().log.high_watermark,
            Isolation::Committed | Isolation::Stable => &self.core().log.last_stable_offset,
        }
    }

    /// Reads committed records only. If the range ends with aborted records or markers, appends an empty
    /// filler batch so that consumers advance past them.
    async fn read_committed(
        &self,
        all_aborted: &AbortedRanges,
        from: Offset,
        upto: Offset,
        max_bytes: usize,
    ) -> Result<BatchesOrDownload, ApiError> {
        let (mut position, mut epoch) = (from, LeaderEpoch(0));
        loop {
            let (batches, download) = self.read(position, upto, max_bytes).await?;
            if download.is_some() && position > from {
                // Without this progress, no consumer could pass an aborted transaction that exceeds the cache.
                return Ok((vec![filler_for_skipped(from.0..position.0, epoch)].into(), None));
            }
            if batches.iter().all(|batch| is_outside_transactions(batch)) {
                return Ok((batches, download));
            }
            let headers =
                batches.iter().map(|batch| BatchHeader::parse(batch)).collect::<Result<Vec<_>, _>>()?;
            let (Some(first), Some(last)) = (headers.first(), headers.last()) else {
                return Ok((batches, None));
            };
            epoch = LeaderEpoch(last.leader_epoch.max(0).cast_unsigned());
            let next = last.next_offset();
            let aborted = aborted_between(all_aborted, Offset(first.base_offset), next);
            let is_aborted = |header: &BatchHeader| {
                if mutant::is_active(Mutant::AbortedSeen) {
                    return false;
                }
                let offset = header.base_offset;
                let producer = header.producer().map(|stamp| stamp.id);
                aborted
                    .iter()
                    .any(|txn| Some(txn.producer) == producer && (txn.first..txn.last).contains(&offset))
            };
            let mut committed = Vec::with_capacity(batches.len());
            let mut visible_end = position;
            for (header, batch) in headers.iter().zip(batches) {
                if header.is_control() || header.is_transactional() && is_aborted(header) {
                    continue;
                }
                visible_end = header.next_offset();
                committed.push(if header.is_transactional() { settled(&batch) } else { batch });
            }
            if committed.is_empty() && next < upto {
                position = next;
                continue;
            }
            if visible_end < next {
                committed.push(filler_for_skipped(visible_end.0..next.0, epoch));
            }
            return Ok((committed.into(), None));
        }
    }

    /// Looks up an offset. `OffsetSpec::Latest` and `OffsetSpec::End` are confirmed by a quorum.
    ///
    /// # Errors
    /// As `Replica::read_index` for `Latest` and `End`. A lookup by timestamp fails if the log cannot be
    /// read, typically with `ErrorCode::StorageFault` or `ErrorCode::RemoteStorageUnavailable`.
    pub async fn list_offset(&self, spec: OffsetSpec, deadline: Instant) -> Result<ListedOffset, ApiError> {
        let core = self.core();
        let listed = |offset, timestamp_ms| ListedOffset { offset, timestamp_ms, leader_epoch: core.epoch() };
        match spec {
            OffsetSpec::Earliest => {
                if core.is_leader() && !core.disk_wait.is_stalled() {
                    // A new leader may not have applied the latest log start offset yet. If no majority
                    // responds, the local value is used.
                    let wait_until = deadline.min(Instant::now() + READ_INDEX_TIMEOUT);
                    let _ = self.wait_until_applied(wait_until, async || Ok(())).await;
                }
                Ok(listed(Some(core.log.log_start()), None))
            }
            OffsetSpec::LocalStart => Ok(listed(Some(self.local_start()), None)),
            OffsetSpec::RemoteEnd => {
                Ok(listed(Some(self.remote_segments().end().unwrap_or_else(|| core.log.log_start())), None))
            }
            OffsetSpec::Latest => Ok(listed(Some(self.read_index(deadline).await?), None)),
            OffsetSpec::End => {
                self.read_index(deadline).await?;
                Ok(listed(Some(core.log.high_watermark.get()), None))
            }
            OffsetSpec::Timestamp(at_ms) | OffsetSpec::UncommittedTimestamp(at_ms) => {
                let is_committed = matches!(spec, OffsetSpec::Timestamp(_));
                let isolation = if is_committed { Isolation::Committed } else { Isolation::Uncommitted };
                let hit = self.find_by_time(Some(at_ms), isolation, deadline).await?;
                Ok(listed(hit.map(|(offset, _)| offset), hit.map(|(_, time_ms)| time_ms)))
            }
        }
    }

    /// Offset and timestamp of the first record at or after `at_ms`, or of the record with the latest timestamp if that is `None`.
    /// Only records that a consumer with this isolation processes can match.
    pub(crate) async fn find_by_time(
        &self,
        at_ms: Option<i64>,
        isolation: Isolation,
        deadline: Instant,
    ) -> Result<Option<(Offset, i64)>, ApiError> {
        let core = self.core();
        // Read in this order, so that the list of aborted transactions is complete up to `upto`.
        let (upto, aborted) = (self.readable_end(isolation), core.log.aborted());
        let reader = core.log.reader();
        let is_hidden = move |header: &BatchHeader| {
            isolation != Isolation::Uncommitted
                && header.is_transactional()
                && aborted_between(&aborted, Offset(header.base_offset), header.next_offset())
                    .iter()
                    .any(|txn| header.producer().is_some_and(|stamp| stamp.id == txn.producer))
        };
        let (task_reader, task_is_hidden) = (reader.clone(), is_hidden.clone());
        let search = move || match at_ms {
            Some(at_ms) => task_reader.offset_for_time(at_ms, upto, &task_is_hidden),
            None => task_reader.offset_of_max_timestamp(upto, &task_is_hidden),
        };
        let best = match core.io.run(search).await {
            Ok(found) => found,
            Err(error) => return Err(self.storage_fault(&reader, &error).await),
        };
        // The local start is read after the local search, so records that were deleted locally during that search
        // are searched remotely.
        let remote_end = reader.local_start().min(upto);
        let offsets = reader.log_start()..remote_end;
        if offsets.is_empty() {
            return Ok(best);
        }
        self.find_remote_by_time(TimeLookup { at_ms, offsets, is_hidden: &is_hidden, best }, deadline).await
    }

    /// Returns the high watermark after a quorum has confirmed that it is at least as recent as this call
    /// (I9).
    ///
    /// # Errors
    /// [`ErrorCode::NotLeader`], [`ErrorCode::NotReady`] without a quorum, [`ErrorCode::Timeout`].
    pub async fn read_index(&self, deadline: Instant) -> Result<Offset, ApiError> {
        self.read_index_with(&mut BTreeSet::new(), deadline).await
    }

    /// Like [`Replica::read_index`]. Contacts the replicas in `quorum` first, and replaces them with the replicas
    /// that confirmed.
    pub(crate) async fn read_index_with(
        &self,
        quorum: &mut BTreeSet<u64>,
        deadline: Instant,
    ) -> Result<Offset, ApiError> {
        let core = self.core();
        if mutant::is_active(Mutant::StaleLeaderReads) && core.is_leader() {
            return Ok(core.log.last_stable_offset.get());
        }
        let remaining = || deadline.saturating_duration_since(Instant::now());
        let confirm_leader = async || {
            if core.disk_wait.is_stalled() {
                // Fail immediately while entries are waiting for disk space. That may take a long time and
                // must not block other parts of the request.
                let reason = core.disk_guard.problem().unwrap_or_default();
                let error = ApiError::new(
                    ErrorCode::NotReady,
                    format!("the end offset of {} is temporarily unavailable", self.name()),
                );
                return Err(error.reason(reason).retry_after_ms(RETRY_AFTER_MS));
            }
            let result = core.groups.confirm_leadership_with(core.group_id(), quorum, remaining()).await;
            match result {
                Ok(confirmed) => {
                    *quorum = confirmed;
                    Ok(())
                }
                Err(RaftGroupError::NotLeader(_)) => Err(core.not_leader_error(None)),
                Err(RaftGroupError::NotRunning(_)) => Err(core.stopped_error()),
                Err(_) => Err(no_quorum_error()),
            }
        };
        self.wait_until_applied(deadline, confirm_leader).await?;
        Ok(core.log.last_stable_offset.get())
    }

    /// Waits until this leader has applied everything that was committed before the call. `after_read_index`
    /// runs once the read index is known.
    async fn wait_until_applied(
        &self,
        deadline: Instant,
        after_read_index: impl AsyncFnOnce() -> Result<(), ApiError>,
    ) -> Result<(), ApiError> {
        let core = self.core();
        let position = LinearizerOption::new(None, true);
        let result = timeout_at(deadline, core.group.get_read_linearizer(position)).await;
        let linearizer = match result.map_err(|_| no_quorum_error())? {
            Ok(linearizer) => linearizer,
            Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(forward))) => {
                return Err(core.not_leader_error(forward.leader_id));
            }
            Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_))) => {
                return Err(no_quorum_error());
            }
            Err(RaftError::Fatal(_)) => return Err(core.stopped_error()),
        };
        after_read_index().await?;
        let remaining = deadline.saturating_duration_since(Instant::now());
        match linearizer.try_await_ready(&core.group, Some(remaining)).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(no_quorum_error()),
            Err(_) => Err(core.stopped_error()),
        }
    }

    /// Waits until the record at `offset`, or a later one, is readable.
    ///
    /// # Cancel safety
    /// Changes nothing; can be dropped at any time.
    pub async fn wait_readable(&self, offset: Offset) {
        self.watermark_for(Isolation::Committed).wait_past(offset).await;
    }

    /// Like [`Replica::wait_readable`], with an explicit isolation level. The future does not keep the replica
    /// open, and also completes when the replica is closed, even if another task still holds it.
    pub fn watch_readable(&self, offset: Offset, isolation: Isolation) -> BoxFuture<'static, ()> {
        let (readable, stop) = (self.watermark_for(isolation).watch_past(offset), self.core().stop.clone());
        // The replicas of a stopping broker can still be found, so a caller would repeat its read without a pause.
        if stop.is_cancelled() {
            return readable;
        }
        Box::pin(async move {
            stop.run_until_cancelled(readable).await;
        })
    }

    /// Validates an offset beyond this replica's high watermark. The offset is out of range only if a quorum
    /// confirms that this replica is the leader, because a partitioned leader or a follower may be unaware of
    /// newer commits. Succeeds if the log has reached the offset in the meantime.
    async fn check_beyond_watermark(
        &self,
        offset: Offset,
        readable_end: Offset,
        isolation: Isolation,
    ) -> Result<(), ApiError> {
        if isolation != Isolation::Uncommitted && offset <= self.core().log.high_watermark.get() {
            return Ok(());
        }
        if mutant::is_active(Mutant::LaggingOutOfRange) {
            return Err(self.out_of_range(offset, readable_end));
        }
        if self.core().is_leader() && !self.core().may_lack_records.load(Ordering::Acquire) {
            self.read_index(Instant::now() + READ_INDEX_TIMEOUT).await?;
            let confirmed_end = self.core().log.high_watermark.get();
            return if offset <= confirmed_end {
                Ok(())
            } else {
                Err(self.out_of_range(offset, confirmed_end))
            };
        }
        Err(ApiError::new(
            ErrorCode::NotReady,
            format!("this replica of {} has not caught up yet", self.name()),
        )
        .reason(format!("requested offset {offset}, but the replica is at offset {readable_end}"))
        .retry_after_ms(RETRY_AFTER_MS))
    }

    /// Returns the log start offset if only a gap lies between `offset` and it. A consumer there has missed nothing, and
    /// would skip records if it reset its position.
    fn skip_removed_gap(&self, offset: Offset) -> Offset {
        let log_start = self.core().log.log_start();
        if offset >= log_start {
            return offset;
        }
        self.core().metadata.image().offset_gaps(self.topic_partition()).skip(offset).min(log_start)
    }

    fn check_log_start(&self, offset: Offset, readable_end: Offset) -> Result<(), ApiError> {
        if self.skip_removed_gap(offset) < self.core().log.log_start() {
            return Err(self.out_of_range(offset, readable_end));
        }
        Ok(())
    }

    fn out_of_range(&self, offset: Offset, readable_end: Offset) -> ApiError {
        let log_start = self.core().log.log_start();
        let contents = match readable_end.0.saturating_sub(log_start.0) {
            0 => format!("is empty, and its next offset is {readable_end}"),
            1 => format!("holds only offset {log_start}"),
            _ => format!("holds offsets {log_start} to {}", readable_end.0 - 1),
        };
        ApiError::new(ErrorCode::OffsetOutOfRange, format!("offset {offset} is out of range"))
            .reason(format!("{} {contents}", self.name()))
    }

    async fn read(
        &self,
        from: Offset,
        upto: Offset,
        max_bytes: usize,
    ) -> Result<BatchesOrDownload, ApiError> {
        if from >= upto {
            return Ok(BatchesOrDownload::default());
        }
        let (reader, mut position) = (self.core().log.reader(), self.skip_removed_gap(from));
        while position < upto {
            let (core, range) = (self.core(), LogReadRange { from: position, upto, max_bytes });
            let read =
                core.read_ahead.read(self.group(), &reader, range, || core.cold_reads.add([1], 0)).await;
            position = match read {
                Ok(batches) if batches.is_empty() && upto <= reader.next_offset() => upto,
                Ok(batches) => return Ok((batches, None)),
                Err(LogError::BelowLocalStart { .. }) => match self.read_remote(position..upto, max_bytes) {
                    Ok(RemoteReadOutcome::Data(batches)) => return Ok((batches, None)),
                    Ok(RemoteReadOutcome::Pending(download)) => {
                        return Ok((BufferBackedBatches::default(), Some(download)));
                    }
                    Ok(RemoteReadOutcome::GapUntil(next)) => next,
                    // Retention may have removed the segment since the log was checked.
                    Err(error) => return self.check_log_start(from, upto).and(Err(error)),
                },
                Err(error) => return Err(self.read_error(&reader, &error).await),
            };
        }
        // The log skips fillers. A restored partition can end with one, and consumers must still reach its end.
        Ok((vec![filler_for_skipped(from.0..upto.0, self.core().epoch())].into(), None))
    }

    async fn read_error(&self, reader: &Arc<LogReader>, error: &LogError) -> ApiError {
        match error {
            // The log start moved between the check and the read.
            LogError::OffsetOutOfRange { .. } => {
                ApiError::new(ErrorCode::OffsetOutOfRange, error.to_string())
            }
            other => self.storage_fault(reader, other).await,
        }
    }

    pub(crate) async fn storage_fault(&self, reader: &Arc<LogReader>, error: &LogError) -> ApiError {
        if self.core().log.is_replaced(reader).await {
            return ApiError::new(
                ErrorCode::NotReady,
                format!("the segments of {} were replaced during the read", self.name()),
            )
            .reason("a snapshot was installed on this replica")
            .retry_after_ms(RETRY_AFTER_MS);
        }
        if matches!(error, LogError::BelowLocalStart { .. }) {
            // Only key lookups get here, until the remote segments of a formerly tiered topic are discarded.
            let message = format!("{} still has records in remote storage", self.name());
            return ApiError::new(ErrorCode::NotReady, message).retry_after_ms(RETRY_AFTER_MS);
        }
        if error.is_resource_exhausted() {
            return ApiError::new(
                ErrorCode::Overloaded,
                format!("{} is temporarily unreadable", self.name()),
            )
            .reason(format_error_chain(error))
            .retry_after_ms(RETRY_AFTER_MS);
        }
        tracing::error!(partition = %self.name(), error = format_error_chain(error), "failed to read stored records");
        // Otherwise the check of the segment counts the error, once for all consumers.
        if !self.core().log.can_repair() {
            self.core().disk_guard.health().record_read_failure(self.group(), error);
        }
        self.core().log.record_read_error(error);
        ApiError::new(ErrorCode::StorageFault, format!("failed to read {} on this broker", self.name()))
            .reason(format_error_chain(error))
            .hint("retry, because an intact replica takes over; otherwise a scrub names the remedy")
    }
}

pub(crate) fn no_quorum_error() -> ApiError {
    ApiError::new(ErrorCode::NotReady, "timed out confirming leadership with a quorum")
        .reason("a majority of the partition's replicas did not respond")
        .retry_after_ms(u32::try_from(Duration::from_millis(200).as_millis()).unwrap_or(200))
}
