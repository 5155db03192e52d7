//! `DescribeTransactions`: returns the state of transactional ids, which helps operators find hanging
//! transactions.

use std::collections::BTreeMap;

use api::{TransactionDescription, TransactionState};

use crate::call::{Call, once};
use crate::error::NONE;
use crate::transactional::{number, state_name};

messages! {
    struct Request {
        transactional_ids: Vec<String> = ..;
    }

    struct Response {
        throttle_time_ms: i32 = ..;
        transaction_states: Vec<State> = ..;
    }

    struct State {
        error_code: i16 = ..;
        transactional_id: String = ..;
        transaction_state: String = ..;
        transaction_timeout_ms: i32 = ..;
        transaction_start_time_ms: i64 = .. => -1;
        producer_id: i64 = .. => -1;
        producer_epoch: i16 = .. => -1;
        topics: Vec<Topic> = ..;
    }

    struct Topic {
        topic: String = ..;
        partitions: Vec<i32> = ..;
    }
}

const TRANSACTIONAL_ID_NOT_FOUND: i16 = 105;

pub(super) async fn handle(call: Call, request: Request) -> Response {
    // Each id is authorized separately, so that one denial does not fail the others.
    let describe = |id: String| {
        let found = call.api.describe_transactions(&call.context, std::slice::from_ref(&id));
        let error_code = match found.map(|mut found| found.pop()) {
            Ok(Some(transaction)) => return described(transaction),
            Ok(None) => TRANSACTIONAL_ID_NOT_FOUND,
            Err(error) => number(&error, true),
        };
        State { error_code, transactional_id: id, ..Default::default() }
    };
    let transaction_states = once(request.transactional_ids).into_iter().map(describe).collect();
    Response { transaction_states, ..Default::default() }
}

fn described(one: TransactionDescription) -> State {
    let state = state_name(&one).to_owned();
    let began_ms = match &one.state.state {
        TransactionState::Open { began_ms, .. } => *began_ms,
        _ => -1,
    };
    let mut topics: BTreeMap<String, Vec<i32>> = BTreeMap::new();
    for of in one.partitions {
        topics.entry(of.topic).or_default().push(of.partition.0.cast_signed());
    }
    State {
        error_code: NONE,
        transactional_id: one.id,
        transaction_state: state,
        transaction_timeout_ms: i32::try_from(one.state.timeout_ms).unwrap_or(i32::MAX),
        transaction_start_time_ms: began_ms,
        producer_id: i64::try_from(one.state.producer.id.0).unwrap_or(i64::MAX),
        producer_epoch: i16::try_from(one.state.producer.epoch).unwrap_or(i16::MAX),
        topics: topics.into_iter().map(|(topic, partitions)| Topic { topic, partitions }).collect(),
    }
}
