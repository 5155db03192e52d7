//! Lets a partition begin where another one did, for topics that come out of a backup.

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

/// How often the entry is proposed again after it met an expired lease.
const ATTEMPTS_MAX: u32 = 5;
/// Deadline for one renewal of the lease.
const WARM_FOR: Duration = Duration::from_secs(1);

impl Replica {
    /// Lets the partition begin at an offset above 0. One that begins there already and has no records is left as it is.
    ///
    /// # Errors
    /// `NotLeader` and `Conflict` are definite: the partition has, or had, records. With `OutcomeUnknown` it may still come to
    /// begin there.
    ///
    /// # Cancel safety
    /// Dropping the future does not take the entry back.
    pub async fn begin(&self, at: Offset, deadline: Instant) -> Result<(), ApiError> {
        let core = self.core();
        let body = Command::Begin { time_ms: core.now_ms(), at }.encode();
        if self.write_entry(&body, deadline).await?.outcomes.is_empty() {
            self.check_begun(at)
        } else {
            Ok(())
        }
    }

    /// Writes an entry that has no records, and waits until it is applied.
    ///
    /// # Errors
    /// `NotLeader` is definite. With `OutcomeUnknown` it may still be applied.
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

    /// An earlier attempt whose answer was lost may have done it.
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
