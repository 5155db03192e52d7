//! The broker-to-broker transport: one link per direction for each pair of brokers, shared by all Raft
//! groups.

mod append_dispatcher;
pub(crate) mod connection;
pub(crate) mod follower_pacing;
pub(crate) mod frame;
mod frame_batch;
pub(crate) mod inbound_session;
mod learner_pacer;
pub(crate) mod openraft_network;
pub(crate) mod outbound_link;
pub(crate) mod outbound_queue;
pub(crate) mod raft_message_codec;
