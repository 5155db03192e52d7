//! Fetches records and looks up offsets by position or timestamp. Reads stay below the high watermark (I5).

use std::sync::Arc;
use std::time::Duration;

use disk::mutant::{self, Mutant};
use openraft::LinearizerOption;
use openraft::errors::{LinearizableReadError, RaftError};
use partition_log::{LogError, LogReader, ReadBatches, ReadOutcome};
use tokio::time::{Instant, timeout_at};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{LeaderEpoch, Offset};
use wire::record::{BatchHeader, is_outside_transactions, passed_over, settled};

use super::fetch::{Fetched, Isolation, ListedOffset, OffsetSpec};
use super::high_watermark::HighWatermark;
use super::replica::Replica;
use super::transactions::{Aborted, aborted_between};
use crate::raft::GroupError;
use crate::runtime::causes;

/// Retry delay suggested to a consumer whose replica has not caught up yet.
const RETRY_AFTER_MS: u32 = 100;
/// Timeout for confirming with a quorum that an offset is out of range.
const PROOF_WITHIN: Duration = Duration::from_secs(1);

impl Replica {
    /// Reads whole batches, starting with the one that contains `offset`: up to `max_bytes`, but at least one
    /// if there is any. With `max_bytes` 0 it reads none and only returns the offsets of the log.
    ///
    /// # Errors
    /// [`ErrorCode::OffsetOutOfRange`], [`ErrorCode::NotReady`], [`ErrorCode::NotLeader`],
    /// [`ErrorCode::StorageFault`].
    ///
    /// # Cancel safety
    /// Changes nothing; can be dropped at any time.
    pub async fn fetch(&self, offset: Offset, max_bytes: usize) -> Result<Fetched, ApiError> {
        self.fetch_as(offset, max_bytes, Isolation::Committed).await
    }

    /// Like [`Replica::fetch`], with an explicit isolation level.
    ///
    /// # Errors
    /// As [`Replica::fetch`].
    ///
    /// # Cancel safety
    /// As [`Replica::fetch`].
    pub async fn fetch_as(
        &self,
        offset: Offset,
        max_bytes: usize,
        isolation: Isolation,
    ) -> Result<Fetched, ApiError> {
        let log = &self.core().log;
        let mut high_watermark = self.readable_end(isolation);
        if offset > high_watermark {
            self.check_beyond(offset, high_watermark, isolation).await?;
            high_watermark = self.readable_end(isolation);
            if offset > high_watermark {
                // The offset is beyond the last stable offset. Return no records until the open transactions
                // end.
                let (log_start, leader_epoch) = (log.log_start(), self.core().epoch());
                let (batches, aborted) = (ReadBatches::default(), Vec::new());
                return Ok(Fetched {
                    batches,
                    aborted,
                    high_watermark,
                    end: log.end.get(),
                    log_start,
                    leader_epoch,
                });
            }
        }
        assert!(offset <= high_watermark, "offsets beyond the high watermark were handled above");
        // This snapshot of the aborted transactions is complete up to the high watermark, and concurrent
        // retention does not affect it.
        let aborted = log.aborted();
        self.check_start(offset, high_watermark)?;
        if log.is_outdated() {
            return Err(ApiError::new(
                ErrorCode::NotReady,
                format!("{} is being compacted on this broker", self.name()),
            )
            .reason(
                "this replica still has records for keys whose tombstones other replicas may have removed",
            )
            .retry_after_ms(RETRY_AFTER_MS));
        }
        let batches = match max_bytes {
            0 => ReadBatches::default(),
            _ if isolation == Isolation::Committed => {
                self.read_committed(&aborted, (offset, high_watermark), max_bytes).await?
            }
            _ => self.read(offset, high_watermark, max_bytes).await?,
        };
        let aborted = match (isolation, batches.last()) {
            (Isolation::Stored, Some(last)) => {
                aborted_between(&aborted, offset, BatchHeader::parse(last)?.next_offset())
            }
            _ => Vec::new(),
        };
        let (log_start, leader_epoch) = (log.log_start(), self.core().epoch());
        Ok(Fetched { batches, aborted, high_watermark, end: log.end.get(), log_start, leader_epoch })
    }

    /// Returns the first offset that is not yet readable at this isolation level.
    #[must_use]
    pub fn readable_end(&self, isolation: Isolation) -> Offset {
        self.end_for(isolation).get()
    }

    fn end_for(&self, isolation: Isolation) -> &HighWatermark {
        match isolation {
            Isolation::Uncommitted => &self.core().log.end,
            Isolation::Committed | Isolation::Stored => &self.core().log.high_watermark,
        }
    }

    /// Reads committed records only. If the range ends with aborted records or markers, appends an empty
    /// filler batch so that consumers advance past them.
    async fn read_committed(
        &self,
        all_aborted: &[Aborted],
        (from, upto): (Offset, Offset),
        max_bytes: usize,
    ) -> Result<ReadBatches, ApiError> {
        let mut at = from;
        loop {
            let batches = self.read(at, upto, max_bytes).await?;
            if batches.iter().all(|batch| is_outside_transactions(batch)) {
                return Ok(batches);
            }
            let headers =
                batches.iter().map(|batch| BatchHeader::parse(batch)).collect::<Result<Vec<_>, _>>()?;
            let (Some(first), Some(last)) = (headers.first(), headers.last()) else { return Ok(batches) };
            let next = last.next_offset();
            let aborted = aborted_between(all_aborted, Offset(first.base_offset), next);
            let is_aborted = |header: &BatchHeader| {
                if mutant::on(Mutant::AbortedSeen) {
                    return false;
                }
                let offset = header.base_offset;
                let producer = header.producer().map(|stamp| stamp.id);
                aborted
                    .iter()
                    .any(|one| Some(one.producer) == producer && (one.first..one.last).contains(&offset))
            };
            let mut committed = Vec::with_capacity(batches.len());
            let mut behind = at;
            for (header, batch) in headers.iter().zip(batches) {
                if header.is_control() || header.is_transactional() && is_aborted(header) {
                    continue;
                }
                behind = header.next_offset();
                committed.push(if header.is_transactional() { settled(&batch) } else { batch });
            }
            if committed.is_empty() && next < upto {
                at = next;
                continue;
            }
            if behind < next {
                let epoch = LeaderEpoch(last.leader_epoch.max(0).cast_unsigned());
                committed.push(passed_over(behind.0..next.0, epoch));
            }
            return Ok(committed.into());
        }
    }

    /// Looks up an offset. [`OffsetSpec::Latest`] is confirmed by a quorum.
    ///
    /// # Errors
    /// As [`Replica::read_index`] for the latest offset, otherwise [`ErrorCode::StorageFault`].
    pub async fn list_offset(&self, spec: OffsetSpec, deadline: Instant) -> Result<ListedOffset, ApiError> {
        let core = self.core();
        let found = |offset, timestamp_ms| ListedOffset { offset, timestamp_ms, leader_epoch: core.epoch() };
        match spec {
            OffsetSpec::Earliest => {
                if core.is_leader() && !core.storage_wait.waits() {
                    // A new leader may not have applied the latest log start offset yet. If no majority
                    // responds, the local value is used.
                    let soon = deadline.min(Instant::now() + PROOF_WITHIN);
                    let _ = self.applied_all(soon, async || Ok(())).await;
                }
                Ok(found(Some(core.log.log_start()), None))
            }
            OffsetSpec::Latest => Ok(found(Some(self.read_index(deadline).await?), None)),
            OffsetSpec::End => {
                self.read_index(deadline).await?;
                Ok(found(Some(core.log.end.get()), None))
            }
            OffsetSpec::Timestamp(at_ms) | OffsetSpec::UncommittedTimestamp(at_ms) => {
                let is_committed = matches!(spec, OffsetSpec::Timestamp(_));
                let isolation = if is_committed { Isolation::Committed } else { Isolation::Uncommitted };
                let hit = self.find_by_time(Some(at_ms), isolation).await?;
                Ok(found(hit.map(|(offset, _)| offset), hit.map(|(_, time_ms)| time_ms)))
            }
        }
    }

    /// Offset and timestamp of the first record at or after `at_ms`, or of the record with the latest timestamp if that is `None`.
    /// Only records that a consumer with this isolation processes can match.
    pub(super) async fn find_by_time(
        &self,
        at_ms: Option<i64>,
        isolation: Isolation,
    ) -> Result<Option<(Offset, i64)>, ApiError> {
        let core = self.core();
        // Read in this order, so that the list of aborted transactions is complete up to `upto`.
        let (upto, aborted) = (self.readable_end(isolation), core.log.aborted());
        let reader = core.log.reader();
        let searched = reader.clone();
        let search = move || {
            let is_hidden = |header: &BatchHeader| {
                isolation != Isolation::Uncommitted
                    && header.is_transactional()
                    && aborted_between(&aborted, Offset(header.base_offset), header.next_offset())
                        .iter()
                        .any(|one| header.producer().is_some_and(|stamp| stamp.id == one.producer))
            };
            match at_ms {
                Some(at_ms) => searched.offset_for_time(at_ms, upto, &is_hidden),
                None => searched.newest_by_time(upto, &is_hidden),
            }
        };
        match core.io.run(search).await {
            Ok(found) => Ok(found),
            Err(error) => Err(self.storage_fault(&reader, &error).await),
        }
    }

    /// Returns the high watermark after a quorum has confirmed that it is at least as recent as this call
    /// (I9).
    ///
    /// # Errors
    /// [`ErrorCode::NotLeader`], [`ErrorCode::NotReady`] without a quorum, [`ErrorCode::Timeout`].
    pub async fn read_index(&self, deadline: Instant) -> Result<Offset, ApiError> {
        let core = self.core();
        if mutant::on(Mutant::StaleLeaderReads) && core.is_leader() {
            return Ok(core.log.high_watermark.get());
        }
        let left = || deadline.saturating_duration_since(Instant::now());
        let proven = async || {
            if core.storage_wait.waits() {
                // Fail immediately while entries are waiting for disk space. That may take a long time and
                // must not block other parts of the request.
                let why = core.gate.trouble().unwrap_or_default();
                let error = ApiError::new(
                    ErrorCode::NotReady,
                    format!("the end offset of {} is temporarily unavailable", self.name()),
                );
                return Err(error.reason(why).retry_after_ms(RETRY_AFTER_MS));
            }
            match core.groups.prove_leading(core.group_id(), left()).await {
                Ok(()) => Ok(()),
                Err(GroupError::NotLeader(_)) => Err(core.not_leader(None)),
                Err(GroupError::NotHere(_)) => Err(core.stopped()),
                Err(_) => Err(no_quorum()),
            }
        };
        self.applied_all(deadline, proven).await?;
        Ok(core.log.high_watermark.get())
    }

    /// Waits until this leader has applied everything that was committed before the call. `after_read_index`
    /// runs once the read index is known.
    async fn applied_all(
        &self,
        deadline: Instant,
        meanwhile: impl AsyncFnOnce() -> Result<(), ApiError>,
    ) -> Result<(), ApiError> {
        let core = self.core();
        let position = LinearizerOption::new(None, true);
        let asked = timeout_at(deadline, core.group.get_read_linearizer(position)).await;
        let linearizer = match asked.map_err(|_| no_quorum())? {
            Ok(linearizer) => linearizer,
            Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(forward))) => {
                return Err(core.not_leader(forward.leader_id));
            }
            Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_))) => return Err(no_quorum()),
            Err(RaftError::Fatal(_)) => return Err(core.stopped()),
        };
        meanwhile().await?;
        let left = deadline.saturating_duration_since(Instant::now());
        match linearizer.try_await_ready(&core.group, Some(left)).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(no_quorum()),
            Err(_) => Err(core.stopped()),
        }
    }

    /// Waits until the record at `offset`, or a later one, is readable.
    ///
    /// # Cancel safety
    /// Changes nothing; can be dropped at any time.
    pub async fn readable_past(&self, offset: Offset) {
        self.readable_past_as(offset, Isolation::Committed).await;
    }

    /// Like [`Replica::wait_readable`], with an explicit isolation level.
    ///
    /// # Cancel safety
    /// As [`Replica::readable_past`].
    pub async fn readable_past_as(&self, offset: Offset, isolation: Isolation) {
        self.end_for(isolation).passed(offset).await;
    }

    /// Validates an offset beyond this replica's high watermark. The offset is out of range only if a quorum
    /// confirms that this replica is the leader, because a partitioned leader or a follower may be unaware of
    /// newer commits. Succeeds if the log has reached the offset in the meantime.
    async fn check_beyond(
        &self,
        offset: Offset,
        high_watermark: Offset,
        isolation: Isolation,
    ) -> Result<(), ApiError> {
        if isolation != Isolation::Uncommitted && offset <= self.core().log.end.get() {
            return Ok(());
        }
        if mutant::on(Mutant::LaggingOutOfRange) {
            return Err(self.out_of_range(offset, high_watermark));
        }
        if self.core().is_leader() {
            self.read_index(Instant::now() + PROOF_WITHIN).await?;
            let proven = self.core().log.end.get();
            return if offset <= proven { Ok(()) } else { Err(self.out_of_range(offset, proven)) };
        }
        Err(ApiError::new(
            ErrorCode::NotReady,
            format!("this replica of {} has not caught up yet", self.name()),
        )
        .reason(format!("requested offset {offset}, but the replica is at offset {high_watermark}"))
        .retry_after_ms(RETRY_AFTER_MS))
    }

    fn check_start(&self, offset: Offset, high_watermark: Offset) -> Result<(), ApiError> {
        if offset < self.core().log.log_start() {
            return Err(self.out_of_range(offset, high_watermark));
        }
        Ok(())
    }

    fn out_of_range(&self, offset: Offset, high_watermark: Offset) -> ApiError {
        let log_start = self.core().log.log_start();
        ApiError::new(ErrorCode::OffsetOutOfRange, format!("offset {offset} is out of range"))
            .reason(format!("{} holds offsets {log_start} to {high_watermark}", self.name()))
    }

    async fn read(&self, from: Offset, upto: Offset, max_bytes: usize) -> Result<ReadBatches, ApiError> {
        if from >= upto {
            return Ok(ReadBatches::default());
        }
        let reader = self.core().log.reader();
        let read = match reader.read(from, upto, max_bytes, true) {
            Ok(ReadOutcome::Data(batches)) => Ok(batches),
            Ok(ReadOutcome::WouldBlock) => {
                self.core().cold_reads.add([1], 0);
                let asked = reader.clone();
                self.core().io.run(move || read_blocking(&asked, from, upto, max_bytes)).await
            }
            Err(error) => Err(error),
        };
        match read {
            // The log skips fillers. A restored partition can end with one, and consumers must still reach its end.
            Ok(batches) if batches.is_empty() && upto <= reader.next_offset() => {
                Ok(vec![passed_over(from.0..upto.0, self.core().epoch())].into())
            }
            Ok(batches) => Ok(batches),
            Err(error) => Err(self.read_error(&reader, &error).await),
        }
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

    pub(super) async fn storage_fault(&self, reader: &Arc<LogReader>, error: &LogError) -> ApiError {
        if self.core().log.is_replaced(reader).await {
            return ApiError::new(
                ErrorCode::NotReady,
                format!("the segments of {} were replaced during the read", self.name()),
            )
            .reason("a snapshot was installed on this replica")
            .retry_after_ms(RETRY_AFTER_MS);
        }
        if error.is_shortage() {
            return ApiError::new(
                ErrorCode::Overloaded,
                format!("{} is temporarily unreadable", self.name()),
            )
            .reason(causes(error))
            .retry_after_ms(RETRY_AFTER_MS);
        }
        tracing::error!(partition = %self.name(), error = causes(error), "failed to read stored records");
        self.core().log.damage.note(error);
        ApiError::new(ErrorCode::StorageFault, format!("failed to read {} on this broker", self.name()))
            .reason(causes(error))
    }
}

fn read_blocking(
    reader: &Arc<LogReader>,
    from: Offset,
    upto: Offset,
    max_bytes: usize,
) -> Result<ReadBatches, LogError> {
    match reader.read(from, upto, max_bytes, false)? {
        ReadOutcome::Data(batches) => Ok(batches),
        // Blocking reads never return this; if one did, an empty result would be correct.
        ReadOutcome::WouldBlock => Ok(ReadBatches::default()),
    }
}

fn no_quorum() -> ApiError {
    ApiError::new(ErrorCode::NotReady, "timed out confirming leadership with a quorum")
        .reason("a majority of the partition's replicas did not respond")
        .retry_after_ms(u32::try_from(Duration::from_millis(200).as_millis()).unwrap_or(200))
}
