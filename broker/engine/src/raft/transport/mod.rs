//! The broker-to-broker transport: one link per direction for each pair of brokers, shared by all Raft
//! groups.

pub(crate) mod connection;
pub(crate) mod frame;
mod frame_batch;
pub(crate) mod inbound;
pub(crate) mod link;
pub(crate) mod message;
pub(crate) mod network;
pub(crate) mod outbound_queue;
