//! Delivers the records of queues to HTTP endpoints (webhook subscriptions) and to other topics (routes).
//!
//! A subscription is a queue whose worker is the broker itself: it leases records like any other worker and
//! settles them according to the endpoint's response. All durable state is in the queue's ack state, so any
//! broker can resume where another one stopped.
//!
//! ```text
//! api ─ queues ─► supervise ─► PushWorker (one per queue; leases and settles records)
//!                                └► Delivery (EndpointTracker: congestion window, circuit breaker)
//!                                     └► Destination ─► api ─► topic
//!                                          └► WebhookSender (RequestBuilder: body, headers, signature)
//!                                               └► ConnectionPool ─► Egress (DNS, allow list, TLS) ─► endpoint
//! ```
//!
//! **Invariant:** only the `egress` module opens connections, and only to addresses that passed the allow
//! list check or to the configured proxy.

mod allow_list;
mod batch_body;
mod broker_limit_share;
mod cidr;
mod circuit_breaker;
mod classify_response;
mod config;
mod congestion_window;
mod connection_pool;
mod delivery;
mod delivery_log;
mod destination;
mod early_response_stream;
mod egress_connector;
mod endpoint_health;
mod fault_code;
mod metrics;
mod request_builder;
mod retry_after;
mod sender;
mod sign;
mod supervisor;
mod tls;
mod url;
mod worker;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use api::Api;
use engine::raft::ClusterTime;
use engine::runtime::{Env, FileDescriptorBudget, TaskScope};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use tokio::sync::Semaphore;
use wire::ids::BrokerId;

pub use config::PushConfig;
pub use metrics::PushMetrics;
pub use retry_after::parse_retry_after;

use allow_list::AllowList;
use delivery::SharedPushWorkerState;
use egress_connector::EgressConnector;
use supervisor::{EndpointRegistry, supervise};
use tls::TlsClient;

/// The dependencies of the push service.
pub struct PushDependencies {
    /// The broker's API layer.
    pub api: Api,
    /// The injected runtime environment: network, tasks and randomness.
    pub env: Env,
    /// The ID of this broker.
    pub broker: BrokerId,
    /// The cluster time.
    pub time: ClusterTime,
    /// The `push` configuration section.
    pub config: PushConfig,
    /// Push metrics, registered in the broker's registry.
    pub metrics: PushMetrics,
}

/// Handle to the running push service, which owns all delivery tasks.
#[derive(Debug)]
pub struct PushService(TaskScope);

impl PushService {
    /// Starts delivering the records of all queues that have an endpoint.
    pub fn start(dependencies: PushDependencies) -> Self {
        let PushDependencies { api, env, broker, time, config, metrics } = dependencies;
        let tasks = env.tasks.child("push");
        let (random, memory) = (env.random.clone(), env.memory.clone());
        let (allow, net) = (AllowList::new(&config.allow), env.net.clone());
        let proxy = outbound_http::HttpProxy::from_env_or_warn();
        let egress =
            Arc::new(EgressConnector::new(allow, net, TlsClient::with_system_roots(env)).with_proxy(proxy));
        let endpoints = Arc::new(EndpointRegistry {
            egress: egress.clone(),
            tasks: tasks.clone(),
            time,
            metrics: metrics.clone(),
            endpoints: Mutex::default(),
        });
        api.queues.set_pusher(endpoints.clone());
        let context = SharedPushWorkerState {
            api,
            broker_id: broker,
            egress,
            tasks: tasks.clone(),
            random,
            metrics,
            memory,
            request_permits: Arc::new(Semaphore::new(match config.max_in_flight {
                0 => FileDescriptorBudget::current().webhook_connections(),
                limit => usize::try_from(limit).unwrap_or(usize::MAX).min(Semaphore::MAX_PERMITS),
            })),
            probe_limiter: Mutex::default(),
        };
        tasks.spawn("push queues", supervise(endpoints, Arc::new(context)));
        Self(tasks)
    }

    /// Stops leasing records and waits up to `timeout` for responses to in-flight requests. Records without a
    /// response by then are redelivered by another broker with the same ID.
    pub fn shutdown(&self, timeout: Duration) -> BoxFuture<'_, bool> {
        self.0.shutdown(timeout).boxed()
    }
}
