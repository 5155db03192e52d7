//! `ListTransactions`: lists the recently used transactional ids.

use api::{TransactionDescription, TransactionState};

use crate::call::Call;
use crate::transactional::{STATES, number, state_name};

messages! {
    struct Request {
        state_filters: Vec<String> = ..;
        producer_id_filters: Vec<i64> = ..;
        duration_filter: i64 = 1.. => -1;
    }

    struct Response {
        throttle_time_ms: i32 = ..;
        error_code: i16 = ..;
        unknown_state_filters: Vec<String> = ..;
        transaction_states: Vec<State> = ..;
    }

    struct State {
        transactional_id: String = ..;
        producer_id: i64 = ..;
        transaction_state: String = ..;
    }
}

pub(super) async fn handle(call: Call, request: Request) -> Response {
    // Clients query every broker and concatenate the responses.
    let listed = call.api.is_transaction_coordinator().and_then(|is_coordinator| {
        if is_coordinator { call.api.describe_transactions(&call.context, &[]) } else { Ok(Vec::new()) }
    });
    let found = match listed {
        Ok(found) => found,
        Err(error) => return Response { error_code: number(&error, true), ..Default::default() },
    };
    let now_ms = call.api.now_ms();
    let is_wanted = |one: &TransactionDescription| {
        let state = state_name(one);
        let id = i64::try_from(one.state.producer.id.0).unwrap_or(i64::MAX);
        let open_ms = match &one.state.state {
            TransactionState::Open { began_ms, .. } => now_ms.saturating_sub(*began_ms),
            _ => 0,
        };
        (request.state_filters.is_empty() || request.state_filters.iter().any(|wanted| wanted == state))
            && (request.producer_id_filters.is_empty() || request.producer_id_filters.contains(&id))
            && open_ms >= request.duration_filter
    };
    let state = |one: TransactionDescription| State {
        producer_id: i64::try_from(one.state.producer.id.0).unwrap_or(i64::MAX),
        transaction_state: state_name(&one).to_owned(),
        transactional_id: one.id,
    };
    let is_known = |wanted: &String| STATES.contains(&wanted.as_str());
    Response {
        transaction_states: found.into_iter().filter(is_wanted).map(state).collect(),
        unknown_state_filters: request.state_filters.iter().filter(|name| !is_known(name)).cloned().collect(),
        ..Default::default()
    }
}
