//! The metadata group: one Raft group that every broker carries, which says what the cluster is made of.
//!
//! From the ground up: [`topic_config`] and [`image`] are the nouns, [`command`] the verbs, [`state`] the pure
//! `apply` of one on the other, [`placement`] where replicas go; [`snapshot`] keeps it; the rest
//! makes it run: founding and joining, proposing, and the metadata leader's loop. [`Metadata`] is the door.
//!
//! **Invariant:** everything that decides what the state becomes stands in a command; `apply` reads no clock, draws no
//! number and knows no broker of its own (I8).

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
pub use classic::{ClassicCall, ClassicIdentity};
pub use era::EraError;
pub use founding::FoundingError;
pub use group_changes::GroupChanges;
pub use handle::{Metadata, MetadataError, MetadataParts};
pub use pending::MemberLease;
pub use quorum::Quorum;
pub use recovery::{ClusterRecovery, Loss};

#[cfg(test)]
mod tests;
