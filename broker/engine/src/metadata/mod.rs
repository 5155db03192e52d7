//! The metadata group: a Raft group that is replicated on every broker and stores the cluster's brokers,
//! topics and groups.
//!
//! [`topic_config`] and [`image`] define the data, and [`command`] defines the changes to it. [`state`]
//! applies commands as a pure function, [`placement`] assigns replicas to brokers, and [`snapshot`] persists
//! the state. The other modules implement the runtime: bootstrapping and joining a cluster, proposing
//! commands, and the controller loop. [`Metadata`] is the entry point.
//!
//! **Invariant:** every input that affects the state is contained in a command. `apply` reads no clock,
//! generates no random numbers and does not depend on the local broker (I8).

mod balance;
mod balancer;
mod bootstrap;
pub mod carriers;
mod classic;
pub mod cleanup;
pub mod codec;
pub mod command;
mod controller;
mod coordinator;
mod core;
mod era;
pub mod error;
pub mod fields;
mod flush;
pub mod forecast;
mod founder;
mod founding;
mod greetings;
mod group_changes;
mod handle;
mod heartbeats;
pub mod image;
pub mod job;
mod leases;
pub mod level;
pub mod loads;
mod machine;
pub mod marks;
mod message;
mod pending;
pub mod placement;
mod plan;
mod proposer;
mod quorum;
mod recovery;
pub mod replica_limit;
pub mod secret_text;
mod service;
mod sessions;
pub mod snapshot;
pub mod spread;
mod starts;
pub mod state;
mod stored;
pub mod topic_config;

pub use self::core::MetadataConfig;
pub use classic::{ClassicMemberKey, ClassicRequest};
pub use era::RecoveryEpochError;
pub use founding::AcceptorStateError;
pub use group_changes::GroupWatcher;
pub use handle::{Metadata, MetadataDeps, MetadataError};
pub use pending::MemberLease;
pub use quorum::QuorumStatus;
pub use recovery::{ClusterRecovery, RecoveryLoss};

#[cfg(test)]
mod tests;
