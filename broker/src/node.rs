//! Assembles and runs one broker. This is the only module that knows all components.
//!
//! Startup order: root keys → directory lock → identity → keyring → WAL recovery → listeners → Raft groups
//! and peers → metadata → partitions → API → webhook delivery → frontends. Shutdown first transfers the
//! broker's leaderships and then runs in reverse order, under a single overall deadline.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use disk::{Disk, DiskError, DiskLock, FreeSpaceReserve};
use encryption::{EncryptionError, KeySource, unlock_data_dir};
use futures::FutureExt;
use futures::future::{BoxFuture, join_all};
use mirror::{MirrorMetrics, MirrorService};
use mutant::Mutant;
use prometheus_client::registry::Registry;
use push::{PushDependencies, PushMetrics, PushService};
use raft_store::{
    IdentityFileError, NodeIdentity, Wal, WalConfig, WalRecoveryResult, WalThread, WalWriter, data_dir_layout,
};
use tokio::sync::watch;
use tokio::time::Instant;
use wire::error_code::ErrorCode;
use wire::ids::{BrokerId, ReplicaId};

use crate::config::{AdvertisedAddresses, BrokerConfig, StorageMode, open_remote_store};
use crate::disk_encryption::{self, EncryptedDataDir};
use crate::frontends::frontends;
use crate::sso_client::SsoClient;
use crate::tls_cert_reloading;
use crate::{jwks_refresh, trace_export};
use api::{Api, ApiDependencies, ApiMetrics, BoundFrontend, RunningFrontend, UnboundFrontend};
use engine::metadata::{Metadata, MetadataConfig, MetadataDeps, MetadataStartError, feature_level};
use engine::partition::{PartitionManager, PartitionManagerArgs, RemoteStorage};
use engine::raft::{ClusterTime, LocalIdentity, PeerHeartbeatConfig, RaftGroups, read_last_time};
use engine::runtime::{
    BrokerEventReporter, BrokerTlsContext, Env, Listener, Net, TaskScope, TlsPeerNetwork, WalDriver,
    check_open_files, memory_limit,
};

/// Leadership transfer may use at most the shutdown timeout divided by this number.
const TRANSFER_TIMEOUT_DIVISOR: u32 = 4;
/// Upper bound on the time spent transferring leaderships during shutdown.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(5);
/// Minimum time allowed for transferring the metadata leadership, even if the partitions used up the transfer
/// timeout.
const MIN_METADATA_TRANSFER_TIMEOUT: Duration = Duration::from_millis(500);
/// Maximum time to wait for in-flight client requests during shutdown.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum time to spend flushing the audit log before the broker restarts itself.
const AUDIT_FLUSH_TIMEOUT: Duration = Duration::from_secs(3);
/// Shutdown waits for in-flight webhook requests for the shutdown timeout divided by this number, but at most
/// `PUSH_DRAIN_TIMEOUT`. This happens before leaderships are transferred, because only a partition's leader
/// knows which of its records are in flight.
const PUSH_DRAIN_DIVISOR: u32 = 8;
const PUSH_DRAIN_TIMEOUT: Duration = Duration::from_secs(2);
/// With `storage.mode: memory`, WAL files occupy RAM, so the broker uses fewer and smaller files.
const MEMORY_WAL_FILE_BYTES: u64 = 32 << 20;
const MEMORY_WAL_POOL_FILES: usize = 1;
/// WAL capacity reserved for votes and internal entries.
const WAL_RESERVE_BYTES: u64 = 64 << 20;

/// An error that prevented the broker from starting.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct BrokerStartError {
    /// The error code, or `None` for a local failure that has no entry in the error table.
    pub code: Option<ErrorCode>,
    message: String,
    source: Option<Box<dyn std::error::Error + Send + Sync>>,
}

impl BrokerStartError {
    /// Creates an error without a source.
    pub fn new(code: Option<ErrorCode>, message: impl Into<String>) -> Self {
        Self { code, message: message.into(), source: None }
    }

    /// Returns a closure for `map_err` that wraps its argument as the source of a new error.
    fn wrap<E: Into<Box<dyn std::error::Error + Send + Sync>>>(
        code: Option<ErrorCode>,
        message: impl Into<String>,
    ) -> impl FnOnce(E) -> Self {
        move |cause| Self { source: Some(cause.into()), ..Self::new(code, message) }
    }
}

impl From<MetadataStartError> for BrokerStartError {
    fn from(error: MetadataStartError) -> Self {
        let is_storage_fault =
            matches!(error, MetadataStartError::Snapshot(_) | MetadataStartError::MissingSnapshot { .. });
        Self::wrap(is_storage_fault.then_some(ErrorCode::StorageFault), "cannot start the metadata group")(
            error,
        )
    }
}

impl From<DiskError> for BrokerStartError {
    fn from(error: DiskError) -> Self {
        let code = match error {
            DiskError::NotFound { .. } => ErrorCode::InvalidDataDirectory,
            _ => ErrorCode::StorageFault,
        };
        Self::wrap(Some(code), "cannot use the data directory")(error)
    }
}

impl From<IdentityFileError> for BrokerStartError {
    fn from(error: IdentityFileError) -> Self {
        let message = "cannot use the node identity in the data directory";
        Self::wrap(Some(ErrorCode::InvalidDataDirectory), message)(error)
    }
}

impl From<EncryptionError> for BrokerStartError {
    fn from(error: EncryptionError) -> Self {
        match error {
            EncryptionError::Key(message) => Self::new(Some(ErrorCode::EncryptionKey), message),
            EncryptionError::InvalidDirectory(message) => {
                Self::new(Some(ErrorCode::InvalidDataDirectory), message)
            }
            EncryptionError::Disk(error) => error.into(),
        }
    }
}

/// The addresses that a running broker is bound to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ListenAddresses {
    /// The gRPC listener for clients and tools.
    pub grpc: SocketAddr,
    /// The HTTP listener for health checks, metrics and REST.
    pub http: SocketAddr,
    /// The listener for Kafka clients. `None` if its port was in use by another process.
    pub kafka: Option<SocketAddr>,
    /// The listener for other brokers.
    pub peer: SocketAddr,
}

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

/// The broker's bound listeners.
struct BoundListeners {
    frontends: Vec<BoundFrontend>,
    peer: Box<dyn Listener>,
    addresses: ListenAddresses,
}

/// A data directory that belongs to this broker and that its keys fit. Its data has not been opened yet.
struct LockedDataDir {
    lock: Box<dyn DiskLock>,
    /// `None` if the directory is new.
    identity: Option<NodeIdentity>,
    /// `None` if the directory is unencrypted.
    encryption: Option<Arc<EncryptedDataDir>>,
}

/// The opened data directory: its lock, identity and recovered WAL.
struct OpenedStorage {
    lock: Box<dyn DiskLock>,
    encryption: Option<Arc<EncryptedDataDir>>,
    identity: NodeIdentity,
    wal: Wal,
    /// The WAL writer thread. `None` if the writer runs as a task.
    thread: Option<WalThread>,
    recovery: WalRecoveryResult,
    /// The last cluster time persisted in this data directory. `None` if there is none, or no Raft group.
    last_time: Option<i64>,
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
        let OpenedStorage { lock, encryption, identity, wal, thread, recovery, last_time } = storage;
        check_open_files(recovery.groups.len());
        let local = watch::Sender::new(Arc::new(local_identity(&config, &identity, &bound)));
        let BoundListeners { frontends, peer, addresses } = bound;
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
        if let Some(encryption) = &encryption {
            encryption.follow_feature_level(&metadata);
        }
        let partitions = PartitionManager::start(PartitionManagerArgs {
            env: env.clone(),
            wal: wal.clone(),
            recovered: recovery.groups,
            groups: groups.clone(),
            metadata: metadata.clone(),
            broker: BrokerId(settings.node.id),
            storage: settings.storage.clone(),
            remote: RemoteStorage::new(config.remote_storage.clone(), &env, &metadata, encrypted_disk),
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
        let security_tasks = start_background_tasks(&api, &config, &env.tasks);
        let push = start_push(&api, &env, &config, groups.peers().time(), push_metrics);
        let mirrors =
            MirrorService::start(api.clone(), env.clone(), kafka_source::open_source, &mirror_metrics);
        let frontends = open_frontends(frontends, &api, &config, tls, &env.tasks)?;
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
        self.api.access.begin_shutdown();
        self.close_frontends(DRAIN_TIMEOUT).await;
        // Flush the audit log so that it records who requested the restart. Entries that cannot be written
        // yet are written after the next start.
        self.security_tasks.shutdown(AUDIT_FLUSH_TIMEOUT).await;
    }

    async fn close_frontends(&self, timeout: Duration) {
        join_all(self.frontends.iter().map(|frontend| frontend.shutdown(timeout))).await;
    }

    async fn stop(self, timeout: Duration) -> bool {
        let deadline = Instant::now() + timeout;
        let remaining = || deadline.saturating_duration_since(Instant::now());
        self.api.access.begin_shutdown();
        self.mirrors.shutdown(timeout / PUSH_DRAIN_DIVISOR).await;
        self.push.shutdown(PUSH_DRAIN_TIMEOUT.min(timeout / PUSH_DRAIN_DIVISOR)).await;
        self.transfer_leaderships(TRANSFER_TIMEOUT.min(timeout / TRANSFER_TIMEOUT_DIVISOR)).await;
        self.close_frontends(DRAIN_TIMEOUT.min(remaining() / 2)).await;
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
    async fn transfer_leaderships(&self, timeout: Duration) {
        let deadline = Instant::now() + timeout;
        let kept = self.partitions.transfer_leaderships(deadline).await;
        if kept > 0 && self.metadata.image().brokers.len() > 1 {
            tracing::warn!(kept, "failed to transfer some partition leaderships");
        }
        let remaining = deadline.saturating_duration_since(Instant::now()).max(MIN_METADATA_TRANSFER_TIMEOUT);
        self.metadata.transfer_leadership(remaining).await;
    }
}

/// Opens the data directory and remote storage. If the directory is encrypted, replaces the disk of `env` with the
/// encrypting one.
async fn open_storage(config: &BrokerConfig, env: &mut Env) -> Result<OpenedStorage, BrokerStartError> {
    if env.remote_store.is_none() {
        let invalid = BrokerStartError::wrap(Some(ErrorCode::InvalidConfig), "cannot use remote_storage.url");
        env.remote_store =
            open_remote_store(&config.remote_storage).map_err(|error| invalid(error.message))?;
    }
    let (root, broker, wal_config) =
        (config.storage.data_dir.clone(), config.node.id, wal_config(config, &env.probe));
    let key_source = config.encryption.sources().next().filter(|_| config.storage.mode == StorageMode::Disk);
    let raw = env.clone();
    let open = move || {
        if mutant::is_active(Mutant::WalBeforeKeyCheck) && key_source.is_some() && has_wal(&*raw.disk, &root)?
        {
            drop(Wal::open(raw.disk.clone(), raw.io.clone(), &root, wal_config.clone(), || 1));
        }
        let LockedDataDir { lock, identity, encryption } = lock_data_dir(&raw, &root, broker, key_source)?;
        let Env { disk, io, random, tasks, wal: driver, .. } = raw;
        let disk = encryption.as_ref().map_or(disk, |encryption| encryption.disk.clone());
        let identity = NodeIdentity::record_start(identity, disk.as_ref(), &root, broker, || random.u64())?;
        let last_time = read_last_time(disk.as_ref(), &root)?;
        let (wal, writer, recovery) = Wal::open(disk, io, &root, wal_config, move || random.u64()).map_err(
            BrokerStartError::wrap(Some(ErrorCode::StorageFault), "cannot open the write-ahead log"),
        )?;
        let last_time = last_time.filter(|_| !recovery.groups.is_empty());
        log_recovery(&recovery);
        let thread = start_wal_writer(&tasks, driver, writer)?;
        Ok::<_, BrokerStartError>(OpenedStorage {
            lock,
            encryption,
            identity,
            wal,
            thread,
            recovery,
            last_time,
        })
    };
    let storage = env.io.run(open).await?;
    if let Some(encryption) = &storage.encryption {
        env.disk = encryption.disk.clone();
    }
    Ok(storage)
}

/// Locks the data directory and checks its identity and keys. This call blocks.
fn lock_data_dir(
    env: &Env,
    root: &Path,
    broker: u32,
    key_source: Option<KeySource>,
) -> Result<LockedDataDir, BrokerStartError> {
    let (disk, random) = (&env.disk, env.random.clone());
    let keys = key_source.as_ref().map(KeySource::load).transpose()?;
    disk::create_dir_durably(disk.as_ref(), root, 1)?;
    if let Some(peculiarity) = disk.filesystem_warning(root) {
        tracing::warn!(data_dir = %root.display(), reason = peculiarity, "data directory is not on a recommended file system; use ext4 or xfs");
    }
    let lock = match disk.lock(&data_dir_layout::lock_file(root)) {
        Err(DiskError::Locked { .. }) => {
            let message = format!(
                "another broker is running in {}: each broker needs its own storage.data_dir",
                root.display()
            );
            return Err(BrokerStartError::new(Some(ErrorCode::DirectoryLocked), message));
        }
        other => other?,
    };
    let stored = match NodeIdentity::load(disk.as_ref(), root)? {
        Some(stored) if stored.broker_id != broker => {
            let message = format!(
                "{} belongs to broker {}, but node.id is {broker}: correct node.id or \
                     storage.data_dir",
                root.display(),
                stored.broker_id
            );
            return Err(BrokerStartError::new(Some(ErrorCode::InvalidDataDirectory), message));
        }
        // `unlock_data_dir` reports an interrupted conversion.
        None if has_wal(disk.as_ref(), root)? && !disk.exists(&data_dir_layout::conversion_marker(root)) => {
            let message = format!(
                "{} has a write-ahead log but no meta.properties, which identifies the broker. Restore \
                 meta.properties. Alternatively, if other brokers hold replicas of all of this broker's \
                 data, move its contents aside so that this broker replicates the data again",
                root.display()
            );
            return Err(BrokerStartError::new(Some(ErrorCode::InvalidDataDirectory), message));
        }
        Some(stored) if stored.cluster_id.is_some() && !stored.outdated && !has_wal(disk.as_ref(), root)? => {
            let message = format!(
                "the write-ahead log in {} is missing, so this broker may have lost writes that it acknowledged. \
                 Restore it, or see \"Recover a damaged broker\" in docs/durability.md",
                root.display()
            );
            return Err(BrokerStartError::new(Some(ErrorCode::StorageFault), message));
        }
        stored => stored,
    };
    let encrypted =
        unlock_data_dir(disk, root, keys.as_ref(), Arc::new(move || random.bytes()), env.clock.now_ms())?;
    let encryption = encrypted.zip(key_source).map(|(disk, source)| {
        tracing::info!(root_key = %disk.key_status().root_key, "the data directory is encrypted");
        Arc::new(EncryptedDataDir::new(disk, source, env.clone()))
    });
    Ok(LockedDataDir { lock, identity: stored, encryption })
}

fn load_tls(config: &BrokerConfig) -> Result<Option<Arc<BrokerTlsContext>>, BrokerStartError> {
    tls_cert_reloading::load(&config.tls)
        .map_err(BrokerStartError::wrap(Some(ErrorCode::InvalidConfig), "cannot load the TLS configuration"))
}

fn peer_config(config: &BrokerConfig) -> PeerHeartbeatConfig {
    PeerHeartbeatConfig {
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

/// Returns true if the data directory contains any WAL files.
fn has_wal(disk: &dyn Disk, root: &Path) -> Result<bool, DiskError> {
    match disk.list(&data_dir_layout::wal_dir(root)) {
        Ok(files) => Ok(files.iter().any(|file| data_dir_layout::parse_wal_name(&file.name).is_some())),
        Err(DiskError::NotFound { .. }) => Ok(false),
        Err(error) => Err(error),
    }
}

/// Starts the WAL writer on a dedicated thread or as a task.
fn start_wal_writer(
    tasks: &TaskScope,
    driver: WalDriver,
    writer: WalWriter,
) -> Result<Option<WalThread>, BrokerStartError> {
    match driver {
        WalDriver::Thread => {
            let message = "cannot spawn the write-ahead log thread";
            raft_store::drive_in_thread(writer).map(Some).map_err(BrokerStartError::wrap(None, message))
        }
        WalDriver::Task => {
            tasks.spawn("wal", 0, raft_store::drive_in_task(writer));
            Ok(None)
        }
    }
}

fn log_recovery(recovery: &WalRecoveryResult) {
    let report = &recovery.report;
    tracing::info!(
        groups = recovery.groups.len(),
        files = report.files,
        frames = report.frames,
        bytes = report.bytes,
        torn_tail = report.torn_tail,
        repaired_frames = report.repaired_frames,
        "recovered the write-ahead log"
    );
    if !report.lost_ranges.is_empty() || report.corrupt_checkpoints > 0 {
        tracing::error!(
            lost = ?report.lost_ranges,
            corrupt_groups = ?report.corrupt_groups,
            corrupt_checkpoints = report.corrupt_checkpoints,
            "synced parts of the write-ahead log are corrupt; the affected replicas will be rebuilt \
                 from other brokers"
        );
    }
}

fn wal_config(config: &BrokerConfig, probe: &BrokerEventReporter) -> WalConfig {
    let storage = &config.storage;
    let (file_bytes, pool_files) = match storage.mode {
        StorageMode::Disk => {
            (storage.wal_file_bytes, usize::try_from(storage.wal_pool_files).unwrap_or(usize::MAX))
        }
        StorageMode::Memory => (MEMORY_WAL_FILE_BYTES, MEMORY_WAL_POOL_FILES),
    };
    WalConfig {
        file_bytes,
        pool_files,
        max_outstanding_bytes: storage.wal_outstanding_max,
        reserved_bytes: WAL_RESERVE_BYTES.min(storage.wal_outstanding_max / 2),
        fsync: storage.fsync,
        disk_reserve: FreeSpaceReserve {
            bytes: storage.reject_free_bytes,
            percent: u64::from(storage.reject_free_percent),
        },
        observer: probe.wal_observer(),
        ..WalConfig::default()
    }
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
    tasks: &TaskScope,
) -> Result<Vec<RunningFrontend>, BrokerStartError> {
    if let Some(tls) = &tls {
        tls_cert_reloading::spawn_reloader(&config.tls, tls, api, &tasks.child("certificates"));
    }
    let open = |frontend: BoundFrontend| {
        let name = frontend.name();
        let open_error = BrokerStartError::wrap(None, format!("cannot start the {name} frontend"));
        frontend.open(api, tls.clone(), tasks.child(name)).map_err(open_error)
    };
    frontends.into_iter().map(open).collect()
}

async fn bind_listeners(
    mut frontends: Vec<UnboundFrontend>,
    config: &BrokerConfig,
    env: &Env,
    peer_env: &Env,
) -> Result<BoundListeners, BrokerStartError> {
    let bind_error = |setting: &str, address: SocketAddr| {
        BrokerStartError::wrap(None, format!("cannot listen on {address} ({setting})"))
    };
    let mut bound = Vec::new();
    // Bind explicitly configured listeners first, so that an optional listener on a default port cannot take
    // one of their ports.
    frontends.sort_by_key(UnboundFrontend::is_optional);
    for frontend in frontends {
        let (listener, address, is_optional) = (frontend.name(), frontend.address(), frontend.is_optional());
        // In messages, a frontend without an address setting is identified by its name.
        let setting = config
            .listeners()
            .iter()
            .find(|entry| entry.name == listener)
            .map_or(listener, |entry| entry.addr_key);
        match frontend.bind(env.net.as_ref()).await {
            Ok(frontend) => bound.push(frontend),
            Err(error) if is_optional && error.kind() == std::io::ErrorKind::AddrInUse => {
                tracing::warn!(%address, "port is in use by another process; starting without the {listener} listener (set \
                     {setting} to use another port)");
            }
            Err(error) => return Err(bind_error(setting, address)(error)),
        }
    }
    let bind_error = || bind_error("peer.addr", config.peer.addr);
    let peer = peer_env.net.listen(config.peer.addr).await.map_err(bind_error())?;
    let bound_address =
        |name: &str| bound.iter().find(|frontend| frontend.name() == name).map(BoundFrontend::address);
    let addresses = ListenAddresses {
        grpc: bound_address("grpc").unwrap_or(config.grpc.addr),
        http: bound_address("http").unwrap_or(config.http.addr),
        kafka: bound_address("kafka"),
        peer: peer.local_addr().map_err(bind_error())?,
    };
    Ok(BoundListeners { frontends: bound, peer, addresses })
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
