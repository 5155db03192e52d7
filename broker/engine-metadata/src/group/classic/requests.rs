//! The requests that members send to a classic-protocol group.

use wire::ids::MemberId;

use super::stored_group::ClassicMember;

/// A `JoinGroup` request from a new or rejoining member.
#[derive(Debug, Clone)]
pub struct ClassicJoinRequest {
    /// The client's member ID, if it already has one.
    pub member: Option<MemberId>,
    /// The member ID to assign if the client has none.
    pub new_member_id: MemberId,
    /// True if the client can be given a member ID before it joins, so that a retry does not add a second
    /// member (KIP-394).
    pub requires_known_member_id: bool,
    /// True if the client supports `skip_assignment`, which tells a rejoining static leader not to compute an
    /// assignment (KIP-814).
    pub supports_skip_assignment: bool,
    /// The protocol type, such as `consumer`. All members of a group must use the same one.
    pub protocol_type: String,
    /// The member's settings and supported protocols. The assignment is empty.
    pub details: ClassicMember,
}

/// A `SyncGroup` request. A member sends it to get its assignment, and the leader's request carries the
/// assignments of all members.
#[derive(Debug, Clone)]
pub struct ClassicSyncRequest {
    /// The member ID.
    pub member: MemberId,
    /// The `group.instance.id` of a static member.
    pub instance: Option<String>,
    /// The generation that the member received when it joined.
    pub generation: i32,
    /// The group's protocol type, if the client sent it.
    pub protocol_type: Option<String>,
    /// The selected protocol, if the client sent it.
    pub protocol: Option<String>,
    /// The assignment of each member. Empty unless the request is from the leader.
    pub assignments: Vec<(MemberId, Vec<u8>)>,
}

/// One member in a `LeaveGroup` request, identified by member ID or by instance ID.
#[derive(Debug, Clone, Default)]
pub struct ClassicLeaveRequest {
    /// The member ID, if known.
    pub member: Option<MemberId>,
    /// The `group.instance.id` of a static member.
    pub instance: Option<String>,
}
