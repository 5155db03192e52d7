//! `EndTxn`: commits or aborts a producer's transaction.

use api::TransactionOutcome;

use crate::request_context::KafkaRequestContext;
use crate::transaction_conversions::{producer_error_code, producer_identity, to_kafka_id_and_epoch};

messages! {
    struct Request {
        transactional_id: String = ..;
        producer_id: i64 = ..;
        producer_epoch: i16 = ..;
        committed: bool = ..;
    }

    struct Response {
        throttle_time_ms: i32 = ..;
        error_code: i16 = ..;
        producer_id: i64 = 5.. => -1;
        producer_epoch: i16 = 5.. => -1;
    }
}

/// First version that bumps the producer epoch after every transaction (KIP-890).
const EPOCH_BUMP_MIN_VERSION: i16 = 5;

pub(super) async fn handle(call: KafkaRequestContext, request: Request) -> Response {
    let producer = (request.transactional_id, producer_identity(request.producer_id, request.producer_epoch));
    let outcome = if request.committed { TransactionOutcome::Commit } else { TransactionOutcome::Abort };
    match call
        .api
        .transactions
        .end_transaction(&call.context, producer.clone(), outcome, call.version >= EPOCH_BUMP_MIN_VERSION)
        .await
    {
        Ok(next_identity) => {
            let (producer_id, producer_epoch) = to_kafka_id_and_epoch(next_identity);
            Response { producer_id, producer_epoch, ..Default::default() }
        }
        Err(error) => {
            let error_code = producer_error_code(&call, &producer, &error);
            Response { error_code, ..Default::default() }
        }
    }
}
