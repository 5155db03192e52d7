//! Enforces the Kafka topic settings that limit the timestamp and the decompressed size of each record.

use bytes::Bytes;
use engine::metadata::image::Topic;
use engine::metadata::topic::label_settings::stored_value;
use engine::metadata::topic::setting_table::{
    DECOMPRESSED_RECORD_BYTES_MAX, TIMESTAMP_AFTER_MAX, TIMESTAMP_BEFORE_MAX,
};
use engine::partition::{MAX_INLINE_DECOMPRESS_BYTES, run_blocking_in_place};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::limits::INFLATED_BYTES_MAX;
use wire::record::{BatchHeader, Compression, RecordView, admit_and_visit};

/// Kafka's timestamp for a record that has none.
const NO_TIMESTAMP: i64 = -1;

/// A topic's limits on individual records. `None` means unlimited.
pub(super) struct RecordLimits {
    before_ms: Option<i64>,
    after_ms: Option<i64>,
    decompressed_bytes: Option<usize>,
}

impl RecordLimits {
    pub(super) fn from_topic(topic: &Topic) -> Self {
        let value = |name: &str| stored_value(&topic.attributes.labels, name);
        let time_limit = |name: &str| {
            value(name)?
                .parse::<i64>()
                .ok()
                .filter(|ms| (0..i64::MAX).contains(ms) && !topic.has_append_time())
        };
        let bytes = value(DECOMPRESSED_RECORD_BYTES_MAX).and_then(|bytes| bytes.parse::<usize>().ok());
        Self {
            before_ms: time_limit(TIMESTAMP_BEFORE_MAX),
            after_ms: time_limit(TIMESTAMP_AFTER_MAX),
            decompressed_bytes: bytes.filter(|bytes| *bytes < INFLATED_BYTES_MAX),
        }
    }

    pub(super) fn restricts_timestamps(&self) -> bool {
        self.before_ms.or(self.after_ms).is_some()
    }

    /// Checks batches whose encoding is valid. Kafka's default limits need only the batch headers.
    pub(super) fn check(&self, batches: &[(BatchHeader, Bytes)], now_ms: i64) -> Result<(), ApiError> {
        batches.iter().try_for_each(|(header, _)| self.check_timestamp(header.max_timestamp, now_ms))?;
        if self.before_ms.is_none() && self.decompressed_bytes.is_none() {
            return Ok(());
        }
        let check_all = || batches.iter().try_for_each(|batch| self.check_records(batch, now_ms));
        let bytes: usize = batches.iter().map(|(_, batch)| batch.len()).sum();
        if bytes > MAX_INLINE_DECOMPRESS_BYTES { run_blocking_in_place(check_all) } else { check_all() }
    }

    fn check_records(&self, batch: &(BatchHeader, Bytes), now_ms: i64) -> Result<(), ApiError> {
        let mut result: Result<(), ApiError> = Ok(());
        admit_and_visit(batch.clone(), &mut { INFLATED_BYTES_MAX }, &mut |record: &RecordView<'_>| {
            if result.is_ok() {
                result = self.check_record(&batch.0, record, now_ms);
            }
        })?;
        result
    }

    pub(super) fn check_record(
        &self,
        header: &BatchHeader,
        record: &RecordView<'_>,
        now_ms: i64,
    ) -> Result<(), ApiError> {
        let (bytes, is_compressed) = (record.body_len(), header.compression()? != Compression::None);
        if let Some(limit) = self.decompressed_bytes.filter(|limit| is_compressed && bytes > *limit) {
            let message = format!(
                "a record of {bytes} bytes exceeds the topic's {DECOMPRESSED_RECORD_BYTES_MAX} of {limit}"
            );
            return Err(ApiError::new(ErrorCode::InvalidRecord, message)
                .hint("send smaller records, or raise the limit"));
        }
        self.check_timestamp(record.timestamp_ms(header), now_ms)
    }

    fn check_timestamp(&self, timestamp_ms: i64, now_ms: i64) -> Result<(), ApiError> {
        let (name, limit_ms) = if timestamp_ms < now_ms {
            (TIMESTAMP_BEFORE_MAX, self.before_ms)
        } else {
            (TIMESTAMP_AFTER_MAX, self.after_ms)
        };
        match limit_ms {
            Some(ms) if timestamp_ms != NO_TIMESTAMP && timestamp_ms.abs_diff(now_ms) > ms.unsigned_abs() => {
                let message = format!(
                    "timestamp {timestamp_ms} differs from the broker's time {now_ms} by more than the topic's {name} of {ms}"
                );
                Err(ApiError::new(ErrorCode::InvalidTimestamp, message))
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use wire::record::RecordBatchBuilder;

    use super::*;

    #[test]
    fn every_record_of_a_batch_must_be_within_the_limits() {
        let limits = RecordLimits { before_ms: Some(100), after_ms: Some(10), decompressed_bytes: Some(500) };
        for (compression, timestamp_ms, size, expected) in [
            (Compression::None, 900, 1000, None),
            (Compression::Gzip, 1010, 400, None),
            (Compression::None, NO_TIMESTAMP, 1, None),
            (Compression::Gzip, 899, 400, Some(ErrorCode::InvalidTimestamp)),
            (Compression::None, 1011, 1, Some(ErrorCode::InvalidTimestamp)),
            (Compression::Gzip, 1000, 1000, Some(ErrorCode::InvalidRecord)),
        ] {
            let mut builder = RecordBatchBuilder::new(compression);
            builder.push(1000, None, None, &[]);
            builder.push(timestamp_ms, None, Some(vec![0; size].as_slice()), &[]);
            let batch = builder.build().unwrap();
            let result = limits.check(&[(BatchHeader::parse(&batch).unwrap(), batch)], 1000);
            assert_eq!(result.err().map(|error| error.code), expected, "{timestamp_ms}, {size}");
        }
    }
}
