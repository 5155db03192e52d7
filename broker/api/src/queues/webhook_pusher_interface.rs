//! The interface to webhook delivery, and the types that report endpoint health.

use std::sync::Arc;

use engine::queue::QueueDefinition;
use futures::future::BoxFuture;
use wire::api_error::ApiError;

/// The result of one request to a webhook endpoint.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct WebhookAttempt {
    /// When the request was sent, in Unix milliseconds.
    pub time_ms: i64,
    /// The value of the request's `webhook-id` header.
    pub id: String,
    /// HTTP status of the response, or 0 if there was no response.
    pub status: u16,
    /// Response time, in milliseconds.
    pub took_ms: u32,
    /// Description of the failure; empty on success.
    pub error: String,
    /// Short failure code, such as `refused`, `dns`, `timeout`, `tls_expired` or `status_503`; empty on
    /// success.
    pub fault: String,
    /// The start of the response body, as text.
    pub response_body: String,
}

/// The health of a webhook endpoint, as seen by one broker or merged across all brokers.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct WebhookHealthReport {
    /// True if the circuit breaker is open: only occasional probe requests are sent.
    pub is_circuit_open: bool,
    /// When the circuit breaker opened, in Unix milliseconds.
    pub open_since_ms: Option<i64>,
    /// Since when an idle endpoint has not accepted probe connections, in Unix milliseconds.
    pub unreachable_since_ms: Option<i64>,
    /// The [`WebhookAttempt::fault`] of the last request that failed since the last success, or of the last
    /// failed connection. Empty if there is none.
    pub last_fault: String,
    /// Number of requests awaiting a response.
    pub in_flight: u32,
    /// Current limit on concurrent requests.
    pub window: u32,
    /// The most recent requests, newest first.
    pub attempts: Vec<WebhookAttempt>,
    /// Number of successful requests. A broker's count restarts when it begins to lead partitions of the
    /// queue.
    pub delivered: u64,
    /// Number of failed requests, over the same period as `delivered`.
    pub failed: u64,
    /// Remaining time of a backoff that the endpoint requested, in milliseconds.
    pub pause_ms: u64,
}

/// One broker's delivery statistics across all webhook endpoints.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct BrokerWebhookStats {
    /// Number of endpoints whose queues have partitions that this broker leads.
    pub endpoints: u64,
    /// Number of those endpoints that are failing.
    pub failing: u64,
    /// Number of requests awaiting a response.
    pub in_flight: u64,
    /// Number of requests completed since the broker started.
    pub requests: u64,
    /// Number of completed requests that succeeded.
    pub succeeded: u64,
}

/// Sends requests to webhook endpoints. An injected dependency: the `push` crate implements it, and tests of
/// this crate run without one.
pub trait WebhookPusher: Send + Sync + 'static {
    /// Validates that requests can be sent to the endpoint of this queue. Returns the DNS error if its host does not
    /// resolve.
    ///
    /// # Errors
    /// `InvalidEndpoint` with the reason, or `InvalidRequest` if requests cannot be built from the settings.
    fn check(&self, queue: &QueueDefinition) -> BoxFuture<'_, Result<Option<String>, ApiError>>;

    /// Sends a synthetic test record and returns the result.
    fn test(&self, queue: Arc<QueueDefinition>) -> BoxFuture<'_, WebhookAttempt>;

    /// The health of the queue's endpoint, as seen by this broker.
    fn report(&self, queue: &QueueDefinition) -> Option<WebhookHealthReport>;

    /// This broker's delivery statistics across all endpoints.
    fn stats(&self) -> BrokerWebhookStats;
}
