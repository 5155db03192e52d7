//! Queries on a replica's log (timestamps, leader epochs and producers), producer adoption, and on-demand
//! deletion of records.

use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{LeaderEpoch, Offset, ProducerId};
use wire::record::ProducerStamp;

use super::request_response_types::Isolation;
use crate::partition::apply::command::Command;
use crate::partition::replica::Replica;

/// State of an idempotent producer on one partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProducerDescription {
    /// The producer id.
    pub id: ProducerId,
    /// The producer epoch.
    pub epoch: u16,
    /// Sequence number of the producer's last record, if known.
    pub last_sequence: Option<u32>,
    /// Time of the producer's last write, in Unix milliseconds.
    pub last_ms: i64,
    /// Offset of the first record of the producer's open transaction, if any.
    pub transaction: Option<u64>,
}

impl Replica {
    /// Returns the offset and timestamp of the record with the highest timestamp, or `None` if there are no
    /// records.
    ///
    /// # Errors
    /// As [`Replica::read_index`]; [`ErrorCode::StorageFault`].
    pub async fn max_timestamp_record(
        &self,
        isolation: Isolation,
        deadline: Instant,
    ) -> Result<Option<(Offset, i64)>, ApiError> {
        self.read_index(deadline).await?;
        self.find_by_time(None, isolation, deadline).await
    }

    /// Returns the largest known epoch not above `epoch`, and that epoch's end offset. Uses a read index,
    /// because a new leader may not know the commit point yet, and a consumer given too low an end offset
    /// would assume that the log was truncated.
    ///
    /// # Errors
    /// As [`Replica::read_index`].
    pub async fn end_offset_for_epoch(
        &self,
        epoch: LeaderEpoch,
        deadline: Instant,
    ) -> Result<(LeaderEpoch, Offset), ApiError> {
        self.read_index(deadline).await?;
        // A consumer of uncommitted records can be beyond the last stable offset.
        let (log, end) = (&self.core().log, self.readable_end(Isolation::Uncommitted));
        let epochs = log.lock().log.epochs();
        Ok(epochs.end_offset_for(epoch, log.log_start()..end))
    }

    /// Returns the approximate time at which the cluster appended a record, in Unix milliseconds. The
    /// producer's timestamp `producer_ms` is used unless it lies outside the recorded range of append times.
    /// The result is comparable with the current cluster time, also after the clocks were set back.
    #[must_use]
    pub fn append_time_ms(&self, offset: Offset, producer_ms: i64) -> i64 {
        let Some(range) = self.core().log.lock().log.append_time_at(offset) else { return producer_ms };
        let lead_ms = self.core().groups.peers().time().append_lead_ms();
        let [first_ms, last_ms] = [range.first_ms, range.last_ms].map(|ms| ms.saturating_sub(lead_ms));
        if (first_ms..=last_ms).contains(&producer_ms) { producer_ms } else { last_ms }
    }

    /// Returns the base offset of a known producer's last batch.
    #[must_use]
    pub fn last_batch_offset(&self, producer: ProducerId) -> Option<Offset> {
        self.core().log.lock().log.producers().last_batch_offset(producer)
    }

    /// Returns the state of all known producers.
    #[must_use]
    pub fn producers(&self) -> Vec<ProducerDescription> {
        let inner = self.core().log.lock();
        let described = inner.log.producers().iter().map(|(id, entry)| {
            let bumped_epoch = inner.transactions.ended_epoch(id).filter(|epoch| *epoch > entry.epoch);
            ProducerDescription {
                id,
                epoch: bumped_epoch.unwrap_or(entry.epoch),
                last_sequence: entry
                    .batches
                    .iter()
                    .last()
                    .filter(|_| bumped_epoch.is_none())
                    .map(|batch| batch.last_sequence),
                last_ms: entry.last_append_ms,
                transaction: inner
                    .transactions
                    .open()
                    .find(|(open, _)| *open == id)
                    .and_then(|(_, open)| open.first),
            }
        });
        described.collect()
    }

    /// Registers an unknown producer so that it can continue from the sequence number in `stamp`.
    ///
    /// # Errors
    /// [`ErrorCode::NotLeader`], or [`ErrorCode::OutcomeUnknown`] if a majority did not respond in time.
    pub async fn adopt_producer(&self, stamp: &ProducerStamp, deadline: Instant) -> Result<(), ApiError> {
        let (time_ms, next) = (self.core().now_ms(), stamp.first_sequence);
        let adopt =
            Command::AdoptProducer { time_ms, producer: stamp.id, epoch: stamp.epoch, next_sequence: next };
        self.propose_entry(&adopt.encode(), deadline).await?;
        tracing::debug!(partition = %self.name(), producer = %stamp.id, next, "accepted a producer that is unknown to the partition and starts at a non-zero sequence number");
        Ok(())
    }

    /// Advances the log start offset to `before`, or to the log end if that is `None`. As in Kafka, this may
    /// remove records of open transactions. Returns the resulting log start offset, which may already have
    /// been higher.
    ///
    /// # Errors
    /// [`ErrorCode::OffsetOutOfRange`], [`ErrorCode::OutcomeUnknown`] if a majority did not respond in time,
    /// or the errors of [`Replica::read_index`].
    pub async fn delete_before(&self, before: Option<Offset>, deadline: Instant) -> Result<Offset, ApiError> {
        self.read_index(deadline).await?;
        let (core, end) = (self.core(), self.readable_end(Isolation::Uncommitted));
        let log_start = before.unwrap_or(end);
        if log_start > end {
            let message =
                format!("offset {log_start} is beyond the end of {} (log end offset {end})", self.name());
            return Err(ApiError::new(ErrorCode::OffsetOutOfRange, message));
        }
        if log_start > core.log.log_start() {
            self.report_lost_records(log_start).await;
            let _exclusive =
                tokio::time::timeout_at(deadline, core.log_start_lock.write()).await.map_err(|_| {
                    ApiError::new(ErrorCode::Timeout, "timed out waiting for an earlier deletion of records")
                })?;
            let body = Command::SetLogStart { time_ms: core.now_ms(), log_start }.encode();
            self.propose_entry(&body, deadline).await?;
            tracing::info!(partition = %self.name(), log_start = %log_start, "deleted records on request");
        }
        Ok(core.log.log_start())
    }
}
