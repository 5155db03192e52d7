//! Encoding and storage of metadata commands and snapshots.

pub mod codec;
pub(crate) mod log_compaction;
pub(crate) mod snapshot_format;
pub mod snapshot_store;
pub mod tagged_fields;
mod term_history;
