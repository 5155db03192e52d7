//! The one state from which a broker's leaderships, readiness and treatment of clients derive.

use crate::raft::peer::handshake::LocalIdentity;

/// How much work a broker should get. Each state has the restrictions of the states before it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum ServiceState {
    /// The broker leads its preferred partitions and serves all clients.
    #[default]
    Serving,
    /// The broker has a full or failing disk, or was recently disconnected. It gets no leaderships back, and asks
    /// clients to prefer other brokers.
    Impaired,
    /// The broker is slow, and transfers its leaderships. To its peers, a stopping broker also has this state.
    Demoted,
    /// The broker is not ready, is left out of Kafka's metadata, and sends its clients away.
    Withdrawn(WithdrawalCause),
    /// The local failure detector has declared the broker dead. The controller fences such a broker.
    Dead,
}

/// Why a broker has withdrawn.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum WithdrawalCause {
    /// A majority of the metadata voters is unreachable. It may be serving, or this broker may be a lone survivor.
    NoQuorum,
    /// A connected majority serves, and this broker lacks a link to one of its members.
    BrokenLink,
    /// The disk hangs, or has only just recovered.
    HungDisk,
    /// The broker is alone in its cluster, and another cluster expects a member at its address.
    SecondCluster,
}

/// The measurements from which the state of a running broker follows, whether it is this broker or a peer.
pub(crate) struct ServiceSignals<'a> {
    /// `None` before a peer's first handshake.
    pub(crate) identity: Option<&'a LocalIdentity>,
    pub(crate) network_withdrawal: Option<WithdrawalCause>,
    pub(crate) is_slow: bool,
    pub(crate) has_stable_links: bool,
}

impl ServiceState {
    pub(crate) fn from_signals(signals: &ServiceSignals<'_>) -> Self {
        if signals.identity.is_some_and(|identity| identity.disk_status.is_withdrawn()) {
            Self::Withdrawn(WithdrawalCause::HungDisk)
        } else if let Some(cause) = signals.network_withdrawal {
            Self::Withdrawn(cause)
        } else if signals.is_slow {
            Self::Demoted
        } else if !signals.has_stable_links || signals.identity.is_some_and(LocalIdentity::has_storage_fault)
        {
            Self::Impaired
        } else {
            Self::Serving
        }
    }

    /// Returns true unless the broker has withdrawn or is dead.
    #[must_use]
    pub fn serves_clients(self) -> bool {
        self <= Self::Demoted
    }

    /// Returns why the broker has withdrawn, if it has.
    #[must_use]
    pub fn withdrawal(self) -> Option<WithdrawalCause> {
        if let Self::Withdrawn(cause) = self { Some(cause) } else { None }
    }
}
