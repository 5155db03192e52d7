//! Tests a queue handler without a broker.
//!
//! ```
//! use std::time::Duration;
//!
//! use altair_client::testing::{TestRecord, run_handler};
//! use altair_client::{Outcome, QueueRecord};
//!
//! async fn charge(order: QueueRecord) -> Outcome {
//!     Outcome::Release(Duration::from_secs(10) * order.attempt())
//! }
//!
//! # #[tokio::main]
//! # async fn main() {
//! let outcome = run_handler(charge, TestRecord::new(r#"{"cakes": 1}"#).key("7").attempt(3)).await;
//! assert_eq!(outcome, Outcome::Release(Duration::from_secs(30)));
//! # }
//! ```

use std::sync::Arc;

use bytes::Bytes;
use wire::pb;

use crate::producer::ProducerRecord;
use crate::queue::{IntoOutcome, Outcome, QueueRecord, TestDelivery, catch_panic};

/// The default name of the topic and of the queue.
const DEFAULT_NAME: &str = "test";

/// The record that [`run_handler`] delivers. Convert a [`ProducerRecord`] to set the topic, the partition, the
/// timestamp or a null value.
#[derive(Debug, Clone)]
#[must_use]
pub struct TestRecord {
    record: ProducerRecord,
    queue: String,
    attempt: u32,
    is_last_attempt: bool,
    is_lease_lost: bool,
}

impl TestRecord {
    /// Creates the first delivery of a record with this value, in the topic and the queue `test`.
    pub fn new(value: impl Into<Bytes>) -> Self {
        ProducerRecord::new(DEFAULT_NAME, value).into()
    }

    /// Sets the key.
    pub fn key(self, key: impl Into<Bytes>) -> Self {
        Self { record: self.record.key(key), ..self }
    }

    /// Adds a header.
    pub fn header(self, name: impl Into<String>, value: impl Into<Bytes>) -> Self {
        Self { record: self.record.header(name, value), ..self }
    }

    /// Sets [`QueueRecord::queue`].
    pub fn queue(self, queue: impl Into<String>) -> Self {
        Self { queue: queue.into(), ..self }
    }

    /// Sets [`QueueRecord::attempt`], which is at least 1.
    pub fn attempt(self, attempt: u32) -> Self {
        Self { attempt: attempt.max(1), ..self }
    }

    /// Sets [`QueueRecord::is_last_attempt`].
    pub fn last_attempt(self, is_last_attempt: bool) -> Self {
        Self { is_last_attempt, ..self }
    }

    /// Sets [`QueueRecord::is_lease_lost`]. If true, the handler's own settlements and extensions fail with
    /// `LeaseLost`.
    pub fn lease_lost(self, is_lease_lost: bool) -> Self {
        Self { is_lease_lost, ..self }
    }
}

impl From<ProducerRecord> for TestRecord {
    fn from(record: ProducerRecord) -> Self {
        Self {
            record,
            queue: DEFAULT_NAME.to_owned(),
            attempt: 1,
            is_last_attempt: false,
            is_lease_lost: false,
        }
    }
}

/// Calls a handler of [`QueueWorker::run`](crate::QueueWorker::run) with one record, and returns the outcome that a
/// worker would report. An error or a panic is [`Outcome::Failed`]. If the handler settles the record itself, for
/// example with [`QueueRecord::reject`], that outcome counts.
pub async fn run_handler<H, F>(handler: H, record: impl Into<TestRecord>) -> Outcome
where
    H: FnOnce(QueueRecord) -> F,
    F: Future<Output: IntoOutcome>,
{
    let TestRecord { record, queue, attempt, is_last_attempt, is_lease_lost } = record.into();
    let (topic, timestamp_ms) = (Arc::clone(&record.topic), record.timestamp_ms.unwrap_or(0));
    let leased = pb::LeasedRecord {
        partition: record.partition.unwrap_or(0),
        record: Some(pb::StoredRecord {
            record: Some(record.into_proto(timestamp_ms)),
            ..Default::default()
        }),
        attempt,
        ..Default::default()
    };
    let delivery =
        Arc::new(TestDelivery { queue, is_last_attempt, is_lease_lost, outcome: Default::default() });
    let record = QueueRecord::from_test_delivery(topic, leased, Arc::clone(&delivery));
    let returned = catch_panic(async move { handler(record).await.into_outcome() }).await;
    delivery.outcome.get().cloned().unwrap_or(returned).truncate_reason()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use wire::error_code::ErrorCode;

    use super::*;

    #[tokio::test]
    async fn handler_sees_the_record_as_a_worker_delivers_it() {
        let produced = ProducerRecord::new("orders", "cake").partition(2).ttl(Duration::from_secs(9));
        let record = TestRecord::from(produced).key("7").header("type", "bun");
        let handler = |record: QueueRecord| async move {
            assert_eq!((&*record.topic, record.partition, record.queue()), ("orders", 2, "billing"));
            assert_eq!((&record.key, &record.value), (&Some("7".into()), &Some("cake".into())));
            assert_eq!(record.headers, [("type".to_owned(), Bytes::from("bun"))]);
            assert_eq!(
                (record.attempt(), record.is_last_attempt(), record.is_lease_lost()),
                (3, true, false)
            );
            record.extend(Duration::from_secs(60)).await
        };
        let outcome = run_handler(handler, record.queue("billing").attempt(3).last_attempt(true)).await;
        assert_eq!(outcome, Outcome::Done);
    }

    #[tokio::test]
    async fn results_are_classified_as_in_a_worker() {
        let handler = |record: QueueRecord| async move {
            match record.value.as_deref().unwrap() {
                b"error" => Err("x".repeat(2_000)),
                b"panic" => panic!("intentional panic in the test handler"),
                _ => record.reject("no amount").await.map_err(|error| error.to_string()),
            }
        };
        let run = |value: &'static str| run_handler(handler, TestRecord::new(value));
        assert_eq!(run("error").await, Outcome::Failed("x".repeat(1_000)));
        assert_eq!(run("panic").await, Outcome::Failed("the handler panicked".into()));
        assert_eq!(run("settle").await, Outcome::Rejected("no amount".into()));
    }

    #[tokio::test]
    async fn lost_lease_cannot_be_extended() {
        let handler = |record: QueueRecord| async move {
            assert!(record.is_lease_lost());
            assert_eq!(
                record.extend(Duration::from_secs(60)).await.unwrap_err().code(),
                ErrorCode::LeaseLost
            );
        };
        assert_eq!(run_handler(handler, TestRecord::new("").lease_lost(true)).await, Outcome::Done);
    }
}
