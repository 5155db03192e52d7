//! Consensus: the Raft groups, the broker-to-broker transport that they share, and peer failure detection.

mod acceptor;
mod agreed_time;
mod barred;
mod claim;
mod contradiction;
mod elections;
mod error;
mod groups;
mod identity;
mod last_time;
mod leadership;
mod listeners;
mod liveness;
mod machine;
mod peer_links;
mod peer_state;
mod peers;
mod proofs;
mod running_group;
mod snapshot;
mod status;
mod transport;
mod types;
mod untyped;

pub use agreed_time::{ClockUncertainty, ClusterTime, format_skew};
pub use barred::FencedReplicas;
pub use error::{GroupError, PeerError};
pub use groups::{OpenGroupSpec, RaftGroups};
pub use identity::{Hello, HelloError, LocalIdentity, PROTOCOL_VERSION};
pub use last_time::read_last_time;
pub use listeners::{AdvertisedListeners, GRPC_LISTENER, HTTP_LISTENER};
pub use liveness::{PeerHealth, PeerLiveness};
pub use machine::{BoxedStateMachine, RaftHandle};
pub use peer_links::{MAX_RPC_BYTES, PeerService};
pub(crate) use peer_state::{BrokerRemoved, UnsupportedFeatureLevel};
pub use peer_state::{PeerAddress, PeerConfig};
pub use peers::Peers;
pub use proofs::{RegisteredIncarnations, TrustedPeers};
pub use snapshot::{MAX_RANGE_BYTES, RangePuller, SnapshotExchange};
pub use status::{GroupStatus, RaftMember, RaftRole};
pub use types::{GroupProfile, Payload, SnapshotMeta, TypeConfig};
pub use untyped::TypeErased;

#[cfg(test)]
pub(crate) use identity::tests::hello;
#[cfg(test)]
mod tests;
