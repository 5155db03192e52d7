//! A simulated machine that runs one broker. Its disk and clock survive broker restarts.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use api::MirrorLayer;
use broker::config::BrokerConfig;
use broker::node::Node;
use disk::Disk as _;
use disk::faulty::FaultyDisk;
use engine::metadata::image::MetadataImage;
use engine::partition::ScrubOptions;
use engine::runtime::{Clock, Env, FatalShutdown, Random, TaskScope, WalDriver};
use object_storage::ObjectStore;
use raft_store::data_dir_layout;
use settings::SecretText;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::firewall::OutboundFirewall;
use super::network_adapters::SimNet;
use super::pause_switch::PauseSwitch;
use super::plan::SimPlan;
use super::probe_event_monitor::ProbeEventMonitor;
use super::remote_storage::{RemoteStoragePlan, SimStoreClient};
use super::sim_cluster::{GRPC_PORT, SimCluster};
use super::trace::{SimClock, Trace};
use super::transfer_meter::TransferMeter;
use super::{disk_latency, encrypted_brokers, health_surfaces};

/// Wall-clock time of a machine without skew at the start of the simulation, in Unix milliseconds. It is one
/// year after the origin of the leader epochs shown to Kafka clients, because those are distinguished from
/// the epochs in records by being much larger.
const START_TIME_MS: i64 = 1_798_761_600_000;
/// Listener ports. All brokers use the same ports, because each has its own address.
pub(super) const HTTP_PORT: u16 = 8080;
const PEER_PORT: u16 = 7500;
/// The data directory of every broker.
pub(super) const DATA_DIR: &str = "/data";
/// Offset of the boot numbers in a cloned cluster, so that its brokers get different random seeds than the
/// originals.
const CLONE_BOOT_OFFSET: u64 = 1_000;
/// The same for the standby cluster.
const STANDBY_BOOT_OFFSET: u64 = 2_000;
/// Maximum start delay of a broker in a cloned cluster, in simulated milliseconds.
const MAX_CLONE_START_DELAY_MS: u64 = 3_000;
/// Timeout for a graceful shutdown, in simulated time.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// The reason why a broker exited without being killed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum ExitReason {
    /// The broker triggered a fatal shutdown.
    Fatal(String),
    /// The broker failed to start.
    StartFailed(String),
    /// The broker shut down gracefully on request.
    Stopped,
}

/// The lifecycle state of a broker since its last start.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum BrokerPhase {
    /// The machine is down, or the broker was not started.
    Down,
    /// The broker is starting and running recovery.
    Starting,
    /// The broker is accepting connections.
    Running,
    /// The broker exited without being killed.
    Exited(ExitReason),
}

#[derive(Debug)]
pub(super) struct MachineState {
    boot_number: u64,
    /// Set to `Starting` as soon as the broker is started, although its code only runs at the next simulation
    /// step.
    pub(super) phase: BrokerPhase,
    /// True if a disk fault was injected since the broker started. A fatal exit is then expected.
    pub(super) disk_faulted: bool,
    /// True while the disk is full. Persists across restarts.
    disk_full: bool,
    /// True once the disk has been replaced with an empty one.
    pub(super) disk_replaced: bool,
    /// True if the broker starts with `storage.fsync=false`.
    pub(super) skips_fsync: bool,
    /// True if the broker starts with the settings of the liveness phase.
    pub(super) has_liveness_settings: bool,
    /// The broker's `node.rack`.
    pub(super) rack: &'static str,
    /// Cancelled to shut the broker down gracefully.
    pub(super) stop: CancellationToken,
    /// The response to the latest `health_request`; `None` while it is pending.
    pub(super) health_problems: Option<Vec<String>>,
    /// The scrub that the next `health_request` runs first. Its unresolved findings count as problems.
    pub(super) requested_scrub: Option<ScrubOptions>,
    /// The metadata of the most recently started broker.
    images: Option<watch::Receiver<Arc<MetadataImage>>>,
    /// The mirror layer of the most recently started broker.
    mirrors: Weak<MirrorLayer>,
}

/// A simulated broker machine, shared between the `World` and the code that runs on the machine.
#[derive(Debug)]
pub(super) struct SimBrokerMachine {
    /// Broker ID, starting at 1.
    pub(super) id: u32,
    /// Host name in the simulated network.
    pub(super) name: String,
    /// The machine's disk.
    pub(super) disk: FaultyDisk,
    pub(super) has_process: Arc<AtomicBool>,
    /// Makes the disk hang.
    pub(super) disk_pause: PauseSwitch,
    /// Stops the process, like SIGSTOP.
    pub(super) process_pause: PauseSwitch,
    pub(super) firewall: Arc<OutboundFirewall>,
    /// The cluster that the machine belongs to.
    pub(super) cluster: SimCluster,
    /// Makes the running broker fill in `MachineState::health_problems`.
    pub(super) health_request: tokio::sync::Notify,
    skew_ms: Arc<AtomicI64>,
    state: Mutex<MachineState>,
    pub(super) context: SharedMachineContext,
}

/// State shared by all machines of a cluster.
#[derive(Debug, Clone)]
pub(super) struct SharedMachineContext {
    pub(super) plan: Arc<SimPlan>,
    pub(super) clock: SimClock,
    pub(super) trace: Trace,
    pub(super) monitor: ProbeEventMonitor,
}

/// Returns the wall-clock time of a machine without skew, in Unix milliseconds.
pub(super) fn wall_ms(clock: &SimClock) -> i64 {
    START_TIME_MS + i64::try_from(clock.now_ns() / 1_000_000).unwrap_or(i64::MAX - START_TIME_MS)
}

impl SimBrokerMachine {
    pub(super) fn new(cluster: SimCluster, id: u32, context: SharedMachineContext) -> Arc<Self> {
        let boot_number = match cluster {
            SimCluster::Original => 0,
            SimCluster::Cloned => CLONE_BOOT_OFFSET,
            SimCluster::Standby => STANDBY_BOOT_OFFSET,
        };
        let seed = context.plan.derive_seed(0xD15C, u64::from(id) + boot_number);
        let state = MachineState {
            boot_number,
            phase: BrokerPhase::Down,
            disk_faulted: false,
            disk_full: false,
            disk_replaced: false,
            skips_fsync: false,
            has_liveness_settings: false,
            rack: "",
            stop: CancellationToken::new(),
            health_problems: None,
            images: None,
            requested_scrub: None,
            mirrors: Weak::new(),
        };
        let disk = FaultyDisk::new(seed);
        let has_process = Arc::<AtomicBool>::default();
        context.monitor.watch_disk(id, &disk, has_process.clone());
        if context.plan.encrypted_brokers.contains(&id) {
            disk.set_atomic_write_bytes(encryption::BLOCK_BYTES);
        }
        Arc::new(Self {
            id,
            name: cluster.host_name(id),
            disk,
            has_process,
            disk_pause: PauseSwitch::default(),
            process_pause: PauseSwitch::default(),
            firewall: Arc::default(),
            cluster,
            health_request: tokio::sync::Notify::new(),
            skew_ms: Arc::default(),
            state: Mutex::new(state),
            context,
        })
    }

    pub(super) fn state(&self) -> MutexGuard<'_, MachineState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the broker's current lifecycle state.
    pub(super) fn phase(&self) -> BrokerPhase {
        self.state().phase.clone()
    }

    /// Returns true during a graceful stop.
    pub(super) fn is_stopping(&self) -> bool {
        let state = self.state();
        state.phase == BrokerPhase::Running && state.stop.is_cancelled()
    }

    /// Returns the mirror layer of the broker, if it is running. Do not keep it across a step.
    pub(super) fn mirror_layer(&self) -> Option<Arc<MirrorLayer>> {
        let state = self.state();
        (state.phase == BrokerPhase::Running).then(|| state.mirrors.upgrade()).flatten()
    }

    /// Returns the latest metadata of the broker, if it has ever started.
    pub(super) fn image(&self) -> Option<Arc<MetadataImage>> {
        self.state().images.as_ref().map(|images| images.borrow().clone())
    }

    /// Returns true if the disk is full or a disk fault was injected since the broker started.
    pub(super) fn has_disk_fault(&self) -> bool {
        let state = self.state();
        state.disk_faulted || state.disk_full
    }

    /// Records whether the disk is full. A broker that ran while it was full may still exit with a fatal
    /// error after space has been freed.
    pub(super) fn set_disk_full(&self, disk_full: bool) {
        let mut state = self.state();
        state.disk_faulted |= state.disk_full;
        state.disk_full = disk_full;
    }

    /// Returns true if the broker encrypts its data directory.
    pub(super) fn is_encrypted(&self) -> bool {
        self.context.plan.encrypted_brokers.contains(&self.id)
    }

    /// Sets the skew of this machine's wall clock.
    pub(super) fn set_skew(&self, skew_ms: i64) {
        self.skew_ms.store(skew_ms, Ordering::Relaxed);
    }

    fn wall_clock(&self) -> Clock {
        let (clock, skew) = (self.context.clock.clone(), self.skew_ms.clone());
        Clock::simulated(move || wall_ms(&clock) + skew.load(Ordering::Relaxed))
    }

    fn config(&self) -> BrokerConfig {
        let mut config = BrokerConfig::default();
        config.node.id = self.id;
        config.node.rack = self.state().rack.to_owned();
        let bootstrap = &self.context.plan.bootstrap;
        // A cluster's only seed broker must know the other brokers when it restarts with an empty or outdated
        // disk. Otherwise, while partitioned from them, it could not discover that the cluster exists and
        // would bootstrap a new one.
        let seeds_all_brokers = self.state().disk_replaced || self.cluster == SimCluster::Cloned;
        let seeds = if seeds_all_brokers { self.context.plan.nodes } else { bootstrap.seed_count };
        config.cluster.seeds =
            (1..=seeds).map(|id| format!("{}:{PEER_PORT}", self.cluster.host_name(id))).collect();
        config.cluster.bootstrap_expect = Some(bootstrap.initial_voters);
        config.cluster.metadata_voters = self.context.plan.metadata_voters;
        let replace_after = self.context.plan.replace_after.as_millis();
        config.cluster.replace_after = u64::try_from(replace_after).unwrap_or(u64::MAX);
        let listen = |port| SocketAddr::from((Ipv4Addr::UNSPECIFIED, port));
        config.grpc.addr = listen(GRPC_PORT);
        config.http.addr = listen(HTTP_PORT);
        config.peer.addr = listen(PEER_PORT);
        config.grpc.advertise = format!("{}:{GRPC_PORT}", self.name);
        config.http.advertise = format!("{}:{HTTP_PORT}", self.name);
        config.peer.advertise = format!("{}:{PEER_PORT}", self.name);
        config.storage.data_dir = DATA_DIR.into();
        config.storage.fsync = !self.state().skips_fsync;
        if self.is_encrypted() {
            config.encryption.keys = SecretText::new(encrypted_brokers::key_source(self.state().boot_number));
        }
        let boot_number = self.state().boot_number;
        self.context.plan.settings.apply(&mut config, boot_number);
        if self.state().has_liveness_settings {
            super::plan::apply_liveness_settings(&mut config);
        }
        if let Some(remote_storage) = &self.context.plan.remote_storage {
            remote_storage.apply(&mut config);
        }
        config
    }

    fn connect_store(&self, seed: u64) -> Option<Arc<dyn ObjectStore>> {
        let (monitor, broker, disk) = (self.context.monitor.clone(), self.id, self.disk.clone());
        Some(Arc::new(SimStoreClient {
            bucket: monitor.bucket().clone(),
            broker,
            is_encrypted: self.is_encrypted(),
            max_latency_ms: self.context.plan.remote_storage.as_ref()?.max_latency_ms,
            random: Random::from_seed(seed),
            on_trigger_point: Box::new(move |point, name| {
                monitor.on_trigger_point(broker, &disk, point, name)
            }),
        }))
    }

    /// The main function of the simulated host: runs the broker from startup until it exits.
    pub(super) async fn run_host(self: Arc<Self>) -> turmoil::Result {
        let (boot_number, stop) = {
            let mut state = self.state();
            state.boot_number += 1;
            state.phase = BrokerPhase::Starting;
            state.disk_faulted = false;
            state.stop = CancellationToken::new();
            (state.boot_number, state.stop.clone())
        };
        if let Some(delay) = self.first_start_delay(boot_number) {
            tokio::time::sleep(delay).await;
        }
        self.context.trace.record(format_args!("{} starting, boot {boot_number}", self.name));
        self.has_process.store(true, Ordering::Relaxed);
        let exit = self.run_broker(boot_number, stop).await;
        self.has_process.store(false, Ordering::Relaxed);
        self.context.trace.record(format_args!("{} exited: {exit:?}", self.name));
        self.state().phase = BrokerPhase::Exited(exit);
        Ok(())
    }

    /// Returns the delay before the broker's first start, or `None` for any later start.
    fn first_start_delay(&self, boot_number: u64) -> Option<Duration> {
        let plan = &self.context.plan;
        let index = usize::try_from(self.id - 1).unwrap_or(usize::MAX);
        match boot_number.checked_sub(1) {
            Some(0) => Some(plan.bootstrap.start_delays.get(index).copied().unwrap_or_default()),
            Some(CLONE_BOOT_OFFSET) => {
                let ms = plan.derive_seed(boot_number, u64::from(self.id)) % MAX_CLONE_START_DELAY_MS;
                Some(Duration::from_millis(ms))
            }
            _ => None,
        }
    }

    /// Starts the broker with a key that does not fit its data directory. Returns true if the broker refuses to
    /// start and writes nothing.
    async fn rejects_wrong_key(&self, env: &Env) -> bool {
        let (mut config, writes) = (self.config(), self.disk.stats().writes);
        config.encryption.keys = SecretText::new(encrypted_brokers::wrong_key_source());
        let env = Env { tasks: TaskScope::root(env.fatal.clone()), ..env.clone() };
        Node::start(config, env).await.is_err() && self.disk.stats().writes == writes
    }

    async fn serve_health_requests(&self, node: &Node) {
        let api = node.api();
        loop {
            self.health_request.notified().await;
            let scrub = self.state().requested_scrub.take();
            let mut problems = match scrub {
                Some(options) => health_surfaces::run_scrub(api, options).await,
                None => Vec::new(),
            };
            problems.extend(health_surfaces::reported_problems(api).await);
            self.state().health_problems = Some(problems);
        }
    }

    async fn run_broker(&self, boot_number: u64, stop: CancellationToken) -> ExitReason {
        let fatal = FatalShutdown::new();
        let seed = self.context.plan.derive_seed(u64::from(self.id), boot_number);
        let device_tasks = self.disk_pause.task_scope(fatal.clone());
        let latency = Random::from_seed(seed ^ 0x10);
        let (pause, mut speed) = (self.disk_pause.clone(), self.context.plan.disk_speed);
        if self.state().has_liveness_settings {
            // That phase requires the same latency at sixteen times the load, which would saturate healthy disks.
            speed.bytes_per_second = None;
        }
        let meter = TransferMeter::new(self.disk.clone());
        let (io, scheduled_io) = disk_latency::create_io(device_tasks, pause, meter.clone(), latency, speed);
        let env = Env {
            disk: Arc::new(self.disk.clone()),
            disk_scheduler: engine::runtime::DiskScheduler::new(scheduled_io),
            memory: engine::runtime::MemoryBudget::new(512 << 20, 0),
            io,
            net: Arc::new(SimNet(self.firewall.clone())),
            clock: self.wall_clock(),
            random: Random::from_seed(seed),
            tasks: self.process_pause.task_scope(fatal.clone()),
            fatal: fatal.clone(),
            wal: WalDriver::Task,
            probe: self.context.monitor.probe(self.id, boot_number, meter),
            remote_store: self.connect_store(seed ^ 0x53),
            remote_tuning: self
                .context
                .plan
                .remote_storage
                .as_ref()
                .map(RemoteStoragePlan::tuning)
                .unwrap_or_default(),
        };
        let [keyring, _] = data_dir_layout::keyring_files(Path::new(DATA_DIR));
        if boot_number % 3 == 2 && self.disk.exists(&keyring) && !self.rejects_wrong_key(&env).await {
            return ExitReason::StartFailed(
                "a start with a wrong key modified the data directory".to_owned(),
            );
        }
        let node = tokio::select! {
            biased;
            reason = fatal.stopped() => return ExitReason::Fatal(reason),
            started = Node::start(self.config(), env) => match started {
                Ok(node) => node,
                Err(error) => return ExitReason::StartFailed(format!("{:#}", anyhow::Error::new(error))),
            },
        };
        self.state().images = Some(node.metadata().watch());
        self.state().mirrors = Arc::downgrade(&node.api().mirrors);
        self.state().phase = BrokerPhase::Running;
        self.context.trace.record(format_args!("{} is listening", self.name));
        tokio::select! {
            biased;
            reason = fatal.stopped() => return ExitReason::Fatal(reason),
            () = stop.cancelled() => {}
            () = Box::pin(self.serve_health_requests(&node)) => {}
        }
        node.shutdown(SHUTDOWN_TIMEOUT).await;
        fatal.reason().map_or(ExitReason::Stopped, ExitReason::Fatal)
    }
}
