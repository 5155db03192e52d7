//! One simulated machine with its broker: its disk and clock survive restarts, the broker does not.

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

/// Wall clock of a machine without skew at the beginning of the simulation, a year after the numbers with which Kafka's clients count
/// leaders begin: they are told from those in records by being far higher. Unit: ms since the Unix epoch.
const EPOCH_MS: i64 = 1_798_761_600_000;
/// Ports of every broker; each has an address of its own.
const GRPC_PORT: u16 = 7400;
const HTTP_PORT: u16 = 8080;
const PEER_PORT: u16 = 7500;
/// Lives of the brokers of a copy are numbered from here on, so that they draw other random numbers than the originals.
const COPIED: u64 = 1_000;
/// The brokers of a copy start one after the other within this time. Unit: simulated ms.
const COPIES_START_WITHIN: u64 = 3_000;
/// Time limit for an orderly stop. Unit: simulated.
const STOP_WITHIN: Duration = Duration::from_secs(5);

/// How a broker ended by itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Exit {
    /// The broker triggered [`Fatal`].
    Fatal(String),
    /// It refused to start.
    Refused(String),
    /// It was asked to stop and did.
    Stopped,
}

/// State of a broker since its last start.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Phase {
    /// The machine is down, or the broker was not started.
    Down,
    /// Recovery runs.
    Starting,
    /// It listens.
    Running,
    /// It ended by itself.
    Ended(Exit),
}

#[derive(Debug)]
pub(super) struct Life {
    number: u64,
    /// `Starting` from the moment when the broker is started; its software runs at the next step.
    pub(super) phase: Phase,
    /// True if the simulation broke the disk since the broker's start: a fatal end is then expected.
    pub(super) broken: bool,
    /// True while the disk is full, across restarts.
    full: bool,
    /// True once the disk was replaced by an empty one.
    pub(super) replaced: bool,
    /// Cancelled to stop the broker properly.
    pub(super) stop: CancellationToken,
}

/// The cluster that a machine belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Cluster {
    /// The one under test.
    Original,
    /// A copy that was put up beside it.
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

/// One machine; shared by the world and by the software that runs on it.
#[derive(Debug)]
pub(super) struct Machine {
    /// Number of the broker, from 1.
    pub(super) id: u32,
    /// Name in the simulated network.
    pub(super) name: String,
    /// The machine's disk.
    pub(super) disk: FaultyDisk,
    cluster: Cluster,
    skew_ms: Arc<AtomicI64>,
    life: Mutex<Life>,
    pub(super) around: Surroundings,
}

/// State that all machines share.
#[derive(Debug, Clone)]
pub(super) struct Surroundings {
    pub(super) plan: Arc<Plan>,
    pub(super) clock: SimClock,
    pub(super) trace: Trace,
    pub(super) watch: Watch,
}

/// Name of a broker in the simulated network.
pub(super) fn name_of(id: u32) -> String {
    format!("broker-{id}")
}

/// Address that clients use for a broker.
pub(super) fn grpc_address(id: u32) -> String {
    format!("{}:{GRPC_PORT}", name_of(id))
}

/// Wall clock of a machine without skew. Unit: ms since the Unix epoch.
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

    /// The broker's current state.
    pub(super) fn phase(&self) -> Phase {
        self.life().phase.clone()
    }

    /// True if the simulation broke the disk since the broker's start.
    pub(super) fn is_broken(&self) -> bool {
        let life = self.life();
        life.broken || life.full
    }

    /// Sets whether the disk is full. A broker that was running meanwhile may still end fatally after there
    /// is space again.
    pub(super) fn set_full(&self, full: bool) {
        let mut life = self.life();
        life.broken |= life.full;
        life.full = full;
    }

    /// Moves the wall clock of this machine.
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
        // A cluster's only seed must know the other brokers when it returns with an empty disk or an old one. Otherwise,
        // while cut off from them, it could not find out that its cluster exists and would start a new one.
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

    /// Runs the broker from a start to its end: the software of the simulated host.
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

    /// How much later than its machine a broker begins its first life; `None` for any other life.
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
