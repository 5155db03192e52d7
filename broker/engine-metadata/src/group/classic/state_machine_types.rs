//! The responses, write requests and per-member state of the classic group state machine.

use std::collections::BTreeMap;
use std::time::Duration;

use wire::api_error::ApiError;
use wire::ids::MemberId;

use super::stored_group::{ClassicGroup, ClassicMember};

/// Identifies a request that is waiting for its response.
pub type PendingRequestId = u64;

/// The state of a classic group, with Kafka's state names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClassicPhase {
    /// The group has no members.
    Empty,
    /// The join phase: members must rejoin.
    PreparingRebalance,
    /// The group is waiting for the leader's assignment.
    CompletingRebalance,
    /// The assignment is complete.
    Stable,
}

impl ClassicPhase {
    /// Returns the state name that Kafka's tools expect.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Empty => "Empty",
            Self::PreparingRebalance => "PreparingRebalance",
            Self::CompletingRebalance => "CompletingRebalance",
            Self::Stable => "Stable",
        }
    }
}

/// The result of a successful `JoinGroup` request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JoinResult {
    /// The group's generation.
    pub generation: i32,
    /// The group's protocol type.
    pub protocol_type: String,
    /// The selected protocol: the one that most members prefer among those that all support.
    pub protocol: String,
    /// The group leader, which computes the assignment. The nil ID in a mixed group, which has no leader.
    pub leader: MemberId,
    /// The member that receives this result.
    pub member: MemberId,
    /// True if the leader should keep the existing assignment, because only its member ID changed.
    pub skip_assignment: bool,
    /// All members if the recipient is the leader, otherwise empty.
    pub members: Vec<JoinResultMember>,
    /// The [prefix](ClassicMember::id_prefix) of each member ID in this result.
    pub id_prefixes: BTreeMap<MemberId, String>,
}

/// A member as reported to the leader in a join result.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JoinResultMember {
    /// The member ID.
    pub id: MemberId,
    /// `group.instance.id` of a static member.
    pub instance: Option<String>,
    /// The member's metadata for the selected protocol.
    pub metadata: Vec<u8>,
}

/// The response to a `JoinGroup`, `SyncGroup` or `LeaveGroup` request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ClassicResponse {
    /// The member has joined the group.
    Joined(JoinResult),
    /// The client was given a member ID and must join again with it.
    MemberIdRequired(MemberId),
    /// The member's assignment.
    Synced {
        /// The group's protocol type.
        protocol_type: String,
        /// The selected protocol.
        protocol: String,
        /// The opaque assignment that the leader computed for this member.
        assignment: Vec<u8>,
    },
    /// One result for each member in the leave request.
    Left(Vec<Result<(), ApiError>>),
    /// The request was rejected.
    Rejected(ApiError),
}

/// A change to a classic group's stored state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StoredGroupChange {
    /// Replaces the stored group.
    Replace(ClassicGroup),
    /// Removes these members from the stored group.
    Remove(Vec<MemberId>),
}

/// A request to persist a change. Writes must be applied in sequence order, and each result reported to
/// [`super::ClassicGroupMachine::on_write_complete`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupPersistRequest {
    /// The sequence number of the write within its group.
    pub sequence: u64,
    /// The change to persist.
    pub change: StoredGroupChange,
}

/// The responses and writes that the state machine produced while handling requests and timeouts.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct ClassicMachineOutput {
    /// Responses that are ready to be sent.
    pub responses: Vec<(PendingRequestId, ClassicResponse)>,
    /// Changes that must be persisted.
    pub writes: Vec<GroupPersistRequest>,
}

/// The coordinator's in-memory state for one member.
#[derive(Debug, Default)]
pub(super) struct MemberRuntimeState {
    /// The part of the member's state that is persisted.
    pub(super) details: ClassicMember,
    /// When the member was last active. Its session timeout runs from this time.
    pub(super) last_seen: Duration,
    /// The member's `JoinGroup` requests that are waiting for the join phase to complete.
    pub(super) pending_joins: Vec<PendingRequestId>,
    /// The member's `SyncGroup` requests that are waiting for the leader's assignment.
    pub(super) pending_syncs: Vec<PendingRequestId>,
    /// When the member's connection closed while it had a pending request. `None` if it has been active
    /// since.
    pub(super) disconnected_at: Option<Duration>,
    /// True if the member has received the current generation but has not sent `SyncGroup` yet.
    pub(super) needs_sync: bool,
    /// True if the member has not received a successful join response yet.
    pub(super) is_new: bool,
    /// True if the member may be part of the stored state.
    pub(super) is_stored: bool,
}

impl MemberRuntimeState {
    /// Returns true if the join phase need not wait for this member, because it has joined or has been
    /// disconnected for too long.
    pub(super) fn has_joined_or_disconnected(&self, now: Duration) -> bool {
        let is_past_grace_period =
            |disconnected_at: Duration| now.saturating_sub(disconnected_at) >= REJOIN_GRACE_PERIOD;
        !self.pending_joins.is_empty() || self.disconnected_at.is_some_and(is_past_grace_period)
    }

    /// Returns true if the member's session has expired. A member with a pending request cannot send
    /// heartbeats, so it does not expire, except that a new member is limited by `NEW_MEMBER_JOIN_TIMEOUT`.
    pub(super) fn is_expired(&self, now: Duration) -> bool {
        let idle_time = now.saturating_sub(self.last_seen);
        if !self.pending_joins.is_empty() && self.is_new {
            return idle_time >= NEW_MEMBER_JOIN_TIMEOUT;
        }
        let has_pending_request = !self.pending_joins.is_empty() || !self.pending_syncs.is_empty();
        !has_pending_request && idle_time >= Duration::from_millis(u64::from(self.details.session_timeout_ms))
    }
}

/// How long the join phase waits for a client that has disconnected or has just been given a member ID. A
/// live client rejoins immediately.
pub(super) const REJOIN_GRACE_PERIOD: Duration = Duration::from_secs(2);

/// How long a new member may wait in its first join. A client that abandons that request does not know its
/// member ID, so without this limit each retry would leak a member.
const NEW_MEMBER_JOIN_TIMEOUT: Duration = Duration::from_mins(5);
