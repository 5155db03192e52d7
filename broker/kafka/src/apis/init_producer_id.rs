//! `InitProducerId`: allocates a producer id and epoch for an idempotent or transactional producer.

use api::{InitTransactionalProducerRequest, TIMEOUT_MAX_MS};

use crate::error_code_mapping;
use crate::request_context::KafkaRequestContext;
use crate::transaction_conversions::{producer_identity, to_kafka_id_and_epoch, txn_error_code};

messages! {
    struct Request {
        transactional_id: Option<String> = ..;
        transaction_timeout_ms: i32 = ..;
        producer_id: i64 = 3.. => -1;
        producer_epoch: i16 = 3.. => -1;
    }

    struct Response {
        throttle_time_ms: i32 = ..;
        error_code: i16 = ..;
        producer_id: i64 = .. => -1;
        producer_epoch: i16 = ..;
    }
}

const COORDINATOR_LOAD_IN_PROGRESS: i16 = 14;
const INVALID_TRANSACTION_TIMEOUT: i16 = 50;
/// First version that supports the `PRODUCER_FENCED` error code.
const PRODUCER_FENCED_MIN_VERSION: i16 = 4;

pub(super) async fn handle(call: KafkaRequestContext, request: Request) -> Response {
    let error_response = |error_code| Response { error_code, producer_epoch: -1, ..Default::default() };
    let has_partial_identity = (request.producer_id == -1) != (request.producer_epoch == -1);
    if has_partial_identity || request.transactional_id.as_deref() == Some("") {
        return error_response(error_code_mapping::INVALID_REQUEST);
    }
    if let Some(id) = request.transactional_id {
        let timeout_ms = u32::try_from(request.transaction_timeout_ms).unwrap_or(0);
        if !(1..=TIMEOUT_MAX_MS).contains(&timeout_ms) {
            return error_response(INVALID_TRANSACTION_TIMEOUT);
        }
        let current_identity = (request.producer_id >= 0)
            .then(|| producer_identity(request.producer_id, request.producer_epoch));
        return match call
            .api
            .transactions
            .init_transactional_producer(
                &call.context,
                InitTransactionalProducerRequest { id, current_producer: current_identity, timeout_ms },
            )
            .await
        {
            Ok(producer) => {
                let (producer_id, producer_epoch) = to_kafka_id_and_epoch(producer);
                Response { producer_id, producer_epoch, ..Default::default() }
            }
            Err(error) => error_response(txn_error_code(&error, call.version >= PRODUCER_FENCED_MIN_VERSION)),
        };
    }
    // An idempotent producer that requests an epoch bump gets a new id instead, which also separates it from
    // its earlier batches.
    match call.api.records.init_producer(&call.context).await {
        Ok(id) => Response { producer_id: i64::try_from(id.0).unwrap_or(i64::MAX), ..Default::default() },
        // Every client retries after this code. Most other codes are fatal for the producer.
        Err(error) if error.retriable() => error_response(COORDINATOR_LOAD_IN_PROGRESS),
        Err(error) => error_response(error_code_mapping::kafka_code(&error)),
    }
}
