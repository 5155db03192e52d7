//! Topic configuration and attributes.

pub mod auto_partitions;
pub mod cleanup_policy;
pub mod config;
pub mod labels_and_protection;
pub mod schema_validation;
