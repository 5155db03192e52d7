//! Cluster time: the wall-clock time that the brokers agree on, and its persisted lower bound.

pub(crate) mod cluster_time;
pub(crate) mod persisted_time;
