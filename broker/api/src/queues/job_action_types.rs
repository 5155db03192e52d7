//! The requests that retry or cancel single jobs, and their results.

use std::collections::BTreeMap;

use wire::api_error::ApiError;
use wire::ids::TopicPartition;

pub(super) type JobPosition = (TopicPartition, u64);
pub(super) type JobResults = BTreeMap<JobPosition, Result<JobOutcome, ApiError>>;

pub(super) fn format_position((tp, offset): &JobPosition) -> String {
    format!("{tp}@{offset}")
}

/// A request to retry jobs.
#[derive(Debug, Clone, Default)]
pub struct RetryJobsRequest {
    /// The queue name.
    pub queue: String,
    /// Record positions, such as `jobs/5@8`.
    pub positions: Vec<String>,
    /// True leaves finished jobs alone.
    pub unfinished_only: bool,
}

/// A request to cancel jobs.
#[derive(Debug, Clone, Default)]
pub struct CancelJobsRequest {
    /// The queue name.
    pub queue: String,
    /// Record positions, such as `jobs/5@8`, or the schedule IDs of delayed records, such as `3@17`.
    pub positions: Vec<String>,
    /// If true, cancels only jobs that were never delivered.
    pub waiting_only: bool,
}

/// The response to a request that retries or cancels jobs.
#[derive(Debug, Clone, Default)]
pub struct JobActionResponse {
    /// Each position of the request, with its result.
    pub results: Vec<(String, Result<JobOutcome, ApiError>)>,
    /// Warnings that name the other readers that get a redelivered record.
    pub warnings: Vec<String>,
}

/// The change that a request makes to its jobs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, prost::Enumeration)]
#[repr(i32)]
pub(crate) enum JobAction {
    Retry = 0,
    Cancel = 1,
    CancelWaiting = 2,
}

/// The result of an action on one job. The discriminants are part of the peer protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq, prost::Enumeration)]
#[repr(i32)]
pub enum JobOutcome {
    /// Unchanged: the job waits for a worker or for its key.
    Waiting = 0,
    /// Unchanged: a worker holds the job.
    Running = 1,
    /// Unchanged: the job is finished.
    Finished = 2,
    /// The job's backoff has ended.
    Retried = 3,
    /// The job was finished, and a copy was written for the queue.
    Redelivered = 4,
    /// The job is not delivered again. Its previous state is unknown.
    Cancelled = 5,
    /// Cancelled before any delivery.
    CancelledWaiting = 6,
    /// Cancelled while a worker held the job.
    CancelledRunning = 7,
    /// Cancelled between two deliveries.
    CancelledRetrying = 8,
    /// Cancelled before the record reached its topic.
    CancelledDelayed = 9,
    /// Unchanged: the job has been delivered, and waits for another delivery.
    Retrying = 10,
    /// Unchanged: a worker may hold a lease that the leader does not know. The caller gets an error instead.
    PossiblyRunning = 11,
    /// Unchanged: the job's acknowledgement or dead letter is being written. The leader waits for the next state.
    Completing = 12,
}

impl JobOutcome {
    /// The name in responses.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Waiting => "waiting",
            Self::Running | Self::PossiblyRunning | Self::Completing => "running",
            Self::Retrying => "retrying",
            Self::Finished => "finished",
            Self::Retried => "retried",
            Self::Redelivered => "redelivered",
            Self::Cancelled
            | Self::CancelledWaiting
            | Self::CancelledRunning
            | Self::CancelledRetrying
            | Self::CancelledDelayed => "cancelled",
        }
    }

    /// The state in which the job was cancelled, if it was cancelled and the state is known.
    #[must_use]
    pub const fn previous_state(self) -> Option<&'static str> {
        match self {
            Self::CancelledWaiting => Some("waiting"),
            Self::CancelledRunning => Some("running"),
            Self::CancelledRetrying => Some("retrying"),
            Self::CancelledDelayed => Some("delayed"),
            _ => None,
        }
    }

    pub(crate) const fn is_change(self) -> bool {
        matches!(self, Self::Retried | Self::Redelivered | Self::Cancelled) || self.previous_state().is_some()
    }
}
