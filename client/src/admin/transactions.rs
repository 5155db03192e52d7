//! Admin operations on producer transactions, such as finding and aborting a stuck transaction.

use std::time::Duration;

use tonic::metadata::MetadataValue;
use wire::pb;

use super::rpc_macro::calls;
use crate::connection_pool::CheckedOutConnection;
use crate::error::ClientError;
use crate::retry::RetryCondition;

calls! {
    /// Manages producer transactions. Any broker can serve these requests. To write records in a transaction,
    /// use [`Producer::begin`](crate::Producer::begin).
    TransactionAdmin, transactions:
    /// Lists the recently used transactional IDs.
    list_transactions(ListTransactionsRequest) -> ListTransactionsResponse, Always;
    /// Aborts an open transaction, and fences its producer.
    abort_transaction(AbortTransactionRequest) -> AbortTransactionResponse, IfDefinite;
    /// Returns a snapshot for a backup: the transactions that have been decided, and the consumer group
    /// offsets at the same point.
    snapshot(SnapshotTransactionsRequest) -> SnapshotTransactionsResponse, Always, as backup.snapshot_transactions;
}

impl TransactionAdmin {
    /// Lists the open transactions.
    ///
    /// # Errors
    /// Returns [`ClientError::Failed`] if no broker returns the list.
    pub async fn list_open(&self) -> Result<Vec<pb::TransactionInfo>, ClientError> {
        let call = |connection: CheckedOutConnection, message: pb::ListTransactionsRequest| async move {
            let mut request = tonic::Request::new(message);
            request.metadata_mut().insert("altair-in-progress", MetadataValue::from_static("true"));
            connection.transactions().list_transactions(request).await
        };
        let request = pb::ListTransactionsRequest::default();
        let listed = self.core.call_any_broker(RetryCondition::Always, Duration::ZERO, call, request).await?;
        // Older brokers list every ID.
        Ok(listed.transactions.into_iter().filter(|info| info.began_ms > 0).collect())
    }
}
