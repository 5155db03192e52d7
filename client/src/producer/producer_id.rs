//! Obtains the ID of an idempotent producer, which any broker can assign, and writes it into encoded batches.
//!
//! The tasks that call `send` encode and compress a batch before its sequence number is known. The sequence
//! number is written when the batch takes its position in the send order. A batch that was definitely not
//! written may be stamped again with a new one.

use bytes::{Bytes, BytesMut};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::ProducerId;
use wire::pb;
use wire::record::{BATCH_HEADER_LEN, set_producer};

use crate::connection_pool::CheckedOutConnection;
use crate::error::CallFailure;
use crate::metadata::query_timeout;
use crate::shared_client_state::ClientCore;

/// The ID and epoch of an idempotent producer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ProducerIdentity {
    pub(crate) id: ProducerId,
    pub(crate) epoch: u16,
}

/// Writes the producer ID, epoch, base sequence and checksum into a batch. Copies the batch only if its
/// buffer is shared.
pub(crate) fn stamp_batch(batch: Bytes, identity: ProducerIdentity, sequence: u32) -> Bytes {
    assert!(batch.len() >= BATCH_HEADER_LEN, "the builder always produces a complete batch header");
    let mut bytes = batch.try_into_mut().unwrap_or_else(|shared| BytesMut::from(shared.as_ref()));
    set_producer(&mut bytes, identity.id, identity.epoch, sequence);
    bytes.freeze()
}

/// Requests a new producer ID from any broker.
pub(super) async fn init_producer(core: &ClientCore) -> Result<ProducerIdentity, CallFailure> {
    let call = |connection: CheckedOutConnection| async move {
        let request = pb::InitProducerRequest { client_id: core.config.client_id.clone() };
        connection.broker().init_producer(request).await
    };
    // If the response is lost, the assigned ID is simply never used.
    let (_, response) = core.call_hedged(query_timeout(core.config.request_timeout_ms), None, &call).await?;
    let epoch = u16::try_from(response.epoch).map_err(|_| {
        let message = "the broker returned a producer epoch above 65,535";
        CallFailure::definite(ApiError::new(ErrorCode::Internal, message))
    })?;
    Ok(ProducerIdentity { id: ProducerId(response.producer_id), epoch })
}

#[cfg(test)]
mod tests {
    use wire::record::{Compression, RecordBatchBuilder, validate_batch};

    use super::*;

    #[test]
    fn stamped_batch_equals_batch_built_with_producer_id() {
        for compression in Compression::ALL {
            let mut builder = RecordBatchBuilder::new(compression);
            builder.push(5, Some(b"key"), Some(&[7; 500]), &[("h", b"v")]);
            let direct = builder.clone().producer(ProducerId(9), 3, 77).build().unwrap();
            let first = stamp_batch(
                builder.build_unsealed().unwrap(),
                ProducerIdentity { id: ProducerId(1), epoch: 0 },
                1,
            );
            let first_copy = first.clone();
            let restamped = stamp_batch(first, ProducerIdentity { id: ProducerId(9), epoch: 3 }, 77);
            assert_eq!(restamped, direct);
            assert_eq!(validate_batch(&restamped).unwrap().base_sequence, 77);
            assert_eq!(
                validate_batch(&first_copy).unwrap().base_sequence,
                1,
                "restamping must not modify bytes that were already sent"
            );
        }
    }
}
