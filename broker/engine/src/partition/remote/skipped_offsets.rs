//! Lets reads pass over offsets whose remote objects are lost.

use std::ops::Range;

use partition_log::TieringChange;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::ids::Offset;
use wire::record::{marker, stamp};

use super::leader_context::PROPOSE_TIMEOUT;
use super::reads::RemoteReadOutcome;
use crate::partition::limits::SKIPPED_RANGES;
use crate::partition::replica::Replica;

impl Replica {
    /// Must be called on the leader, at feature level 14.
    pub(crate) async fn skip_remote_offsets(
        &self,
        Range { start, end }: Range<Offset>,
    ) -> Result<(), ApiError> {
        SKIPPED_RANGES.check(self.remote_segments().skipped().len(), 1)?;
        let change = TieringChange::SkipRemoteOffsets { start, end };
        self.propose_tiering_change(change, Instant::now() + PROPOSE_TIMEOUT).await.map(drop)
    }

    /// Reads skipped offsets. They keep their abort markers, without which a Kafka consumer would also drop the
    /// producer's later committed records.
    pub(super) fn read_skipped(&self, offsets: Range<Offset>) -> Result<RemoteReadOutcome, ApiError> {
        let log = &self.core().log;
        let aborted = log.aborted();
        let Some(txn) = aborted.values_from(&offsets.start.0).next().filter(|txn| txn.last < offsets.end.0)
        else {
            return Ok(RemoteReadOutcome::GapUntil(offsets.end));
        };
        let (mut batch, offset) = (marker(txn.producer, 0, false, 0)?.to_vec(), Offset(txn.last));
        stamp(&mut batch, offset, log.reader().epochs().epoch_at(offset).unwrap_or_default());
        Ok(RemoteReadOutcome::Data(vec![bytes::Bytes::from(batch)].into()))
    }
}
