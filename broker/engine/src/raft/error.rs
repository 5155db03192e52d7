//! Errors of calls between brokers and of Raft groups.

use wire::ids::{RaftGroupId, ReplicaId};

/// Why a call to a peer failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PeerError {
    /// The request never left this broker, so it was definitely not served.
    #[error("peer is unreachable: {0}")]
    Unreachable(String),
    /// The request was sent but not answered: it may have been served.
    #[error("peer did not respond: {0}")]
    Timeout(String),
    /// The peer refused the request.
    #[error("peer rejected the request: {0}")]
    Refused(String),
}

/// Why a group could not be opened, closed or moved.
#[derive(Debug, thiserror::Error)]
pub enum GroupError {
    /// The group does not run here.
    #[error("raft group {0} is not running on this broker")]
    NotHere(RaftGroupId),
    /// The group runs here already.
    #[error("raft group {0} is already running on this broker")]
    Open(RaftGroupId),
    /// The WAL refused.
    #[error("WAL operation failed for raft group {group}")]
    Wal {
        /// The group.
        group: RaftGroupId,
        /// Why.
        #[source]
        source: raft_store::WalError,
    },
    /// openraft refused to start or stopped for good.
    #[error("raft group {group} stopped: {reason}")]
    Stopped {
        /// The group.
        group: RaftGroupId,
        /// Why.
        reason: String,
    },
    /// This replica does not lead the group.
    #[error("this broker is not the leader of raft group {0}")]
    NotLeader(RaftGroupId),
    /// The replica cannot take over: it is not a voter, its broker is not alive, or it lags.
    #[error("cannot transfer leadership of raft group {group} to replica {to}: {reason}")]
    Unfit {
        /// The group.
        group: RaftGroupId,
        /// The intended leader.
        to: ReplicaId,
        /// Why not.
        reason: String,
    },
    /// It did not happen before the deadline and may still happen.
    #[error("operation on raft group {0} timed out")]
    Timeout(RaftGroupId),
}
