//! Client metrics as plain numbers, which can be read at any time and exported to any monitoring system.
//!
//! Counters start at 0 and increase monotonically. Subtract two readings to get the change between them.

use std::time::Duration;

use crate::non_poisoning_locks::Mutex;

/// Metrics of a [`Producer`](crate::Producer): see [`Producer::metrics`](crate::Producer::metrics).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ProducerMetrics {
    /// Number of records acknowledged by a broker.
    pub records_written: u64,
    /// Number of records that were not written or whose outcome is unknown.
    pub records_failed: u64,
    /// Number of batches sent, including retries.
    pub batches_sent: u64,
    /// Number of batches in `batches_sent` that were retries.
    pub retries: u64,
    /// Total compressed size of the batches sent, in bytes.
    pub bytes_sent: u64,
    /// Number of failed attempts to write a batch, regardless of the final outcome of its records.
    pub errors: u64,
    /// Size of the records that are currently buffered or in flight, in bytes.
    pub buffered_bytes: u64,
    /// The configured `buffer_bytes`: the buffer size at which `send` has to wait.
    pub buffer_bytes: u64,
    /// Time from the first record of a batch being added until the batch is acknowledged.
    pub latency: Latency,
}

/// Metrics of a [`Consumer`](crate::Consumer) or [`GroupConsumer`](crate::GroupConsumer): see
/// [`Consumer::metrics`](crate::Consumer::metrics).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ConsumerMetrics {
    /// Number of records returned to the application.
    pub records: u64,
    /// Number of batches fetched.
    pub batches: u64,
    /// Total compressed size of the fetched batches, in bytes.
    pub bytes: u64,
    /// Number of failed attempts to fetch from a partition or to look up an offset in it.
    pub errors: u64,
    /// Size of the prefetched records that have not been returned yet, in bytes.
    pub buffered_bytes: u64,
    /// Number of records in the assigned partitions that have not been returned yet, according to the latest
    /// broker responses. `None` until a response has arrived for every partition.
    pub lag: Option<u64>,
}

/// Metrics of the connections of a [`Client`](crate::Client): see
/// [`Client::metrics`](crate::Client::metrics).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ConnectionMetrics {
    /// Number of connections that are open or being opened.
    pub connections: u64,
    /// Number of connection attempts.
    pub connects: u64,
    /// Number of failed connection attempts.
    pub connect_errors: u64,
    /// Number of completed calls to brokers, excluding producer streams.
    pub calls: u64,
    /// Number of completed calls that failed.
    pub call_errors: u64,
}

/// Latency statistics for an operation.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Latency {
    /// Number of operations.
    pub count: u64,
    /// Sum of all durations.
    pub total: Duration,
    /// Longest duration.
    pub max: Duration,
}

impl Latency {
    /// Returns the mean duration, or `None` if no operation has been recorded.
    pub fn mean(&self) -> Option<Duration> {
        (self.count > 0).then(|| self.total.div_f64(self.count as f64))
    }

    fn add(&mut self, elapsed: Duration) {
        self.count += 1;
        self.total = self.total.saturating_add(elapsed);
        self.max = self.max.max(elapsed);
    }
}

impl ProducerMetrics {
    /// Records the final outcome of a batch.
    pub(crate) fn record_batch_outcome(&mut self, records: u32, is_written: bool, elapsed: Duration) {
        if is_written {
            self.records_written += u64::from(records);
            self.latency.add(elapsed);
        } else {
            self.records_failed += u64::from(records);
        }
    }

    /// Records that a batch was sent.
    pub(crate) fn record_batch_sent(&mut self, bytes: usize, is_retry: bool) {
        self.batches_sent += 1;
        self.retries += u64::from(is_retry);
        self.bytes_sent += bytes as u64;
    }
}

/// Metrics shared between tasks. They are updated a few times per batch, never per record.
#[derive(Debug, Default)]
pub(crate) struct SharedMetrics<M>(Mutex<M>);

impl<M: Copy> SharedMetrics<M> {
    pub(crate) fn update(&self, add: impl FnOnce(&mut M)) {
        add(&mut self.0.lock());
    }

    pub(crate) fn snapshot(&self) -> M {
        *self.0.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_batch_is_excluded_from_latency() {
        let mut metrics = ProducerMetrics::default();
        assert_eq!(metrics.latency.mean(), None);
        metrics.record_batch_outcome(3, true, Duration::from_millis(10));
        metrics.record_batch_outcome(2, true, Duration::from_millis(30));
        metrics.record_batch_outcome(7, false, Duration::from_secs(9));
        assert_eq!((metrics.records_written, metrics.records_failed), (5, 7));
        assert_eq!(metrics.latency.mean(), Some(Duration::from_millis(20)));
        assert_eq!(metrics.latency.max, Duration::from_millis(30));
    }
}
