//! Error types of the SDK. They distinguish definite failures from unknown outcomes.
//!
//! Errors display as a single line without a hint. The hint is available from [`ApiError::next_step`].

use std::fmt;

use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

/// An error returned by a client operation.
#[derive(Debug, Clone, thiserror::Error)]
pub enum ClientError {
    /// The request failed and definitely had no effect.
    #[error("{0:#}")]
    Failed(ApiError),
    /// The response was lost, so the request may or may not have taken effect.
    #[error("{0:#}")]
    Unknown(ApiError),
    /// The configuration is invalid.
    #[error(transparent)]
    Config(#[from] ConfigProblems),
    /// The client, producer or consumer was closed.
    #[error("the client is closed")]
    Closed,
}

impl ClientError {
    /// Returns the error code.
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::Failed(error) | Self::Unknown(error) => error.code,
            Self::Config(_) => ErrorCode::InvalidConfig,
            Self::Closed => ErrorCode::ClientClosed,
        }
    }

    /// Returns whether retrying the same call may succeed.
    pub fn retriable(&self) -> bool {
        match self {
            Self::Failed(error) | Self::Unknown(error) => error.code.retriable(),
            Self::Config(_) | Self::Closed => false,
        }
    }

    /// Converts this error into an [`ApiError`], the common format for user-facing errors.
    pub fn into_api(self) -> ApiError {
        match self {
            Self::Failed(error) | Self::Unknown(error) => error,
            Self::Config(problems) => ApiError::new(ErrorCode::InvalidConfig, problems.to_string()),
            Self::Closed => ApiError::new(ErrorCode::ClientClosed, "the client is closed"),
        }
    }
}

/// The producer did not accept a record. The record was definitely not written.
#[derive(Debug, Clone, thiserror::Error)]
pub enum SendError {
    /// No buffer space became available within `max_block_ms`, because records are being sent faster than the
    /// cluster accepts them.
    #[error("the producer's buffer was full for {waited_ms} ms")]
    BufferFull {
        /// How long the call waited, in milliseconds.
        waited_ms: u64,
    },
    /// The record by itself exceeds the maximum request size, the buffer size or the topic's maximum batch
    /// size.
    #[error("record size of {bytes} bytes exceeds the limit of {limit} bytes")]
    RecordTooLarge {
        /// Estimated encoded size of the record, in bytes.
        bytes: usize,
        /// The limit that was exceeded (`max_request_bytes`, `buffer_bytes` or the topic's
        /// `max_batch_bytes`).
        limit: usize,
    },
    /// The record was rejected, for example because its topic or partition does not exist, no broker
    /// responded, or it would exceed the size limit of a transaction.
    #[error("{0:#}")]
    Refused(ApiError),
    /// The producer was closed.
    #[error("the producer is closed")]
    Closed,
}

impl SendError {
    /// Converts this error into an [`ApiError`], the common format for user-facing errors.
    pub fn into_api(self) -> ApiError {
        let message = self.to_string();
        match self {
            Self::BufferFull { .. } => ApiError::new(ErrorCode::BufferFull, message),
            Self::RecordTooLarge { .. } => ApiError::new(ErrorCode::RecordTooLarge, message),
            Self::Refused(error) => error,
            Self::Closed => ApiError::new(ErrorCode::ClientClosed, message),
        }
    }
}

/// The producer accepted a record, but the broker did not acknowledge it.
#[derive(Debug, Clone, thiserror::Error)]
pub enum DeliveryError {
    /// The record was definitely not written and never will be. Resending it cannot create a duplicate.
    #[error("{0:#}")]
    Failed(ApiError),
    /// The record may have been written or may still be written. Resending it may create a duplicate.
    #[error("{0:#}")]
    Unknown(ApiError),
}

impl DeliveryError {
    /// Returns the underlying broker or client error.
    pub fn api(&self) -> &ApiError {
        match self {
            Self::Failed(error) | Self::Unknown(error) => error,
        }
    }

    /// Returns whether the record was definitely not written.
    pub fn definite(&self) -> bool {
        matches!(self, Self::Failed(_))
    }
}

/// A single invalid setting in a configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConfigProblem {
    /// The name of the setting, either as the user wrote it or as documented.
    pub key: String,
    /// A description of the problem and of the valid values.
    pub message: String,
}

impl fmt::Display for ConfigProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.key, self.message)
    }
}

/// All problems found while validating a configuration.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub struct ConfigProblems(pub Vec<ConfigProblem>);

impl fmt::Display for ConfigProblems {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (i, problem) in self.0.iter().enumerate() {
            if i > 0 {
                f.write_str("; ")?;
            }
            problem.fmt(f)?;
        }
        Ok(())
    }
}

/// The client's internal representation of a failed request.
#[derive(Debug, Clone)]
pub(crate) struct CallFailure {
    pub(crate) error: ApiError,
    /// True if the request definitely had no effect.
    pub(crate) definite: bool,
}

impl CallFailure {
    pub(crate) fn definite(error: ApiError) -> Self {
        Self { error, definite: true }
    }

    pub(crate) fn unknown(error: ApiError) -> Self {
        Self { error, definite: false }
    }
}

impl From<CallFailure> for ClientError {
    fn from(failure: CallFailure) -> Self {
        if failure.definite { Self::Failed(failure.error) } else { Self::Unknown(failure.error) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_displays_as_one_line_without_cli_hints() {
        for code in ErrorCode::ALL {
            let text = ClientError::Failed(ApiError::new(*code, "what").reason("why")).to_string();
            assert_eq!(text, format!("{code}: what (why)"));
        }
    }
}
