//! One call of a handler: its time limit, its panics and the report of its outcome.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::time::Instant;
use wire::error_code::ErrorCode;
use wire::pb::settlement::Outcome as SettleAction;

use super::handler_outcome::Outcome;
use super::lease::Lease;
use super::leased_record::{QueueRecord, settle};
use super::settlement_sender::SettlementSender;

/// Completes when the broker has responded to a record's outcome, or the settler has stopped retrying.
pub(super) type Confirmation = BoxFuture<'static, ()>;

/// The parts of a record that the worker needs while a handler owns the record.
#[derive(Clone)]
pub(super) struct Job {
    pub(super) lease: Arc<Lease>,
    settler: Arc<SettlementSender>,
    topic: Arc<str>,
    partition: u32,
    offset: u64,
}

impl Job {
    pub(super) fn new(record: &QueueRecord, settler: &Arc<SettlementSender>) -> Self {
        Self {
            lease: Arc::clone(&record.lease),
            settler: Arc::clone(settler),
            topic: Arc::clone(&record.topic),
            partition: record.partition,
            offset: record.offset,
        }
    }

    /// Logs a warning that names the record.
    pub(super) fn warn(&self, message: &str) {
        let Self { topic, partition, offset, .. } = self;
        tracing::warn!(queue = self.settler.rpc.queue, %topic, partition, offset, "{message}");
    }

    /// Logs that the job exceeded its time limit, and returns its outcome.
    pub(super) fn time_out(&self, limit: Duration) -> Outcome {
        let reason = format!("time limit of {} exceeded", format_duration(limit));
        self.warn(&reason);
        Outcome::Failed(reason)
    }

    /// Settles the record, unless its handler has done so.
    pub(super) fn settle(self, outcome: Outcome) -> Confirmation {
        let settled = settle(&self.settler, &self.lease, outcome);
        Box::pin(async move {
            let Err(error) = settled.await else {
                return self.lease.wait_until_confirmed().await;
            };
            self.warn(&format!(
                "failed to report the outcome of a processed record to the broker; the record may be \
                 redelivered: {error}"
            ));
            // The broker refused a rejection or a delay. Retry after the backoff instead of the whole lease.
            if matches!(error.code(), ErrorCode::NoDeadLetterTopic | ErrorCode::InvalidRequest) {
                drop(
                    self.settler
                        .submit(Arc::clone(&self.lease), SettleAction::Failed(error.to_string()))
                        .await,
                );
            }
        })
    }
}

/// Awaits a handler, and converts its panic into a failure.
pub(crate) async fn catch_panic(handler: impl Future<Output = Outcome>) -> Outcome {
    let handled = AssertUnwindSafe(handler).catch_unwind().await;
    handled.unwrap_or_else(|_| Outcome::Failed("the handler panicked".to_owned()))
}

/// Awaits a handler, and drops it at the time limit. Returns `None` if it exceeded the limit.
pub(super) async fn run_with_limit(
    handler: impl Future<Output = Outcome>,
    limit: Option<Duration>,
) -> Option<Outcome> {
    let Some(limit) = limit else { return Some(catch_panic(handler).await) };
    let (started_at, mut is_in_time) = (Instant::now(), true);
    // The timeout is inside `catch_panic`, because dropping the handler can panic too.
    let outcome = catch_panic(async {
        let result = tokio::time::timeout(limit, handler).await;
        // A handler that blocks its thread can return after the limit.
        is_in_time = result.is_ok() && started_at.elapsed() <= limit;
        result.unwrap_or(Outcome::Done)
    })
    .await;
    is_in_time.then_some(outcome)
}

/// Formats a duration in the largest unit that divides it, such as `5m` or `1500ms`.
fn format_duration(duration: Duration) -> String {
    let nanos = duration.as_nanos();
    [("h", 3_600_000), ("m", 60_000), ("s", 1_000), ("ms", 1)]
        .into_iter()
        .map(|(unit, millis): (&str, u128)| (unit, millis * 1_000_000))
        .find(|(_, size)| nanos.is_multiple_of(*size))
        .map_or_else(|| format!("{duration:?}"), |(unit, size)| format!("{}{unit}", nanos / size))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_limit_is_formatted_as_users_write_it() {
        let formatted = [7_200_000, 300_000, 90_000, 1_500].map(Duration::from_millis).map(format_duration);
        assert_eq!(formatted, ["2h", "5m", "90s", "1500ms"]);
    }
}
