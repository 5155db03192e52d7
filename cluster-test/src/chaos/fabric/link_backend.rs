//! The links of a fabric, and the interface of the networks that implement them.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::Result;

/// One endpoint of a link.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum LinkEndpoint {
    /// The broker with this ID.
    Broker(u32),
    /// All clients of the harness. Clients connect to brokers, never the other way round.
    Clients,
}

/// Traffic shaping parameters of a link: delay, jitter, packet loss and bandwidth.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct LinkShaping {
    /// Delay of each packet or chunk, in milliseconds.
    pub delay_ms: u32,
    /// Maximum random deviation from the delay in either direction, in milliseconds. On packet-based fabrics,
    /// jitter larger than the time between packets reorders them.
    pub jitter_ms: u32,
    /// Number of packets lost per 1,000. Requires [`FaultInjectionCapability::PacketLoss`].
    pub loss_permille: u32,
    /// The bandwidth, if it is limited. A proxy applies it to each connection.
    pub bytes_per_second: Option<u32>,
}

impl LinkShaping {
    /// Returns for how long these bytes occupy the link.
    pub(super) fn transmission_time(self, bytes: usize) -> Duration {
        self.bytes_per_second.map_or(Duration::ZERO, |rate| Duration::from_secs(bytes as u64) / rate.max(1))
    }
}

/// The current behaviour of a link.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum LinkState {
    /// All traffic passes without delay.
    #[default]
    Healthy,
    /// Traffic is dropped silently: open connections hang and new ones time out.
    BlackHole,
    /// Open connections are reset and new ones are refused.
    Reset,
    /// Traffic is delayed or lossy. Requires [`FaultInjectionCapability::Delay`].
    Shaped(LinkShaping),
    /// Traffic is buffered, and delivered in order when the link is restored. Requires [`FaultInjectionCapability::Delay`].
    Held,
}

/// The state of every link that is not healthy, keyed by `(source, destination)`.
pub(super) type LinkStates = BTreeMap<(LinkEndpoint, LinkEndpoint), LinkState>;

/// A fault injection capability that only some fabrics or machines have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FaultInjectionCapability {
    /// Delaying or holding the traffic of a link.
    Delay,
    /// Dropping and reordering individual packets.
    PacketLoss,
    /// Taking a broker's network interface down.
    Unplug,
    /// Attaching `strace` to a broker to make its syncs fail or slow down, or its reads fail.
    Strace,
    /// Delaying a broker's fsyncs with a preloaded library.
    FsyncDelay,
    /// Changing the wall clock of a single broker with `libfaketime`.
    Clock,
    /// Filling or freezing a broker's disk, or cutting its power so that unsynced data is lost.
    Disk,
}

/// A network implementation that controls the links between brokers and clients.
// Implemented with network namespaces and with TCP proxies.
pub(super) trait LinkControlBackend: std::fmt::Debug + Send {
    /// Checks that the network has a capability, and returns the reason if it does not. Only called for
    /// network-related capabilities.
    fn check_capability(&self, capability: FaultInjectionCapability) -> Result<(), String>;

    /// Returns the gRPC address that clients must use for a broker, so that link faults apply to them.
    fn grpc_address(&self, id: u32) -> SocketAddr;

    /// Sets the given links to their states and restores all other links.
    fn apply(&self, links: &LinkStates) -> Result<()>;

    /// Brings a broker's network interface up or down.
    fn set_interface_up(&self, id: u32, up: bool) -> Result<()>;

    /// Records the process ID of a broker that was just started.
    fn on_broker_started(&self, _id: u32, _pid: u32) {}
}
