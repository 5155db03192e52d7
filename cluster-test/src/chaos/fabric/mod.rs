//! A cluster of real brokers on a network that can be broken.
//!
//! A link is *directed and about calls*: the link from A to B carries the connections that A opens to B, with
//! both directions of their bytes. In a one-way fault, one link is broken and the other one works: A cannot
//! call B, while B calls A and is answered. This is the asymmetry that programs over TCP can observe.

mod netns;
mod proxy;
mod shaper;

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, Result};
use client::{ByteStream, ClientConfig, Connect, TcpConnect};
use futures::FutureExt;
use futures::future::BoxFuture;
use local_cluster::supervise::{BrokerSpec, ClusterSpec, LocalCluster, PortChoice, ProcessState};

use super::clock::{self, BrokerClock};
use super::power::{self, ImageDisk};
use super::sandbox;
use super::tool;

/// One end of a link.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum End {
    /// A broker, by id.
    Broker(u32),
    /// All clients of the harness. They call brokers; brokers never call them.
    Clients,
}

/// How a link carries bytes that are not cut.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Shape {
    /// Delay of each packet or piece. Unit: ms.
    pub delay_ms: u32,
    /// Random change of the delay, up or down. If it exceeds the time between packets, they overtake each
    /// other on fabrics that handle packets. Unit: ms.
    pub jitter_ms: u32,
    /// Lost packets per 1,000. Needs [`Ability::Loss`].
    pub loss_permille: u32,
}

/// Current behaviour of a link.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum LinkState {
    /// Everything passes without delay.
    #[default]
    Whole,
    /// Bytes are dropped silently: connections hang, new ones time out.
    BlackHole,
    /// Open connections are reset, new ones refused.
    Reset,
    /// Slow or lossy. Needs [`Ability::Delay`].
    Shaped(Shape),
    /// Bytes are kept and delivered in order when the link works again. Needs [`Ability::Delay`].
    Held,
}

/// The links that are not whole, by who calls and who is called.
type Links = BTreeMap<(End, End), LinkState>;

/// Abilities that not every fabric or machine has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ability {
    /// Delay what links carry, or hold it.
    Delay,
    /// Loss of single packets, and their reordering.
    Loss,
    /// Unplug a broker's network cable: its interface goes down.
    Unplug,
    /// Attach to a broker's process with `strace`: failing and slow syncs.
    Trace,
    /// Change a single broker's wall clock (`libfaketime`).
    Clock,
    /// Fill a broker's disk, or cut its power: anything not synced is gone.
    Disk,
}

/// What to build.
#[derive(Debug, Clone)]
pub struct FabricSpec {
    /// Number of brokers; ids are 1 to this.
    pub brokers: u32,
    /// Empty directory for configs, logs and data.
    pub dir: PathBuf,
    /// The `altair` binary.
    pub binary: PathBuf,
    /// Config keys that differ from the defaults.
    pub settings: BTreeMap<String, String>,
    /// True if the brokers' clocks are to be changed.
    pub clocks: bool,
    /// Size of each broker's own disk, if this machine can make one; `None`: its data is in a folder. Unit: bytes.
    pub disk_bytes: Option<u64>,
}

/// Which fabric.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FabricKind {
    /// Network namespaces created by the harness.
    Netns,
    /// TCP proxies in the harness's process.
    Proxy,
}

impl FabricKind {
    /// The name that people use.
    pub fn name(self) -> &'static str {
        match self {
            Self::Netns => "netns",
            Self::Proxy => "proxy",
        }
    }
}

/// What carries the links.
// SEAM: network namespaces, TCP proxies.
trait Network: std::fmt::Debug + Send {
    /// Whether it has an ability; the error says why not. Only asked for those of links and cables.
    fn can(&self, ability: Ability) -> Result<(), String>;

    /// Where clients find a broker, so that their links apply.
    fn grpc(&self, id: u32) -> SocketAddr;

    /// Gives these links their states, and makes all others whole.
    fn apply(&self, links: &Links) -> Result<()>;

    /// Unplugs a broker's cable, or plugs it in again.
    fn plug(&self, id: u32, plugged: bool) -> Result<()>;

    /// Notes a broker's new process.
    fn started(&self, _id: u32, _pid: u32) {}
}

/// A cluster and its network. Dropping it ends all processes and removes everything that it created.
#[derive(Debug)]
pub struct Fabric {
    /// The processes. Declared first, so that they end before what they use.
    pub cluster: LocalCluster,
    /// Clocks that can be changed.
    pub(super) clocks: BTreeMap<u32, BrokerClock>,
    /// The error says why data is in folders.
    disks: Result<BTreeMap<u32, ImageDisk>, String>,
    links: Links,
    network: Box<dyn Network>,
}

impl Fabric {
    /// Creates network, directories and disks; starts nothing. `seed` decides which packets are lost or late.
    ///
    /// # Errors
    /// If the machine refuses.
    pub async fn prepare(kind: FabricKind, spec: &FabricSpec, seed: u64) -> Result<Self> {
        let (network, mut own): (Box<dyn Network>, BTreeMap<u32, BrokerSpec>) = match kind {
            FabricKind::Netns => netns::lay(spec.brokers, seed)?,
            FabricKind::Proxy => proxy::open(spec.brokers, seed).await?,
        };
        let mut clocks = BTreeMap::new();
        for (id, broker) in own.iter_mut().filter(|_| spec.clocks) {
            let clock = BrokerClock::make(&spec.dir, *id)?;
            broker.environment = clock.environment();
            clocks.insert(*id, clock);
        }
        let cluster = LocalCluster::prepare(ClusterSpec {
            brokers: spec.brokers,
            dir: spec.dir.clone(),
            binary: spec.binary.clone(),
            ports: PortChoice::Free,
            kafka: false,
            settings: spec.settings.clone(),
            own,
        })?;
        let disk = |id, bytes| {
            let image = sandbox::memory()?.join(format!("altair-chaos-{id}.img"));
            Ok((id, ImageDisk::make(&cluster.dir(id)?.join("data"), image, bytes)?))
        };
        let disks = match spec.disk_bytes {
            None => Err("this round does not use disk images".to_owned()),
            Some(bytes) => {
                cluster.ids().map(|id| disk(id, bytes)).collect::<Result<_>>().map_err(|e| format!("{e:#}"))
            }
        };
        Ok(Self { cluster, clocks, disks, links: Links::new(), network })
    }

    /// Kind of disks below the data directories, as a word for reports.
    pub(super) fn disks(&self) -> &'static str {
        if self.disks.is_ok() { "image" } else { "plain" }
    }

    /// Whether this cluster has an ability.
    pub(super) fn can(&self, ability: Ability) -> Result<(), String> {
        match ability {
            Ability::Delay | Ability::Loss | Ability::Unplug => self.network.can(ability),
            Ability::Trace => tool::needs(&[("strace", "strace")]),
            Ability::Clock => clock::check(),
            Ability::Disk => self.disks.as_ref().map(drop).map_err(Clone::clone),
        }
    }

    /// Configuration of a client that reaches only some brokers. The links from [`End::Clients`] apply.
    pub fn client(&self, reaches: impl Fn(&u32) -> bool) -> ClientConfig {
        let ids = self.cluster.ids().filter(reaches);
        let addresses: Vec<String> = ids.map(|id| self.network.grpc(id).to_string()).collect();
        ClientConfig { connect: Arc::new(OnlyTo(addresses.clone())), ..ClientConfig::new(addresses) }
    }

    /// A broker's data directory.
    pub(super) fn data_dir(&self, id: u32) -> Result<PathBuf> {
        Ok(self.cluster.dir(id)?.join("data"))
    }

    /// Process id of a running broker.
    pub(super) fn pid(&self, id: u32) -> Result<Option<u32>> {
        Ok(match self.cluster.state(id)? {
            ProcessState::Running { pid } => Some(pid),
            ProcessState::Stopped | ProcessState::Exited { .. } => None,
        })
    }

    /// Starts a stopped broker, without waiting until it is ready.
    ///
    /// # Errors
    /// If it cannot be started.
    pub fn start(&mut self, id: u32) -> Result<()> {
        self.cluster.start(id)?;
        if let Some(pid) = self.pid(id)? {
            self.network.started(id, pid);
        }
        Ok(())
    }

    /// Cuts the power of these brokers' disks at the same moment and kills the brokers: anything not synced is gone.
    /// Afterwards the brokers are stopped and the disks work again.
    pub(super) async fn cut_power(&mut self, ids: &[u32]) -> Result<()> {
        let all = self.disks.as_ref().map_err(|why| anyhow::anyhow!("{why}"))?;
        let disks: Vec<&ImageDisk> = ids.iter().filter_map(|id| all.get(id)).collect();
        for id in ids {
            self.cluster.pause(*id)?;
        }
        for id in ids {
            if let Some(pid) = self.pid(*id)? {
                power::frozen(pid).await?;
            }
        }
        power::shut_down(&disks)?;
        for id in ids {
            self.cluster.kill(*id).await?;
        }
        for disk in disks {
            disk.come_back().await?;
        }
        Ok(())
    }

    /// Changes links, all at once. Other links stay as they are.
    ///
    /// # Errors
    /// If the machine refuses.
    pub fn set_links(&mut self, links: impl IntoIterator<Item = (End, End)>, state: LinkState) -> Result<()> {
        self.links.extend(links.into_iter().map(|link| (link, state)));
        self.links.retain(|_, state| *state != LinkState::Whole);
        self.network.apply(&self.links)
    }

    /// Repairs every link.
    pub(super) fn heal(&mut self) -> Result<()> {
        self.links.clear();
        self.network.apply(&self.links)
    }

    /// Unplugs a broker's network cable, or plugs it in again. Needs [`Ability::Unplug`].
    pub(super) fn plug(&self, id: u32, plugged: bool) -> Result<()> {
        self.network.plug(id, plugged)
    }

    /// Copies each broker's log to `into` as `broker-ID.log`.
    pub(super) fn keep_logs(&self, into: &Path) -> Result<()> {
        for id in self.cluster.ids() {
            let log = self.cluster.dir(id)?.join("broker.log");
            if log.exists() {
                std::fs::copy(&log, into.join(format!("broker-{id}.log")))
                    .with_context(|| format!("failed to copy {}", log.display()))?;
            }
        }
        Ok(())
    }
}

/// TCP to these addresses (`host:port`); connections to all others are refused, as by a firewall.
#[derive(Debug)]
struct OnlyTo(Vec<String>);

impl Connect for OnlyTo {
    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Box<dyn ByteStream>>> {
        if self.0.iter().any(|allowed| allowed == address) {
            return TcpConnect.connect(address);
        }
        async { Err(io::Error::from(io::ErrorKind::ConnectionRefused)) }.boxed()
    }
}
