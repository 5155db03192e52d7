//! What a replica tells of its past, and how its oldest records go when somebody asks for that.

use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{LeaderEpoch, Offset, ProducerId};
use wire::record::ProducerStamp;

use super::command::Command;
use super::fetch::Isolation;
use super::replica::Replica;

/// An idempotent producer as the partition remembers it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProducerDescription {
    /// Its id.
    pub id: ProducerId,
    /// Its epoch.
    pub epoch: u16,
    /// The number of its last record; `None` if that is not known.
    pub last_sequence: Option<u32>,
    /// When it wrote last. Unit: ms since 1970.
    pub last_ms: i64,
    /// Offset of the first record of its open transaction.
    pub transaction: Option<u64>,
}

impl Replica {
    /// The record with the latest timestamp, and that; `None` if there is no record.
    ///
    /// # Errors
    /// As [`Replica::read_index`]; [`ErrorCode::StorageFault`].
    pub async fn newest_record(
        &self,
        isolation: Isolation,
        deadline: Instant,
    ) -> Result<Option<(Offset, i64)>, ApiError> {
        self.read_index(deadline).await?;
        self.find_by_time(None, isolation).await
    }

    /// The largest known epoch that is not above `epoch`, and the offset behind its last record. A new leader may still have to learn
    /// what is committed: who heard of an earlier end would take its own records for lost.
    ///
    /// # Errors
    /// As [`Replica::read_index`].
    pub async fn epoch_end(
        &self,
        epoch: LeaderEpoch,
        deadline: Instant,
    ) -> Result<(LeaderEpoch, Offset), ApiError> {
        let (log, end) = (&self.core().log, self.read_index(deadline).await?);
        let epochs = log.lock().log.epochs();
        Ok(epochs.end_of(epoch, log.log_start()..end))
    }

    /// When the cluster took a record. `written_ms` is what its producer says, which counts where the cluster knows no better. Unit: ms
    /// since 1970.
    #[must_use]
    pub fn taken_ms(&self, offset: Offset, written_ms: i64) -> i64 {
        match self.core().log.lock().log.taken(offset) {
            Some(taken) if !(taken.first_ms..=taken.last_ms).contains(&written_ms) => taken.last_ms,
            _ => written_ms,
        }
    }

    /// The producers that are remembered.
    #[must_use]
    pub fn producers(&self) -> Vec<ProducerDescription> {
        let inner = self.core().log.lock();
        let described = inner.log.producers().iter().map(|(id, entry)| ProducerDescription {
            id,
            epoch: entry.epoch,
            last_sequence: entry.batches.iter().last().map(|batch| batch.last_sequence),
            last_ms: entry.last_ms,
            transaction: inner
                .transactions
                .open()
                .find(|(open, _)| *open == id)
                .and_then(|(_, open)| open.first),
        });
        described.collect()
    }

    /// Lets a producer of which nothing is known here go on with this batch.
    ///
    /// # Errors
    /// [`ErrorCode::NotLeader`]; [`ErrorCode::OutcomeUnknown`] if a majority did not answer in time.
    pub async fn adopt_producer(&self, stamp: &ProducerStamp, deadline: Instant) -> Result<(), ApiError> {
        let (time_ms, next) = (self.core().now_ms(), stamp.first_sequence);
        let adopt = Command::Adopt { time_ms, producer: stamp.id, epoch: stamp.epoch, next };
        self.write_entry(&adopt.encode(), deadline).await?;
        tracing::debug!(partition = %self.name(), producer = %stamp.id, next, "adopted unknown producer at a non-zero sequence number");
        Ok(())
    }

    /// Moves the log start to an offset, or to the end of the log. As in Kafka, that may remove records of open transactions. Returns
    /// the log start, which may be higher already.
    ///
    /// # Errors
    /// [`ErrorCode::OffsetOutOfRange`]; [`ErrorCode::OutcomeUnknown`] if a majority did not answer in time; as [`Replica::read_index`].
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
            let body = Command::SetLogStart { time_ms: core.now_ms(), log_start }.encode();
            self.write_entry(&body, deadline).await?;
            tracing::info!(partition = %self.name(), log_start = %log_start, "deleted records on request");
        }
        Ok(core.log.log_start())
    }
}
