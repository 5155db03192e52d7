//! The destination of a push queue's records: an HTTP endpoint or another topic.

use std::sync::Arc;
use std::time::Duration;

use api::{Api, DecodedRecord, LeasedRecord, QueueDefinition, TraceParent, WebhookAttempt};
use engine::runtime::TaskScope;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use super::classify_response::DeliveryResult;
use super::egress_connector::EgressConnector;
use super::sender::WebhookSender;

/// Backoff after a transient failure to write to the destination topic.
const TOPIC_RETRY_BACKOFF: Duration = Duration::from_secs(1);

/// The destination of a queue's records, according to one version of its settings.
pub(crate) enum Destination {
    Endpoint(Box<WebhookSender>),
    /// The topic with this name.
    Topic(String),
}

impl Destination {
    /// Creates the destination that the queue's settings specify.
    ///
    /// # Errors
    /// Returns a message if the queue has no endpoint, or if its URL or custom headers are invalid.
    pub(crate) fn from_queue(
        queue: &QueueDefinition,
        egress: &Arc<EgressConnector>,
        tasks: &TaskScope,
    ) -> Result<Self, String> {
        match queue.settings.target_topic() {
            Some(topic) => Ok(Self::Topic(topic.to_owned())),
            None => WebhookSender::new(queue, egress, tasks).map(|sender| Self::Endpoint(Box::new(sender))),
        }
    }

    /// Sends the records together. Returns the attempt, the overall result and, for a topic, the result of
    /// each record. `trace_parent` identifies the request's span.
    ///
    /// # Cancel safety
    /// If cancelled, the records may still be delivered.
    pub(crate) async fn send(
        &self,
        (api, queue): (&Api, &QueueDefinition),
        records: &[LeasedRecord],
        decoded: &[DecodedRecord],
        trace_parent: Option<TraceParent>,
    ) -> (WebhookAttempt, DeliveryResult, Option<Vec<DeliveryResult>>) {
        let (now_ms, start) = (api.access.now_ms(), Instant::now());
        let topic = match self {
            Self::Endpoint(sender) => {
                let (attempt, result) = sender.send(records, decoded, trace_parent, now_ms).await;
                return (attempt, result, None);
            }
            Self::Topic(topic) => topic,
        };
        let timeout = queue.settings.push.as_ref().map_or(0, |push| push.timeout_ms);
        let deadline = start + Duration::from_millis(u64::from(timeout));
        let results = api.queues.copy_to_topic(queue, topic, records, deadline).await;
        let failed =
            results.iter().zip(records).find_map(|(result, record)| Some((result.as_ref().err()?, record)));
        let reported_record = failed.map(|(_, record)| record).or(records.first());
        let attempt = WebhookAttempt {
            time_ms: now_ms,
            id: reported_record
                .map(|leased| format!("{}/{}@{}", leased.topic, leased.partition, leased.record.offset))
                .unwrap_or_default(),
            took_ms: u32::try_from(start.elapsed().as_millis()).unwrap_or(u32::MAX),
            error: failed.map(|(error, _)| error.to_string()).unwrap_or_default(),
            ..WebhookAttempt::default()
        };
        let record_results: Vec<DeliveryResult> = results.iter().map(classify_write).collect();
        // The destination is healthy if it accepted at least one record.
        let overall = record_results
            .iter()
            .find(|result| **result == DeliveryResult::Delivered)
            .or(record_results.first());
        (attempt, overall.cloned().unwrap_or(DeliveryResult::Delivered), Some(record_results))
    }

    /// Probes an HTTP endpoint by connecting to it. Returns the error code (empty on success), or `None` for
    /// a topic.
    pub(crate) async fn probe(&self) -> Option<&'static str> {
        match self {
            Self::Endpoint(sender) => Some(sender.probe().await),
            Self::Topic(_) => None,
        }
    }

    /// Closes connections that have exceeded the idle timeout.
    pub(crate) fn close_idle(&self) {
        if let Self::Endpoint(sender) = self {
            sender.close_idle();
        }
    }
}

/// Classifies the result of writing one record to the destination topic.
fn classify_write(write_result: &Result<(), ApiError>) -> DeliveryResult {
    use ErrorCode::{InvalidRecord, InvalidTimestamp, RecordTooLarge, RequestTooLarge, SchemaViolation};
    let Err(error) = write_result else { return DeliveryResult::Delivered };
    match error.code {
        InvalidRecord | InvalidTimestamp | RecordTooLarge | RequestTooLarge | SchemaViolation => {
            DeliveryResult::Invalid(format!("{error:#}"))
        }
        // A transient error, such as an unavailable leader, does not count against the record.
        _ if error.retriable() || !error.definite() => DeliveryResult::RetryLater(Some(TOPIC_RETRY_BACKOFF)),
        // A read-only topic becomes writable when its mirror is promoted or its switchover is cancelled.
        ErrorCode::TopicReadOnly => DeliveryResult::RetryLater(Some(TOPIC_RETRY_BACKOFF)),
        _ => DeliveryResult::Failed(format!("{error:#}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_permanent_errors_count_as_failures() {
        let classify = |code| classify_write(&Err(ApiError::new(code, "no")));
        assert!(matches!(classify(ErrorCode::RecordTooLarge), DeliveryResult::Invalid(_)));
        assert!(matches!(classify(ErrorCode::UnknownTopic), DeliveryResult::Failed(_)));
        for transient in [ErrorCode::NoLeader, ErrorCode::Unavailable, ErrorCode::OutcomeUnknown] {
            assert_eq!(
                classify(transient),
                DeliveryResult::RetryLater(Some(TOPIC_RETRY_BACKOFF)),
                "{transient:?}"
            );
        }
    }
}
