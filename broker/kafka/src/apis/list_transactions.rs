//! `ListTransactions`: lists the recently used transactional ids.

use api::{TransactionDescription, TransactionSelection, TransactionState};
use engine::partition::run_blocking_in_place;

use crate::request_context::{KafkaRequestContext, deduplicate};
use crate::transaction_conversions::{STATE_NAMES, state_name, txn_error_code};

messages! {
    struct Request {
        state_filters: Vec<String> = ..;
        producer_id_filters: Vec<i64> = ..;
        duration_filter: i64 = 1.. => -1;
        transactional_id_pattern: Option<String> = 2..;
    }

    struct Response {
        throttle_time_ms: i32 = ..;
        error_code: i16 = ..;
        unknown_state_filters: Vec<String> = ..;
        transaction_states: Vec<TransactionListing> = ..;
    }

    struct TransactionListing {
        transactional_id: String = ..;
        producer_id: i64 = ..;
        transaction_state: String = ..;
    }
}

const INVALID_REGULAR_EXPRESSION: i16 = 128;

pub(super) async fn handle(call: KafkaRequestContext, request: Request) -> Response {
    run_blocking_in_place(|| list(&call, &request))
}

fn list(call: &KafkaRequestContext, request: &Request) -> Response {
    let pattern = request.transactional_id_pattern.as_deref().filter(|pattern| !pattern.is_empty());
    let Ok(regex) = pattern.map(api::compile_kafka_regex).transpose() else {
        return Response { error_code: INVALID_REGULAR_EXPRESSION, ..Default::default() };
    };
    // Clients query every broker and concatenate the responses.
    let listed = call.api.transactions.is_transaction_coordinator().and_then(|is_coordinator| {
        if is_coordinator {
            call.api.transactions.describe_transactions(&call.context, selection(request))
        } else {
            Ok(Vec::new())
        }
    });
    let transactions = match listed {
        Ok(transactions) => transactions,
        Err(error) => return Response { error_code: txn_error_code(&error, true), ..Default::default() },
    };
    let now_ms = call.api.access.now_ms();
    let matches_filters = |transaction: &TransactionDescription| {
        let state = state_name(transaction);
        let id = i64::try_from(transaction.state.producer.id.0).unwrap_or(i64::MAX);
        let open_ms = match &transaction.state.state {
            TransactionState::Open { began_ms, .. } => now_ms.saturating_sub(*began_ms),
            _ => 0,
        };
        (request.state_filters.is_empty() || request.state_filters.iter().any(|filter| filter == state))
            && (request.producer_id_filters.is_empty() || request.producer_id_filters.contains(&id))
            && open_ms >= request.duration_filter
            && regex.as_ref().is_none_or(|regex| regex.is_match(transaction.id.as_bytes()))
    };
    let to_listing = |transaction: TransactionDescription| TransactionListing {
        producer_id: i64::try_from(transaction.state.producer.id.0).unwrap_or(i64::MAX),
        transaction_state: state_name(&transaction).to_owned(),
        transactional_id: transaction.id,
    };
    let is_valid_state = |filter: &String| STATE_NAMES.contains(&filter.as_str());
    Response {
        transaction_states: transactions.into_iter().filter(matches_filters).map(to_listing).collect(),
        unknown_state_filters: deduplicate(
            request.state_filters.iter().filter(|name| !is_valid_state(name)).cloned().collect(),
        ),
        ..Default::default()
    }
}

/// Skips the idle IDs, of which there can be a million, if the filters exclude them.
fn selection(request: &Request) -> TransactionSelection<'static> {
    let is_in_progress = |state: &String| state == "Ongoing" || state.starts_with("Prepare");
    let excludes_idle = !request.state_filters.is_empty() && request.state_filters.iter().all(is_in_progress);
    if excludes_idle || request.duration_filter > 0 {
        TransactionSelection::InProgress
    } else {
        TransactionSelection::All
    }
}
