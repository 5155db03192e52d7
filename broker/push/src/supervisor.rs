//! The endpoint registry that serves the API layer's queries, and the supervisor that runs one worker per
//! push queue.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use api::{BrokerWebhookStats, QueueDefinition, QueueId, WebhookAttempt, WebhookHealthReport, WebhookPusher};
use engine::raft::ClusterTime;
use engine::runtime::TaskScope;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use tokio::sync::watch;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::collect_map::CollectMap;
use wire::error_code::ErrorCode;

use super::delivery::SharedPushWorkerState;
use super::egress_connector::{ConnectError, EgressConnector};
use super::endpoint_health::EndpointHealthAndLimits;
use super::metrics::PushMetrics;
use super::sender::{WebhookSender, test_record};
use super::url::EndpointUrl;
use super::worker::PushWorker;

/// Implements `WebhookPusher` for the API layer. The `Api` holds this registry, so the registry holds no `Api`,
/// which would be a reference cycle.
pub(crate) struct EndpointRegistry {
    pub(crate) egress: Arc<EgressConnector>,
    pub(crate) tasks: TaskScope,
    pub(crate) time: ClusterTime,
    pub(crate) metrics: PushMetrics,
    /// The endpoint tracker of each running worker.
    pub(crate) endpoints: Mutex<BTreeMap<QueueId, Arc<EndpointHealthAndLimits>>>,
}

impl EndpointRegistry {
    fn endpoints(&self) -> MutexGuard<'_, BTreeMap<QueueId, Arc<EndpointHealthAndLimits>>> {
        self.endpoints.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl WebhookPusher for EndpointRegistry {
    fn check(&self, queue: &QueueDefinition) -> BoxFuture<'_, Result<Option<String>, ApiError>> {
        let url = queue.settings.push.as_ref().map(|push| push.url.as_str()).unwrap_or_default();
        let url = url.parse::<EndpointUrl>();
        let sender = WebhookSender::new(queue, &self.egress, &self.tasks).map(drop);
        async move {
            let invalid_endpoint = |error: String| ApiError::new(ErrorCode::InvalidEndpoint, error);
            let url = url.map_err(|error| {
                invalid_endpoint(error.to_string()).hint("use a URL such as https://hooks.example.com/orders")
            })?;
            sender.map_err(|error| ApiError::new(ErrorCode::InvalidRequest, error))?;
            match self.egress.resolve(&url).await {
                Ok(_) => Ok(None),
                Err(error @ ConnectError::Forbidden(_)) => Err(invalid_endpoint(error.to_string())),
                Err(error) => Ok(Some(error.to_string())),
            }
        }
        .boxed()
    }

    fn test(&self, queue: Arc<QueueDefinition>) -> BoxFuture<'_, WebhookAttempt> {
        async move {
            let time_ms = self.time.now_ms();
            let attempt = match WebhookSender::new(&queue, &self.egress, &self.tasks) {
                Ok(sender) => sender.send(&[test_record(&queue, time_ms)], &[], None, time_ms).await.0,
                Err(error) => WebhookAttempt { time_ms, error, ..WebhookAttempt::default() },
            };
            let endpoint = self.endpoints().get(&queue.id).cloned();
            endpoint.iter().for_each(|endpoint| endpoint.record_attempt(attempt.clone()));
            attempt
        }
        .boxed()
    }

    fn report(&self, queue: &QueueDefinition) -> Option<WebhookHealthReport> {
        let endpoint = self.endpoints().get(&queue.id).cloned();
        endpoint.map(|endpoint| endpoint.report(Instant::now()))
    }

    fn stats(&self) -> BrokerWebhookStats {
        let endpoints = self.endpoints();
        let count = |number| u64::try_from(number).unwrap_or(u64::MAX);
        let (requests, done) = self.metrics.request_totals();
        BrokerWebhookStats {
            endpoints: count(endpoints.len()),
            failing: count(endpoints.values().filter(|endpoint| endpoint.is_failing()).count()),
            in_flight: u64::try_from(self.metrics.in_flight.get()).unwrap_or_default(),
            requests,
            succeeded: done,
        }
    }
}

/// Runs one worker for each queue that has an endpoint and at least one partition led by this broker. When a
/// queue no longer qualifies, its worker finishes its in-flight requests and exits.
pub(crate) async fn supervise(registry: Arc<EndpointRegistry>, context: Arc<SharedPushWorkerState>) {
    let stop = context.tasks.token();
    let mut queues = context.api.queues.watch_push_queues();
    let mut workers: BTreeMap<QueueId, watch::Sender<Arc<QueueDefinition>>> = BTreeMap::new();
    loop {
        let push_queues: BTreeMap<QueueId, Arc<QueueDefinition>> =
            queues.borrow_and_update().iter().map(|queue| (queue.id, queue.clone())).collect_map();
        workers.retain(|id, _| push_queues.contains_key(id));
        registry.endpoints().retain(|id, _| push_queues.contains_key(id));
        for (id, queue) in push_queues {
            if let Some(worker) = workers.get(&id) {
                worker.send_replace(queue);
                continue;
            }
            let (changes, worker_changes) = watch::channel(queue);
            let endpoint = Arc::new(EndpointHealthAndLimits::default());
            registry.endpoints().insert(id, endpoint.clone());
            context.tasks.spawn("push", PushWorker::new(context.clone(), endpoint, worker_changes).run());
            workers.insert(id, changes);
        }
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            changed = queues.changed() => if changed.is_err() { return },
        }
    }
}
