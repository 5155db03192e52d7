//! Protobuf conversions for receiving leased records and settling them.

use std::time::Duration;

use api::{LeasedRecord, ReceiveRequest, RequestedSettlement, SettleRequest, Settlement};
use prost::Message as _;
use wire::api_error::ApiError;
use wire::pb;

use super::super::fetch::{FetchResponseByteBudget, RECORD_OVERHEAD_BYTES};

/// Response size limit if the client sets none. Most gRPC clients reject messages larger than 4 MiB by
/// default.
const DEFAULT_RESPONSE_BYTES: usize = 4 << 20;
/// Largest response size limit that a client may request. Only a response with a single record can be larger.
const MAX_RESPONSE_BYTES: usize = 8 << 20;

/// Returns the response size limit for a receive request.
pub(crate) fn max_response_bytes(request: &pb::ReceiveRequest) -> usize {
    match request.max_bytes {
        0 => DEFAULT_RESPONSE_BYTES,
        bytes => usize::try_from(bytes).unwrap_or(usize::MAX).min(MAX_RESPONSE_BYTES),
    }
}

/// Converts a worker's receive request. The caller chooses the long-poll time `wait`.
pub(crate) fn receive_request(request: pb::ReceiveRequest, wait: Duration) -> ReceiveRequest {
    // Reserve a quarter of the response for lease IDs and topic names.
    let max_bytes = max_response_bytes(&request) / 4 * 3;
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
pub(crate) fn receive_response(
    records: Vec<LeasedRecord>,
    max_bytes: usize,
) -> (pb::ReceiveResponse, Vec<Settlement>) {
    let mut budget = FetchResponseByteBudget::new(max_bytes);
    let (mut sent, mut released) = (Vec::with_capacity(records.len()), Vec::new());
    for record in records.into_iter().map(pb::LeasedRecord::from) {
        if released.is_empty() && budget.try_reserve(record.encoded_len() + RECORD_OVERHEAD_BYTES) {
            sent.push(record);
        } else {
            released.push(Settlement {
                lease: record.lease,
                outcome: RequestedSettlement::Release(Duration::ZERO),
            });
        }
    }
    (pb::ReceiveResponse { records: sent }, released)
}

pub(crate) fn settle_request(request: pb::SettleRequest) -> Result<SettleRequest, ApiError> {
    let settlements = request.settlements.into_iter().map(Settlement::try_from);
    Ok(SettleRequest { queue: request.queue, settlements: settlements.collect::<Result<_, _>>()? })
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
    fn records_that_do_not_fit_are_released_and_first_record_always_fits() {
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
        for (bytes, expected_sent) in [(100, 1), (900, 2), (4_000, 4)] {
            let (response, released) = receive_response(records(), bytes);
            assert_eq!(
                (response.records.len(), released.len()),
                (expected_sent, 4 - expected_sent),
                "{bytes}"
            );
            assert!(expected_sent == 1 || response.encoded_len() <= bytes);
            assert!(
                released
                    .iter()
                    .all(|released| released.outcome == RequestedSettlement::Release(Duration::ZERO))
            );
        }
    }

    #[test]
    fn rejected_settlements_are_identified_by_index() {
        let lost = || Err(ApiError::new(ErrorCode::LeaseLost, "the lease expired"));
        let response = pb::SettleResponse::from(vec![Ok(()), lost(), Ok(()), lost()]);
        assert_eq!(response.refused.iter().map(|rejected| rejected.at).collect::<Vec<_>>(), [1, 3]);
    }
}
