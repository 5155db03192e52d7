//! The write path of a replica: request queue, batching, Raft proposals and receipts.

pub(crate) mod batch_result;
pub(crate) mod batching;
pub(crate) mod producer_expiry;
pub(crate) mod proposer;
pub(crate) mod receipt;
pub(crate) mod request_queue;
