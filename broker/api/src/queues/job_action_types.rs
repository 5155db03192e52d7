//! The requests that retry or cancel single jobs, and their results.

use wire::api_error::ApiError;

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
    /// Record positions, such as `jobs/5@8`.
    pub positions: Vec<String>,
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
    /// The job is not delivered again.
    Cancelled = 5,
}

impl JobOutcome {
    /// The name in responses.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Waiting => "waiting",
            Self::Running => "running",
            Self::Finished => "finished",
            Self::Retried => "retried",
            Self::Redelivered => "redelivered",
            Self::Cancelled => "cancelled",
        }
    }
}
