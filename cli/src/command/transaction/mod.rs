//! The `transaction` command: lists, describes and aborts producer transactions.

pub(crate) mod args;

use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::pb;

use self::args::Transaction;
use crate::context::Context;
use crate::exit::Failure;
use crate::output::{View, kind, render};

kind! {
    TRANSACTIONS = "transactions" [
        id "ID", state "STATE", began_ms "OPEN SINCE" Time, timeout_ms "TIMEOUT" Duration, partitions "PARTITIONS",
        producer "PRODUCER" + wide, changed_ms "CHANGED" Time + wide
    ] row(one: &pb::TransactionInfo)
    id: "string", "transactional ID" = one.id;
    state: "string", "open, committing, aborting, committed, aborted or unused" = one.state;
    began_ms: "number or null", "start time of the open transaction in milliseconds since the Unix epoch"
        = (one.began_ms > 0).then_some(one.began_ms);
    timeout_ms: "number", "timeout after which the transaction is aborted" = one.timeout_ms;
    partitions: "array of string", "partitions that the transaction writes to" = one.partitions;
    producer: "string", "producer ID and epoch" = format!("{}:{}", one.producer_id, one.producer_epoch);
    changed_ms: "number", "time of the last change in milliseconds since the Unix epoch" = one.changed_ms;
    waiting: "array of string", "groups and queues that read these partitions and are blocked until the transaction ends" = one.waiting;
}

pub(crate) async fn run(context: &Context, command: Transaction) -> Result<(), Failure> {
    context.out.explained(&TRANSACTIONS)?;
    match command {
        Transaction::List { open, watch } => context.watch(&watch, || list(context, open)).await,
        Transaction::Describe { id } => {
            let one = find(context, id).await?;
            let text = described(&one);
            let next = format!("next: altair-cli transaction abort {}", one.id);
            // Suggest the command only for IDs that need no quoting, because quoting depends on the shell.
            let is_plain = one.id.chars().all(|c| c.is_ascii_alphanumeric() || "._:/".contains(c));
            context.out.show(
                View::one(&TRANSACTIONS, row(&one)).detail(text).note_if(one.began_ms > 0 && is_plain, next),
            )
        }
        Transaction::Abort { id } => abort(context, id).await,
    }
}

async fn list(context: &Context, open: bool) -> Result<(), Failure> {
    let request = context.call("Transactions/ListTransactions", pb::ListTransactionsRequest::default());
    let mut found = context.client()?.transactions().list_transactions(request).await?.transactions;
    found.retain(|one| !open || one.began_ms > 0);
    found.sort_by_key(|one| (one.began_ms == 0, one.began_ms, one.id.clone()));
    context.out.show(View::list(&TRANSACTIONS, found.iter().map(row).collect()))
}

async fn abort(context: &Context, id: String) -> Result<(), Failure> {
    let transactions = context.client()?.transactions();
    let request = pb::AbortTransactionRequest { id: id.clone() };
    transactions.abort_transaction(context.call("Transactions/AbortTransaction", request)).await?;
    let one = find(context, id).await?;
    context.out.show(View::list(&TRANSACTIONS, vec![row(&one)]))
}

async fn find(context: &Context, id: String) -> Result<pb::TransactionInfo, Failure> {
    let request = context.call("Transactions/ListTransactions", pb::ListTransactionsRequest { id });
    let found = context.client()?.transactions().list_transactions(request).await?.transactions.pop();
    found.ok_or_else(|| {
        let message = "unknown transactional ID: no producer has used it";
        Failure::Api(
            ApiError::new(ErrorCode::UnknownProducer, message).hint("see `altair-cli transaction list`"),
        )
    })
}

fn described(one: &pb::TransactionInfo) -> String {
    let table = render(&TRANSACTIONS, &[row(one)], true);
    let waiting = if one.waiting.is_empty() { "none".to_owned() } else { one.waiting.join(", ") };
    format!("{table}\nblocked consumer groups: {waiting}")
}
