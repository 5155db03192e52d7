//! The access layer: authentication, authorization, quotas and auditing, which apply to every request.

pub(crate) mod audit;
pub(crate) mod auth;
pub(crate) mod claims;
pub(crate) mod connection_auth;
pub(crate) mod connection_limits;
pub(crate) mod in_flight_limits;
pub(crate) mod operation_permissions;
mod owner_warning;
pub(crate) mod quota_usage;
pub(crate) mod quotas;
pub(crate) mod request_admission;
pub(crate) mod request_context;
mod response_admission;
pub(crate) mod response_memory;
mod service_state;
pub(crate) mod set_by;
pub(crate) mod stale_metadata;
pub(crate) mod tracing_spans;

use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use engine::config::EngineConfig;
use engine::metadata::Metadata;
use engine::metadata::command::{Command, CommandReply};
use engine::partition::PartitionManager;
use engine::raft::{RaftGroups, ServiceState};
use engine::runtime::{BrokerTlsContext, Env, TaskFailures};
use prometheus_client::registry::Registry;
use tokio::sync::{Mutex, watch};
use tokio::time::Instant;
use tokio_util::sync::{CancellationToken, WaitForCancellationFuture};
use wire::api_error::ApiError;
use wire::ids::BrokerId;

use crate::access::audit::pending_entries::AuditBuffer;
use crate::access::audit::recent_denials::RecentDenials;
use crate::access::auth::broker_auth_caches::BrokerAuthCaches;
use crate::access::auth::parsed_security_cache::ParsedSecurityStateCache;
use crate::access::connection_limits::ConnectionLimiter;
use crate::access::quota_usage::QuotaUsageTracker;
use crate::access::tracing_spans::SpanRecorder;
use crate::metrics::ApiMetrics;

/// Timeout for a metadata change if the caller did not specify one.
pub const DEFAULT_METADATA_TIMEOUT: Duration = Duration::from_secs(10);

/// The broker components that the API is built from.
pub struct ApiDependencies {
    /// Injected dependencies on the environment, such as the clock, the network and randomness.
    pub env: Env,
    /// The broker's configuration.
    pub config: Arc<EngineConfig>,
    /// Cluster metadata: topics, brokers and leaders.
    pub metadata: Metadata,
    /// Replicas on this broker.
    pub partitions: PartitionManager,
    /// Raft groups on this broker.
    pub groups: RaftGroups,
    /// Write-ahead log.
    pub wal: raft_store::Wal,
    /// The TLS configuration, or `None` if TLS is disabled.
    pub tls: Option<Arc<BrokerTlsContext>>,
    /// The metrics registry of the whole broker, which includes this crate's metrics.
    pub registry: Arc<Registry>,
    /// This crate's metrics, registered with `registry`.
    pub metrics: ApiMetrics,
    /// Records spans for traced requests.
    pub spans: SpanRecorder,
}

/// The lowest API layer, which authenticates, authorizes and admits requests. Cheap to clone.
#[derive(Clone)]
pub struct AccessLayer(Arc<AccessLayerState>);

/// The state shared by all clones of [`AccessLayer`].
pub struct AccessLayerState {
    deps: ApiDependencies,
    pub(crate) broker_id: BrokerId,
    pub(crate) connections: ConnectionLimiter,
    pub(crate) security_cache: ParsedSecurityStateCache,
    pub(crate) auth_state: BrokerAuthCaches,
    pub(crate) quota_usage: QuotaUsageTracker,
    pub(crate) audit_log: AuditBuffer,
    pub(crate) recent_denials: RecentDenials,
    /// Serializes changes to users, ACLs and API keys. Otherwise two concurrent changes could each remove the
    /// administrator that the other relies on.
    pub(crate) security_update_lock: Mutex<()>,
    pub(crate) started: Instant,
    /// Cancelled when shutdown begins.
    stopping: CancellationToken,
    /// Set permanently once clients should move to other brokers.
    is_leaving: AtomicBool,
    service_state: watch::Receiver<ServiceState>,
}

impl Deref for AccessLayer {
    type Target = AccessLayerState;

    fn deref(&self) -> &AccessLayerState {
        &self.0
    }
}

impl AccessLayer {
    pub(crate) fn new(deps: ApiDependencies) -> Self {
        let EngineConfig { limits, security, .. } = &*deps.config;
        Self(Arc::new(AccessLayerState {
            broker_id: BrokerId(deps.config.node.id),
            connections: ConnectionLimiter::new(limits, security, deps.metrics.clone(), &deps.env.memory)
                .sharing_descriptors_with(deps.partitions.clone()),
            security_cache: ParsedSecurityStateCache::default(),
            auth_state: BrokerAuthCaches::default(),
            quota_usage: QuotaUsageTracker::default(),
            audit_log: AuditBuffer::default(),
            recent_denials: RecentDenials::default(),
            security_update_lock: Mutex::default(),
            started: Instant::now(),
            stopping: CancellationToken::new(),
            is_leaving: AtomicBool::new(false),
            service_state: deps.groups.peers().watch_local_state(),
            deps,
        }))
    }

    /// The connection limiter, shared by all frontends.
    pub fn connections(&self) -> &ConnectionLimiter {
        &self.connections
    }

    /// The span recorder for traced requests.
    pub fn spans(&self) -> &SpanRecorder {
        &self.deps.spans
    }

    /// This broker's metrics.
    pub fn metrics(&self) -> &ApiMetrics {
        &self.deps.metrics
    }

    /// Makes the broker report that it is not ready, while it continues to serve clients.
    pub fn mark_not_ready(&self) {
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

    /// Waits for [`AccessLayer::begin_shutdown`].
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub fn stopping(&self) -> WaitForCancellationFuture<'_> {
        self.stopping.cancelled()
    }

    /// The IDs of the cluster and of this broker.
    #[must_use]
    pub fn identity(&self) -> (uuid::Uuid, BrokerId) {
        (self.deps().metadata.image().cluster_id, self.broker_id)
    }

    /// Proposes a metadata change. On success, this broker's metadata image already includes the change.
    pub(crate) async fn propose_metadata(
        &self,
        command: Command,
        deadline: Instant,
    ) -> Result<CommandReply, ApiError> {
        self.deps.metadata.propose(command, deadline.saturating_duration_since(Instant::now())).await
    }

    /// The leader of the metadata group, provided that this broker can reach both it and a majority of the
    /// voters.
    pub(crate) fn controller(&self) -> Option<BrokerId> {
        let metadata = &self.deps().metadata;
        let leader = metadata.controller()?;
        let quorum = metadata.quorum();
        (quorum.lost_for.is_none() && !quorum.unreachable.contains(&leader)).then_some(leader)
    }

    /// The current cluster time, as Unix time in milliseconds.
    pub fn now_ms(&self) -> i64 {
        self.deps.groups.peers().time().now_ms()
    }

    pub(crate) fn deps(&self) -> &ApiDependencies {
        &self.deps
    }

    /// Returns the registry in which background tasks record their results for the health checks.
    #[must_use]
    pub fn task_failures(&self) -> &TaskFailures {
        self.deps().env.tasks.failures()
    }
}
