//! A simulated machine that runs one broker. Its disk and clock survive broker restarts.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use broker::config::BrokerConfig;
use broker::node::Node;
use disk::faulty::FaultyDisk;
use engine::runtime::{Clock, Fatal, Random, Seams, Tasks, WalDriver};
use tokio_util::sync::CancellationToken;

use super::device;
use super::net::SimNet;
use super::plan::Plan;
use super::trace::{SimClock, Trace};
use super::watch::Watch;

/// Wall-clock time of a machine without skew at the start of the simulation, in Unix milliseconds. It is one
/// year after the origin of the leader epochs shown to Kafka clients, because those are distinguished from
/// the epochs in records by being much larger.
const EPOCH_MS: i64 = 1_798_761_600_000;
/// Listener ports. All brokers use the same ports, because each has its own address.
const GRPC_PORT: u16 = 7400;
const HTTP_PORT: u16 = 8080;
const PEER_PORT: u16 = 7500;
/// Offset of the boot numbers in a cloned cluster, so that its brokers get different random seeds than the
/// originals.
const COPIED: u64 = 1_000;
/// Maximum start delay of a broker in a cloned cluster, in simulated milliseconds.
const COPIES_START_WITHIN: u64 = 3_000;
/// Timeout for a graceful shutdown, in simulated time.
const STOP_WITHIN: Duration = Duration::from_secs(5);

/// The reason why a broker exited without being killed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Exit {
    /// The broker triggered [`Fatal`].
    Fatal(String),
    /// The broker failed to start.
    Refused(String),
    /// The broker shut down gracefully on request.
    Stopped,
}

/// The lifecycle state of a broker since its last start.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Phase {
    /// The machine is down, or the broker was not started.
    Down,
    /// The broker is starting and running recovery.
    Starting,
    /// The broker is accepting connections.
    Running,
    /// The broker exited without being killed.
    Ended(Exit),
}

#[derive(Debug)]
pub(super) struct Life {
    number: u64,
    /// Set to `Starting` as soon as the broker is started, although its code only runs at the next simulation
    /// step.
    pub(super) phase: Phase,
    /// True if a disk fault was injected since the broker started. A fatal exit is then expected.
    pub(super) broken: bool,
    /// True while the disk is full. Persists across restarts.
    full: bool,
    /// True once the disk has been replaced with an empty one.
    pub(super) replaced: bool,
    /// Cancelled to shut the broker down gracefully.
    pub(super) stop: CancellationToken,
}

/// The cluster that a machine belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Cluster {
    /// The cluster under test.
    Original,
    /// A clone that was started from copies of the original's disks, on the same network.
    Copy,
}

impl Cluster {
    fn name_of(self, id: u32) -> String {
        match self {
            Self::Original => name_of(id),
            Self::Copy => format!("copy-{id}"),
        }
    }
}

/// A simulated broker machine, shared between the `World` and the code that runs on the machine.
#[derive(Debug)]
pub(super) struct Machine {
    /// Broker ID, starting at 1.
    pub(super) id: u32,
    /// Host name in the simulated network.
    pub(super) name: String,
    /// The machine's disk.
    pub(super) disk: FaultyDisk,
    cluster: Cluster,
    skew_ms: Arc<AtomicI64>,
    life: Mutex<Life>,
    pub(super) around: Surroundings,
}

/// State shared by all machines of a cluster.
#[derive(Debug, Clone)]
pub(super) struct Surroundings {
    pub(super) plan: Arc<Plan>,
    pub(super) clock: SimClock,
    pub(super) trace: Trace,
    pub(super) watch: Watch,
}

/// Returns the host name of a broker in the simulated network.
pub(super) fn name_of(id: u32) -> String {
    format!("broker-{id}")
}

/// Returns the gRPC address at which clients reach a broker.
pub(super) fn grpc_address(id: u32) -> String {
    format!("{}:{GRPC_PORT}", name_of(id))
}

/// Returns the wall-clock time of a machine without skew, in Unix milliseconds.
pub(super) fn wall_ms(clock: &SimClock) -> i64 {
    EPOCH_MS + i64::try_from(clock.now_ns() / 1_000_000).unwrap_or(i64::MAX - EPOCH_MS)
}

impl Machine {
    pub(super) fn new(cluster: Cluster, id: u32, around: Surroundings) -> Arc<Self> {
        let number = if cluster == Cluster::Copy { COPIED } else { 0 };
        let seed = around.plan.derive(0xD15C, u64::from(id) + number);
        let life = Life {
            number,
            phase: Phase::Down,
            broken: false,
            full: false,
            replaced: false,
            stop: CancellationToken::new(),
        };
        Arc::new(Self {
            id,
            name: cluster.name_of(id),
            disk: FaultyDisk::new(seed),
            cluster,
            skew_ms: Arc::default(),
            life: Mutex::new(life),
            around,
        })
    }

    pub(super) fn life(&self) -> MutexGuard<'_, Life> {
        self.life.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the broker's current lifecycle state.
    pub(super) fn phase(&self) -> Phase {
        self.life().phase.clone()
    }

    /// Returns true if the disk is full or a disk fault was injected since the broker started.
    pub(super) fn is_broken(&self) -> bool {
        let life = self.life();
        life.broken || life.full
    }

    /// Records whether the disk is full. A broker that ran while it was full may still exit with a fatal
    /// error after space has been freed.
    pub(super) fn set_full(&self, full: bool) {
        let mut life = self.life();
        life.broken |= life.full;
        life.full = full;
    }

    /// Sets the skew of this machine's wall clock.
    pub(super) fn set_skew(&self, skew_ms: i64) {
        self.skew_ms.store(skew_ms, Ordering::Relaxed);
    }

    fn wall_clock(&self) -> Clock {
        let (clock, skew) = (self.around.clock.clone(), self.skew_ms.clone());
        Clock::simulated(move || wall_ms(&clock) + skew.load(Ordering::Relaxed))
    }

    fn config(&self) -> BrokerConfig {
        let mut config = BrokerConfig::default();
        config.node.id = self.id;
        let founding = &self.around.plan.founding;
        // A cluster's only seed broker must know the other brokers when it restarts with an empty or outdated
        // disk. Otherwise, while partitioned from them, it could not discover that the cluster exists and
        // would bootstrap a new one.
        let knows_all = self.life().replaced || self.cluster == Cluster::Copy;
        let seeds = if knows_all { self.around.plan.nodes } else { founding.seeds };
        config.cluster.seeds =
            (1..=seeds).map(|id| format!("{}:{PEER_PORT}", self.cluster.name_of(id))).collect();
        config.cluster.bootstrap_expect = Some(founding.expect);
        config.cluster.metadata_voters = self.around.plan.metadata_voters;
        let replace_after = self.around.plan.replace_after.as_millis();
        config.cluster.replace_after = u64::try_from(replace_after).unwrap_or(u64::MAX);
        let listen = |port| SocketAddr::from((Ipv4Addr::UNSPECIFIED, port));
        config.grpc.addr = listen(GRPC_PORT);
        config.http.addr = listen(HTTP_PORT);
        config.peer.addr = listen(PEER_PORT);
        config.grpc.advertise = format!("{}:{GRPC_PORT}", self.name);
        config.http.advertise = format!("{}:{HTTP_PORT}", self.name);
        config.peer.advertise = format!("{}:{PEER_PORT}", self.name);
        config.storage.data_dir = "/data".into();
        self.around.plan.settings.apply(&mut config);
        config
    }

    /// The main function of the simulated host: runs the broker from startup until it exits.
    pub(super) async fn live(self: Arc<Self>) -> turmoil::Result {
        let (number, stop) = {
            let mut life = self.life();
            life.number += 1;
            life.phase = Phase::Starting;
            life.broken = false;
            life.stop = CancellationToken::new();
            (life.number, life.stop.clone())
        };
        if let Some(later) = self.first_start(number) {
            tokio::time::sleep(later).await;
        }
        self.around.trace.note(format_args!("{} starting, boot {number}", self.name));
        let exit = self.run(number, stop).await;
        self.around.trace.note(format_args!("{} exited: {exit:?}", self.name));
        self.life().phase = Phase::Ended(exit);
        Ok(())
    }

    /// Returns the delay before the broker's first start, or `None` for any later start.
    fn first_start(&self, number: u64) -> Option<Duration> {
        let plan = &self.around.plan;
        let at = usize::try_from(self.id - 1).unwrap_or(usize::MAX);
        match number.checked_sub(1) {
            Some(0) => Some(plan.founding.starts.get(at).copied().unwrap_or_default()),
            Some(COPIED) => {
                let ms = plan.derive(number, u64::from(self.id)) % COPIES_START_WITHIN;
                Some(Duration::from_millis(ms))
            }
            _ => None,
        }
    }

    async fn run(&self, number: u64, stop: CancellationToken) -> Exit {
        let fatal = Fatal::new();
        let seed = self.around.plan.derive(u64::from(self.id), number);
        let device = Tasks::root(fatal.clone());
        let latency = Random::from_seed(seed ^ 0x10);
        let seams = Seams {
            disk: Arc::new(self.disk.clone()),
            io: device::io(device, self.disk.clone(), latency, self.around.plan.device_ms),
            net: Arc::new(SimNet),
            clock: self.wall_clock(),
            random: Random::from_seed(seed),
            tasks: Tasks::root(fatal.clone()),
            fatal: fatal.clone(),
            wal: WalDriver::Task,
            probe: self.around.watch.probe(self.id, number, self.disk.clone()),
        };
        let node = tokio::select! {
            biased;
            reason = fatal.stopped() => return Exit::Fatal(reason),
            started = Node::start(self.config(), seams) => match started {
                Ok(node) => node,
                Err(error) => return Exit::Refused(format!("{:#}", anyhow::Error::new(error))),
            },
        };
        self.life().phase = Phase::Running;
        self.around.trace.note(format_args!("{} is listening", self.name));
        tokio::select! {
            biased;
            reason = fatal.stopped() => return Exit::Fatal(reason),
            () = stop.cancelled() => {}
        }
        node.shutdown(STOP_WITHIN).await;
        fatal.reason().map_or(Exit::Stopped, Exit::Fatal)
    }
}
