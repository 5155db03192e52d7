//! Long-running operator jobs, such as reassignments. Jobs are part of the replicated state, so a new
//! controller resumes them.

use serde::{Deserialize, Serialize};
use uuid::Uuid;
use wire::ids::{BrokerId, RaftGroupId, TopicId};

/// The goal of a job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum JobSpec {
    /// Moves a partition's replicas to exactly these brokers, and makes the first one the preferred leader.
    Reassign {
        /// The partition's Raft group.
        group: RaftGroupId,
        /// The target brokers.
        to: Vec<BrokerId>,
    },
    /// Moves all replicas off a broker.
    Drain {
        /// The broker.
        broker: BrokerId,
    },
    /// Moves all replicas off a broker, and then removes it from the cluster.
    Remove {
        /// The broker.
        broker: BrokerId,
    },
    /// Changes the replication factor of a topic.
    SetReplication {
        /// The topic.
        topic: TopicId,
        /// The new replication factor.
        factor: u32,
    },
    /// Distributes replicas and leaderships as evenly as possible.
    Rebalance,
}

impl JobSpec {
    /// Returns the broker that this job drains, if any.
    #[must_use]
    pub fn drained_broker(&self) -> Option<BrokerId> {
        match self {
            Self::Drain { broker } | Self::Remove { broker } => Some(*broker),
            _ => None,
        }
    }
}

/// A request to start a job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StartJob {
    /// The job's unique id. The proposer generates it, so that a retry can recognize the job that it already
    /// started.
    pub id: Uuid,
    /// The goal of the job.
    pub spec: JobSpec,
    /// The user who started the job. Empty if no authentication was required.
    pub started_by: String,
    /// Cluster time, as Unix time in milliseconds.
    pub time_ms: i64,
}

/// A running or ended job. Field order is part of the storage format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Job {
    /// The job's sequence number in the cluster, starting at 1.
    pub number: u64,
    /// The request that started the job.
    pub start: StartJob,
    /// How the job ended, or `None` while it is running.
    pub end: Option<JobEndRecord>,
}

/// When and how a job ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobEndRecord {
    /// Cluster time, as Unix time in milliseconds.
    pub time_ms: i64,
    /// The job's outcome.
    pub outcome: JobOutcome,
}

/// The outcome of a job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum JobOutcome {
    /// The job reached its goal.
    Done,
    /// The job was cancelled.
    Cancelled,
    /// The job can never reach its goal, for the given reason.
    Failed(String),
}
