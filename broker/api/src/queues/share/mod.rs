//! Kafka share groups (KIP-932). A share group is a queue, and its consumers are workers.
//!
//! Delivery does not depend on membership: every member is assigned all partitions of its topics, and the
//! group coordinator keeps the members only in memory. Kafka acknowledges records by offset and a queue by
//! lease, so each partition leader remembers the leases of a consumer's share session.

mod admin;
mod group_config;
mod heartbeat;
mod held_leases;
mod member_table;
mod session_requests;

pub use heartbeat::{ShareGroupMember, ShareHeartbeatRequest};
pub use member_table::{AssignedTopic, QueueMember};
pub(crate) use member_table::{KnownMembers, ShareMemberTable};
pub use session_requests::{
    AcknowledgeType, AcknowledgedRange, AcquiredBatch, ShareFetchRequest, ShareResponse, ShareSessionLeases,
};
