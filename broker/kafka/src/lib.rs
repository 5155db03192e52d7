//! The Kafka protocol frontend. It only translates between the Kafka wire protocol and `api`, which makes all
//! decisions.
//!
//! ```text
//! frames ▶ connection ▶ apis::TABLE ▶ codec ▶ a handler in apis ▶ api
//! ```
//!
//! The table in `apis` defines the APIs and versions that the broker advertises to clients. Record batches
//! pass through unchanged, because they are stored in Kafka's format.
//!
//! The public modules exist for the `kafka-source` crate, which uses the same messages as a client. They are
//! hidden from the documentation, because Kafka's protocol guide describes their items.

#[macro_use]
#[doc(hidden)]
pub mod codec;

mod acl_conversion;
mod admin_batch;
mod advertised_brokers;
#[doc(hidden)]
pub mod apis;
mod authorized_operations;
mod broker_configs;
mod config;
mod connection;
#[doc(hidden)]
pub mod error_code_mapping;
mod fetch_session;
mod fetch_session_cache;
mod group_configs;
mod group_description;
mod in_flight_requests;
mod leader_epoch_mapping;
#[doc(hidden)]
pub mod offset_topics;
mod quota_entities;
mod replica_assignment;
mod request_context;
mod request_frame_reader;
mod request_header;
mod request_ordering;
mod sequence_gaps;
mod server;
mod session;
mod share_acknowledgements;
mod share_sessions;
#[doc(hidden)]
pub mod shared_structs;
mod throttling;
mod topic_config_changes;
#[doc(hidden)]
pub mod topic_configs;
mod topic_id_mapping;
mod transaction_conversions;
mod unknown_producer_retry;
mod warning_dedup;

pub use config::KafkaConfig;
pub use request_context::to_topic_partition;
pub use server::frontend;

/// Entry point of the fuzz target: decodes `frame` as a request without executing it.
#[cfg(feature = "fuzzing")]
pub fn fuzz_request(frame: &[u8]) {
    let frame = bytes::Bytes::copy_from_slice(frame);
    apis::fuzz_request(&frame);
    share_acknowledgements::fuzz_acknowledgements(&frame);
}
