//! Consensus: the Raft groups, the broker-to-broker transport that they share, and peer failure detection.

mod acceptor;
mod advertised_listeners;
mod cluster_time;
mod elections;
mod error;
mod failure_detector;
mod fenced_replicas;
mod groups;
mod handshake;
mod incarnation_check;
mod leader_claim;
mod links;
mod peer;
mod persisted_time;
mod read_index;
mod running_group;
mod safety_check;
mod snapshot;
mod state;
mod state_machine;
mod status;
mod transport;
mod type_erased;
mod types;

pub use advertised_listeners::{AdvertisedListeners, GRPC_LISTENER, HTTP_LISTENER};
pub use cluster_time::{ClockUncertainty, ClusterTime, format_skew};
pub use error::{GroupError, PeerError};
pub use failure_detector::{PeerHealth, PeerLiveness};
pub use fenced_replicas::FencedReplicas;
pub use groups::{OpenGroupSpec, RaftGroups};
pub use handshake::{Hello, HelloError, LocalIdentity, PROTOCOL_VERSION};
pub use incarnation_check::{RegisteredIncarnations, TrustedPeers};
pub use links::{MAX_RPC_BYTES, PeerService};
pub use peer::Peers;
pub use persisted_time::read_last_time;
pub use snapshot::{MAX_RANGE_BYTES, RangePuller, SnapshotExchange};
pub(crate) use state::{BrokerRemoved, UnsupportedFeatureLevel};
pub use state::{PeerAddress, PeerConfig};
pub use state_machine::{BoxedStateMachine, RaftHandle};
pub use status::{GroupStatus, RaftMember, RaftRole};
pub use type_erased::TypeErased;
pub use types::{GroupProfile, Payload, SnapshotMeta, TypeConfig};

#[cfg(test)]
pub(crate) use handshake::tests::hello;
#[cfg(test)]
mod tests;
