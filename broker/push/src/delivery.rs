//! Delivers leased records to their destination and converts the results into settlements.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use api::{
    Api, DecodedRecord, LeasedRecord, QueueDefinition, RateLimiter, RequestedSettlement, Settlement,
    SpanAttributes, SpanOperation, WebhookAttempt, trace_from_headers,
};
use engine::runtime::{MemoryBudget, MemoryReservation, MemoryUse, Random, TaskScope};
use tokio::sync::Semaphore;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::ids::BrokerId;

use super::classify_response::DeliveryResult;
use super::delivery_log::DeliveryLog;
use super::destination::Destination;
use super::egress_connector::EgressConnector;
use super::endpoint_health::{CompletedWebhookRequest, EndpointHealthAndLimits};
use super::metrics::PushMetrics;

/// One endpoint may use at most this fraction (1/16) of the in-flight byte limit.
const ENDPOINT_SHARE_DIVISOR: usize = 16;
/// Maximum number of endpoint probes per second. With more endpoints, each one is probed less often.
const MAX_PROBES_PER_SECOND: u32 = 50;

/// State shared by all push workers of a broker.
pub(crate) struct SharedPushWorkerState {
    pub(crate) api: Api,
    pub(crate) broker_id: BrokerId,
    pub(crate) egress: Arc<EgressConnector>,
    pub(crate) tasks: TaskScope,
    pub(crate) random: Random,
    pub(crate) metrics: PushMetrics,
    pub(crate) memory: MemoryBudget,
    /// Limits the number of concurrent requests from this broker.
    pub(crate) request_permits: Arc<Semaphore>,
    /// Limits the rate of probes across all endpoints.
    pub(crate) probe_limiter: Mutex<RateLimiter>,
}

impl SharedPushWorkerState {
    /// Takes a token from the probe rate limiter. Returns `false` if none is available.
    pub(crate) fn try_acquire_probe(&self, now: Instant) -> bool {
        let mut probe_limiter = self.probe_limiter.lock().unwrap_or_else(PoisonError::into_inner);
        probe_limiter.try_acquire(Duration::from_secs(1) / MAX_PROBES_PER_SECOND, now)
    }

    /// Starts the queue's delivery log, if it has a log topic.
    pub(crate) fn start_log(&self, queue: &QueueDefinition) -> Option<DeliveryLog> {
        let names = (queue.name.0.clone(), queue.settings.log_topic.clone()?);
        let (memory, dropped) = (self.memory.clone(), self.metrics.log_dropped.clone());
        Some(DeliveryLog::start(self.api.clone(), &self.tasks, names, memory, dropped))
    }
}

/// Returns `true` if an endpoint that holds these records must not lease more yet. An endpoint with nothing in flight
/// is always allowed to.
pub(crate) fn is_over_limit(held: &MemoryReservation) -> bool {
    let budget = held.budget();
    held.bytes() > 0
        && (held.bytes() > budget.limit(MemoryUse::Webhooks) / ENDPOINT_SHARE_DIVISOR
            || budget.available(MemoryUse::Webhooks) == 0)
}

/// The most bytes that an endpoint leases at once. It always gets one record, however large that is.
pub(crate) fn max_receive_bytes(budget: &MemoryBudget) -> usize {
    (budget.available(MemoryUse::Webhooks) / 2).max(1)
}

/// Delivers records to one destination, using one version of the queue's settings.
pub(crate) struct PushDeliverer {
    pub(crate) context: Arc<SharedPushWorkerState>,
    pub(crate) queue: Arc<QueueDefinition>,
    pub(crate) endpoint: Arc<EndpointHealthAndLimits>,
    pub(crate) destination: Destination,
    pub(crate) log: Option<DeliveryLog>,
}

impl PushDeliverer {
    /// Sends the records in one request and returns a settlement for each. The caller must have called
    /// [`EndpointHealthAndLimits::start_request`].
    pub(crate) async fn deliver(self: Arc<Self>, records: Vec<LeasedRecord>) -> Vec<Settlement> {
        let (context, sent_at) = (&self.context, Instant::now());
        let spans = context.api.access.spans();
        let start_span = |leased: &LeasedRecord| {
            let span = spans.begin(|| trace_from_headers(&leased.record.headers))?;
            Some((
                span,
                SpanAttributes {
                    operation: SpanOperation::Push,
                    ..SpanAttributes::from_leased(leased, &self.queue.name.0)
                },
            ))
        };
        let active_spans: Vec<_> = records.iter().filter_map(start_span).collect();
        let trace_parent = active_spans.first().map(|(span, _)| span.child_context());
        let (attempt, result, record_results) = match self.decode(&records).await {
            Ok(decoded) => {
                let mut reservation = context.memory.reservation(MemoryUse::Webhooks);
                reservation.resize(decoded.iter().map(DecodedRecord::json_bytes).sum());
                self.destination.send((&context.api, &self.queue), &records, &decoded, trace_parent).await
            }
            Err(error) => {
                let (time_ms, reason) = (context.api.access.now_ms(), error.to_string());
                let result = if error.retriable() {
                    DeliveryResult::RetryLater(None)
                } else {
                    DeliveryResult::Invalid(reason.clone())
                };
                (WebhookAttempt { time_ms, error: reason, ..WebhookAttempt::default() }, result, None)
            }
        };
        for (span, attributes) in active_spans {
            spans.end(
                span,
                SpanAttributes { status: attempt.status, error_type: attempt.fault.clone(), ..attributes },
            );
        }
        context.metrics.record_attempt(result.metric_label());
        if let Some(log) = &self.log {
            log.append(&records, &attempt, result == DeliveryResult::Delivered);
        }
        let completed = CompletedWebhookRequest {
            attempt,
            result: result.clone(),
            sent_at,
            jitter: context.random.u64(),
        };
        let now = Instant::now();
        match self.endpoint.finish_request(completed, now) {
            (false, true) => {
                context.metrics.circuits_open.inc();
                tracing::info!(queue = %self.queue.name, "endpoint is failing, opened circuit breaker");
            }
            (true, false) => {
                context.metrics.circuits_open.dec();
                tracing::info!(queue = %self.queue.name, "endpoint recovered, closed circuit breaker");
            }
            _ => {}
        }
        let delay = self.endpoint.blocked_until(now).map_or(Duration::ZERO, |until| until - now);
        if result == DeliveryResult::Gone {
            self.pause_queue().await;
        }
        let record_results = record_results.unwrap_or_else(|| vec![result; records.len()]);
        let settlement = |(record, result): (LeasedRecord, DeliveryResult)| Settlement {
            lease: record.lease,
            outcome: settlement_outcome(&result, delay),
        };
        records.into_iter().zip(record_results).map(settlement).collect()
    }

    /// Decodes the records. Returns no entries unless the subscription has that option.
    async fn decode(&self, records: &[LeasedRecord]) -> Result<Vec<DecodedRecord>, ApiError> {
        if self.queue.settings.push.as_ref().is_none_or(|push| !push.decode) {
            return Ok(Vec::new());
        }
        let records = records.iter().map(|leased| (leased.topic.clone(), leased.record.clone())).collect();
        self.context.api.schemas.decode_for_webhook(records).await
    }

    /// Checks whether the endpoint accepts connections, and records the result.
    pub(crate) async fn probe(self: Arc<Self>) {
        if let Some(fault) = self.destination.probe().await {
            self.endpoint.record_probe(fault, Instant::now(), self.context.api.access.now_ms());
        }
    }

    async fn pause_queue(&self) {
        let reason = "the endpoint responded with 410 Gone".to_owned();
        match self.context.api.queues.pause_push_queue(&self.queue, reason).await {
            Ok(()) => {
                tracing::info!(queue = %self.queue.name, "paused the webhook subscription because its endpoint returned 410 Gone")
            }
            // The next request gets another 410 response and retries the pause.
            Err(error) => {
                tracing::debug!(queue = %self.queue.name, %error, "failed to pause the webhook subscription")
            }
        }
    }
}

/// Maps a delivery result to a settlement outcome. `delay` is how long the endpoint will not be sent any
/// requests.
fn settlement_outcome(result: &DeliveryResult, delay: Duration) -> RequestedSettlement {
    match result {
        DeliveryResult::Delivered => RequestedSettlement::Done,
        // Wait at least as long as the endpoint requested, even if it has accepted other requests in the
        // meantime.
        DeliveryResult::RetryLater(wait) => RequestedSettlement::Release(delay.max(wait.unwrap_or_default())),
        DeliveryResult::Gone => RequestedSettlement::Release(delay),
        DeliveryResult::Rejected(error) | DeliveryResult::Invalid(error) | DeliveryResult::Failed(error) => {
            RequestedSettlement::Failed(error.clone())
        }
    }
}

/// Estimates the memory that a record uses while it is in flight, in bytes.
pub(crate) fn estimated_size(leased: &LeasedRecord) -> usize {
    const OVERHEAD_BYTES: usize = 500;
    let record = &leased.record;
    let headers: usize = record.headers.iter().map(|(name, value)| name.len() + value.len()).sum();
    let bytes = [&record.key, &record.value].into_iter().flatten().map(bytes::Bytes::len).sum::<usize>();
    OVERHEAD_BYTES + headers + bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_endpoint_may_send_even_when_byte_limit_is_reached() {
        let budget = MemoryBudget::new(16 * 1_600, 0);
        let [mut held, mut others] = [(); 2].map(|()| budget.reservation(MemoryUse::Webhooks));
        held.resize(100);
        assert!(!is_over_limit(&held));
        held.resize(101);
        assert!(is_over_limit(&held), "one endpoint may use a sixteenth of the limit");
        held.resize(1);
        others.resize(1_599);
        assert!(is_over_limit(&held) && !is_over_limit(&budget.reservation(MemoryUse::Webhooks)));
        assert_eq!(max_receive_bytes(&budget), 1);
        drop(others);
        assert!(!is_over_limit(&held));
    }
}
