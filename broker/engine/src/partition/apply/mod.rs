//! The Raft state machine of a partition: commands and how committed entries change the log.

pub(crate) mod command;
pub(crate) mod command_effects;
pub(crate) mod offset_gap;
pub(crate) mod queue_ack_state_access;
pub(crate) mod replica_log;
pub(crate) mod state_machine;
