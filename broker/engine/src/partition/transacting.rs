//! Transactions begin and end in a partition: entries of its log say so.

use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::ProducerId;

use super::command::Command;
use super::replica::Replica;
use super::reply::BatchOutcome;
use super::transactions::{OpenHere, TransactionChange, TransactionEnd, encode_changes};
use crate::transaction::Identity;

impl Replica {
    /// True if the producer may write in its transaction of this number here, as far as this replica knows.
    #[must_use]
    pub fn is_in_transaction(&self, by: Identity, number: u64) -> bool {
        self.core().log.lock().transactions.is_open(by, number)
    }

    /// True if a transaction has ever used this partition.
    #[must_use]
    pub fn has_transactions(&self) -> bool {
        !self.core().log.lock().transactions.is_empty()
    }

    /// The transactions that are open here, by producer.
    #[must_use]
    pub fn open_transactions(&self) -> Vec<(ProducerId, OpenHere)> {
        let inner = self.core().log.lock();
        inner.transactions.open().map(|(id, open)| (id, *open)).collect()
    }

    /// Lets a producer write in its transaction of this number.
    ///
    /// # Errors
    /// `TransactionNotOpen` if it has ended; `NotLeader` is definite, with `OutcomeUnknown` it may still be opened.
    pub async fn open_transaction(
        &self,
        by: Identity,
        number: u64,
        deadline: Instant,
    ) -> Result<(), ApiError> {
        let reply = self.change_transactions(&[TransactionChange::Open { by, number }], deadline).await?;
        reply.iter().find_map(BatchOutcome::error).map_or(Ok(()), Err)
    }

    /// Writes down how transactions ended.
    ///
    /// # Errors
    /// `NotLeader`, `OutcomeUnknown`. It may be repeated.
    pub async fn end_transactions(
        &self,
        ends: Vec<TransactionEnd>,
        deadline: Instant,
    ) -> Result<(), ApiError> {
        let changes: Vec<TransactionChange> = ends.into_iter().map(TransactionChange::End).collect();
        self.change_transactions(&changes, deadline).await.map(drop)
    }

    async fn change_transactions(
        &self,
        changes: &[TransactionChange],
        deadline: Instant,
    ) -> Result<Vec<BatchOutcome>, ApiError> {
        let changes =
            encode_changes(changes).map_err(|error| ApiError::new(ErrorCode::Internal, error.to_string()))?;
        let body = Command::Transactions { time_ms: self.core().now_ms(), changes: changes.into() }.encode();
        self.write_entry(&body, deadline).await.map(|reply| reply.outcomes)
    }
}
