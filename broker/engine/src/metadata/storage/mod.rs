//! Encoding and storage of metadata commands and snapshots.

pub mod codec;
pub(crate) mod snapshot_and_purge;
pub(crate) mod snapshot_format;
pub mod snapshot_store;
pub mod tagged_fields;
