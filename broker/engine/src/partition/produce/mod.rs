//! The write path of a replica: request queue, batching, Raft proposals and receipts.

mod adaptive_linger;
pub(crate) mod batch_checksums;
pub(crate) mod batch_result;
pub(crate) mod produce_types;
pub(crate) mod producer_expiry;
pub(crate) mod proposer;
pub(crate) mod raft_entry_packing;
pub(crate) mod request_queue;
