//! The door for Kafka's clients: their protocol over `api`. It translates and decides nothing.
//!
//! ```text
//! frames ▶ connection ▶ apis::TABLE ▶ codec ▶ a handler in apis ▶ api
//! ```
//!
//! `apis` is the contract: what stands in its table is what clients are told that this broker can do. Records pass through as they are,
//! since they rest in Kafka's own format.

#[macro_use]
mod codec;

mod acls;
mod apis;
mod brokers;
mod call;
mod changes;
mod complaints;
mod config;
mod configs;
mod connection;
mod entities;
mod epochs;
mod error;
mod frames;
mod header;
mod messages;
mod of_brokers;
mod order;
mod server;
mod session;
mod transactional;
mod writing;

pub use config::KafkaConfig;
pub use server::door;

/// Takes bytes as a request, for the fuzz target.
#[cfg(feature = "fuzzing")]
pub fn replay(frame: &[u8]) {
    apis::replay(&bytes::Bytes::copy_from_slice(frame));
}
