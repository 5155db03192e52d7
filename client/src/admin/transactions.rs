//! Admin operations on producer transactions, such as finding and aborting a stuck transaction.

use wire::pb;

use super::rpc_macro::calls;
use crate::error::ClientError;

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
