//! Assembles and runs one broker. This is the only module that knows all components.
//!
//! Startup order: root keys → directory lock → identity → keyring → WAL recovery → listeners → Raft groups
//! and peers → metadata → partitions → API → webhook delivery → frontends. Shutdown first transfers the
//! broker's leaderships and then runs in reverse order, under a single overall deadline.

mod listeners;
mod start_error;
mod storage;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use disk::DiskLock;
use engine::metadata::cluster_limits::ClusterLimits;
use futures::FutureExt;
use futures::future::{BoxFuture, join_all};
use mirror::{MirrorMetrics, MirrorService};
use prometheus_client::registry::Registry;
use push::{PushDependencies, PushMetrics, PushService};
use raft_store::{NodeIdentity, WalThread};
use tokio::sync::watch;
use tokio::time::Instant;
use wire::error_code::ErrorCode;
use wire::ids::{BrokerId, ReplicaId};

use crate::config::{AdvertisedAddresses, BrokerConfig};
use crate::frontends::frontends;
use crate::sso_client::SsoClient;
use crate::{disk_encryption, jwks_refresh, tls_cert_reloading, trace_export};
use api::{Api, ApiDependencies, ApiMetrics, BoundFrontend, RunningFrontend, UnboundFrontend};
use engine::metadata::{Metadata, MetadataConfig, MetadataDeps, feature_level};
use engine::partition::{PartitionManager, PartitionManagerArgs, RemoteStorage};
use engine::raft::{ClusterTime, LocalIdentity, PeerHeartbeatConfig, RaftGroups};
use engine::runtime::{
    BrokerTlsContext, Env, Net, TaskScope, TlsPeerNetwork, WalDriver, check_open_files, memory_limit,
};

use listeners::{BoundListeners, bind_listeners};
use storage::{OpenedStorage, open_storage};

pub use listeners::ListenAddresses;
pub use start_error::BrokerStartError;

/// Leadership transfer may use at most the shutdown timeout divided by this number.
const TRANSFER_TIMEOUT_DIVISOR: u32 = 4;
/// Upper bound on the time spent transferring leaderships during shutdown.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(5);
/// Minimum time allowed for transferring the metadata leadership, even if the partitions used up the transfer
/// timeout.
const MIN_METADATA_TRANSFER_TIMEOUT: Duration = Duration::from_millis(500);
/// Maximum time for which connections stay open after the transfers, so that clients learn of the new leaders.
const MAX_REDIRECT_TIME: Duration = Duration::from_secs(2);
/// Maximum time to wait for in-flight client requests during shutdown.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum time to spend flushing the audit log before the broker restarts itself.
const AUDIT_FLUSH_TIMEOUT: Duration = Duration::from_secs(3);
/// Shutdown waits for in-flight webhook requests for the shutdown timeout divided by this number, but at most
/// `PUSH_DRAIN_TIMEOUT`. This happens before leaderships are transferred, because only a partition's leader
/// knows which of its records are in flight.
const PUSH_DRAIN_DIVISOR: u32 = 8;
const PUSH_DRAIN_TIMEOUT: Duration = Duration::from_secs(2);
/// A running broker.
pub struct Node {
    api: Api,
    addresses: ListenAddresses,
    env: Env,
    frontends: Vec<RunningFrontend>,
    /// The security tasks, which include the audit log writer.
    security_tasks: TaskScope,
    push: PushService,
    mirrors: MirrorService,
    partitions: PartitionManager,
    metadata: Metadata,
    groups: RaftGroups,
    /// The WAL writer thread. `None` if the writer runs as a task.
    wal_thread: Option<WalThread>,
    /// The data directory lock, held until shutdown is complete.
    lock: Box<dyn DiskLock>,
}

impl std::fmt::Debug for Node {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Node({:?})", self.addresses)
    }
}

impl Node {
    /// Starts a broker with all configured frontends. When this returns, the broker is listening and joins
    /// its cluster in the background.
    ///
    /// # Errors
    /// Returns a [`BrokerStartError`], in which case no task is left running.
    pub fn start(config: BrokerConfig, env: Env) -> BoxFuture<'static, Result<Self, BrokerStartError>> {
        let frontends = frontends(&config);
        Self::start_with(frontends, config, env)
    }

    /// Like [`Node::start`], but with the given frontends. Their addresses are advertised to the other
    /// brokers.
    ///
    /// # Errors
    /// Returns a [`BrokerStartError`], in which case no task is left running.
    pub fn start_with(
        frontends: Vec<UnboundFrontend>,
        config: BrokerConfig,
        env: Env,
    ) -> BoxFuture<'static, Result<Self, BrokerStartError>> {
        // The future is boxed, here and in `shutdown`, so that the broker is compiled once in this crate
        // instead of in every binary that starts one.
        async move {
            let tasks = env.tasks.clone();
            let started = Self::build(frontends, config, env).await;
            if started.is_err() {
                tasks.kill();
            }
            started
        }
        .boxed()
    }

    async fn build(
        frontends: Vec<UnboundFrontend>,
        config: BrokerConfig,
        mut env: Env,
    ) -> Result<Self, BrokerStartError> {
        let started_at = Instant::now();
        let settings = Arc::new(config.engine());
        let storage = open_storage(&config, &mut env).await?;
        let tls = load_tls(&config)?;
        let peer_env = peer_env(&env, tls.as_ref());
        let bound = bind_listeners(frontends, &config, &env, &peer_env).await?;
        let OpenedStorage { lock, encryption, identity, wal, thread, recovery, last_time, origin } = storage;
        check_open_files(recovery.groups.len());
        let local = watch::Sender::new(Arc::new(local_identity(&config, &identity, &bound)));
        let BoundListeners { frontends, peer, addresses, missing } = bound;
        let groups = RaftGroups::start(&peer_env, wal.clone(), local.subscribe(), peer, peer_config(&config));
        groups.peers().start_persisting_time(config.storage.data_dir.clone(), last_time);
        let metadata = Metadata::start(MetadataDeps {
            env: env.clone(),
            wal: wal.clone(),
            groups: groups.clone(),
            config: metadata_config(&config),
            root: config.storage.data_dir.clone(),
            identity: local,
            node: identity,
        })
        .await?;
        let encrypted_disk = encryption.as_ref().map(|encryption| encryption.disk.clone());
        encryption.iter().for_each(|encryption| encryption.follow_feature_level(&metadata));
        let remote = RemoteStorage::new(config.remote_storage.clone(), &env, &metadata, encrypted_disk);
        remote.set_directory_origin(origin);
        let partitions = PartitionManager::start(PartitionManagerArgs {
            env: env.clone(),
            wal: wal.clone(),
            recovered: recovery.groups,
            groups: groups.clone(),
            metadata: metadata.clone(),
            broker: BrokerId(settings.node.id),
            storage: settings.storage.clone(),
            remote,
            replica: settings.replica.clone(),
            tail_cache_bytes: settings.limits.tail_cache_bytes,
            root: config.storage.data_dir.clone(),
        });
        let mut registry = Registry::default();
        let (metrics, push_metrics) = (ApiMetrics::new(&mut registry), PushMetrics::new(&mut registry));
        let mirror_metrics = MirrorMetrics::new(&mut registry);
        ApiMetrics::register_wal(&wal.metrics(), &mut registry);
        disk_encryption::register_metric(&mut registry, encryption.is_some());
        let dependencies = ApiDependencies {
            env: env.clone(),
            config: settings.clone(),
            metadata: metadata.clone(),
            partitions: partitions.clone(),
            groups: groups.clone(),
            wal,
            tls: tls.clone(),
            spans: trace_export::start(&config.telemetry, config.node.id, &env, &mut registry),
            registry: Arc::new(registry),
            metrics,
        };
        let api = Api::new(dependencies, encryption.map(|encryption| encryption as _));
        api.set_missing_listeners(&missing);
        let security_tasks = start_background_tasks(&api, &config, &env.tasks);
        let push = start_push(&api, &env, &config, groups.peers().time(), push_metrics);
        let mirrors =
            MirrorService::start(api.clone(), env.clone(), kafka_source::open_source, &mirror_metrics);
        let frontends = open_frontends(frontends, &api, &config, tls, &env)?;
        log_startup(&config, &addresses, started_at);
        Ok(Self {
            api,
            addresses,
            env,
            frontends,
            security_tasks,
            push,
            mirrors,
            partitions,
            metadata,
            groups,
            wal_thread: thread,
            lock,
        })
    }

    /// Returns the addresses that this broker is bound to.
    pub fn addresses(&self) -> ListenAddresses {
        self.addresses
    }

    /// Returns the address of the frontend with the given name.
    pub fn address_of(&self, name: &str) -> Option<SocketAddr> {
        self.frontends.iter().find(|open| open.name() == name).map(RunningFrontend::address)
    }

    /// Returns the broker's API, for callers in the same process.
    pub fn api(&self) -> &Api {
        &self.api
    }

    /// Returns the broker's handle to the cluster metadata.
    pub fn metadata(&self) -> &Metadata {
        &self.metadata
    }

    /// Waits until the broker can serve clients.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn ready(&self) {
        let mut images = self.metadata.watch_topology();
        let mut peers = self.groups.peers().subscribe();
        loop {
            self.metadata.wait_until_joined().await;
            self.partitions.ready().await;
            images.mark_unchanged();
            peers.mark_unchanged();
            if self.api.readiness().is_ok() {
                return;
            }
            let is_open = tokio::select! {
                changed = images.changed() => changed.is_ok(),
                changed = peers.changed() => changed.is_ok(),
            };
            if !is_open {
                // The metadata group has stopped, so the broker will never become ready.
                std::future::pending::<()>().await;
            }
        }
    }

    /// Shuts the broker down gracefully: transfers leaderships, drains in-flight requests, flushes and closes
    /// storage. Returns true if everything finished within `timeout`.
    ///
    /// # Cancel safety
    /// If the future is dropped before it completes, the broker is left partly stopped and the process must
    /// exit. No acknowledged record is lost.
    pub fn shutdown(self, timeout: Duration) -> BoxFuture<'static, bool> {
        self.stop(timeout).boxed()
    }

    /// Stops accepting requests and waits for in-flight ones to complete. Used before the broker restarts
    /// itself.
    pub async fn drain_requests(&self) {
        self.close_frontends(DRAIN_TIMEOUT).await;
        // Flush the audit log so that it records who requested the restart. Entries that cannot be written
        // yet are written after the next start.
        self.security_tasks.shutdown(AUDIT_FLUSH_TIMEOUT).await;
    }

    async fn close_frontends(&self, timeout: Duration) {
        self.api.access.begin_shutdown();
        join_all(self.frontends.iter().map(|frontend| frontend.shutdown(timeout))).await;
    }

    async fn stop(self, timeout: Duration) -> bool {
        let stopping_since = Instant::now();
        let deadline = stopping_since + timeout;
        let remaining = || deadline.saturating_duration_since(Instant::now());
        self.api.warn_if_stop_is_unsafe();
        self.groups.peers().decline_leadership();
        self.mirrors.shutdown(timeout / PUSH_DRAIN_DIVISOR).await;
        self.push.shutdown(PUSH_DRAIN_TIMEOUT.min(timeout / PUSH_DRAIN_DIVISOR)).await;
        self.transfer_leaderships(stopping_since, TRANSFER_TIMEOUT.min(timeout / TRANSFER_TIMEOUT_DIVISOR))
            .await;
        self.close_frontends(DRAIN_TIMEOUT.min(remaining() / 2)).await;
        let _leasing_pause = self.partitions.announce_stop(remaining() / 4).await;
        // With the frontends closed, no new denials or changes can occur. Flush the audit log while the
        // partitions still accept writes.
        let mut clean = self.security_tasks.shutdown(remaining() / 4).await;
        if let Err(error) = self.partitions.shutdown(remaining() / 2).await {
            tracing::warn!(%error, "failed to close partitions cleanly");
            clean = false;
        }
        self.groups.shutdown(remaining() / 2).await;
        if self.env.wal == WalDriver::Task {
            // A writer thread is closed and joined below. A writer task ends only when the WAL is closed.
            self.groups.wal().close();
        }
        clean &= self.env.tasks.shutdown(remaining()).await;
        let (thread, lock) = (self.wal_thread, self.lock);
        let closed = self.env.io.run(move || {
            if let Some(thread) = thread {
                thread.close();
            }
            // Release the directory lock only after all writes have finished.
            drop(lock);
        });
        clean & tokio::time::timeout(remaining().max(Duration::from_secs(1)), closed).await.is_ok()
    }

    /// Aborts all tasks immediately, like a crash. For tests and simulations.
    pub fn kill(self) {
        self.env.tasks.kill();
    }

    /// Transfers this broker's leaderships to other brokers, so that clients do not have to wait for an
    /// election.
    async fn transfer_leaderships(&self, stopping_since: Instant, timeout: Duration) {
        let deadline = Instant::now() + timeout;
        // The coordinator moves first, so that its members have found the next one when the connections close.
        let head_start = MIN_METADATA_TRANSFER_TIMEOUT.min(timeout / 2);
        drop(tokio::time::timeout(head_start, self.metadata.transfer_leadership(timeout)).await);
        let kept = self.partitions.transfer_leaderships(deadline).await;
        if kept > 0 && self.metadata.image().brokers.len() > 1 {
            tracing::warn!(kept, "failed to transfer some partition leaderships");
        }
        // The successors report to the metadata leader, which is still this broker if that transfer has failed.
        drop(tokio::time::timeout_at(deadline, self.api.wait_for_successors()).await);
        let remaining = deadline.saturating_duration_since(Instant::now()).max(MIN_METADATA_TRANSFER_TIMEOUT);
        self.metadata.transfer_leadership(remaining).await;
        self.api
            .wait_for_redirected_clients(stopping_since, deadline.min(Instant::now() + MAX_REDIRECT_TIME))
            .await;
    }
}

fn load_tls(config: &BrokerConfig) -> Result<Option<Arc<BrokerTlsContext>>, BrokerStartError> {
    tls_cert_reloading::load(&config.tls)
        .map_err(BrokerStartError::wrap(Some(ErrorCode::InvalidConfig), "cannot load the TLS configuration"))
}

fn peer_config(config: &BrokerConfig) -> PeerHeartbeatConfig {
    PeerHeartbeatConfig {
        demotes_when_slow: config.cluster.demote_slow_brokers,
        serves_without_quorum: config.cluster.serve_without_quorum,
        heartbeat_interval: Duration::from_millis(config.peer.beat_ms),
        dead_timeout: Duration::from_millis(config.peer.dead_ms),
    }
}

/// Starts the API's background tasks. Returns the scope of the security tasks, which is shut down separately.
fn start_background_tasks(api: &Api, config: &BrokerConfig, tasks: &TaskScope) -> TaskScope {
    api.records.enable_write_coalescing(&tasks.child("writes"));
    api.queues.serve_queues(&tasks.child("queues"));
    api.queues.spawn_cron_ticker(&tasks.child("cron"));
    api.spawn_load_collector(&tasks.child("loads"));
    api.spawn_compaction_driver(&tasks.child("compaction"));
    api.topics.spawn_internal_topic_growth(tasks);
    api.topics.spawn_remote_url_updater(tasks);
    api.topics.spawn_remote_description_writer(tasks);
    let security_tasks = tasks.child("security");
    api.records.start_security_tasks(&security_tasks);
    if config.security.enabled {
        jwks_refresh::spawn_refresher(&config.oidc, api, &tasks.child("issuer"));
        if !config.sso.client_id.is_empty() {
            api.access.enable_sso(Arc::new(SsoClient::new(&config.oidc, &config.sso)));
        }
    }
    security_tasks
}

fn start_push(
    api: &Api,
    env: &Env,
    config: &BrokerConfig,
    time: ClusterTime,
    metrics: PushMetrics,
) -> PushService {
    PushService::start(PushDependencies {
        api: api.clone(),
        env: env.clone(),
        broker: BrokerId(config.node.id),
        time,
        config: config.push.clone(),
        metrics,
    })
}

fn log_startup(config: &BrokerConfig, addresses: &ListenAddresses, started_at: Instant) {
    if !config.security.enabled {
        tracing::warn!(
            "security is disabled: any client that can reach a port has full access (see docs/security.md)"
        );
    }
    let memory = memory_limit();
    tracing::info!(bytes = memory.bytes, set_by = %memory, "detected memory limit");
    tracing::info!(
        broker = config.node.id,
        grpc = %addresses.grpc,
        http = %addresses.http,
        kafka = addresses.kafka.map(tracing::field::display),
        peer = %addresses.peer,
        took_ms = u64::try_from(started_at.elapsed().as_millis()).unwrap_or(u64::MAX),
        "the broker has started"
    );
}

fn metadata_config(config: &BrokerConfig) -> MetadataConfig {
    MetadataConfig {
        cluster_name: config.cluster.name.clone(),
        seeds: config.cluster.seeds.clone(),
        bootstrap_expect: config.cluster.bootstrap_size(),
        metadata_voters: config.cluster.metadata_voters,
        delete_retention: Duration::from_millis(config.topics.delete_retention_ms),
        offset_retention: Duration::from_millis(config.groups.offset_retention_ms),
        initial_rebalance_delay: Duration::from_millis(config.groups.initial_rebalance_delay_ms),
        replace_after: Duration::from_millis(config.cluster.replace_after),
        rebalance: config.cluster.rebalance,
        replica_limit: config.limits.replica_limit(),
        cluster_limits: ClusterLimits::new(&config.limits, engine::runtime::memory_limit().bytes),
    }
}

/// Returns the environment for broker-to-broker communication, whose network is wrapped in TLS if TLS is
/// enabled.
fn peer_env(env: &Env, tls: Option<&Arc<BrokerTlsContext>>) -> Env {
    let net: Arc<dyn Net> = match tls {
        Some(tls) => Arc::new(TlsPeerNetwork::new(env.net.clone(), tls.clone())),
        None => env.net.clone(),
    };
    Env { net, ..env.clone() }
}

fn open_frontends(
    frontends: Vec<BoundFrontend>,
    api: &Api,
    config: &BrokerConfig,
    tls: Option<Arc<BrokerTlsContext>>,
    env: &Env,
) -> Result<Vec<RunningFrontend>, BrokerStartError> {
    if let Some(tls) = &tls {
        tls_cert_reloading::spawn_reloader(tls.clone(), config.has_peer_seeds(), api, env);
    }
    let open = |frontend: BoundFrontend| {
        let name = frontend.name();
        let open_error = BrokerStartError::wrap(None, format!("cannot start the {name} frontend"));
        frontend.open(api, tls.clone(), env.tasks.child(name)).map_err(open_error)
    };
    frontends.into_iter().map(open).collect()
}

/// Builds the identity that this broker announces to its peers.
fn local_identity(config: &BrokerConfig, identity: &NodeIdentity, bound: &BoundListeners) -> LocalIdentity {
    let frontends =
        bound.frontends.iter().map(|frontend| (frontend.name(), frontend.advertised(), frontend.address()));
    let AdvertisedAddresses { listeners, peer } = config.advertised(frontends, bound.addresses.peer);
    LocalIdentity {
        broker_id: BrokerId(identity.broker_id),
        directory_id: identity.incarnation,
        cluster_id: identity.cluster_id,
        metadata_replica: ReplicaId(identity.metadata_replica),
        listeners,
        peer_addr: peer,
        rack: config.node.rack.clone(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        feature_level: feature_level::supported(),
        cluster_name: config.cluster.name.clone(),
        incarnations: identity.starts.clone(),
        low_on_disk: false,
        // Reject writes until the first check of free disk space.
        rejects_writes: true,
        disk_status: engine::raft::DiskStatus::Normal,
        recovery_epoch: identity.recovery_epoch,
    }
}
