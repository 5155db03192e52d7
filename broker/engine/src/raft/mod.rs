//! Consensus: the Raft groups, the broker-to-broker transport that they share, and peer failure detection.

pub(crate) mod clock;
mod election_scheduler;
mod error;
mod fenced_replicas;
mod groups;
mod leader_claim;
mod peer;
mod read_index;
mod running_group;
mod safety_check;
mod snapshot;
mod state_machine;
mod status;
mod transport;
mod type_erased;
mod types;

pub use clock::cluster_time::{ClockUncertainty, ClusterTime, format_skew};
pub use clock::persisted_time::read_last_time;
pub use error::{PeerRpcError, RaftGroupError};
pub use fenced_replicas::FencedReplicas;
pub use groups::{OpenGroupSpec, RaftGroups};
pub use peer::Peers;
pub use peer::advertised_listeners::{AdvertisedListeners, GRPC_LISTENER, HTTP_LISTENER};
pub use peer::failure_detector::{PeerHealth, PeerLiveness};
pub use peer::handshake::{Hello, HelloDecodeError, LocalIdentity, PROTOCOL_VERSION};
pub use peer::incarnation_check::{RegisteredIncarnations, TrustedPeerAddresses};
pub use peer::links::{MAX_RPC_BYTES, PeerService};
pub(crate) use peer::state::{BrokerRemovedError, UnsupportedFeatureLevel};
pub use peer::state::{PeerAddressAndDirectoryId, PeerHeartbeatConfig};
pub use snapshot::{MAX_RANGE_BYTES, SnapshotExchange, SnapshotRangeFetcher};
pub use state_machine::{BoxedStateMachine, RaftHandle};
pub use status::{RaftGroupStatus, RaftMember, RaftRole};
pub use type_erased::TypeErasedValue;
pub use types::{Payload, RaftTimingProfile, SnapshotMeta, TypeConfig};

#[cfg(test)]
pub(crate) use peer::handshake::tests::hello;
#[cfg(test)]
mod tests;
