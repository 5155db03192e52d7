//! Group status, derived from openraft's metrics.

use std::collections::BTreeMap;

use wire::ids::{BrokerId, ReplicaId};

/// Role of a replica in its group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum RaftRole {
    /// Receives entries, does not vote.
    Learner,
    /// Receives entries and can vote.
    Follower,
    /// Is requesting votes in an election.
    Candidate,
    /// Is the leader of the group.
    Leader,
    /// Has shut down.
    Stopped,
}

/// A member of a group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RaftMember {
    /// The member's replica ID.
    pub replica: ReplicaId,
    /// The broker that hosts the replica.
    pub broker: BrokerId,
    /// False for a learner.
    pub is_voter: bool,
}

/// State of a group, as known by this replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RaftGroupStatus {
    /// The local replica.
    pub replica: ReplicaId,
    /// The local replica's role.
    pub role: RaftRole,
    /// The current Raft term.
    pub term: u64,
    /// The leader of this term, if known.
    pub leader: Option<(ReplicaId, BrokerId)>,
    /// Index of the last log entry.
    pub last_index: Option<u64>,
    /// Index of the last local entry known to be committed.
    pub committed: Option<u64>,
    /// Commit index reported by the leader, which may be beyond the end of the local log.
    pub leader_committed: Option<u64>,
    /// Index of the last applied entry.
    pub applied: Option<u64>,
    /// Index of the last entry covered by a snapshot.
    pub snapshot: Option<u64>,
    /// Index of the last entry purged from the log.
    pub purged: Option<u64>,
    /// All members.
    pub members: Vec<RaftMember>,
    /// True during a membership change: the configuration is joint, or its entry is not committed yet.
    pub membership_changing: bool,
    /// Raft index of the entry that set the membership.
    pub membership_index: Option<u64>,
    /// `Err` holds the reason why the group stopped.
    pub running: Result<(), String>,
    /// On the leader: the index of the last entry known to be replicated to each member.
    pub matched: BTreeMap<ReplicaId, Option<u64>>,
    /// On the leader: milliseconds since a quorum last acknowledged it.
    pub quorum_age_ms: Option<u64>,
}

impl RaftGroupStatus {
    /// Returns true if the local replica is the leader.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        self.role == RaftRole::Leader
    }
}
