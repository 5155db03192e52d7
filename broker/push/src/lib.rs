//! Delivers the records of queues to HTTP endpoints (webhook subscriptions) and to other topics (routes).
//!
//! A subscription is a queue whose worker is the broker itself: it leases records like any other worker and
//! settles them according to the endpoint's response. All durable state is in the queue's ack state, so any
//! broker can resume where another one stopped.
//!
//! ```text
//! api ─ queues ─► supervise ─► PushWorker (one per queue; leases and settles records)
//!                                └► Delivery (EndpointTracker: congestion window, circuit breaker, rate limit)
//!                                     └► Destination ─► api ─► topic
//!                                          └► WebhookSender (RequestBuilder: body, headers, signature)
//!                                               └► ConnectionPool ─► Egress (DNS, allow list, TLS) ─► endpoint
//! ```
//!
//! **Invariant:** only the `egress` module opens connections, and only to addresses that passed the allow
//! list check or to the configured proxy.

mod allow;
mod circuit;
mod config;
mod connections;
mod delivery;
mod document;
mod endpoint;
mod endpoints;
mod envelope;
mod fault_code;
mod gate;
mod hearing;
mod metrics;
mod network;
mod proxy;
mod rate;
mod retry_after;
mod sender;
mod share;
mod sign;
mod tls;
mod url;
mod verdict;
mod way;
mod window;
mod worker;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use api::Api;
use engine::raft::AgreedTime;
use engine::runtime::{Seams, Tasks};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use tokio::sync::Semaphore;
use wire::ids::BrokerId;

pub use config::PushConfig;
pub use metrics::PushMetrics;
pub use proxy::{Proxy, decoded};
pub use retry_after::retry_after;

use allow::AllowList;
use delivery::{Load, PushContext};
use endpoints::{Endpoints, supervise};
use gate::Gate;
use rate::Rate;
use tls::Tls;

/// Maximum number of endpoint probes per second. With more endpoints, each one is probed less often.
const PROBES_A_SECOND: u32 = 50;

/// The dependencies of the push service.
pub struct PushParts {
    /// The broker's API layer.
    pub api: Api,
    /// The injected runtime environment: network, tasks and randomness.
    pub seams: Seams,
    /// The ID of this broker.
    pub broker: BrokerId,
    /// The cluster time.
    pub time: AgreedTime,
    /// The `push` configuration section.
    pub config: PushConfig,
    /// Push metrics, registered in the broker's registry.
    pub metrics: PushMetrics,
}

/// Handle to the running push service, which owns all delivery tasks.
#[derive(Debug)]
pub struct Push(Tasks);

impl Push {
    /// Starts delivering the records of all queues that have an endpoint.
    pub fn start(parts: PushParts) -> Self {
        let PushParts { api, seams, broker, time, config, metrics } = parts;
        let tasks = seams.tasks.child("push");
        let random = seams.random.clone();
        let (allow, net) = (AllowList::new(&config.allow), seams.net.clone());
        let proxy = Proxy::named(|name| std::env::var(name).ok());
        let gate = Arc::new(Gate::new(allow, net, Tls::of_system(seams)).through(proxy));
        let endpoints = Arc::new(Endpoints {
            gate: gate.clone(),
            tasks: tasks.clone(),
            time,
            metrics: metrics.clone(),
            endpoints: Mutex::default(),
        });
        api.set_pusher(endpoints.clone());
        let post = PushContext {
            api,
            me: broker,
            gate,
            tasks: tasks.clone(),
            random,
            metrics,
            load: Load::default(),
            places: Arc::new(Semaphore::new(match config.max_in_flight {
                0 => Semaphore::MAX_PERMITS,
                most => usize::try_from(most).unwrap_or(usize::MAX).min(Semaphore::MAX_PERMITS),
            })),
            probes: Mutex::new(Rate::every(Duration::from_secs(1) / PROBES_A_SECOND)),
        };
        tasks.spawn("push queues", 0, supervise(endpoints, Arc::new(post)));
        Self(tasks)
    }

    /// Stops leasing records and waits up to `timeout` for responses to in-flight requests. Records without a
    /// response by then are redelivered by another broker with the same ID.
    pub fn shutdown(&self, within: Duration) -> BoxFuture<'_, bool> {
        self.0.shutdown(within).boxed()
    }
}
