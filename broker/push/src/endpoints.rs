//! The endpoint registry that serves the API layer's queries, and the supervisor that runs one worker per
//! push queue.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use api::{Attempt, EndpointReport, PushStanding, Pusher, Queue, QueueId};
use engine::raft::AgreedTime;
use engine::runtime::Tasks;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use tokio::sync::watch;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use super::delivery::PushContext;
use super::endpoint::Endpoint;
use super::gate::{Closed, Gate};
use super::metrics::PushMetrics;
use super::sender::{Sender, made_up};
use super::url::EndpointUrl;
use super::worker::Worker;

/// Implements `Pusher` for the API layer. The `Api` holds this registry, so the registry holds no `Api`,
/// which would be a reference cycle.
pub(crate) struct Endpoints {
    pub(crate) gate: Arc<Gate>,
    pub(crate) tasks: Tasks,
    pub(crate) time: AgreedTime,
    pub(crate) metrics: PushMetrics,
    /// The endpoint tracker of each running worker.
    pub(crate) endpoints: Mutex<BTreeMap<QueueId, Arc<Endpoint>>>,
}

impl Endpoints {
    fn endpoints(&self) -> MutexGuard<'_, BTreeMap<QueueId, Arc<Endpoint>>> {
        self.endpoints.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Pusher for Endpoints {
    fn check(&self, queue: &Queue) -> BoxFuture<'_, Result<(), ApiError>> {
        let url = queue.settings.push.as_ref().map(|push| push.url.as_str()).unwrap_or_default();
        let url = url.parse::<EndpointUrl>();
        let sender = Sender::new(queue, &self.gate, &self.tasks).map(drop);
        async move {
            let refused = |error: String| ApiError::new(ErrorCode::InvalidEndpoint, error);
            let url = url.map_err(|error| {
                refused(error.to_string()).hint("use a URL such as https://hooks.example.com/orders")
            })?;
            sender.map_err(|error| ApiError::new(ErrorCode::InvalidRequest, error))?;
            match self.gate.addresses(&url).await {
                Ok(_) => Ok(()),
                Err(error @ Closed::Forbidden(_)) => Err(refused(error.to_string())),
                Err(error) => {
                    Err(refused(error.to_string())
                        .hint("correct the host name, or create its DNS record first"))
                }
            }
        }
        .boxed()
    }

    fn test(&self, queue: Arc<Queue>) -> BoxFuture<'_, Attempt> {
        async move {
            let time_ms = self.time.now_ms();
            let attempt = match Sender::new(&queue, &self.gate, &self.tasks) {
                Ok(sender) => sender.send(&[made_up(&queue, time_ms)], None, time_ms).await.0,
                Err(error) => Attempt { time_ms, error, ..Attempt::default() },
            };
            let endpoint = self.endpoints().get(&queue.id).cloned();
            endpoint.iter().for_each(|endpoint| endpoint.note(attempt.clone()));
            attempt
        }
        .boxed()
    }

    fn report(&self, queue: &Queue) -> Option<EndpointReport> {
        let endpoint = self.endpoints().get(&queue.id).cloned();
        endpoint.map(|endpoint| endpoint.report(Instant::now()))
    }

    fn standing(&self) -> PushStanding {
        let endpoints = self.endpoints();
        let count = |number| u64::try_from(number).unwrap_or(u64::MAX);
        let (requests, done) = self.metrics.counted();
        PushStanding {
            endpoints: count(endpoints.len()),
            failing: count(endpoints.values().filter(|endpoint| endpoint.is_failing()).count()),
            in_flight: u64::try_from(self.metrics.in_flight.get()).unwrap_or_default(),
            requests,
            done,
        }
    }
}

/// Runs one worker for each queue that has an endpoint and at least one partition led by this broker. When a
/// queue no longer qualifies, its worker finishes its in-flight requests and exits.
pub(crate) async fn supervise(endpoints: Arc<Endpoints>, post: Arc<PushContext>) {
    let stop = post.tasks.token();
    let mut queues = post.api.pushed_queues();
    let mut workers: BTreeMap<QueueId, watch::Sender<Arc<Queue>>> = BTreeMap::new();
    loop {
        let pushed: BTreeMap<QueueId, Arc<Queue>> =
            queues.borrow_and_update().iter().map(|queue| (queue.id, queue.clone())).collect();
        workers.retain(|id, _| pushed.contains_key(id));
        endpoints.endpoints().retain(|id, _| pushed.contains_key(id));
        for (id, queue) in pushed {
            if let Some(worker) = workers.get(&id) {
                worker.send_replace(queue);
                continue;
            }
            let (changes, of_worker) = watch::channel(queue);
            let endpoint = Arc::new(Endpoint::default());
            endpoints.endpoints().insert(id, endpoint.clone());
            post.tasks.spawn("push", 0, Worker::new(post.clone(), endpoint, of_worker).run());
            workers.insert(id, changes);
        }
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            changed = queues.changed() => if changed.is_err() { return },
        }
    }
}
