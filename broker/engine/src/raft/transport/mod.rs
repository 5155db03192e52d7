//! The broker-to-broker transport: one link per direction for each pair of brokers, shared by all Raft
//! groups.

pub(crate) mod channel;
mod chunk;
pub(crate) mod connection;
pub(crate) mod frame;
pub(crate) mod inbound;
pub(crate) mod link;
pub(crate) mod message;
pub(crate) mod network;
