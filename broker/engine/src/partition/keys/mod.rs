//! Key lookups and conditional writes on topics with a key index.
//!
//! The indexer follows the committed records of each indexed replica. A lookup scans the records that are not
//! indexed yet, and consults the index only for older ones. Its result therefore does not depend on how far the
//! indexer has come, and Raft's state machine never touches the index.
//!
//! A search first runs on the caller's task, using only memory. It is repeated on a blocking thread if it needs the
//! disk or has much to decode.

pub(crate) mod broker_key_index;
mod conditional_write;
pub(crate) mod guard_check;
pub(crate) mod index_files;
pub(crate) mod index_readiness;
pub(crate) mod index_state;
mod indexed_replicas;
pub(crate) mod indexer;
pub(crate) mod key_search;
pub(crate) mod listing;
mod log_anchor;
mod log_scan;
mod lookup;
mod misplaced_keys;
pub(crate) mod read_index_rounds;
pub(crate) mod record_cache;
mod table_assignment;
pub(crate) mod write_pipeline;
pub(crate) mod write_throttle;
