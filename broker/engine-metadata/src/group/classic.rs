//! Consumer groups that use Kafka's classic protocol, in which members wait at a join barrier and the group
//! leader assigns the partitions.
//!
//! In the join phase, all members send `JoinGroup` and wait. When all have joined or the rebalance timeout
//! expires, each receives the new generation, and the leader also receives the metadata of all members. The
//! leader sends the assignment in `SyncGroup` while the other members wait for it. Member metadata and
//! assignments are opaque to the broker and are stored unchanged.
//!
//! [`ClassicGroupMachine`] is the pure state machine of one group: it takes requests and the current time,
//! and produces responses and changes to persist. The persisted state is a [`ClassicGroup`], from which the
//! next coordinator resumes. [`member_topics`] decodes consumer metadata so that a group can be described to
//! operators.

mod consumer_protocol;
mod requests;
mod state_machine;
mod state_machine_types;
mod stored_group;
#[cfg(test)]
mod tests;

pub use consumer_protocol::{
    CONSUMER_PROTOCOL_TYPE, PartitionsByTopicName, assigned_partitions, member_topics,
};
pub(super) use consumer_protocol::{ConsumerSubscription, encode_assignment, has_assignor_data};
pub use requests::{ClassicJoinRequest, ClassicLeaveRequest, ClassicSyncRequest};
pub use state_machine::ClassicGroupMachine;
pub use state_machine_types::{
    ClassicMachineOutput, ClassicPhase, ClassicResponse, GroupPersistRequest, JoinResult, JoinResultMember,
    PendingRequestId, StoredGroupChange,
};
pub use stored_group::{ClassicGroup, ClassicMember, SupportedProtocol};
