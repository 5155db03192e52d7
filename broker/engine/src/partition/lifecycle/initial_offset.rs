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

use crate::partition::apply::command::Command;
use crate::partition::produce::batch_result::EntryApplyReply;
use crate::partition::produce::request_queue::outcome_unknown;
use crate::partition::replica::Replica;

/// Maximum number of attempts to propose an entry that is rejected because the leader lease expired.
const MAX_PROPOSE_ATTEMPTS: u32 = 5;
/// Timeout for one renewal of the leader lease.
const LEASE_RENEWAL_TIMEOUT: Duration = Duration::from_secs(1);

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
    pub async fn set_initial_offset(&self, offset: Offset, deadline: Instant) -> Result<(), ApiError> {
        let core = self.core();
        let body = Command::SetInitialOffset { time_ms: core.now_ms(), offset }.encode();
        if self.propose_entry(&body, deadline).await?.outcomes.is_empty() {
            self.check_initial_offset(offset)
        } else {
            Ok(())
        }
    }

    /// Proposes a control entry (one without records) and waits until it is applied.
    ///
    /// # Errors
    /// `NotLeader` is definite. After `OutcomeUnknown` the entry may still be applied.
    pub(crate) async fn propose_entry(
        &self,
        body: &Bytes,
        deadline: Instant,
    ) -> Result<EntryApplyReply, ApiError> {
        let core = self.core();
        for _ in 0..MAX_PROPOSE_ATTEMPTS {
            core.renew_lease(LEASE_RENEWAL_TIMEOUT).await;
            core.record_proposed_bytes(body.len());
            let response = core.group.client_write(EntryData::new(body.clone()));
            return match timeout_at(deadline, response).await {
                Ok(Ok(response)) => Ok(response.data.downcast()),
                Ok(Err(RaftError::APIError(ClientWriteError::ForwardToLeader(forward)))) => {
                    if forward.reason == ForwardReason::LeaseExpired {
                        continue;
                    }
                    Err(core.not_leader_error(forward.leader_id))
                }
                Ok(Err(error)) => Err(outcome_unknown(&error.to_string())),
                Err(_) => Err(outcome_unknown("timed out while the change was being replicated")),
            };
        }
        Err(core.not_leader_error(None))
    }

    /// Succeeds if the partition is empty and starts at `offset`, which happens when the response to an
    /// earlier attempt was lost.
    fn check_initial_offset(&self, offset: Offset) -> Result<(), ApiError> {
        let (start, end) = (self.log_start(), self.last_stable_offset());
        if start == offset && end == offset {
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
