//! Reads and updates the ack state of the queues on one replica. An update takes effect once a majority has
//! persisted it.

use std::time::Duration;

use bytes::Bytes;
use mutant::Mutant;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use super::command::Command;
use crate::partition::replica::Replica;
use crate::queue::{AckChange, AckState, QueueId, encode_changes};

impl Replica {
    /// Linearizable read of a queue's ack state: includes every change that any leader confirmed before this
    /// call. Returns `None` if the queue has no ack state on this partition yet.
    ///
    /// # Errors
    /// Same as [`Replica::read_index`]. Only the leader can serve this read.
    pub async fn read_ack_state(
        &self,
        queue: QueueId,
        deadline: Instant,
    ) -> Result<Option<AckState>, ApiError> {
        if !mutant::is_active(Mutant::DispatchFromStaleAckState) {
            self.read_index(deadline).await?;
        }
        Ok(self.with_ack_state(queue, Clone::clone))
    }

    /// Calls `inspect` with the local, possibly stale, ack state of a queue.
    pub fn with_ack_state<T>(&self, queue: QueueId, inspect: impl FnOnce(&AckState) -> T) -> Option<T> {
        self.core().log.lock().ack_states.get(queue).map(inspect)
    }

    /// Returns true if this replica has an ack state for the queue.
    #[must_use]
    pub fn has_ack_state(&self, queue: QueueId) -> bool {
        self.core().log.lock().ack_states.get(queue).is_some()
    }

    /// Returns the queues that have an ack state on this replica, each with a metadata version in which the
    /// queue existed.
    #[must_use]
    pub fn queues(&self) -> Vec<(QueueId, u64)> {
        let inner = self.core().log.lock();
        inner.ack_states.iter().map(|(queue, ack_state)| (queue, ack_state.metadata_version)).collect()
    }

    /// Confirms with a quorum that this replica is still the leader. A deposed leader would miss changes that
    /// its successor has confirmed.
    ///
    /// # Errors
    /// `NotLeader`, or `NoLeader` if no other leader is known.
    pub async fn confirm_leadership(&self, timeout: Duration) -> Result<(), ApiError> {
        let core = self.core();
        core.groups
            .confirm_leadership(core.group_id(), timeout)
            .await
            .map_err(|_| core.not_leader_error(None))
    }

    /// Proposes ack state changes. Returns once a majority has persisted them and they are applied locally.
    ///
    /// # Errors
    /// `NotLeader` is definite. After `OutcomeUnknown` the changes may still be applied.
    ///
    /// # Cancel safety
    /// Dropping the future does not cancel the proposal.
    pub async fn propose_ack_changes(
        &self,
        changes: &[(QueueId, AckChange)],
        deadline: Instant,
    ) -> Result<(), ApiError> {
        let changes =
            encode_changes(changes).map_err(|error| ApiError::new(ErrorCode::Internal, error.to_string()))?;
        let body = Command::Queues { time_ms: self.core().now_ms(), changes: Bytes::from(changes) }.encode();
        self.propose_entry(&body, deadline).await.map(|_| ())
    }
}
