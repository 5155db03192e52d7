//! The `altair.v1.Transactions` service: atomic writes of records and offsets, and transaction
//! administration.

use api::{
    Acks, METADATA_DEADLINE, ProduceRequest, TransactionDescription, TransactionOutcome, TransactionState,
};
use wire::pb;
use wire::pb::transactions_server::Transactions;

use super::calls::calls;
use super::context::context;
use super::{convert, produce_stream};

calls! {
    Transactions, |api, context|

    list_transactions(pb::ListTransactionsRequest { id })
        -> pb::ListTransactionsResponse within METADATA_DEADLINE {
        let ids: Vec<String> = Some(id).into_iter().filter(|id| !id.is_empty()).collect();
        let found = api.describe_transactions(&context, &ids)?;
        pb::ListTransactionsResponse { transactions: found.into_iter().map(described).collect() }
    }
    abort_transaction(pb::AbortTransactionRequest { id })
        -> pb::AbortTransactionResponse within METADATA_DEADLINE {
        api.abort_transaction(&context, id).await?;
        pb::AbortTransactionResponse {}
    }
    --
    async fn produce_atomically(
        &self,
        request: tonic::Request<pb::ProduceAtomicallyRequest>,
    ) -> Result<tonic::Response<pb::ProduceAtomicallyResponse>, tonic::Status> {
        let context = context(&request, produce_stream::within(request.get_ref().timeout_ms));
        let pb::ProduceAtomicallyRequest { partitions, commit, idempotency_key: key, .. } = request.into_inner();
        let idempotency_key = Some(key).filter(|key| !key.is_empty());
        let items = match partitions.is_empty() && commit.is_some() {
            true => Vec::new(),
            false => {
                convert::produce::request(pb::ProduceRequest { partitions, ..Default::default() })?.items
            }
        };
        let produce = ProduceRequest { acks: Acks::All, items, idempotency_key };
        let commit = commit.map(convert::members::commit);
        let outcomes = self.api.produce_atomically(&context, produce, commit).await?;
        let results = outcomes.into_iter().map(convert::produce::outcome).collect();
        Ok(tonic::Response::new(pb::ProduceAtomicallyResponse { results }))
    }
}

fn described(one: TransactionDescription) -> pb::TransactionInfo {
    let (state, began_ms) = match (&one.state.state, one.state.last) {
        (TransactionState::Open { began_ms, .. }, _) => ("open", *began_ms),
        (TransactionState::Ending { outcome: TransactionOutcome::Commit, .. }, _) => ("committing", 0),
        (TransactionState::Ending { outcome: TransactionOutcome::Abort, .. }, _) => ("aborting", 0),
        (TransactionState::Idle, None) => ("unused", 0),
        (TransactionState::Idle, Some(TransactionOutcome::Commit)) => ("committed", 0),
        (TransactionState::Idle, Some(TransactionOutcome::Abort)) => ("aborted", 0),
    };
    let partitions = one.partitions.iter().map(|of| format!("{}/{}", of.topic, of.partition));
    pb::TransactionInfo {
        partitions: partitions.collect(),
        id: one.id,
        state: state.to_owned(),
        producer_id: one.state.producer.id.0,
        producer_epoch: u32::from(one.state.producer.epoch),
        timeout_ms: one.state.timeout_ms,
        began_ms,
        changed_ms: one.state.changed_ms,
        waiting: one.waiting,
    }
}
