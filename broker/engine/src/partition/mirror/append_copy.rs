//! Proposes write modes, and batches that a mirror has copied.

use bytes::Bytes;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::Offset;
use wire::record::BatchHeader;

use super::write_mode::{WriteMode, WriteModeState};
use crate::metadata::feature_level;
use crate::partition::apply::command::Command;
use crate::partition::produce::batch_result::BatchOutcome;
use crate::partition::produce::produce_types::Acks;
use crate::partition::produce::raft_entry_packing::split_into_chunks;
use crate::partition::replica::Replica;

/// The offsets and the write mode of a replica, as of one applied entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WriteModeStatus {
    /// The write mode.
    pub state: WriteModeState,
    /// The log start offset.
    pub log_start: Offset,
    /// The log end offset.
    pub end: Offset,
    /// True if a transaction that has records in the partition still lacks its marker.
    pub awaits_marker: bool,
}

impl Replica {
    /// Returns the applied write mode and offsets.
    #[must_use]
    pub fn write_mode_status(&self) -> WriteModeStatus {
        let inner = self.core().log.lock();
        let awaits_marker = inner.transactions.open().any(|(_, open)| open.first.is_some());
        WriteModeStatus {
            state: inner.write_mode,
            log_start: inner.log.log_start(),
            end: inner.end(),
            awaits_marker,
        }
    }

    /// Proposes the write mode that the topic's role requires, unless the partition has it.
    ///
    /// # Errors
    /// `NotLeader` or `OutcomeUnknown`.
    pub async fn sync_write_mode(&self, deadline: Instant) -> Result<(), ApiError> {
        let core = self.core();
        let required =
            core.metadata.image().mirrors.topic(core.topic).map(|state| (state.role, state.generation));
        let applied = self.write_mode_status().state.generation;
        let Some((role, generation)) = required.filter(|(_, generation)| *generation > applied) else {
            return Ok(());
        };
        let command =
            Command::SetWriteMode { time_ms: core.now_ms(), mode: WriteMode::from_role(role), generation };
        self.propose_entry(&command.encode(), deadline).await.map(drop)
    }

    /// Appends copied batches if the log ends at `offset`, then advances the log start offset, at most to the
    /// new end. The batches must be valid, and contiguous from `offset` on. Without batches, a `log_start`
    /// beyond the end moves the end there too. Returns the new log end offset.
    ///
    /// # Errors
    /// `Conflict` if the log ends elsewhere or the partition is not mirroring; otherwise as
    /// [`Replica::produce`]. A prefix of the batches may have been appended.
    ///
    /// # Cancel safety
    /// Dropping the future does not cancel the entry in flight.
    pub async fn append_copy(
        &self,
        mut offset: Offset,
        batches: Vec<Bytes>,
        log_start: Offset,
        deadline: Instant,
    ) -> Result<Offset, ApiError> {
        self.check_writable(Acks::All)?;
        self.sync_write_mode(deadline).await?;
        let generation = self.write_mode_status().state.generation;
        let mut chunks = split_into_chunks(batches);
        if chunks.is_empty() {
            chunks.push(Vec::new());
        }
        for batches in chunks {
            let end = match batches.last() {
                Some(last) => BatchHeader::parse(last)?.next_offset(),
                None => offset.max(log_start),
            };
            let time_ms = self.core().now_ms();
            let has_sdk_kinds = self.core().metadata.image().feature_level >= feature_level::SDK_PRODUCERS;
            let body =
                Command::Copy { time_ms, generation, offset, log_start, has_sdk_kinds, batches }.encode();
            let outcomes = self.propose_entry(&body, deadline).await?.outcomes;
            if outcomes.iter().any(|outcome| matches!(outcome, BatchOutcome::ReadOnly { .. })) {
                let message = format!("partition {} is no longer being mirrored", self.name());
                return Err(ApiError::new(ErrorCode::Conflict, message));
            }
            outcomes.iter().find_map(BatchOutcome::error).map_or(Ok(()), Err)?;
            offset = end;
        }
        Ok(offset)
    }
}
