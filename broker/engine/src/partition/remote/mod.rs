//! Tiered storage: keeps the closed segments of partitions in remote storage.

mod cleanup;
pub(crate) mod connection;
pub(crate) mod damage;
mod deletion_guard;
mod descriptions;
mod leader_context;
pub(crate) mod leader_tasks;
mod ownership;
mod process_marker;
pub(crate) mod purged_topics;
mod put_concurrency;
pub(crate) mod quarantine;
pub(crate) mod read_failure;
pub(crate) mod read_retry;
pub(crate) mod reads;
mod repair;
mod skipped_offsets;
mod unknown_segments;
mod upload;
pub(crate) mod upload_status;
mod verification;
