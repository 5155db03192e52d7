//! `EndTxn`: commits or aborts a producer's transaction.

use api::TransactionOutcome;

use crate::call::Call;
use crate::transactional::{identity, number, numbers_of};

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

/// First version that supports the `PRODUCER_FENCED` error code.
const KNOWS_FENCED: i16 = 2;
/// First version that bumps the producer epoch after every transaction (KIP-890).
const RENEWS: i16 = 5;

pub(super) async fn handle(call: Call, request: Request) -> Response {
    let by = (request.transactional_id, identity(request.producer_id, request.producer_epoch));
    let outcome = if request.committed { TransactionOutcome::Commit } else { TransactionOutcome::Abort };
    match call.api.end_transaction(&call.context, by, (outcome, call.version >= RENEWS)).await {
        Ok(next) => {
            let (producer_id, producer_epoch) = numbers_of(next);
            Response { producer_id, producer_epoch, ..Default::default() }
        }
        Err(error) => {
            let error_code = number(&error, call.version >= KNOWS_FENCED);
            Response { error_code, ..Default::default() }
        }
    }
}
