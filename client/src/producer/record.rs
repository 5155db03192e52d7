//! Records as applications write them.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;

/// A record to be sent.
#[derive(Debug, Clone, Default)]
pub struct ProducerRecord {
    /// Topic; a clone of one `Arc` for many records costs no allocation.
    pub topic: Arc<str>,
    /// Partition; `None` lets the partitioner choose.
    pub partition: Option<u32>,
    /// Key: records of one key stay in one partition, in order.
    pub key: Option<Bytes>,
    /// Value; `None` for a record without one.
    pub value: Option<Bytes>,
    /// Headers, in order; names may repeat. [`null`](crate::null) is a value that is null rather than empty.
    pub headers: Vec<(String, Bytes)>,
    /// Unit: ms since the Unix epoch. `None`: the client's clock in `send`.
    pub timestamp_ms: Option<i64>,
}

impl ProducerRecord {
    /// A record with only a value.
    pub fn new(topic: impl Into<Arc<str>>, value: impl Into<Bytes>) -> Self {
        Self { topic: topic.into(), value: Some(value.into()), ..Self::default() }
    }

    /// A record that deletes its key from a compacted topic.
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

    /// Sets the timestamp. Unit: ms since the Unix epoch.
    #[must_use]
    pub fn timestamp_ms(mut self, timestamp_ms: i64) -> Self {
        self.timestamp_ms = Some(timestamp_ms);
        self
    }

    /// Lets the record appear in its topic only after this time, for every reader. Until then it waits under an id:
    /// see [`Delivery::schedule_id`](crate::Delivery::schedule_id).
    ///
    /// Such records keep no order with others. What is said of their time is noted among the headers, and not sent as
    /// one.
    #[must_use]
    pub fn delay(self, delay: Duration) -> Self {
        self.timed(DELAY, delay)
    }

    /// Lets the record appear in its topic only then; at once, if that has passed. As [`delay`](Self::delay).
    #[must_use]
    pub fn deliver_at(self, time: SystemTime) -> Self {
        self.timed(DELIVER_AT, time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default())
    }

    /// Queues and endpoints give the record up if it is not done after this time, counted from when it appears in
    /// its topic. Other readers are not concerned. As [`delay`](Self::delay), such records keep no order with others.
    #[must_use]
    pub fn ttl(self, time: Duration) -> Self {
        self.timed(TTL, time)
    }

    fn timed(mut self, name: &str, time: Duration) -> Self {
        self.headers.retain(|(known, _)| known != name);
        match time.as_millis() {
            0 => self,
            ms => self.header(name, ms.to_string()),
        }
    }
}

/// What an application says of a record's time stands among the headers until the record is sent: a record has public fields only,
/// and a new one would break programs that name them all. Unit: ms.
const DELAY: &str = "altair-send-delay";
const DELIVER_AT: &str = "altair-send-at";
const TTL: &str = "altair-send-ttl";

/// True for a header that is not sent as one.
pub(super) fn is_time(name: &str) -> bool {
    matches!(name, DELAY | DELIVER_AT | TTL)
}

/// What the application says of a record's time; 0 = nothing. Unit: ms.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Times {
    pub(super) delay: u64,
    pub(super) deliver_at: u64,
    pub(super) ttl: u64,
}

impl Times {
    /// `None` for a record like any other.
    pub(super) fn among(headers: &[(String, Bytes)]) -> Option<Self> {
        let mut times = Self::default();
        for (name, value) in headers {
            let time = match name.as_str() {
                DELAY => &mut times.delay,
                DELIVER_AT => &mut times.deliver_at,
                TTL => &mut times.ttl,
                _ => continue,
            };
            // Longer than any clock counts.
            *time = std::str::from_utf8(value).ok().and_then(|text| text.parse().ok()).unwrap_or(u64::MAX);
        }
        (times != Self::default()).then_some(times)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_knows_its_times_and_the_last_word_counts() {
        let times = |record: &ProducerRecord| Times::among(&record.headers);
        let record = ProducerRecord::new("orders", "v").header("type", "cake");
        assert_eq!(times(&record), None);
        let twice =
            record.delay(Duration::from_secs(9)).delay(Duration::from_secs(2)).ttl(Duration::from_secs(60));
        assert_eq!(times(&twice), Some(Times { delay: 2_000, ttl: 60_000, deliver_at: 0 }));
        let past = ProducerRecord::new("orders", "v").deliver_at(SystemTime::UNIX_EPOCH);
        assert!(past.headers.is_empty(), "a delivery time at the Unix epoch adds no header");
        let never = ProducerRecord::new("orders", "v").delay(Duration::MAX);
        assert_eq!(times(&never), Some(Times { delay: u64::MAX, ..Times::default() }));
    }
}
