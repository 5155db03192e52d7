//! The metadata group: a Raft group that is replicated on every broker and stores the cluster's brokers,
//! topics and groups.
//!
//! [`config`] and [`image`] define the data, and [`command`] defines the changes to it. [`state`] applies
//! commands as a pure function, [`hash_ring`] assigns replicas to brokers, and [`snapshot_store`] persists
//! the state. The other modules implement the runtime: bootstrapping and joining a cluster, proposing
//! commands, and the controller loop. [`Metadata`] is the entry point.
//!
//! **Invariant:** every input that affects the state is contained in a command. `apply` reads no clock,
//! generates no random numbers and does not depend on the local broker (I8).

pub mod attributes;
mod balance;
mod balancer;
mod bootstrap;
pub mod broker_load;
mod checkpoint;
mod classic;
pub mod cleanup_policy;
pub mod codec;
pub mod command;
pub mod config;
mod controller;
mod coordinator;
mod discovery;
pub mod dry_run;
pub mod eligible_brokers;
pub mod error;
pub mod even;
pub mod feature_level;
mod handle;
pub mod hash_ring;
mod heartbeats;
pub mod image;
mod incarnation;
pub mod job;
mod paxos;
mod paxos_driver;
mod pending;
mod proposer;
mod quorum;
mod quorum_recovery;
mod reconcile;
mod recovery_epoch;
pub mod replica_limit;
mod rpc_message;
mod rpc_service;
pub mod secret_text;
mod session_leases;
mod sessions;
mod shared;
mod snapshot_format;
pub mod snapshot_store;
pub mod state;
mod state_machine;
pub mod tagged_fields;
mod watchers;

pub use self::shared::MetadataConfig;
pub use classic::{ClassicMemberKey, ClassicRequest};
pub use handle::{Metadata, MetadataDeps, MetadataError};
pub use paxos::AcceptorStateError;
pub use pending::MemberLease;
pub use quorum::QuorumStatus;
pub use quorum_recovery::{ClusterRecovery, RecoveryLoss};
pub use recovery_epoch::RecoveryEpochError;
pub use watchers::GroupWatcher;

#[cfg(test)]
mod tests;
