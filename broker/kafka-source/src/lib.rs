//! Kafka as the source of a mirror: a read-only Kafka client that uses the message declarations in
//! [`kafka_server::apis`] in the opposite direction.
//!
//! **Invariant** (I14): responses are untrusted. Their size and their number of elements are bounded, every
//! request has a deadline, and text from the source is escaped before it appears in a message.
//!
//! A mirror's status shows the message and the reason of an error, but no hint, so advice goes in the reason.

mod cluster_metadata;
mod committed_batches;
mod connection;
mod connection_pool;
mod connector;
#[cfg(any(test, feature = "fuzzing"))]
mod fuzz;
mod group_offsets;
mod kafka_source;
mod partition_fetch;
mod requests;
mod sasl;
mod topic_settings;

#[cfg(any(test, feature = "fuzzing"))]
pub use fuzz::fuzz_response;
pub use kafka_source::open_source;

#[cfg(test)]
mod tests;
