//! Hands the records of queues to HTTP endpoints, and to other topics.
//!
//! An endpoint is a group whose worker is the broker: it leases records as every other worker does, and settles them by what the
//! endpoint answers. Nothing is kept here that is not in the ledger of the queue, so any broker goes on where another one ended.
//!
//! ```text
//! api ─ queues ─► supervise ─► Worker (one for a queue) ─► Delivery ─► Way ─► Sender ─► Connections ─► Gate ─► endpoint
//!                                        │  ▲                        │     │       │                      └ lookup, check, TLS
//!                                  leases, settles              Endpoint   │    Envelope: body, headers, signature
//!                                                       (window, circuit, rate)  └► api ─► topic
//! ```
//!
//! **Invariant:** `gate` alone connects, and only to addresses that `allow` has judged, or to the proxy of the public internet.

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

/// Endpoints that are probed each second at most; with more, each is probed less often.
const PROBES_A_SECOND: u32 = 50;

/// What deliveries need.
pub struct PushParts {
    /// The core.
    pub api: Api,
    /// The world.
    pub seams: Seams,
    /// This broker.
    pub broker: BrokerId,
    /// The brokers' time.
    pub time: AgreedTime,
    /// What can be set.
    pub config: PushConfig,
    /// Registered with those of the broker.
    pub metrics: PushMetrics,
}

/// Deliveries to endpoints, from their start to their end.
#[derive(Debug)]
pub struct Push(Tasks);

impl Push {
    /// Begins to serve the queues with endpoints.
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

    /// Leases nothing more, and waits for the answers to what was sent. What has none within this time is sent again by another broker,
    /// under the same id.
    pub fn shutdown(&self, within: Duration) -> BoxFuture<'_, bool> {
        self.0.shutdown(within).boxed()
    }
}
