//! Enforces the Kafka topic settings that limit the timestamp and the decompressed size of each record.

use engine::metadata::image::Topic;
use engine::metadata::topic::label_settings::stored_value;
use engine::metadata::topic::setting_table::{
    DECOMPRESSED_RECORD_BYTES_MAX, TIMESTAMP_AFTER_MAX, TIMESTAMP_BEFORE_MAX,
};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::limits::INFLATED_BYTES_MAX;
use wire::record::{BatchHeader, Compression, RecordView};

/// Kafka's timestamp for a record that has none.
const NO_TIMESTAMP: i64 = -1;

/// A topic's limits on individual records. `None` means unlimited.
#[derive(Default)]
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

    /// False if checking the maximum timestamp of a batch is sufficient, as it is with Kafka's default limits.
    pub(super) fn needs_records(&self) -> bool {
        self.before_ms.is_some() || self.decompressed_bytes.is_some()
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

    pub(super) fn check_timestamp(&self, timestamp_ms: i64, now_ms: i64) -> Result<(), ApiError> {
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
