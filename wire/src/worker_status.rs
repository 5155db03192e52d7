//! The status that a queue worker sends with each receive request, so that the broker can have it run a crash
//! suspect alone. `docs/protocol.md` describes the exchange.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use crate::api_error::ApiError;
use crate::error_code::ErrorCode;

/// The HTTP header and gRPC metadata key of a [`WorkerStatus`].
pub const WORKER_HEADER: &str = "altair-worker";
/// The gRPC metadata key of a response's isolation time, in milliseconds.
pub const ISOLATE_HEADER: &str = "altair-isolate-ms";
const MAX_ID_LEN: usize = 100;

/// What a worker accepts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WorkerState {
    /// The worker accepts any records.
    Working,
    /// The worker finishes the records that it holds, and accepts none.
    Isolating,
    /// The worker holds no record, and accepts one crash suspect.
    Empty,
}

impl WorkerState {
    fn name(self) -> &'static str {
        match self {
            Self::Working => "working",
            Self::Isolating => "isolating",
            Self::Empty => "empty",
        }
    }
}

/// A worker's status, written as `id=web-3-4711, state=working, oldest_job_ms=1200`. Other fields are ignored.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct WorkerStatus {
    /// Identifies one run of the worker.
    pub id: Arc<str>,
    /// What the worker accepts.
    pub state: WorkerState,
    /// The age of the worker's oldest running job, or 0. A job beyond its time limit counts only in the state `Empty`.
    pub oldest_job_ms: u64,
}

impl WorkerStatus {
    /// Creates a status.
    #[must_use]
    pub fn new(id: Arc<str>, state: WorkerState, oldest_job_ms: u64) -> Self {
        Self { id, state, oldest_job_ms }
    }
}

/// Returns true if a worker's ID can contain the character.
#[must_use]
pub fn is_id_char(character: char) -> bool {
    character.is_ascii_alphanumeric() || matches!(character, '.' | '_' | '-')
}

impl fmt::Display for WorkerStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "id={}, state={}, oldest_job_ms={}", self.id, self.state.name(), self.oldest_job_ms)
    }
}

impl FromStr for WorkerStatus {
    type Err = ApiError;

    fn from_str(text: &str) -> Result<Self, ApiError> {
        let field =
            |name| text.split(',').find_map(|field| field.trim().strip_prefix(name)?.strip_prefix('='));
        let invalid = |rule: &str| {
            ApiError::new(ErrorCode::InvalidRequest, format!("in the header {WORKER_HEADER}, {rule}"))
                .hint("use the form `id=web-3-4711, state=working, oldest_job_ms=0`")
        };
        let id = field("id")
            .filter(|id| (1..=MAX_ID_LEN).contains(&id.len()) && id.chars().all(is_id_char))
            .ok_or_else(|| {
                invalid(&format!("`id` must have 1 to {MAX_ID_LEN} letters, digits, `.`, `_` or `-`"))
            })?;
        let state = [WorkerState::Working, WorkerState::Isolating, WorkerState::Empty]
            .into_iter()
            .find(|state| field("state") == Some(state.name()))
            .ok_or_else(|| invalid("`state` must be `working`, `isolating` or `empty`"))?;
        let oldest_job_ms = field("oldest_job_ms")
            .and_then(|text| text.parse().ok())
            .ok_or_else(|| invalid("`oldest_job_ms` must be a whole number"))?;
        Ok(Self::new(id.into(), state, oldest_job_ms))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_invalid_field_is_named() {
        for (text, field) in [
            ("", "`id`"),
            ("id=a\u{1b}b, state=empty", "`id`"),
            (&format!("id={}, state=empty", "a".repeat(101)), "`id`"),
            ("id=a, state=busy", "`state`"),
            ("id=a, state=empty", "`oldest_job_ms`"),
            ("id=a, state=empty, oldest_job_ms=-1", "`oldest_job_ms`"),
        ] {
            assert!(text.parse::<WorkerStatus>().unwrap_err().message.contains(field), "{text}");
        }
    }

    proptest::proptest! {
        #[test]
        fn a_status_is_read_beside_unknown_fields(id in "[a-zA-Z0-9._-]{1,100}", age: u64, other in ".*") {
            let status = WorkerStatus::new(id.into(), WorkerState::Isolating, age);
            assert_eq!(format!("idle=1,{status},{other}").parse::<WorkerStatus>().unwrap(), status);
        }
    }
}
