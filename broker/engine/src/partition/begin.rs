//! Sets the initial offset of an empty partition, so that a topic restored from a backup keeps its original
//! offsets.

use std::time::Duration;

use bytes::Bytes;
use openraft::errors::{ClientWriteError, ForwardReason, RaftError};
use raft_store::EntryData;
use tokio::time::{Instant, timeout_at};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::Offset;

use super::command::Command;
use super::queue::unknown;
use super::replica::Replica;
use super::reply::PartitionReply;

/// Maximum number of attempts to propose an entry that is rejected because the leader lease expired.
const ATTEMPTS_MAX: u32 = 5;
/// Timeout for one renewal of the leader lease.
const WARM_FOR: Duration = Duration::from_secs(1);

impl Replica {
    /// Sets the initial offset of a partition that never had a record. Succeeds without a change if the
    /// partition is empty and already starts at `offset`.
    ///
    /// # Errors
    /// `NotLeader` and `Conflict` (the partition has or had records) are definite. After `OutcomeUnknown` the
    /// change may still take effect.
    ///
    /// # Cancel safety
    /// Dropping the future does not cancel the proposal.
    pub async fn begin(&self, at: Offset, deadline: Instant) -> Result<(), ApiError> {
        let core = self.core();
        let body = Command::Begin { time_ms: core.now_ms(), at }.encode();
        if self.write_entry(&body, deadline).await?.outcomes.is_empty() {
            self.check_begun(at)
        } else {
            Ok(())
        }
    }

    /// Proposes a control entry (one without records) and waits until it is applied.
    ///
    /// # Errors
    /// `NotLeader` is definite. After `OutcomeUnknown` the entry may still be applied.
    pub(super) async fn write_entry(
        &self,
        body: &Bytes,
        deadline: Instant,
    ) -> Result<PartitionReply, ApiError> {
        let core = self.core();
        for _ in 0..ATTEMPTS_MAX {
            core.warm(WARM_FOR).await;
            core.note_proposed(body.len());
            let written = core.group.client_write(EntryData::new(body.clone()));
            return match timeout_at(deadline, written).await {
                Ok(Ok(written)) => Ok(written.data.into_typed()),
                Ok(Err(RaftError::APIError(ClientWriteError::ForwardToLeader(forward)))) => {
                    if forward.reason == ForwardReason::LeaseExpired {
                        continue;
                    }
                    Err(core.not_leader(forward.leader_id))
                }
                Ok(Err(error)) => Err(unknown(&error.to_string())),
                Err(_) => Err(unknown("timed out after the entry was proposed")),
            };
        }
        Err(core.not_leader(None))
    }

    /// Succeeds if the partition is empty and starts at `offset`, which happens when the response to an
    /// earlier attempt was lost.
    fn check_begun(&self, at: Offset) -> Result<(), ApiError> {
        let (start, end) = (self.log_start(), self.high_watermark());
        if start == at && end == at {
            return Ok(());
        }
        Err(ApiError::new(
            ErrorCode::Conflict,
            format!("partition {} has already been written to", self.name()),
        )
        .reason(format!("its log spans offsets {start} to {end}"))
        .hint("the initial offset can only be set on a partition that never had a record"))
    }
}
