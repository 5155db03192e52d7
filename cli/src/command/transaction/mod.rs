//! The `transaction` command: lists, describes and aborts producer transactions.

pub(crate) mod args;

use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::pb;

use self::args::TransactionSubcommand;
use crate::context::CommandContext;
use crate::exit_codes::CommandFailure;
use crate::output::{CommandOutput, kind, render};

kind! {
    TRANSACTIONS = "transactions" [
        id "ID", state "STATE", began_ms "OPEN SINCE" Time, timeout_ms "TIMEOUT" Duration, partitions "PARTITIONS",
        producer "PRODUCER" + wide, changed_ms "CHANGED" Time + wide
    ] row(info: &pb::TransactionInfo)
    id: "string", "transactional ID" = info.id;
    state: "string", "open, committing, aborting, committed, aborted or unused" = info.state;
    began_ms: "number or null", "start time of the open transaction in milliseconds since the Unix epoch"
        = (info.began_ms > 0).then_some(info.began_ms);
    timeout_ms: "number", "timeout after which the transaction is aborted" = info.timeout_ms;
    partitions: "array of string", "partitions that the transaction writes to" = info.partitions;
    producer: "string", "producer ID and epoch" = format!("{}:{}", info.producer_id, info.producer_epoch);
    changed_ms: "number", "time of the last change in milliseconds since the Unix epoch" = info.changed_ms;
    waiting: "array of string", "groups and queues that read these partitions and are blocked until the transaction ends" = info.waiting;
}

pub(crate) async fn run(
    context: &CommandContext,
    command: TransactionSubcommand,
) -> Result<(), CommandFailure> {
    context.out.exit_if_field_help(&TRANSACTIONS)?;
    match command {
        TransactionSubcommand::List { open, watch } => context.watch(&watch, || list(context, open)).await,
        TransactionSubcommand::Describe { id } => {
            let info = find(context, id).await?;
            let text = format_transaction(&info);
            let next = format!("next: altair-cli transaction abort {}", info.id);
            // Suggest the command only for IDs that need no quoting, because quoting depends on the shell.
            let is_plain = info.id.chars().all(|c| c.is_ascii_alphanumeric() || "._:/".contains(c));
            context.out.show(
                CommandOutput::single(&TRANSACTIONS, row(&info))
                    .detail(text)
                    .note_if(info.began_ms > 0 && is_plain, next),
            )
        }
        TransactionSubcommand::Abort { id } => abort(context, id).await,
    }
}

async fn list(context: &CommandContext, open: bool) -> Result<(), CommandFailure> {
    let request =
        context.log_request("Transactions/ListTransactions", pb::ListTransactionsRequest::default());
    let admin = context.client()?.transactions();
    let mut transactions =
        if open { admin.list_open().await? } else { admin.list_transactions(request).await?.transactions };

    transactions.sort_by_key(|info| (info.began_ms == 0, info.began_ms, info.id.clone()));
    context.out.show(CommandOutput::list(&TRANSACTIONS, transactions.iter().map(row).collect()))
}

async fn abort(context: &CommandContext, id: String) -> Result<(), CommandFailure> {
    let transactions = context.client()?.transactions();
    let request = pb::AbortTransactionRequest { id: id.clone() };
    transactions.abort_transaction(context.log_request("Transactions/AbortTransaction", request)).await?;
    let info = find(context, id).await?;
    context.out.show(CommandOutput::list(&TRANSACTIONS, vec![row(&info)]))
}

async fn find(context: &CommandContext, id: String) -> Result<pb::TransactionInfo, CommandFailure> {
    let request = context.log_request("Transactions/ListTransactions", pb::ListTransactionsRequest { id });
    let found = context.client()?.transactions().list_transactions(request).await?.transactions.pop();
    found.ok_or_else(|| {
        let message = "unknown transactional ID: no producer has used it";
        CommandFailure::Api(
            ApiError::new(ErrorCode::UnknownProducer, message).hint("see `altair-cli transaction list`"),
        )
    })
}

fn format_transaction(info: &pb::TransactionInfo) -> String {
    let table = render(&TRANSACTIONS, &[row(info)], true);
    let blocked_groups = if info.waiting.is_empty() { "none".to_owned() } else { info.waiting.join(", ") };
    format!("{table}\nblocked consumer groups: {blocked_groups}")
}
