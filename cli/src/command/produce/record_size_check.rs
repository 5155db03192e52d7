//! Checks a record against the topic's batch size limit before it is sent.

use client::{Compression, ProducerRecord};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::limits::BATCH_BYTES_MAX;
use wire::record::RecordBatchBuilder;

/// Upper bound on the overhead of a single-record batch: the batch header, lengths, deltas and counts.
const BATCH_OVERHEAD: usize = 128;
/// Upper bound on the encoding overhead of each record header.
const HEADER_OVERHEAD: usize = 10;

/// Checks that a batch with only this record is at most `max_batch_bytes` long. Like the broker, this
/// measures the compressed size.
///
/// # Errors
/// Returns `RecordTooLarge` with the actual size.
pub(super) fn check(
    record: &ProducerRecord,
    compression: Compression,
    max_batch_bytes: usize,
) -> Result<(), ApiError> {
    let len = |bytes: &Option<bytes::Bytes>| bytes.as_ref().map_or(0, bytes::Bytes::len);
    let headers = record.headers.iter().map(|(name, value)| name.len() + value.len() + HEADER_OVERHEAD);
    if BATCH_OVERHEAD + len(&record.key) + len(&record.value) + headers.sum::<usize>() <= max_batch_bytes {
        return Ok(());
    }
    let mut batch = RecordBatchBuilder::new(compression);
    let headers: Vec<(&str, &[u8])> =
        record.headers.iter().map(|(name, value)| (name.as_str(), value.as_ref())).collect();
    batch.push(0, record.key.as_deref(), record.value.as_deref(), &headers);
    let bytes = batch.build()?.len();
    if bytes <= max_batch_bytes {
        return Ok(());
    }
    let message = format!(
        "the record is {bytes} bytes, but topic {:?} accepts at most {max_batch_bytes}",
        &*record.topic
    );
    let hint = if bytes <= BATCH_BYTES_MAX {
        let (topic, mib) = (&record.topic, bytes.div_ceil(1 << 20));
        format!("raise the topic's limit: altair-cli topic update {topic} --config max_batch_bytes={mib}MiB")
    } else {
        format!("send smaller records: no topic accepts more than {} MiB", BATCH_BYTES_MAX >> 20)
    };
    Err(ApiError::new(ErrorCode::RecordTooLarge, message).hint(hint))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn size_limit_is_exact_and_applies_after_compression() {
        let record = |bytes: usize| ProducerRecord::new("t", vec![b'x'; bytes]);
        let mut batch = RecordBatchBuilder::new(Compression::None);
        batch.push(0, None, Some(&[b'x'; 5_000]), &[]);
        let exact = batch.build().unwrap().len();
        assert!(check(&record(5_000), Compression::None, exact).is_ok());
        let error = check(&record(5_000), Compression::None, exact - 1).unwrap_err();
        assert_eq!(error.code, ErrorCode::RecordTooLarge);
        assert!(error.message.contains(&exact.to_string()), "{error}");
        assert!(check(&record(5_000), Compression::Zstd, exact - 1).is_ok());
        // The hint depends on whether any topic could accept the record.
        for (bytes, advice) in [(3_000_000, "max_batch_bytes=3MiB"), (12_000_000, "smaller records")] {
            let error = check(&record(bytes), Compression::None, 1 << 20).unwrap_err();
            assert!(error.hint.contains(advice), "{error}");
        }
    }
}
