//! `ProducerRecord`, the record type that applications send, and its delay and TTL options.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use wire::pb;

/// A record to be sent.
#[derive(Debug, Clone, Default)]
pub struct ProducerRecord {
    /// The destination topic. Cloning one `Arc` for many records avoids an allocation per record.
    pub topic: Arc<str>,
    /// The destination partition, or `None` to let the partitioner choose.
    pub partition: Option<u32>,
    /// The key. With the default partitioner, records with the same key go to the same partition, in order.
    pub key: Option<Bytes>,
    /// The value, or `None` for a null value (a tombstone in a compacted topic).
    pub value: Option<Bytes>,
    /// The headers, in order. Names may repeat. Use [`null`](crate::null) for a value that is null rather
    /// than empty.
    pub headers: Vec<(String, Bytes)>,
    /// The timestamp, as Unix time in milliseconds. If `None`, `send` uses the client's clock.
    pub timestamp_ms: Option<i64>,
}

impl ProducerRecord {
    /// Creates a record with a value and no key.
    pub fn new(topic: impl Into<Arc<str>>, value: impl Into<Bytes>) -> Self {
        Self { topic: topic.into(), value: Some(value.into()), ..Self::default() }
    }

    /// Creates a tombstone: a record without a value, which deletes its key from a compacted topic.
    pub fn tombstone(topic: impl Into<Arc<str>>, key: impl Into<Bytes>) -> Self {
        Self { topic: topic.into(), key: Some(key.into()), ..Self::default() }
    }

    /// Sets the key.
    #[must_use]
    pub fn key(mut self, key: impl Into<Bytes>) -> Self {
        self.key = Some(key.into());
        self
    }

    /// Sets the partition.
    #[must_use]
    pub fn partition(mut self, partition: u32) -> Self {
        self.partition = Some(partition);
        self
    }

    /// Adds a header.
    #[must_use]
    pub fn header(mut self, name: impl Into<String>, value: impl Into<Bytes>) -> Self {
        self.headers.push((name.into(), value.into()));
        self
    }

    /// Sets the timestamp, as Unix time in milliseconds.
    #[must_use]
    pub fn timestamp_ms(mut self, timestamp_ms: i64) -> Self {
        self.timestamp_ms = Some(timestamp_ms);
        self
    }

    /// Delays the record, so that it appears in its topic, for all readers, only after `delay`. Until then it
    /// is identified by a schedule ID. See [`Delivery::schedule_id`](crate::Delivery::schedule_id).
    ///
    /// Delayed records are not ordered relative to other records. The delay is kept in `headers` until the
    /// record is sent, but is not sent as a header.
    #[must_use]
    pub fn delay(self, delay: Duration) -> Self {
        self.with_timing_header(DELAY_HEADER, delay)
    }

    /// Delays the record until `time`, or not at all if that time has passed. See [`delay`](Self::delay) for
    /// details.
    #[must_use]
    pub fn deliver_at(self, time: SystemTime) -> Self {
        self.with_timing_header(
            DELIVER_AT_HEADER,
            time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default(),
        )
    }

    /// Sets the time to live (TTL), counted from when the record appears in its topic. Queues and webhook
    /// subscriptions expire the record if it is not acknowledged within that time. Key lookups then treat
    /// its key as absent. Other readers are not affected. As with [`delay`](Self::delay), such records are not
    /// ordered relative to other records.
    ///
    /// Zero means no TTL, so the record never expires. Any other TTL is at least one millisecond.
    #[must_use]
    pub fn ttl(self, ttl: Duration) -> Self {
        let ttl = if ttl.is_zero() { ttl } else { ttl.max(Duration::from_millis(1)) };
        self.with_timing_header(TTL_HEADER, ttl)
    }

    /// Converts the record to its protocol form, in which the timing pseudo-headers are fields.
    pub(crate) fn into_proto(self, timestamp_ms: i64) -> pb::Record {
        let timing = RecordDelayAndTtl::from_headers(&self.headers).unwrap_or_default();
        let record = pb::Record {
            key: self.key,
            value: self.value,
            timestamp_ms,
            deliver_at_ms: i64::try_from(timing.deliver_at).unwrap_or(i64::MAX),
            delay_ms: timing.delay,
            ttl_ms: timing.ttl,
            ..Default::default()
        };
        record.with_headers(self.headers.into_iter().filter(|(name, _)| !is_timing_header(name)))
    }

    fn with_timing_header(mut self, name: &str, duration: Duration) -> Self {
        self.headers.retain(|(existing, _)| existing != name);
        match duration.as_millis() {
            0 => self,
            ms => self.header(name, ms.to_string()),
        }
    }
}

/// Pseudo-headers that hold a record's delay, delivery time and TTL, in milliseconds, until it is sent. They
/// are not struct fields because all fields of `ProducerRecord` are public, so adding one would break code
/// that lists them all.
const DELAY_HEADER: &str = "altair-send-delay";
const DELIVER_AT_HEADER: &str = "altair-send-at";
const TTL_HEADER: &str = "altair-send-ttl";

/// Returns true for a timing pseudo-header, which is not sent as a record header.
pub(super) fn is_timing_header(name: &str) -> bool {
    matches!(name, DELAY_HEADER | DELIVER_AT_HEADER | TTL_HEADER)
}

/// A record's delay, delivery time and TTL, in milliseconds. Zero means not set.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct RecordDelayAndTtl {
    pub(super) delay: u64,
    pub(super) deliver_at: u64,
    pub(super) ttl: u64,
}

impl RecordDelayAndTtl {
    /// Reads the timing pseudo-headers. Returns `None` if the record has none.
    pub(super) fn from_headers(headers: &[(String, Bytes)]) -> Option<Self> {
        let mut timing = Self::default();
        for (name, value) in headers {
            let field = match name.as_str() {
                DELAY_HEADER => &mut timing.delay,
                DELIVER_AT_HEADER => &mut timing.deliver_at,
                TTL_HEADER => &mut timing.ttl,
                _ => continue,
            };
            // A value that does not parse as `u64` is too large, so saturate it.
            *field = std::str::from_utf8(value).ok().and_then(|text| text.parse().ok()).unwrap_or(u64::MAX);
        }
        (timing != Self::default()).then_some(timing)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_zero_ttl_means_no_ttl() {
        let ttl_ms =
            |nanos| ProducerRecord::new("locks", "v").ttl(Duration::from_nanos(nanos)).into_proto(0).ttl_ms;
        assert_eq!([0, 1, 999_999, 2_000_000].map(ttl_ms), [0, 1, 1, 2]);
    }

    #[test]
    fn timing_options_round_trip_and_last_value_wins() {
        let timing = |record: &ProducerRecord| RecordDelayAndTtl::from_headers(&record.headers);
        let record = ProducerRecord::new("orders", "v").header("type", "cake");
        assert_eq!(timing(&record), None);
        let twice =
            record.delay(Duration::from_secs(9)).delay(Duration::from_secs(2)).ttl(Duration::from_secs(60));
        assert_eq!(timing(&twice), Some(RecordDelayAndTtl { delay: 2_000, ttl: 60_000, deliver_at: 0 }));
        let past = ProducerRecord::new("orders", "v").deliver_at(SystemTime::UNIX_EPOCH);
        assert!(past.headers.is_empty(), "a delivery time at the Unix epoch adds no header");
        let never = ProducerRecord::new("orders", "v").delay(Duration::MAX);
        assert_eq!(
            timing(&never),
            Some(RecordDelayAndTtl { delay: u64::MAX, ..RecordDelayAndTtl::default() })
        );
    }
}
