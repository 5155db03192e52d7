//! `DescribeTransactions`: returns the state of transactional ids, which helps operators find hanging
//! transactions.

use std::collections::BTreeMap;

use api::{TransactionDescription, TransactionState};

use crate::error_code_mapping::{INVALID_REQUEST, NONE};
use crate::request_context::{KafkaRequestContext, deduplicate};
use crate::transaction_conversions::{state_name, txn_error_code};

messages! {
    struct Request {
        transactional_ids: Vec<String> = ..;
    }

    struct Response {
        throttle_time_ms: i32 = ..;
        transaction_states: Vec<TransactionResult> = ..;
    }

    struct TransactionResult {
        error_code: i16 = ..;
        transactional_id: String = ..;
        transaction_state: String = ..;
        transaction_timeout_ms: i32 = ..;
        transaction_start_time_ms: i64 = .. => -1;
        producer_id: i64 = .. => -1;
        producer_epoch: i16 = .. => -1;
        topics: Vec<TransactionTopicPartitions> = ..;
    }

    struct TransactionTopicPartitions {
        topic: String = ..;
        partitions: Vec<i32> = ..;
    }
}

const TRANSACTIONAL_ID_NOT_FOUND: i16 = 105;

pub(super) async fn handle(call: KafkaRequestContext, request: Request) -> Response {
    // Each id is authorized separately, so that one denial does not fail the others.
    let describe = |id: String| {
        let found =
            call.api.transactions.describe_transactions(&call.context, api::TransactionSelection::Id(&id));
        let error_code = match found.map(|mut found| found.pop()) {
            Ok(Some(transaction)) => return to_result(transaction),
            Ok(None) if id.is_empty() => INVALID_REQUEST,
            Ok(None) => TRANSACTIONAL_ID_NOT_FOUND,
            Err(error) => txn_error_code(&error, true),
        };
        TransactionResult { error_code, transactional_id: id, ..Default::default() }
    };
    let transaction_states = deduplicate(request.transactional_ids).into_iter().map(describe).collect();
    Response { transaction_states, ..Default::default() }
}

fn to_result(transaction: TransactionDescription) -> TransactionResult {
    let state = state_name(&transaction).to_owned();
    let start_time_ms = match &transaction.state.state {
        TransactionState::Open { began_ms, .. } => *began_ms,
        _ => -1,
    };
    let mut topics: BTreeMap<String, Vec<i32>> = BTreeMap::new();
    for partition in transaction.partitions {
        topics.entry(partition.topic).or_default().push(partition.partition.0.cast_signed());
    }
    TransactionResult {
        error_code: NONE,
        transactional_id: transaction.id,
        transaction_state: state,
        transaction_timeout_ms: i32::try_from(transaction.state.timeout_ms).unwrap_or(i32::MAX),
        transaction_start_time_ms: start_time_ms,
        producer_id: i64::try_from(transaction.state.producer.id.0).unwrap_or(i64::MAX),
        producer_epoch: i16::try_from(transaction.state.producer.epoch).unwrap_or(i16::MAX),
        topics: topics
            .into_iter()
            .map(|(topic, partitions)| TransactionTopicPartitions { topic, partitions })
            .collect(),
    }
}
