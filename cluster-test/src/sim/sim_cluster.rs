//! The clusters that can share the simulated network, and their addresses.

/// The gRPC port. All brokers use the same ports, because each has its own address.
pub(super) const GRPC_PORT: u16 = 7400;

/// The cluster that a machine belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum SimCluster {
    /// The cluster that every run has.
    Original,
    /// A clone that was started from copies of the original's disks.
    Cloned,
    /// An independent cluster that mirrors the original.
    Standby,
}

impl SimCluster {
    /// Returns the host name of a broker in the simulated network.
    pub(super) fn host_name(self, id: u32) -> String {
        match self {
            Self::Original => format!("broker-{id}"),
            Self::Cloned => format!("copy-{id}"),
            Self::Standby => format!("standby-{id}"),
        }
    }

    /// Returns the gRPC address at which clients reach a broker.
    pub(super) fn grpc_address(self, id: u32) -> String {
        format!("{}:{GRPC_PORT}", self.host_name(id))
    }

    /// Returns the cluster at the other end of a mirror.
    pub(super) fn other(self) -> Self {
        if self == Self::Standby { Self::Original } else { Self::Standby }
    }
}
