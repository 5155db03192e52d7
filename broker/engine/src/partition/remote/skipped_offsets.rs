//! Lets reads pass over offsets whose remote objects are lost.

use std::ops::Range;

use partition_log::TieringChange;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::Offset;
use wire::record::{marker, stamp};

use super::leader_context::PROPOSE_TIMEOUT;
use super::reads::RemoteReadOutcome;
use crate::partition::replica::Replica;

/// Limits the size of a partition's state.
const MAX_SKIPPED_RANGES: usize = 10_000;

impl Replica {
    /// Must be called on the leader, at feature level 14.
    pub(crate) async fn skip_remote_offsets(
        &self,
        Range { start, end }: Range<Offset>,
    ) -> Result<(), ApiError> {
        if self.remote_segments().skipped().len() >= MAX_SKIPPED_RANGES {
            let message =
                format!("{MAX_SKIPPED_RANGES} ranges are already skipped; delete the oldest records instead");
            return Err(ApiError::new(ErrorCode::Conflict, message));
        }
        let change = TieringChange::SkipRemoteOffsets { start, end };
        self.propose_tiering_change(change, Instant::now() + PROPOSE_TIMEOUT).await.map(drop)
    }

    /// Reads skipped offsets. They keep their abort markers, without which a Kafka consumer would also drop the
    /// producer's later committed records.
    pub(super) fn read_skipped(&self, offsets: Range<Offset>) -> Result<RemoteReadOutcome, ApiError> {
        let log = &self.core().log;
        let aborted = log.aborted();
        let Some(txn) = aborted.values().find(|txn| offsets.contains(&Offset(txn.last))) else {
            return Ok(RemoteReadOutcome::GapUntil(offsets.end));
        };
        let (mut batch, offset) = (marker(txn.producer, 0, false, 0)?.to_vec(), Offset(txn.last));
        stamp(&mut batch, offset, log.reader().epochs().epoch_at(offset).unwrap_or_default());
        Ok(RemoteReadOutcome::Data(vec![bytes::Bytes::from(batch)].into()))
    }
}
