//! `AddOffsetsToTxn`: adds a consumer group's offsets to a producer's transaction.

use crate::error_code_mapping::NONE;
use crate::request_context::KafkaRequestContext;
use crate::transaction_conversions::{producer_error_code, producer_identity};

messages! {
    struct Request {
        transactional_id: String = ..;
        producer_id: i64 = ..;
        producer_epoch: i16 = ..;
        group_id: String = ..;
    }

    struct Response {
        throttle_time_ms: i32 = ..;
        error_code: i16 = ..;
    }
}

pub(super) async fn handle(call: KafkaRequestContext, request: Request) -> Response {
    let producer = (request.transactional_id, producer_identity(request.producer_id, request.producer_epoch));
    // `TxnOffsetCommit` names the group again, so this request only needs to start the transaction.
    let error_code = match call
        .api
        .transactions
        .add_partitions_to_transaction(&call.context, producer.clone(), Vec::new())
        .await
    {
        Ok(_) => NONE,
        Err(error) => producer_error_code(&call, &producer, &error),
    };
    Response { error_code, ..Default::default() }
}
