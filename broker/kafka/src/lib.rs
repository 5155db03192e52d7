//! The Kafka protocol frontend. It only translates between the Kafka wire protocol and `api`, which makes all
//! decisions.
//!
//! ```text
//! frames ▶ connection ▶ apis::TABLE ▶ codec ▶ a handler in apis ▶ api
//! ```
//!
//! The table in `apis` defines the APIs and versions that the broker advertises to clients. Record batches
//! pass through unchanged, because they are stored in Kafka's format.

#[macro_use]
mod codec;

mod acls;
mod api_call;
mod apis;
mod broker_configs;
mod brokers;
mod config;
mod config_changes;
mod connection;
mod epochs;
mod error;
mod frames;
mod header;
mod log_limiter;
mod messages;
mod produce_retry;
mod quota_entities;
mod response_order;
mod server;
mod session;
mod topic_configs;
mod transactional;

pub use config::KafkaConfig;
pub use server::frontend;

/// Entry point of the fuzz target: decodes `frame` as a request without executing it.
#[cfg(feature = "fuzzing")]
pub fn fuzz_request(frame: &[u8]) {
    apis::fuzz_request(&bytes::Bytes::copy_from_slice(frame));
}
