//! Replica placement: which brokers host the replicas of a partition.

pub mod eligible_brokers;
pub mod even;
pub mod hash_ring;
pub(crate) mod hosted_counts;
pub mod zone_spread;
