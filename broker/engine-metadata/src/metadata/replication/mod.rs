//! The metadata Raft group: its state machine, proposals and the RPCs that forward them to the leader.

mod broker_join;
pub(crate) mod forwarded_batches;
pub(crate) mod pending_leader_requests;
pub(crate) mod proposer;
pub(crate) mod rpc_message;
pub(crate) mod rpc_service;
pub(crate) mod snapshot_transfer;
pub(crate) mod state_machine;
