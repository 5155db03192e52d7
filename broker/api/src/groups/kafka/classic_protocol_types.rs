//! Request and response types of Kafka's classic group protocol.

use engine::group::classic::{JoinResult, SupportedProtocol};
use wire::ids::MemberId;

/// A `JoinGroup` request, sent by a new member and by every member at each rebalance.
#[derive(Debug, Clone, Default)]
pub struct JoinClassicRequest {
    /// The group ID. The group is created when its first member joins.
    pub group: String,
    /// The member ID assigned by the coordinator, or empty for a new member.
    pub member: String,
    /// `group.instance.id` of a static member.
    pub instance: Option<String>,
    /// True if the client supports `MEMBER_ID_REQUIRED`, which assigns it an ID before it joins (JoinGroup v4
    /// and later).
    pub requires_member_id: bool,
    /// True if the client, as group leader, can be told to skip the assignment (JoinGroup v9 and later).
    pub supports_skip_assignment: bool,
    /// Time without a heartbeat after which the member is evicted, in milliseconds.
    pub session_timeout_ms: i32,
    /// Maximum time that a rebalance waits for this member, in milliseconds. If negative, the session timeout
    /// is used.
    pub rebalance_timeout_ms: i32,
    /// The protocol type that all members must share, such as `consumer`.
    pub protocol_type: String,
    /// The protocols that the member supports, in order of preference.
    pub protocols: Vec<SupportedProtocol>,
}

/// The response to a `JoinGroup` request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum JoinClassicReply {
    /// Kafka error 79, `MEMBER_ID_REQUIRED`: the client must join again with this member ID.
    IdRequired(MemberId),
    /// The client has joined the group.
    Joined(JoinResult),
}

/// The identity that a member presents in its requests.
#[derive(Debug, Clone, Default)]
pub struct ClassicMemberIdentity {
    /// The member ID assigned by the coordinator.
    pub id: String,
    /// `group.instance.id` of a static member.
    pub instance: Option<String>,
    /// The generation that the member last received.
    pub generation: i32,
}

/// A `SyncGroup` request. Each member requests its assignment, and the group leader also supplies all
/// assignments.
#[derive(Debug, Clone, Default)]
pub struct SyncClassicRequest {
    /// The group ID.
    pub group: String,
    /// The member that sends the request.
    pub member: ClassicMemberIdentity,
    /// The protocol type from the `JoinGroup` response, if the client sends it.
    pub protocol_type: Option<String>,
    /// The protocol name from the `JoinGroup` response, if the client sends it.
    pub protocol: Option<String>,
    /// The assignments by member ID. Empty unless the sender is the group leader.
    pub assignments: Vec<(String, Vec<u8>)>,
}

/// The response to a `SyncGroup` request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SyncClassicReply {
    /// The group's protocol type.
    pub protocol_type: String,
    /// The chosen protocol.
    pub protocol: String,
    /// The member's assignment, as opaque bytes from the group leader.
    pub assignment: Vec<u8>,
}

/// A member that leaves the group or is removed by an administrator.
#[derive(Debug, Clone, Default)]
pub struct LeavingMember {
    /// The member ID, or empty if the member is identified only by its instance ID.
    pub id: String,
    /// `group.instance.id` of a static member.
    pub instance: Option<String>,
}

/// A `LeaveGroup` request.
#[derive(Debug, Clone, Default)]
pub struct LeaveClassicRequest {
    /// The group ID.
    pub group: String,
    /// The members to remove.
    pub members: Vec<LeavingMember>,
}
