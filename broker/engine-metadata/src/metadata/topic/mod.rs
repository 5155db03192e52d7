//! Topic configuration and attributes.

pub mod attributes;
pub mod auto_partitions;
pub mod cleanup_policy;
pub mod config;
pub(crate) mod create_topic;
pub mod indexed_names;
pub mod label_settings;
pub mod schema_validation;
pub mod setting_table;
pub mod setting_type;
pub mod tiering;
