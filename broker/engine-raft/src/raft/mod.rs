//! Consensus: the Raft groups, the broker-to-broker transport that they share, and peer failure detection.

mod active_groups;
mod append_validator;
mod boxed_state_machine;
pub(crate) mod clock;
mod demotion;
mod election_scheduler;
mod error;
mod fenced_replicas;
mod follower_apply_batching;
mod group_manager;
mod group_status;
mod leader_announcement;
mod leader_claim;
mod leadership_confirmation;
mod log_conflicts;
mod openraft_config;
mod peer;
mod pre_vote;
mod purge_deadline;
mod running_group;
mod safety_violation_check;
mod service;
pub mod snapshot_buffer;
mod snapshot_transfer;
pub(crate) mod transport;
mod type_erased_value;

pub use active_groups::ActiveGroups;
pub use boxed_state_machine::{BoxedStateMachine, RaftHandle};
pub use clock::cluster_time::{ClockUncertainty, ClusterTime, ClusterTimeSample, format_skew};
pub use clock::persisted_time::read_last_time;
pub use demotion::report::DEMOTION_LEVEL;
pub use demotion::report::SlownessEvidence;
pub use demotion::table::{LocalPerformance, MAX_ROUND_TRIP};
pub use error::{PeerRpcError, RaftGroupError};
pub use fenced_replicas::FencedReplicas;
pub use group_manager::{OpenGroupSpec, RaftGroups};
pub use group_status::{RaftGroupStatus, RaftMember, RaftRole};
pub use openraft_config::{Payload, RaftTimingProfile, SnapshotMeta, TypeConfig};
pub use peer::Peers;
pub use peer::advertised_listeners::{AdvertisedListeners, GRPC_LISTENER, HTTP_LISTENER};
pub use peer::disk_status::DiskStatus;
pub use peer::failure_detector::{PeerHealth, PeerLiveness};
pub use peer::handshake::{Hello, HelloDecodeError, LocalIdentity, PROTOCOL_VERSION};
pub use peer::incarnation_check::OldCopyEvidence;
pub use peer::incarnation_check::{RegisteredIncarnations, TrustedPeerAddresses};
pub use peer::peer_registry::{MAX_RPC_BYTES, PeerService};
pub use peer::state::{
    BrokerRemovedError, LOST_DATA_DETECTION_LEVEL, SLOW_HEARTBEATS_LEVEL, UnsupportedFeatureLevel,
};
pub use peer::state::{PeerAddressAndDirectoryId, PeerHeartbeatConfig};
pub use service::report::LINK_REPORTS_LEVEL;
pub use service::state::{ServiceState, WithdrawalCause};
pub use service::table::BrokenLink;
pub use snapshot_transfer::{
    MAX_MANIFEST_BYTES, MAX_RANGE_BYTES, OfferedSnapshot, SnapshotExchange, SnapshotRangeFetcher,
};
pub use transport::follower_pacing::FOLLOWER_PACING_LEVEL;
#[doc(hidden)]
pub use transport::raft_message_codec::VoteRequestBody;
pub use type_erased_value::TypeErasedValue;

#[cfg(any(test, feature = "testing"))]
pub use peer::handshake::test_hello;
#[cfg(test)]
mod tests;
