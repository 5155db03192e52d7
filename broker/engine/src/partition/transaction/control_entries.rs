//! Proposes the control entries that open and end transactions on a partition.

use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::ProducerId;

use super::state::{OngoingTransaction, TransactionChange, TransactionEnd, encode_changes};
use crate::metadata::feature_level;
use crate::partition::apply::command::Command;
use crate::partition::produce::batch_result::BatchOutcome;
use crate::partition::replica::Replica;
use crate::transaction::ProducerIdentity;

impl Replica {
    /// Returns true if, according to the local state, the producer's transaction `number` is open on this
    /// partition.
    #[must_use]
    pub fn is_in_transaction(&self, producer: ProducerIdentity, number: u64) -> bool {
        self.core().log.lock().transactions.is_open(producer, number)
    }

    /// True if a transaction has ever used this partition.
    #[must_use]
    pub fn has_transactions(&self) -> bool {
        !self.core().log.lock().transactions.is_empty()
    }

    /// Returns the open transactions on this partition, by producer.
    #[must_use]
    pub fn open_transactions(&self) -> Vec<(ProducerId, OngoingTransaction)> {
        let inner = self.core().log.lock();
        inner.transactions.open().map(|(id, open)| (id, *open)).collect()
    }

    /// Opens the producer's transaction `number` on this partition, which allows the producer to write to it.
    ///
    /// # Errors
    /// `TransactionNotOpen` if the transaction has ended or the producer has another one open. `NotLeader` is
    /// definite. After `OutcomeUnknown` the transaction may still be opened. `InvalidRequest` if the
    /// partition has the maximum number of aborted transactions.
    pub async fn open_transaction(
        &self,
        producer: ProducerIdentity,
        number: u64,
        deadline: Instant,
    ) -> Result<(), ApiError> {
        if self.core().metadata.image().feature_level >= feature_level::STATE_LIMITS {
            self.aborted_transaction_limit().check(self.core().log.aborted().len(), 1)?;
        }
        let reply = self
            .propose_transaction_changes(&[TransactionChange::Open { producer, number }], deadline)
            .await?;
        reply.iter().find_map(BatchOutcome::error).map_or(Ok(()), Err)
    }

    /// Writes the commit or abort markers of ended transactions.
    ///
    /// # Errors
    /// `NotLeader` or `OutcomeUnknown`. The call is idempotent and can be retried.
    pub async fn end_transactions(
        &self,
        ends: Vec<TransactionEnd>,
        deadline: Instant,
    ) -> Result<(), ApiError> {
        let changes: Vec<TransactionChange> = ends.into_iter().map(TransactionChange::End).collect();
        self.propose_transaction_changes(&changes, deadline).await.map(drop)
    }

    async fn propose_transaction_changes(
        &self,
        changes: &[TransactionChange],
        deadline: Instant,
    ) -> Result<Vec<BatchOutcome>, ApiError> {
        let changes =
            encode_changes(changes).map_err(|error| ApiError::new(ErrorCode::Internal, error.to_string()))?;
        let body = Command::Transactions { time_ms: self.core().now_ms(), changes: changes.into() }.encode();
        self.propose_entry(&body, deadline).await.map(|reply| reply.outcomes)
    }
}
