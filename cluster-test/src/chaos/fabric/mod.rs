//! The fabric: a cluster of real brokers on a network into which faults can be injected.
//!
//! Links are *directed by who opens the connection*: the link from A to B carries the connections that A
//! opens to B, including their traffic in both directions. A one-way fault breaks one link and leaves the
//! opposite one intact, so A cannot connect to B, while B can still connect to A and receive responses. This
//! is the kind of asymmetry that applications can observe over TCP.

mod link_backend;
mod netns;
mod netns_addresses;
mod packet_shaper;
mod proxy;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, Result};
use client::{ByteStream, ClientConfig, Connect, TcpConnect};
use futures::FutureExt;
use futures::future::BoxFuture;
use local_cluster::supervise::{
    LocalBrokerOverrides, LocalCluster, LocalClusterSpec, PortAllocationMode, ProcessState,
};

pub use self::link_backend::{FaultInjectionCapability, LinkEndpoint, LinkShaping, LinkState};
use self::link_backend::{LinkControlBackend, LinkStates};
use super::fsync_delay::FsyncDelay;
use super::namespace_sandbox;
use super::power_cut::{self, LoopMountedDisk};
use super::system_command;
use super::wall_clock_jumps::{self, AdjustableWallClock};

/// Specification of the cluster that a [`ClusterWithFaultNetwork`] runs.
#[derive(Debug, Clone, Default)]
pub struct ChaosClusterSpec {
    /// Number of brokers. Their IDs start at 1.
    pub brokers: u32,
    /// Empty directory for configs, logs and data.
    pub dir: PathBuf,
    /// Path of the `altair` binary.
    pub binary: PathBuf,
    /// Configuration settings that override the defaults.
    pub settings: BTreeMap<String, String>,
    /// Whether the brokers run with adjustable wall clocks.
    pub adjustable_clocks: bool,
    /// Whether the brokers preload the library that can delay their fsyncs.
    pub adjustable_fsyncs: bool,

    /// Size in bytes of each broker's disk image, if this machine can create images. `None` stores the data
    /// in a plain directory.
    pub disk_bytes: Option<u64>,
}

/// The network implementation of a fabric.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NetworkBackendKind {
    /// Network namespaces created by the harness.
    Netns,
    /// TCP proxies in the harness's process.
    Proxy,
    /// Like `Proxy`, but the brokers advertise their own addresses. Link faults have no effect, and no overhead.
    Direct,
}

impl NetworkBackendKind {
    /// Returns the name that is used on the command line and in reports.
    pub fn name(self) -> &'static str {
        match self {
            Self::Netns => "netns",
            Self::Proxy => "proxy",
            Self::Direct => "direct",
        }
    }
}

/// A cluster together with its network. Dropping it kills all brokers and removes everything that it created.
#[derive(Debug)]
pub struct ClusterWithFaultNetwork {
    /// The broker processes. Declared first, so that they are dropped before the resources that they use.
    pub cluster: LocalCluster,
    /// The adjustable wall clocks, by broker ID.
    pub(super) clocks: BTreeMap<u32, AdjustableWallClock>,
    /// The fsync delays by broker ID, or the reason why their library could not be built.
    fsync_delays: Result<BTreeMap<u32, FsyncDelay>, String>,
    /// The disk images by broker ID, or the reason why the data is stored in plain directories.
    disks: Result<BTreeMap<u32, LoopMountedDisk>, String>,
    links: LinkStates,
    network: Box<dyn LinkControlBackend>,
}

impl ClusterWithFaultNetwork {
    /// Creates the network, directories and disks without starting any broker. `seed` determines which
    /// packets are dropped or delayed.
    ///
    /// # Errors
    /// Fails if the network or the directories cannot be set up on this machine.
    pub async fn prepare(kind: NetworkBackendKind, spec: &ChaosClusterSpec, seed: u64) -> Result<Self> {
        let (network, mut broker_specs): (Box<dyn LinkControlBackend>, BTreeMap<u32, LocalBrokerOverrides>) =
            match kind {
                NetworkBackendKind::Netns => netns::create_network(spec.brokers, seed)?,
                NetworkBackendKind::Proxy | NetworkBackendKind::Direct => {
                    proxy::create_network(spec.brokers, seed).await?
                }
            };
        if kind == NetworkBackendKind::Direct {
            broker_specs.values_mut().for_each(|broker| broker.settings.clear());
        }
        let mut clocks = BTreeMap::new();
        for (id, broker) in broker_specs.iter_mut().filter(|_| spec.adjustable_clocks) {
            let clock = AdjustableWallClock::create(&spec.dir, *id)?;
            broker.environment = clock.environment();
            clocks.insert(*id, clock);
        }
        let fsync_delays = broker_specs
            .iter_mut()
            .filter(|_| spec.adjustable_fsyncs)
            .map(|(id, broker)| {
                let delay = FsyncDelay::build(&spec.dir).map_err(|error| format!("{error:#}"))?;
                delay.preload(&mut broker.environment);
                Ok((*id, delay))
            })
            .collect::<Result<BTreeMap<u32, FsyncDelay>, String>>();
        let cluster = LocalCluster::prepare(LocalClusterSpec {
            brokers: spec.brokers,
            dir: spec.dir.clone(),
            binary: spec.binary.clone(),
            ports: PortAllocationMode::Free,
            // In its own network namespace, each broker can use the default port.
            kafka: kind != NetworkBackendKind::Netns,
            settings: spec.settings.clone(),
            overrides: broker_specs,
        })?;
        let disk = |id, bytes| {
            let image = namespace_sandbox::tmpfs_dir()?.join(format!("altair-chaos-{id}.img"));
            Ok((id, LoopMountedDisk::create(&cluster.dir(id)?.join("data"), image, bytes)?))
        };
        let disks = match spec.disk_bytes {
            None => Err("this round does not use disk images".to_owned()),
            Some(bytes) => {
                cluster.ids().map(|id| disk(id, bytes)).collect::<Result<_>>().map_err(|e| format!("{e:#}"))
            }
        };
        Ok(Self { cluster, clocks, fsync_delays, disks, links: LinkStates::new(), network })
    }

    /// Returns the kind of disks that back the data directories, for reports.
    pub(super) fn disk_kind(&self) -> &'static str {
        if self.disks.is_ok() { "image" } else { "plain" }
    }

    /// Checks that this fabric has a capability, and returns the reason if it does not.
    pub(super) fn check_capability(&self, capability: FaultInjectionCapability) -> Result<(), String> {
        match capability {
            FaultInjectionCapability::Delay
            | FaultInjectionCapability::PacketLoss
            | FaultInjectionCapability::Unplug => self.network.check_capability(capability),
            FaultInjectionCapability::Strace => system_command::check_installed(&[("strace", "strace")]),
            FaultInjectionCapability::FsyncDelay => {
                self.fsync_delays.as_ref().map(drop).map_err(Clone::clone)
            }
            FaultInjectionCapability::Clock => wall_clock_jumps::check_supported(),
            FaultInjectionCapability::Disk => self.disks.as_ref().map(drop).map_err(Clone::clone),
        }
    }

    /// Returns the configuration of a client that can connect only to the brokers that `is_reachable`
    /// selects. The links from [`LinkEndpoint::Clients`] apply to it.
    pub fn client_config(&self, is_reachable: impl Fn(&u32) -> bool) -> ClientConfig {
        let ids = self.cluster.ids().filter(is_reachable);
        let addresses: Vec<String> = ids.map(|id| self.network.grpc_address(id).to_string()).collect();
        ClientConfig {
            connect: Arc::new(AllowlistConnector(addresses.clone())),
            ..ClientConfig::new(addresses)
        }
    }

    /// Returns the data directory of a broker.
    pub(super) fn data_dir(&self, id: u32) -> Result<PathBuf> {
        Ok(self.cluster.dir(id)?.join("data"))
    }

    /// Returns the process ID of a broker, or `None` if it is not running.
    ///
    /// # Errors
    /// Fails if the broker does not exist.
    pub fn pid(&self, id: u32) -> Result<Option<u32>> {
        Ok(match self.cluster.state(id)? {
            ProcessState::Running { pid } => Some(pid),
            ProcessState::Stopped | ProcessState::Exited { .. } => None,
        })
    }

    /// Starts a stopped broker without waiting for it to become ready.
    ///
    /// # Errors
    /// Fails if the process cannot be started.
    pub fn start(&mut self, id: u32) -> Result<()> {
        self.cluster.start(id)?;
        if let Some(pid) = self.pid(id)? {
            self.network.on_broker_started(id, pid);
        }
        Ok(())
    }

    /// Cuts the power to these brokers' disks simultaneously and kills the brokers, so that unsynced data is
    /// lost. Afterwards the brokers are stopped and their disks are mounted again.
    pub(super) async fn cut_power(&mut self, ids: &[u32]) -> Result<()> {
        let images = self.disks.as_ref().map_err(|reason| anyhow::anyhow!("{reason}"))?;
        let disks: Vec<&LoopMountedDisk> = ids.iter().filter_map(|id| images.get(id)).collect();
        for id in ids {
            self.cluster.pause(*id)?;
        }
        for id in ids {
            if let Some(pid) = self.pid(*id)? {
                power_cut::wait_until_frozen(pid).await?;
            }
        }
        power_cut::shut_down_filesystems(&disks)?;
        for id in ids {
            self.cluster.kill(*id).await?;
        }
        for disk in disks {
            disk.remount().await?;
        }
        Ok(())
    }

    /// Delays every fsync of a broker. Requires [`FaultInjectionCapability::FsyncDelay`].
    pub(super) fn set_fsync_delay(&self, id: u32, delay_ms: u32) -> Result<()> {
        let delays = self.fsync_delays.as_ref().map_err(|reason| anyhow::anyhow!("{reason}"))?;
        let delay = delays.get(&id).context("the broker has no adjustable fsync delay")?;
        if delay_ms > 0
            && let Some(pid) = self.pid(id)?
        {
            delay.check_loaded(pid)?;
        }
        delay.set(delay_ms)
    }

    /// Freezes or thaws a broker's file system. Requires [`FaultInjectionCapability::Disk`].
    pub(super) fn set_disk_frozen(&mut self, id: u32, is_frozen: bool) -> Result<()> {
        let disk = self.disks.as_mut().ok().and_then(|disks| disks.get_mut(&id));
        disk.context("the broker has no disk image")?.set_frozen(is_frozen)
    }

    /// Sets the state of the given links in one update. Other links are unchanged.
    ///
    /// # Errors
    /// Fails if the network cannot be reconfigured.
    pub fn set_links(
        &mut self,
        links: impl IntoIterator<Item = (LinkEndpoint, LinkEndpoint)>,
        state: LinkState,
    ) -> Result<()> {
        self.links.extend(links.into_iter().map(|link| (link, state)));
        self.links.retain(|_, state| *state != LinkState::Healthy);
        self.network.apply(&self.links)
    }

    /// Restores every link to the healthy state.
    pub(super) fn heal(&mut self) -> Result<()> {
        self.links.clear();
        self.network.apply(&self.links)
    }

    /// Brings a broker's network interface up or down. Requires [`FaultInjectionCapability::Unplug`].
    pub(super) fn set_interface_up(&self, id: u32, up: bool) -> Result<()> {
        self.network.set_interface_up(id, up)
    }

    /// Copies each broker's log to `target_dir` as `broker-ID.log`.
    pub(super) fn copy_logs(&self, target_dir: &Path) -> Result<()> {
        for id in self.cluster.ids() {
            let log = self.cluster.dir(id)?.join("broker.log");
            if log.exists() {
                std::fs::copy(&log, target_dir.join(format!("broker-{id}.log")))
                    .with_context(|| format!("failed to copy {}", log.display()))?;
            }
        }
        Ok(())
    }
}

/// A connector that allows TCP connections only to these `host:port` addresses and refuses all others, like a
/// firewall.
#[derive(Debug)]
struct AllowlistConnector(Vec<String>);

impl Connect for AllowlistConnector {
    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Box<dyn ByteStream>>> {
        if self.0.iter().any(|allowed| allowed == address) {
            return TcpConnect.connect(address);
        }
        async { Err(io::Error::from(io::ErrorKind::ConnectionRefused)) }.boxed()
    }
}
