//! The user-facing types that describe reassignment jobs.

use std::time::Duration;

use wire::ids::{BrokerId, TopicPartition};

/// The action that a job should perform.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum JobAction {
    /// Moves all replicas off a broker.
    Drain(BrokerId),
    /// Moves all replicas off a broker and removes it from the cluster (decommission).
    Remove(BrokerId),
    /// Reassigns a partition's replicas to the given brokers. The first one becomes the leader.
    Move {
        /// The partition.
        topic_partition: TopicPartition,
        /// The target brokers.
        to: Vec<BrokerId>,
    },
    /// Changes the replication factor of a topic.
    Replicas {
        /// The topic.
        topic: String,
        /// The new replication factor.
        factor: u32,
    },
    /// Spreads replicas and leaders as evenly as possible across the brokers.
    Rebalance,
}

/// The state of a job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum JobState {
    /// The job is in progress.
    Running,
    /// The job completed successfully.
    Done,
    /// A user cancelled the job.
    Cancelled,
    /// The job failed for the given reason.
    Failed(String),
}

impl JobState {
    /// Returns the name shown to users.
    #[must_use]
    pub fn name(&self) -> &'static str {
        match self {
            Self::Running => "running",
            Self::Done => "done",
            Self::Cancelled => "cancelled",
            Self::Failed(_) => "failed",
        }
    }
}

/// Describes a job, or the reassignments that the cluster started automatically.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JobDescription {
    /// The job number; 0 for automatic reassignments.
    pub number: u64,
    /// A human-readable summary of the job.
    pub summary: String,
    /// For a job that moves one partition, that partition and its target brokers; otherwise `None`.
    pub partition_move: Option<(TopicPartition, Vec<BrokerId>)>,
    /// The state of the job.
    pub state: JobState,
    /// The user who started the job; empty if the request was not authenticated.
    pub started_by: String,
    /// When the job started, as Unix time in milliseconds.
    pub started_ms: i64,
    /// When the job ended, as Unix time in milliseconds.
    pub ended_ms: Option<i64>,
    /// Number of replicas that remain to be added, removed or moved.
    pub remaining_replicas: u64,
    /// Number of bytes that remain to be copied.
    pub remaining_bytes: u64,
    /// What the job is blocked on; empty if it is making progress.
    pub blocked_on: String,
}

/// The estimated effect of a job.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct JobEstimate {
    /// The replicas that will be added, removed or moved, in order.
    pub steps: Vec<ReassignmentStep>,
    /// Number of leadership transfers between existing replicas.
    pub leader_transfers: u64,
    /// Total number of bytes to copy.
    pub bytes: u64,
    /// The approximate duration of the job.
    pub duration: Duration,
    /// Warnings that the operator should read before starting the job.
    pub warnings: Vec<String>,
}

/// One replica that a job will add, remove or move.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReassignmentStep {
    /// The partition that the replica belongs to.
    pub topic_partition: TopicPartition,
    /// The broker that loses the replica; `None` if a replica is only added.
    pub from: Option<BrokerId>,
    /// The broker that receives the replica; `None` if a replica is only removed.
    pub to: Option<BrokerId>,
    /// Number of bytes to copy.
    pub bytes: u64,
}
