//! The `altair.v1.Transactions` service: atomic writes of records and offsets, and transaction
//! administration.

use api::{
    Acks, DEFAULT_METADATA_TIMEOUT, ProduceRequest, TransactionDescription, TransactionOutcome,
    TransactionSelection, TransactionState,
};
use engine::partition::run_blocking_in_place;
use wire::pb;
use wire::pb::transactions_server::Transactions;

use super::request_context::request_context;
use super::shared_service_impl::calls;
use super::{convert, produce_stream};

calls! {
    Transactions, |api, context|

    abort_transaction(pb::AbortTransactionRequest { id })
        -> pb::AbortTransactionResponse within DEFAULT_METADATA_TIMEOUT {
        api.transactions.abort_transaction(&context, id).await?;
        pb::AbortTransactionResponse {}
    }
    --
    async fn list_transactions(
        &self,
        request: tonic::Request<pb::ListTransactionsRequest>,
    ) -> Result<tonic::Response<pb::ListTransactionsResponse>, tonic::Status> {
        let in_progress = request.metadata().get("altair-in-progress").is_some_and(|value| value == "true");
        let selection = match request.get_ref().id.as_str() {
            "" if in_progress => TransactionSelection::InProgress,
            "" => TransactionSelection::All,
            id => TransactionSelection::Id(id),
        };
        let context = request_context(&request, DEFAULT_METADATA_TIMEOUT);
        let transactions = run_blocking_in_place(|| {
            let descriptions = self.api.transactions.describe_transactions(&context, selection);
            descriptions.map(|descriptions| descriptions.into_iter().map(transaction_to_proto).collect())
        })?;
        Ok(tonic::Response::new(pb::ListTransactionsResponse { transactions }))
    }

    async fn produce_atomically(
        &self,
        request: tonic::Request<pb::ProduceAtomicallyRequest>,
    ) -> Result<tonic::Response<pb::ProduceAtomicallyResponse>, tonic::Status> {
        let context = request_context(&request, produce_stream::produce_timeout(request.get_ref().timeout_ms));
        let pb::ProduceAtomicallyRequest { partitions, commit, idempotency_key: key, .. } = request.into_inner();
        let idempotency_key = Some(key).filter(|key| !key.is_empty());
        let items = match partitions.is_empty() && commit.is_some() {
            true => Vec::new(),
            false => {
                convert::produce::request(pb::ProduceRequest { partitions, ..Default::default() })?.items
            }
        };
        let produce = ProduceRequest { acks: Acks::All, items, idempotency_key };
        let commit = commit.map(convert::group_members::commit_request);
        let outcomes = self.api.produce.produce_atomically(&context, produce, commit).await?;
        let results = outcomes.into_iter().map(convert::produce::outcome).collect();
        Ok(tonic::Response::new(pb::ProduceAtomicallyResponse { results }))
    }
}

fn transaction_to_proto(transaction: TransactionDescription) -> pb::TransactionInfo {
    let (state, began_ms) = match (&transaction.state.state, transaction.state.last_outcome) {
        (TransactionState::Open { began_ms, .. }, _) => ("open", *began_ms),
        (TransactionState::Ending { outcome: TransactionOutcome::Commit, .. }, _) => ("committing", 0),
        (TransactionState::Ending { outcome: TransactionOutcome::Abort, .. }, _) => ("aborting", 0),
        (TransactionState::Idle, None) => ("unused", 0),
        (TransactionState::Idle, Some(TransactionOutcome::Commit)) => ("committed", 0),
        (TransactionState::Idle, Some(TransactionOutcome::Abort)) => ("aborted", 0),
    };
    let partitions =
        transaction.partitions.iter().map(|partition| format!("{}/{}", partition.topic, partition.partition));
    pb::TransactionInfo {
        partitions: partitions.collect(),
        id: transaction.id,
        state: state.to_owned(),
        producer_id: transaction.state.producer.id.0,
        producer_epoch: u32::from(transaction.state.producer.epoch),
        timeout_ms: transaction.state.timeout_ms,
        began_ms,
        changed_ms: transaction.state.changed_ms,
        waiting: transaction.blocked_groups,
    }
}
