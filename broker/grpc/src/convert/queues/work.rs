//! Protobuf conversions for receiving leased records and settling them.

use std::time::Duration;

use api::{LeasedRecord, Outcome, ReceiveRequest, SettleRequest, Settlement};
use prost::Message as _;
use wire::api_error::ApiError;
use wire::pb;

use super::super::fetch::{FRAME_BYTES, Room};

/// Response size limit if the client sets none. Most gRPC clients reject messages larger than 4 MiB by
/// default.
const ANSWER_BYTES_DEFAULT: usize = 4 << 20;
/// Largest response size limit that a client may request. Even with one extra record, the response stays
/// below the gRPC message limit.
const ANSWER_BYTES_MAX: usize = 8 << 20;

/// Returns the response size limit for a receive request.
pub(crate) fn answer_bytes(request: &pb::ReceiveRequest) -> usize {
    match request.max_bytes {
        0 => ANSWER_BYTES_DEFAULT,
        bytes => usize::try_from(bytes).unwrap_or(usize::MAX).min(ANSWER_BYTES_MAX),
    }
}

/// Converts a worker's receive request. The caller chooses the long-poll time `wait`.
pub(crate) fn receive(request: pb::ReceiveRequest, wait: Duration) -> ReceiveRequest {
    // Reserve a quarter of the response for lease IDs and topic names.
    let max_bytes = answer_bytes(&request) / 4 * 3;
    let lease = Duration::from_millis(u64::from(request.lease_ms));
    ReceiveRequest {
        queue: request.queue,
        max_records: usize::try_from(request.max_records).unwrap_or(usize::MAX),
        max_bytes,
        lease: (!lease.is_zero()).then_some(lease),
        wait,
        in_order: request.in_order,
    }
}

/// Builds a response of at most `max_bytes`, and settlements that release the records that do not fit. A
/// client could never make progress with a response that is too large for it. The first record is always
/// included; otherwise an oversized record could never be processed.
pub(crate) fn leased(records: Vec<LeasedRecord>, bytes: usize) -> (pb::ReceiveResponse, Vec<Settlement>) {
    let mut room = Room::new(bytes);
    let (mut sent, mut left) = (Vec::with_capacity(records.len()), Vec::new());
    for record in records.into_iter().map(pb::LeasedRecord::from) {
        if left.is_empty() && room.take(record.encoded_len() + FRAME_BYTES) {
            sent.push(record);
        } else {
            left.push(Settlement { lease: record.lease, outcome: Outcome::Release(Duration::ZERO) });
        }
    }
    (pb::ReceiveResponse { records: sent }, left)
}

pub(crate) fn settle(request: pb::SettleRequest) -> Result<SettleRequest, ApiError> {
    let settlements = request.settlements.into_iter().map(Settlement::try_from);
    Ok(SettleRequest { queue: request.queue, settlements: settlements.collect::<Result<_, _>>()? })
}

/// Builds a settle response, which lists the rejected settlements by index.
pub(crate) fn refused(results: Vec<Result<(), ApiError>>) -> pb::SettleResponse {
    let refused = (0..).zip(results).filter_map(|(at, result)| {
        let error = result.err()?;
        Some(pb::SettleError { at, error: Some(error.into()) })
    });
    pb::SettleResponse { refused: refused.collect() }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bytes::Bytes;
    use wire::error_code::ErrorCode;
    use wire::ids::{Offset, PartitionIndex};
    use wire::record::OwnedRecord;

    use super::*;

    #[test]
    fn what_an_answer_does_not_hold_goes_back_and_the_first_record_always_fits() {
        let record = |offset, bytes| LeasedRecord {
            topic: "orders".into(),
            partition: PartitionIndex(3),
            record: Arc::new(OwnedRecord {
                offset: Offset(offset),
                timestamp_ms: 1,
                key: None,
                value: Some(Bytes::from(vec![b'x'; bytes])),
                headers: Vec::new(),
            }),
            lease: format!("orders/3@{offset}:a"),
            attempt: 1,
            failures: 0,
            lease_until_ms: 1,
        };
        let records = || vec![record(1, 500), record(2, 100), record(3, 500), record(4, 1)];
        for (bytes, goes) in [(100, 1), (900, 2), (4_000, 4)] {
            let (answer, left) = leased(records(), bytes);
            assert_eq!((answer.records.len(), left.len()), (goes, 4 - goes), "{bytes}");
            assert!(goes == 1 || answer.encoded_len() <= bytes);
            assert!(left.iter().all(|left| left.outcome == Outcome::Release(Duration::ZERO)));
        }
    }

    #[test]
    fn refused_settlements_are_named_by_their_places() {
        let lost = || Err(ApiError::new(ErrorCode::LeaseLost, "the lease expired"));
        let told = refused(vec![Ok(()), lost(), Ok(()), lost()]);
        assert_eq!(told.refused.iter().map(|refused| refused.at).collect::<Vec<_>>(), [1, 3]);
    }
}
