//! Topic configuration and attributes.

pub mod attributes;
pub mod cleanup_policy;
pub mod config;
