//! The access layer: authentication, authorization, quotas and auditing, which apply to every request.

pub(crate) mod admit;
pub(crate) mod audit;
pub(crate) mod connection;
pub(crate) mod connections;
pub(crate) mod context;
pub(crate) mod doubt;
pub(crate) mod first_user;
pub(crate) mod guard;
pub(crate) mod guesses;
pub(crate) mod issuer;
pub(crate) mod issuer_tokens;
pub(crate) mod keys;
pub(crate) mod login;
pub(crate) mod logins;
pub(crate) mod operations;
pub(crate) mod passwords;
pub(crate) mod quotas;
pub(crate) mod rights;
pub(crate) mod rule_check;
pub(crate) mod spans;
pub(crate) mod trail;
pub(crate) mod troubles;
pub(crate) mod upgrade;
pub(crate) mod usage;
pub(crate) mod users;

use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use engine::config::EngineConfig;
use engine::metadata::Metadata;
use engine::metadata::command::{Command, CommandReply};
use engine::partition::Partitions;
use engine::raft::Groups;
use engine::runtime::{Seams, Tls};
use prometheus_client::registry::Registry;
use tokio::sync::Mutex;
use tokio::time::Instant;
use tokio_util::sync::{CancellationToken, WaitForCancellationFuture};
use wire::api_error::ApiError;
use wire::ids::BrokerId;

use crate::access::connections::Connections;
use crate::access::guard::Guard;
use crate::access::logins::Logins;
use crate::access::spans::Spans;
use crate::access::trail::AuditLog;
use crate::access::troubles::Troubles;
use crate::access::usage::Usage;
use crate::metrics::ApiMetrics;

/// Timeout for a metadata change if the caller did not specify one.
pub const METADATA_DEADLINE: Duration = Duration::from_secs(10);

/// The broker components that the API is built from.
pub struct ApiParts {
    /// Injected dependencies on the environment, such as the clock, the network and randomness.
    pub seams: Seams,
    /// The broker's configuration.
    pub config: Arc<EngineConfig>,
    /// Cluster metadata: topics, brokers and leaders.
    pub metadata: Metadata,
    /// Replicas on this broker.
    pub partitions: Partitions,
    /// Raft groups on this broker.
    pub groups: Groups,
    /// Write-ahead log.
    pub wal: raft_store::Wal,
    /// The TLS configuration, or `None` if TLS is disabled.
    pub tls: Option<Arc<Tls>>,
    /// The metrics registry of the whole broker, which includes this crate's metrics.
    pub registry: Arc<Registry>,
    /// This crate's metrics, registered with `registry`.
    pub metrics: ApiMetrics,
    /// Records spans for traced requests.
    pub spans: Spans,
}

/// The lowest API layer, which authenticates, authorizes and admits requests. Cheap to clone.
#[derive(Clone)]
pub struct Access(Arc<AccessState>);

/// The state shared by all clones of [`Access`].
pub struct AccessState {
    parts: ApiParts,
    pub(crate) me: BrokerId,
    pub(crate) connections: Connections,
    pub(crate) guard: Guard,
    pub(crate) logins: Logins,
    pub(crate) usage: Usage,
    pub(crate) trail: AuditLog,
    pub(crate) troubles: Troubles,
    /// Serializes changes to users, ACLs and API keys. Otherwise two concurrent changes could each remove the
    /// administrator that the other relies on.
    pub(crate) securing: Mutex<()>,
    pub(crate) started: Instant,
    /// Cancelled when shutdown begins.
    stopping: CancellationToken,
    /// Set permanently once clients should move to other brokers.
    is_leaving: AtomicBool,
}

impl Deref for Access {
    type Target = AccessState;

    fn deref(&self) -> &AccessState {
        &self.0
    }
}

impl Access {
    pub(crate) fn new(parts: ApiParts) -> Self {
        let EngineConfig { limits, security, .. } = &*parts.config;
        Self(Arc::new(AccessState {
            me: BrokerId(parts.config.node.id),
            connections: Connections::new(limits, security, parts.metrics.clone()),
            guard: Guard::default(),
            logins: Logins::default(),
            usage: Usage::default(),
            trail: AuditLog::default(),
            troubles: Troubles::default(),
            securing: Mutex::default(),
            started: Instant::now(),
            stopping: CancellationToken::new(),
            is_leaving: AtomicBool::new(false),
            parts,
        }))
    }

    /// The connection limiter, shared by all frontends.
    pub fn connections(&self) -> &Connections {
        &self.connections
    }

    /// The span recorder for traced requests.
    pub fn spans(&self) -> &Spans {
        &self.parts.spans
    }

    /// This broker's metrics.
    pub fn metrics(&self) -> &ApiMetrics {
        &self.parts.metrics
    }

    /// Makes the broker report that it is not ready, while it continues to serve clients.
    pub fn turn_clients_away(&self) {
        self.is_leaving.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_leaving(&self) -> bool {
        self.is_leaving.load(Ordering::Relaxed)
    }

    /// Starts shutting down: the broker reports that it is not ready, and long-polling requests return.
    pub fn begin_shutdown(&self) {
        self.stopping.cancel();
    }

    /// True once shutdown has begun.
    pub fn is_stopping(&self) -> bool {
        self.stopping.is_cancelled()
    }

    /// Waits for [`Access::begin_shutdown`].
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub fn stopping(&self) -> WaitForCancellationFuture<'_> {
        self.stopping.cancelled()
    }

    /// Proposes a metadata change. On success, this broker's metadata image already includes the change.
    pub(crate) async fn change(&self, command: Command, deadline: Instant) -> Result<CommandReply, ApiError> {
        self.parts.metadata.propose(command, deadline.saturating_duration_since(Instant::now())).await
    }

    /// The leader of the metadata group, provided that this broker can reach both it and a majority of the
    /// voters.
    pub(crate) fn controller(&self) -> Option<BrokerId> {
        let metadata = &self.parts().metadata;
        let leader = metadata.controller()?;
        let quorum = metadata.quorum();
        (quorum.lost_for.is_none() && !quorum.silent.contains(&leader)).then_some(leader)
    }

    /// The current cluster time, as Unix time in milliseconds.
    pub fn now_ms(&self) -> i64 {
        self.parts.groups.peers().time().now_ms()
    }

    pub(crate) fn parts(&self) -> &ApiParts {
        &self.parts
    }
}
