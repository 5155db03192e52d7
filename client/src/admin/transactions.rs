//! Transactions of producers, for people who look for one that is stuck.

use wire::pb;

use super::calls::calls;
use crate::error::ClientError;

calls! {
    /// Transactions of producers. Any broker can answer. Applications write in one by
    /// [`Producer::begin`](crate::Producer::begin).
    TransactionAdmin, transactions:
    /// The transactional ids that were used lately.
    list_transactions(ListTransactionsRequest) -> ListTransactionsResponse, Always;
    /// Aborts an open transaction, and fences its producer.
    abort_transaction(AbortTransactionRequest) -> AbortTransactionResponse, IfDefinite;
    /// Which transactions are decided, and the offsets of consumer groups at the same point, for a backup.
    snapshot(SnapshotTransactionsRequest) -> SnapshotTransactionsResponse, Always, as backup.snapshot_transactions;
}
