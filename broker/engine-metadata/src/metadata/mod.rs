//! The metadata group: a Raft group that is replicated on every broker and stores the cluster's brokers,
//! topics and groups.
//!
//! [`topic`] and [`image`] define the data, and [`command`] defines the changes to it. [`state`] applies
//! commands as a pure function, [`placement`] assigns replicas to brokers, and [`storage`] persists
//! the state. The other modules implement the runtime: bootstrapping and joining a cluster, proposing
//! commands, and the controller loop. [`Metadata`] is the entry point.
//!
//! **Invariant:** every input that affects the state is contained in a command. `apply` reads no clock,
//! generates no random numbers and does not depend on the local broker (I8).

mod bootstrap;
pub mod claim;
pub mod cluster_limits;
pub mod command;
pub mod command_error;
pub mod controller;
mod coordinator;
pub mod cron;
pub mod feature_level;
pub mod group_config;
mod handle;
pub mod image;
pub mod job;
pub mod limits;
pub mod mirror;
pub mod partition_list;
pub mod placement;
mod quorum_reachability;
pub mod recovery;
pub mod remote_storage;
pub mod replica_limit;
pub(crate) mod replication;
pub mod secret_text;
mod shared_context;
pub mod state;
pub mod storage;
pub mod topic;

pub use self::shared_context::MetadataConfig;
pub use bootstrap::paxos::AcceptorStateError;
pub use bootstrap::quorum_recovery::{QuorumRecoveryReport, RecoveryLossEstimate};
pub use bootstrap::recovery_epoch::RecoveryEpochError;
pub use coordinator::classic::{ClassicMemberKey, ClassicRequest};
pub use coordinator::group_change_watchers::GroupWatcher;
pub use handle::{Metadata, MetadataDeps, MetadataStartError};
pub use quorum_reachability::QuorumReachability;
pub use replication::pending_leader_requests::MembershipLeaseGrant;

#[cfg(test)]
mod tests;
