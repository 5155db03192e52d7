//! Definitions of the faults and of the brokers that they target.

use super::degradation::{Degradation, DutyCycle};
use super::fabric::{FaultInjectionCapability, LinkShaping, LinkState};

/// The role of the broker that a fault targets. It is resolved to a broker ID when the fault is injected.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TargetBrokerRole {
    /// The leader of this partition of the workload's topic.
    Leader(u32),
    /// A follower of this partition.
    Follower(u32),
    /// The leader of the metadata group.
    MetadataLeader,
}

/// A fault, which stays active for the duration of its step.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fault {
    /// Name of the fault in histories and reports.
    pub kind: &'static str,
    /// The targeted broker, or `None` for all brokers.
    pub target: Option<TargetBrokerRole>,
    /// The action that is applied to the targeted brokers.
    pub action: FaultAction,
}

/// The action that a fault performs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FaultAction {
    /// Kills the broker with SIGKILL, and restarts it when the fault ends.
    Kill,
    /// Suspends the broker with SIGSTOP, and resumes it with SIGCONT when the fault ends.
    Pause,
    /// Restarts the brokers one at a time, waiting for each to become ready.
    RollingRestart,
    /// Puts the links that the network partition selects into the given state.
    Links(NetworkPartitionShape, LinkState),
    /// Takes the broker's network interface down, which isolates it from all brokers and clients.
    Unplug,
    /// Makes the next disk sync fail with EIO. The broker must exit, and is restarted when the fault ends.
    SyncError,
    /// Delays every disk sync by this many milliseconds.
    SlowSync(u32),
    /// Makes every read of a data file fail with EIO. The broker may exit, and is then restarted when the fault ends.
    ReadError,
    /// Makes the broker slow, constantly or periodically.
    Degrade(Degradation, DutyCycle),
    /// Fills the disk with a ballast file until only this many bytes are free.
    DiskFull(u64),
    /// Shifts the wall clock by this many seconds.
    ClockJump(i64),
    /// Cuts the power to the disk while it is in use. The broker restarts with only the synced data.
    PowerCut,
    /// Flips bits in the broker's files while it is stopped.
    BitFlip,
    /// Flips bits in the broker's files while it is running.
    BitFlipLive,
    /// When the fault ends, restores every disk to its state at the start of the fault, which loses all
    /// writes acknowledged in between. No cluster can survive this. It verifies that the harness detects data
    /// loss.
    RollBack,
}

/// The shape of a network partition: which links a fault affects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NetworkPartitionShape {
    /// All links of the target broker, including those from clients.
    Isolate,
    /// The links between the target and the other brokers. Clients can still reach the target.
    IsolateFromBrokers,
    /// The links between the largest minority that includes the target and the remaining brokers. Clients can
    /// reach both sides.
    Minority,
    /// Other brokers cannot connect to the target, but the target can connect to them.
    Inbound,
    /// The target cannot connect to other brokers, but they can connect to it.
    Outbound,
    /// Two halves of the cluster cannot reach each other. Only the target can reach both.
    Bridge,
    /// Clients cannot reach the target.
    Clients,
}

impl Fault {
    /// Returns the capability that the fabric must have to inject this fault, if any.
    pub fn required_capability(&self) -> Option<FaultInjectionCapability> {
        match self.action {
            FaultAction::Links(_, LinkState::Shaped(LinkShaping { loss_permille: 1.., .. })) => {
                Some(FaultInjectionCapability::PacketLoss)
            }
            FaultAction::Links(_, LinkState::Shaped(_) | LinkState::Held)
            | FaultAction::Degrade(Degradation::SlowLinks, _) => Some(FaultInjectionCapability::Delay),
            FaultAction::Unplug => Some(FaultInjectionCapability::Unplug),
            FaultAction::SyncError | FaultAction::ReadError | FaultAction::SlowSync(_) => {
                Some(FaultInjectionCapability::Strace)
            }
            FaultAction::ClockJump(_) => Some(FaultInjectionCapability::Clock),
            FaultAction::DiskFull(_)
            | FaultAction::PowerCut
            | FaultAction::Degrade(Degradation::FrozenFileSystem, _) => Some(FaultInjectionCapability::Disk),
            FaultAction::Degrade(Degradation::SlowFsync(_) | Degradation::HungFsync, _) => {
                Some(FaultInjectionCapability::FsyncDelay)
            }
            _ => None,
        }
    }

    /// Returns whether a majority of brokers stays running, connected and reachable by clients during this
    /// fault.
    pub fn preserves_quorum(&self) -> bool {
        self.target.is_some() || self.action == FaultAction::RollingRestart
    }
}
