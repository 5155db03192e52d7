//! Assembles and runs one broker. This is the only module that knows all components.
//!
//! Startup order: directory lock → identity → WAL recovery → listeners → Raft groups and peers → metadata →
//! partitions → API → webhook delivery → frontends. Shutdown first transfers the broker's leaderships and
//! then runs in reverse order, under a single overall deadline.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use disk::{Disk, DiskError, DiskLock, Reserve};
use futures::FutureExt;
use futures::future::{BoxFuture, join_all};
use prometheus_client::registry::Registry;
use push::{Push, PushMetrics, PushParts};
use raft_store::{IdentityError, NodeIdentity, Recovery, Wal, WalConfig, WalThread, WalWriter, layout};
use tokio::sync::watch;
use tokio::time::Instant;
use wire::error_code::ErrorCode;
use wire::ids::{BrokerId, ReplicaId};

use crate::certificates;
use crate::config::{Advertised, BrokerConfig, StorageMode};
use crate::doors::doors;
use crate::{issuer, traces};
use api::{Api, ApiMetrics, ApiParts, BoundDoor, Door, OpenDoor};
use engine::metadata::{Metadata, MetadataConfig, MetadataParts, level};
use engine::partition::{Partitions, PartitionsArgs};
use engine::raft::{AgreedTime, Groups, LocalIdentity, PeerConfig, read_last_time};
use engine::runtime::{
    Listener, Net, PeerNet, Probe, Seams, Tasks, Tls, WalDriver, check_open_files, memory_limit,
};

/// Leadership transfer may use at most the shutdown timeout divided by this number.
const HAND_OVER_SHARE: u32 = 4;
/// Upper bound on the time spent transferring leaderships during shutdown.
const HAND_OVER_WITHIN: Duration = Duration::from_secs(5);
/// Minimum time allowed for transferring the metadata leadership, even if the partitions used up the transfer
/// timeout.
const METADATA_HAND_OVER_AT_LEAST: Duration = Duration::from_millis(500);
/// Maximum time to wait for in-flight client requests during shutdown.
const DRAIN_WITHIN: Duration = Duration::from_secs(3);
/// Maximum time to spend flushing the audit log before the broker restarts itself.
const AUDITED_WITHIN: Duration = Duration::from_secs(3);
/// Shutdown waits for in-flight webhook requests for the shutdown timeout divided by this number, but at most
/// `PUSH_DRAIN_TIMEOUT`. This happens before leaderships are transferred, because only a partition's leader
/// knows which of its records are in flight.
const ANSWERED_SHARE: u32 = 8;
const ANSWERED_WITHIN: Duration = Duration::from_secs(2);
/// With `storage.mode: memory`, WAL files occupy RAM, so the broker uses fewer and smaller files.
const MEMORY_WAL_FILE_BYTES: u64 = 32 << 20;
const MEMORY_WAL_POOL_FILES: usize = 1;
/// WAL capacity reserved for votes and internal entries.
const WAL_RESERVE_BYTES: u64 = 64 << 20;

/// An error that prevented the broker from starting.
#[derive(Debug, thiserror::Error)]
#[error("{what}")]
pub struct StartError {
    /// The error code, or `None` for a local failure that has no entry in the error table.
    pub code: Option<ErrorCode>,
    what: String,
    source: Option<Box<dyn std::error::Error + Send + Sync>>,
}

impl StartError {
    /// Creates an error without a source.
    pub fn new(code: Option<ErrorCode>, what: impl Into<String>) -> Self {
        Self { code, what: what.into(), source: None }
    }

    /// Returns a closure for `map_err` that wraps its argument as the source of a new error.
    fn because<E: Into<Box<dyn std::error::Error + Send + Sync>>>(
        code: Option<ErrorCode>,
        what: impl Into<String>,
    ) -> impl FnOnce(E) -> Self {
        move |cause| Self { source: Some(cause.into()), ..Self::new(code, what) }
    }
}

impl From<DiskError> for StartError {
    fn from(error: DiskError) -> Self {
        let code = match error {
            DiskError::NotFound { .. } => ErrorCode::InvalidDataDirectory,
            _ => ErrorCode::StorageFault,
        };
        Self::because(Some(code), "cannot use the data directory")(error)
    }
}

impl From<IdentityError> for StartError {
    fn from(error: IdentityError) -> Self {
        let what = "cannot use the node identity in the data directory";
        Self::because(Some(ErrorCode::InvalidDataDirectory), what)(error)
    }
}

/// The addresses that a running broker is bound to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Addresses {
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
    addresses: Addresses,
    seams: Seams,
    doors: Vec<OpenDoor>,
    /// The security tasks, which include the audit log writer.
    security: Tasks,
    push: Push,
    partitions: Partitions,
    metadata: Metadata,
    groups: Groups,
    /// The WAL writer thread. `None` if the writer runs as a task.
    wal: Option<WalThread>,
    /// The data directory lock, held until shutdown is complete.
    lock: Box<dyn DiskLock>,
}

impl std::fmt::Debug for Node {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Node({:?})", self.addresses)
    }
}

/// The broker's bound listeners.
struct Listeners {
    doors: Vec<BoundDoor>,
    peer: Box<dyn Listener>,
    addresses: Addresses,
}

/// The opened data directory: its lock, identity and recovered WAL.
struct Storage {
    lock: Box<dyn DiskLock>,
    identity: NodeIdentity,
    wal: Wal,
    /// The WAL writer thread. `None` if the writer runs as a task.
    thread: Option<WalThread>,
    recovery: Recovery,
    /// The last cluster time persisted in this data directory. `None` if the directory holds no Raft groups.
    last_time: Option<i64>,
}

impl Node {
    /// Starts a broker with all configured frontends. When this returns, the broker is listening and joins
    /// its cluster in the background.
    ///
    /// # Errors
    /// Returns a [`StartError`], in which case no task is left running.
    pub fn start(config: BrokerConfig, seams: Seams) -> BoxFuture<'static, Result<Self, StartError>> {
        let doors = doors(&config);
        Self::start_with(doors, config, seams)
    }

    /// Like [`Node::start`], but with the given frontends. Their addresses are advertised to the other
    /// brokers.
    ///
    /// # Errors
    /// Returns a [`StartError`], in which case no task is left running.
    pub fn start_with(
        doors: Vec<Door>,
        config: BrokerConfig,
        seams: Seams,
    ) -> BoxFuture<'static, Result<Self, StartError>> {
        // The future is boxed, here and in `shutdown`, so that the broker is compiled once in this crate
        // instead of in every binary that starts one.
        async move {
            let tasks = seams.tasks.clone();
            let started = Self::build(doors, config, seams).await;
            if started.is_err() {
                tasks.kill();
            }
            started
        }
        .boxed()
    }

    async fn build(doors: Vec<Door>, config: BrokerConfig, seams: Seams) -> Result<Self, StartError> {
        let began = Instant::now();
        let settings = Arc::new(config.engine());
        let storage = open_storage(&config, &seams).await?;
        let insecure =
            StartError::because(Some(ErrorCode::InvalidConfig), "cannot load the TLS configuration");
        let tls = certificates::load(&config.tls).map_err(insecure)?;
        let among_brokers = among_brokers(&seams, tls.as_ref());
        let bound = listen(doors, &config, (&seams, &among_brokers)).await?;
        let Storage { lock, identity, wal, thread, recovery, last_time } = storage;
        check_open_files(recovery.groups.len());
        let local = watch::Sender::new(Arc::new(introduce(&config, &identity, &bound)));
        let Listeners { doors, peer, addresses } = bound;
        let groups = Groups::start(&among_brokers, wal.clone(), local.subscribe(), peer, beats(&config));
        groups.peers().keep_time(config.storage.data_dir.clone(), last_time);
        let metadata = Metadata::start(MetadataParts {
            seams: seams.clone(),
            wal: wal.clone(),
            groups: groups.clone(),
            config: metadata_config(&config),
            root: config.storage.data_dir.clone(),
            identity: local,
            node: identity,
        })
        .await
        .map_err(StartError::because(None, "cannot start the metadata group"))?;
        let partitions = Partitions::start(PartitionsArgs {
            seams: seams.clone(),
            wal: wal.clone(),
            recovered: recovery.groups,
            groups: groups.clone(),
            metadata: metadata.clone(),
            broker: BrokerId(settings.node.id),
            storage: settings.storage.clone(),
            replica: settings.replica.clone(),
            tail_cache_bytes: settings.limits.tail_cache_bytes,
            root: config.storage.data_dir.clone(),
        });
        let mut registry = Registry::default();
        let (metrics, push_metrics) = (ApiMetrics::new(&mut registry), PushMetrics::new(&mut registry));
        ApiMetrics::register_wal(&wal.metrics(), &mut registry);
        let api = Api::new(ApiParts {
            seams: seams.clone(),
            config: settings.clone(),
            metadata: metadata.clone(),
            partitions: partitions.clone(),
            groups: groups.clone(),
            wal,
            tls: tls.clone(),
            spans: traces::start(&config.telemetry, config.node.id, &seams, &mut registry),
            registry: Arc::new(registry),
            metrics,
        });
        let security = serve(&api, &config, &seams.tasks);
        let push = start_push(&api, &seams, &config, (groups.peers().time(), push_metrics));
        let doors = open_doors(doors, &api, (&config, tls), &seams.tasks)?;
        tell_of_start(&config, &addresses, began);
        Ok(Self {
            api,
            addresses,
            seams,
            doors,
            security,
            push,
            partitions,
            metadata,
            groups,
            wal: thread,
            lock,
        })
    }

    /// Returns the addresses that this broker is bound to.
    pub fn addresses(&self) -> Addresses {
        self.addresses
    }

    /// Returns the address of the frontend with the given name.
    pub fn address_of(&self, door: &str) -> Option<SocketAddr> {
        self.doors.iter().find(|open| open.name() == door).map(OpenDoor::address)
    }

    /// Returns the broker's API, for callers in the same process.
    pub fn api(&self) -> &Api {
        &self.api
    }

    /// Waits until the broker can serve clients.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn ready(&self) {
        let mut images = self.metadata.watch_topology();
        let mut peers = self.groups.peers().subscribe();
        loop {
            self.metadata.joined().await;
            self.partitions.ready().await;
            images.mark_unchanged();
            peers.mark_unchanged();
            if self.api.readiness().is_ok() {
                return;
            }
            let goes_on = tokio::select! {
                changed = images.changed() => changed.is_ok(),
                changed = peers.changed() => changed.is_ok(),
            };
            if !goes_on {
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
    pub fn shutdown(self, within: Duration) -> BoxFuture<'static, bool> {
        self.stop(within).boxed()
    }

    /// Stops accepting requests and waits for in-flight ones to complete. Used before the broker restarts
    /// itself.
    pub async fn answer(&self) {
        self.api.begin_shutdown();
        self.close_doors(DRAIN_WITHIN).await;
        // Flush the audit log so that it records who requested the restart. Entries that cannot be written
        // yet are written after the next start.
        self.security.shutdown(AUDITED_WITHIN).await;
    }

    async fn close_doors(&self, within: Duration) {
        join_all(self.doors.iter().map(|door| door.shutdown(within))).await;
    }

    async fn stop(self, within: Duration) -> bool {
        let deadline = Instant::now() + within;
        let left = || deadline.saturating_duration_since(Instant::now());
        self.api.begin_shutdown();
        self.push.shutdown(ANSWERED_WITHIN.min(within / ANSWERED_SHARE)).await;
        self.hand_over(HAND_OVER_WITHIN.min(within / HAND_OVER_SHARE)).await;
        self.close_doors(DRAIN_WITHIN.min(left() / 2)).await;
        // With the frontends closed, no new denials or changes can occur. Flush the audit log while the
        // partitions still accept writes.
        let mut clean = self.security.shutdown(left() / 4).await;
        if let Err(error) = self.partitions.shutdown(left() / 2).await {
            tracing::warn!(%error, "failed to close partitions cleanly");
            clean = false;
        }
        self.groups.shutdown(left() / 2).await;
        if self.seams.wal == WalDriver::Task {
            // A writer thread is closed and joined below. A writer task ends only when the WAL is closed.
            self.groups.wal().close();
        }
        clean &= self.seams.tasks.shutdown(left()).await;
        let (thread, lock) = (self.wal, self.lock);
        let closed = self.seams.io.run(move || {
            if let Some(thread) = thread {
                thread.close();
            }
            // Release the directory lock only after all writes have finished.
            drop(lock);
        });
        clean & tokio::time::timeout(left().max(Duration::from_secs(1)), closed).await.is_ok()
    }

    /// Aborts all tasks immediately, like a crash. For tests and simulations.
    pub fn kill(self) {
        self.seams.tasks.kill();
    }

    /// Transfers this broker's leaderships to other brokers, so that clients do not have to wait for an
    /// election.
    async fn hand_over(&self, within: Duration) {
        let deadline = Instant::now() + within;
        let kept = self.partitions.hand_over(deadline).await;
        if kept > 0 && self.metadata.image().brokers.len() > 1 {
            tracing::warn!(kept, "failed to transfer some partition leaderships");
        }
        let left = deadline.saturating_duration_since(Instant::now()).max(METADATA_HAND_OVER_AT_LEAST);
        self.metadata.hand_over(left).await;
    }
}

async fn open_storage(config: &BrokerConfig, seams: &Seams) -> Result<Storage, StartError> {
    let (disk, random, broker) = (seams.disk.clone(), seams.random.clone(), config.node.id);
    let (tasks, driver) = (seams.tasks.clone(), seams.wal);
    let (root, wal_config, io_of_wal) =
        (config.storage.data_dir.clone(), wal_config(config, &seams.probe), seams.io.clone());
    seams
        .io
        .run(move || {
            disk::create_dir_durably(disk.as_ref(), &root, 1)?;
            if let Some(peculiarity) = disk.peculiarity(&root) {
                tracing::warn!(data_dir = %root.display(), peculiarity, "data directory is not on a recommended file system; use ext4 or xfs");
            }
            let lock = match disk.lock(&layout::lock_file(&root)) {
                Err(DiskError::Locked { .. }) => {
                    let what = format!(
                        "another broker is running in {}: each broker needs its own storage.data_dir",
                        root.display()
                    );
                    return Err(StartError::new(Some(ErrorCode::DirectoryLocked), what));
                }
                other => other?,
            };
            let found = match NodeIdentity::load(disk.as_ref(), &root)? {
                Some(found) if found.broker_id != broker => {
                    let what = format!(
                        "{} belongs to broker {}, but node.id is {broker}: correct node.id or \
                             storage.data_dir",
                        root.display(),
                        found.broker_id
                    );
                    return Err(StartError::new(Some(ErrorCode::InvalidDataDirectory), what));
                }
                None if has_log(disk.as_ref(), &root)? => {
                    let what = format!(
                        "{} has a write-ahead log but no meta.properties, which identifies the broker: \
                             restore that file, or, if other brokers hold replicas of all its data, empty \
                             the directory so that this broker replicates the data again",
                        root.display()
                    );
                    return Err(StartError::new(Some(ErrorCode::InvalidDataDirectory), what));
                }
                found => found,
            };
            let identity = NodeIdentity::begin(found, (disk.as_ref(), &root), broker, || random.u64())?;
            let last_time = read_last_time(disk.as_ref(), &root)?;
            let (wal, writer, recovery) =
                Wal::open(disk, io_of_wal, &root, wal_config, move || random.u64()).map_err(
                    StartError::because(Some(ErrorCode::StorageFault), "cannot open the write-ahead log"),
                )?;
            let last_time = (!recovery.groups.is_empty()).then_some(last_time);
            report_recovery(&recovery);
            let driver = drive(&tasks, driver, writer)?;
            Ok(Storage { lock, identity, wal, thread: driver, recovery, last_time })
        })
        .await
}

fn beats(config: &BrokerConfig) -> PeerConfig {
    PeerConfig {
        beat: Duration::from_millis(config.peer.beat_ms),
        dead: Duration::from_millis(config.peer.dead_ms),
    }
}

/// Starts the API's background tasks. Returns the scope of the security tasks, which is shut down separately.
fn serve(api: &Api, config: &BrokerConfig, tasks: &Tasks) -> Tasks {
    api.serve_writes(&tasks.child("writes"));
    api.serve_queues(&tasks.child("queues"));
    api.serve_loads(&tasks.child("loads"));
    api.serve_compaction(&tasks.child("compaction"));
    let security = tasks.child("security");
    api.serve_security(&security);
    if config.security.enabled {
        issuer::watch(&config.oidc, api, &tasks.child("issuer"));
    }
    security
}

fn start_push(
    api: &Api,
    seams: &Seams,
    config: &BrokerConfig,
    (time, metrics): (AgreedTime, PushMetrics),
) -> Push {
    Push::start(PushParts {
        api: api.clone(),
        seams: seams.clone(),
        broker: BrokerId(config.node.id),
        time,
        config: config.push.clone(),
        metrics,
    })
}

fn tell_of_start(config: &BrokerConfig, addresses: &Addresses, began: Instant) {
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
        took_ms = u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX),
        "the broker has started"
    );
}

/// Returns true if the data directory contains any WAL files.
fn has_log(disk: &dyn Disk, root: &Path) -> Result<bool, DiskError> {
    match disk.list(&layout::wal_dir(root)) {
        Ok(files) => Ok(!files.is_empty()),
        Err(DiskError::NotFound { .. }) => Ok(false),
        Err(error) => Err(error),
    }
}

/// Starts the WAL writer on a dedicated thread or as a task.
fn drive(tasks: &Tasks, driver: WalDriver, writer: WalWriter) -> Result<Option<WalThread>, StartError> {
    match driver {
        WalDriver::Thread => {
            let what = "cannot spawn the write-ahead log thread";
            raft_store::drive_in_thread(writer).map(Some).map_err(StartError::because(None, what))
        }
        WalDriver::Task => {
            tasks.spawn("wal", 0, raft_store::drive_in_task(writer));
            Ok(None)
        }
    }
}

fn report_recovery(recovery: &Recovery) {
    let report = &recovery.report;
    tracing::info!(
        groups = recovery.groups.len(),
        files = report.files,
        frames = report.frames,
        bytes = report.bytes,
        torn_tail = report.torn_tail,
        mended_frames = report.mended_frames,
        "recovered the write-ahead log"
    );
    if !report.lost.is_empty() || report.damaged_checkpoints > 0 {
        tracing::error!(
            lost = ?report.lost,
            damaged_groups = ?report.damaged_groups,
            damaged_checkpoints = report.damaged_checkpoints,
            "synced parts of the write-ahead log are corrupt; the affected replicas will be rebuilt \
                 from other brokers"
        );
    }
}

fn wal_config(config: &BrokerConfig, probe: &Probe) -> WalConfig {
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
        outstanding_max: storage.wal_outstanding_max,
        reserve: WAL_RESERVE_BYTES.min(storage.wal_outstanding_max / 2),
        fsync: storage.fsync,
        keep_free: Reserve {
            bytes: storage.reject_free_bytes,
            percent: u64::from(storage.reject_free_percent),
        },
        observer: probe.of_wal(),
        ..WalConfig::default()
    }
}

fn metadata_config(config: &BrokerConfig) -> MetadataConfig {
    MetadataConfig {
        cluster_name: config.cluster.name.clone(),
        seeds: config.cluster.seeds.clone(),
        bootstrap_expect: config.cluster.expected(),
        metadata_voters: config.cluster.metadata_voters,
        delete_retention: Duration::from_millis(config.topics.delete_retention_ms),
        offset_retention: Duration::from_millis(config.groups.offset_retention_ms),
        replace_after: Duration::from_millis(config.cluster.replace_after),
        rebalance: config.cluster.rebalance,
        replica_limit: config.limits.replica_limit(),
    }
}

/// Returns the environment for broker-to-broker communication, whose network is wrapped in TLS if TLS is
/// enabled.
fn among_brokers(seams: &Seams, tls: Option<&Arc<Tls>>) -> Seams {
    let net: Arc<dyn Net> = match tls {
        Some(tls) => Arc::new(PeerNet::new(seams.net.clone(), tls.clone())),
        None => seams.net.clone(),
    };
    Seams { net, ..seams.clone() }
}

fn open_doors(
    doors: Vec<BoundDoor>,
    api: &Api,
    (config, tls): (&BrokerConfig, Option<Arc<Tls>>),
    tasks: &Tasks,
) -> Result<Vec<OpenDoor>, StartError> {
    if let Some(tls) = &tls {
        certificates::watch(&config.tls, (tls, api), &tasks.child("certificates"));
    }
    let open = |door: BoundDoor| {
        let name = door.name();
        let refused = StartError::because(None, format!("cannot start the {name} frontend"));
        door.open(api, tls.clone(), tasks.child(name)).map_err(refused)
    };
    doors.into_iter().map(open).collect()
}

async fn listen(
    mut doors: Vec<Door>,
    config: &BrokerConfig,
    (seams, among_brokers): (&Seams, &Seams),
) -> Result<Listeners, StartError> {
    let refused = |setting: &str, address: SocketAddr| {
        StartError::because(None, format!("cannot listen on {address} ({setting})"))
    };
    let mut bound = Vec::new();
    // Bind explicitly configured listeners first, so that an optional listener on a default port cannot take
    // one of their ports.
    doors.sort_by_key(Door::is_optional);
    for door in doors {
        let (listener, address, is_optional) = (door.name(), door.address(), door.is_optional());
        // In messages, a frontend without an address setting is identified by its name.
        let setting =
            config.listeners().iter().find(|of| of.name == listener).map_or(listener, |of| of.addr_key);
        match door.bind(seams.net.as_ref()).await {
            Ok(door) => bound.push(door),
            Err(error) if is_optional && error.kind() == std::io::ErrorKind::AddrInUse => {
                tracing::warn!(%address, "port is in use by another process; starting without the {listener} listener (set \
                     {setting} to use another port)");
            }
            Err(error) => return Err(refused(setting, address)(error)),
        }
    }
    let refused = || refused("peer.addr", config.peer.addr);
    let peer = among_brokers.net.listen(config.peer.addr).await.map_err(refused())?;
    let at = |name: &str| bound.iter().find(|door| door.name() == name).map(BoundDoor::address);
    let addresses = Addresses {
        grpc: at("grpc").unwrap_or(config.grpc.addr),
        http: at("http").unwrap_or(config.http.addr),
        kafka: at("kafka"),
        peer: peer.local_addr().map_err(refused())?,
    };
    Ok(Listeners { doors: bound, peer, addresses })
}

/// Builds the identity that this broker announces to its peers.
fn introduce(config: &BrokerConfig, identity: &NodeIdentity, bound: &Listeners) -> LocalIdentity {
    let doors = bound.doors.iter().map(|door| (door.name(), door.advertised(), door.address()));
    let Advertised { listeners, peer } = config.advertised(doors, bound.addresses.peer);
    LocalIdentity {
        broker_id: BrokerId(identity.broker_id),
        incarnation: identity.incarnation,
        cluster_id: identity.cluster_id,
        metadata_replica: ReplicaId(identity.metadata_replica),
        listeners,
        peer,
        rack: config.node.rack.clone(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        level: level::known(),
        cluster_name: config.cluster.name.clone(),
        starts: identity.starts.clone(),
        short_of_room: false,
        // Reject writes until the first check of free disk space.
        refuses_records: true,
        era: identity.era,
    }
}
