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

pub use agreed_time::{AgreedTime, Doubt, away};
pub use barred::Barred;
pub use error::{GroupError, PeerError};
pub use groups::{Groups, OpenGroup};
pub use identity::{Hello, HelloError, LocalIdentity, PROTOCOL_VERSION};
pub use last_time::read_last_time;
pub use listeners::{GRPC, HTTP, Listeners};
pub use liveness::{PeerHealth, Verdict};
pub use machine::{Group, Machine};
pub use peer_links::{CALL_MAX, PeerService};
pub use peer_state::{PeerAddress, PeerConfig};
pub(crate) use peer_state::{Removed, TooOld};
pub use peers::Peers;
pub use proofs::{RegisteredStarts, Witnesses};
pub use snapshot::{RANGE_MAX, RangePuller, SnapshotExchange};
pub use status::{GroupStatus, Member, Role};
pub use types::{Payload, Profile, SnapshotMeta, Types};
pub use untyped::Untyped;

#[cfg(test)]
pub(crate) use identity::tests::hello;
#[cfg(test)]
mod tests;
