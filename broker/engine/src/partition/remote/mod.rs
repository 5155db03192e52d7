//! Tiered storage: keeps the closed segments of partitions in remote storage.

pub(crate) mod connection;
pub(crate) mod purged_topics;
