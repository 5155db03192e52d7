//! Sends webhook requests to an HTTP endpoint, using one version of the queue's settings.

use std::sync::Arc;
use std::time::Duration;

use api::{DecodedRecord, LeasedRecord, QueueDefinition, TRACEPARENT, TraceParent, WebhookAttempt};
use engine::runtime::TaskScope;
use tokio::time::Instant;
use wire::ids::{Offset, PartitionIndex};
use wire::record::OwnedRecord;

use super::classify_response::DeliveryResult;
use super::connection_pool::ConnectionPool;
use super::egress_connector::EgressConnector;
use super::fault_code::status_fault_code;
use super::request_builder::{RequestBuilder, ascii_header_value};
use super::url::{EndpointUrl, InvalidUrl};

/// Sends records of one queue to its endpoint.
pub(crate) struct WebhookSender {
    request_builder: RequestBuilder,
    pool: ConnectionPool,
    timeout: Duration,
}

impl WebhookSender {
    /// Creates a sender. Connections are opened on demand.
    ///
    /// # Errors
    /// Returns a message if the queue has no endpoint, or if its URL or custom headers are invalid.
    pub(crate) fn new(
        queue: &QueueDefinition,
        egress: &Arc<EgressConnector>,
        tasks: &TaskScope,
    ) -> Result<Self, String> {
        let push = queue.settings.push.as_ref().ok_or("the subscription has no endpoint")?;
        let url: EndpointUrl = push.url.parse().map_err(|error: InvalidUrl| error.to_string())?;
        Ok(Self {
            request_builder: RequestBuilder::new(queue, push, &url).map_err(|error| error.to_string())?,
            pool: ConnectionPool::new(
                egress.clone(),
                url,
                tasks.clone(),
                Duration::from_millis(u64::from(push.terms.connect_timeout_ms)),
            ),
            timeout: Duration::from_millis(u64::from(push.timeout_ms)),
        })
    }

    /// Sends the records in one request. `trace_parent` identifies the request's span if its single record is
    /// being traced. `now_ms` is in Unix milliseconds.
    ///
    /// # Cancel safety
    /// If cancelled, the endpoint may still have received the records.
    pub(crate) async fn send(
        &self,
        records: &[LeasedRecord],
        decoded: &[DecodedRecord],
        trace_parent: Option<TraceParent>,
        now_ms: i64,
    ) -> (WebhookAttempt, DeliveryResult) {
        let start = Instant::now();
        let (id, mut request) = self.request_builder.build(records, decoded, now_ms);
        // Only a request with a single record has a `traceparent` header.
        if let (Some(trace_parent), Some(header)) = (trace_parent, request.headers_mut().get_mut(TRACEPARENT))
        {
            *header = ascii_header_value(trace_parent.to_string());
        }
        let response = self.pool.send(request, self.timeout).await;
        let elapsed = start.elapsed();
        let result = DeliveryResult::from_response(&response, now_ms.saturating_add(millis(elapsed)));
        let is_truncated = response.as_ref().is_ok_and(|response| !response.is_complete);
        let error = match result.error_message() {
            error if error.is_empty() && is_truncated => {
                "the records were delivered, but the connection was closed because the response was \
                     incomplete or larger than 64 KiB"
                    .to_owned()
            }
            error => error,
        };
        let fault = match &response {
            Ok(response) => status_fault_code(response.status),
            Err(fault) => fault.code().to_owned(),
        };
        let (status, response) = response
            .map_or_else(|_| (0, String::new()), |response| (response.status.as_u16(), response.body_prefix));
        let took_ms = u32::try_from(elapsed.as_millis()).unwrap_or(u32::MAX);
        (
            WebhookAttempt { time_ms: now_ms, id, status, took_ms, error, fault, response_body: response },
            result,
        )
    }

    /// Opens a connection without sending a request. Returns the error code, or an empty string on success.
    pub(crate) async fn probe(&self) -> &'static str {
        self.pool.probe().await.err().map_or("", |fault| fault.code())
    }

    /// Closes connections that have exceeded the idle timeout.
    pub(crate) fn close_idle(&self) {
        self.pool.close_idle();
    }
}

/// Builds a synthetic record for testing whether an endpoint responds.
pub(crate) fn test_record(queue: &QueueDefinition, now_ms: i64) -> LeasedRecord {
    let topic = queue.settings.topics.topics.first().map_or("test", String::as_str);
    let value = serde_json::json!({ "test": true, "queue": queue.name.0 });
    let record = OwnedRecord {
        offset: Offset(0),
        timestamp_ms: now_ms,
        key: None,
        value: Some(value.to_string().into()),
        headers: vec![("altair-test".to_owned(), "true".into())],
    };
    LeasedRecord {
        topic: topic.to_owned(),
        partition: PartitionIndex(0),
        record: Arc::new(record),
        lease: String::new(),
        failures: 0,
        attempt: 1,
        lease_until_ms: now_ms,
    }
}

fn millis(duration: Duration) -> i64 {
    i64::try_from(duration.as_millis()).unwrap_or(i64::MAX)
}
