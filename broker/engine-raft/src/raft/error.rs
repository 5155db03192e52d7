//! Error types for peer RPCs and Raft group operations.

use wire::ids::{BrokerId, RaftGroupId, ReplicaId};

/// Why an RPC to a peer failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PeerRpcError {
    /// The request was never sent, so the peer definitely did not process it.
    #[error("peer is unreachable: {0}")]
    Unreachable(String),
    /// The request was sent but no response arrived. The peer may have processed it.
    #[error("peer did not respond: {0}")]
    Timeout(String),
    /// The peer rejected the request.
    #[error("peer rejected the request: {0}")]
    Rejected(String),
}

/// Why an operation on a Raft group failed.
#[derive(Debug, thiserror::Error)]
pub enum RaftGroupError {
    /// The group is not running on this broker.
    #[error("raft group {0} is not running on this broker")]
    NotRunning(RaftGroupId),
    /// The group is already running on this broker.
    #[error("raft group {0} is already running on this broker")]
    AlreadyOpen(RaftGroupId),
    /// A WAL operation for the group failed.
    #[error("WAL operation failed for raft group {group}")]
    Wal {
        /// The affected group.
        group: RaftGroupId,
        /// The underlying WAL error.
        #[source]
        source: raft_store::WalError,
    },
    /// openraft failed to start or stopped permanently.
    #[error("raft group {group} stopped: {reason}")]
    Stopped {
        /// The affected group.
        group: RaftGroupId,
        /// Why the group stopped.
        reason: String,
    },
    /// The local replica is not the leader of the group.
    #[error("this broker is not the leader of raft group {0}")]
    NotLeader(RaftGroupId),
    /// The target of a leadership transfer is not eligible, for example because it is not a voter, its broker
    /// is not alive, or it lags.
    #[error("cannot transfer leadership of raft group {group} to replica {to}: {reason}")]
    IneligibleTarget {
        /// The affected group.
        group: RaftGroupId,
        /// The transfer target.
        to: ReplicaId,
        /// Why the target is not eligible.
        reason: String,
    },
    /// Another replica than the target of a leadership transfer has become the leader.
    #[error("broker {leader} has become the leader instead")]
    TransferOvertaken {
        /// The broker of the new leader.
        leader: BrokerId,
    },
    /// The operation timed out. It may still complete.
    #[error("operation on raft group {0} timed out")]
    Timeout(RaftGroupId),
}
