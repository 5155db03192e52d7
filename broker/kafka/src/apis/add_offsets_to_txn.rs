//! `AddOffsetsToTxn`: adds a consumer group's offsets to a producer's transaction.

use crate::call::Call;
use crate::error::NONE;
use crate::transactional::{identity, number};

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

/// First version that supports the `PRODUCER_FENCED` error code.
const KNOWS_FENCED: i16 = 2;

pub(super) async fn handle(call: Call, request: Request) -> Response {
    let by = (request.transactional_id, identity(request.producer_id, request.producer_epoch));
    // `TxnOffsetCommit` names the group again, so this request only needs to start the transaction.
    let error_code = match call.api.join_transaction(&call.context, by, Vec::new()).await {
        Ok(_) => NONE,
        Err(error) => number(&error, call.version >= KNOWS_FENCED),
    };
    Response { error_code, ..Default::default() }
}
