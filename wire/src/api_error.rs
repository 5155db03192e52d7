//! [`ApiError`], the error type shared by the broker core, the protocol frontends, the wire protocol, the SDK
//! and the CLI.

use std::fmt;

use crate::error_code::ErrorCode;
use crate::ids::{BrokerId, LeaderEpoch};
use crate::record::RecordError;
use crate::redaction::redact;

/// A user-facing error: what went wrong, why, and how to fix it.
///
/// The texts are not specific to any client. A tool that displays the error can add its own advice; for
/// example, `altair-cli` adds [`ErrorCode::command`]. Tokens and signing secrets in the texts are redacted.
///
/// [`fmt::Display`] prints the multi-line format that all Altair tools use. The alternate form (`{:#}`) is a
/// single line for logs.
///
/// ```
/// use altair_wire::{api_error::ApiError, error_code::ErrorCode};
/// let error = ApiError::new(ErrorCode::NotEnoughBrokers, r#"topic "orders" needs 3 replicas, but only 2 brokers can host one"#)
///     .reason("broker 3 has been down since 10:02")
///     .hint("use a replication factor of 1, or restart broker 3");
/// assert_eq!(error.to_string(), "\
/// error[ALT-2107]: topic \"orders\" needs 3 replicas, but only 2 brokers can host one
///   broker 3 has been down since 10:02
///   try: use a replication factor of 1, or restart broker 3");
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ApiError {
    /// The error code.
    pub code: ErrorCode,
    /// What went wrong, as one sentence without a final period.
    pub message: String,
    /// Additional detail about the cause; may be empty.
    pub reason: String,
    /// How to fix the error. If empty, the code's default [`ErrorCode::next_step`] applies.
    pub hint: String,
    /// Minimum time to wait before retrying, in milliseconds; 0 if unspecified.
    pub retry_after_ms: u32,
    /// The current leader, if known. Set with [`ErrorCode::NotLeader`].
    pub leader: Option<LeaderHint>,
}

/// The leader of a partition, according to the responding broker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaderHint {
    /// The leader's broker ID.
    pub broker: BrokerId,
    /// The leader's client-facing gRPC address, as `host:port`.
    pub address: String,
    /// The leader epoch.
    pub epoch: LeaderEpoch,
}

impl ApiError {
    /// Creates an error with a message and the code's default next step.
    #[must_use]
    pub fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        Self {
            code,
            message: redact(message.into()).into_owned(),
            reason: String::new(),
            hint: String::new(),
            retry_after_ms: 0,
            leader: None,
        }
    }

    /// Sets the detail that explains the cause.
    #[must_use]
    pub fn reason(mut self, reason: impl Into<String>) -> Self {
        self.reason = redact(reason.into()).into_owned();
        self
    }

    /// Sets a hint on how to fix the error, overriding the code's default next step.
    #[must_use]
    pub fn hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = redact(hint.into()).into_owned();
        self
    }

    /// Sets the minimum time to wait before retrying.
    #[must_use]
    pub fn retry_after_ms(mut self, ms: u32) -> Self {
        self.retry_after_ms = ms;
        self
    }

    /// Sets the leader that the client should retry against.
    #[must_use]
    pub fn leader(mut self, leader: LeaderHint) -> Self {
        self.leader = Some(leader);
        self
    }

    /// Returns true if the same request may succeed later or on another broker.
    #[must_use]
    pub fn retriable(&self) -> bool {
        self.code.retriable()
    }

    /// Returns true if the request is guaranteed to have had no effect.
    #[must_use]
    pub fn definite(&self) -> bool {
        self.code.definite()
    }

    /// Returns the error's hint or, if it has none, the code's default next step.
    #[must_use]
    pub fn next_step(&self) -> &str {
        if self.hint.is_empty() { self.code.next_step() } else { &self.hint }
    }
}

impl fmt::Display for ApiError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if f.alternate() {
            write!(f, "{}: {}", self.code, self.message)?;
            return if self.reason.is_empty() { Ok(()) } else { write!(f, " ({})", self.reason) };
        }
        write!(f, "error[{}]: {}", self.code, self.message)?;
        if !self.reason.is_empty() {
            write!(f, "\n  {}", self.reason)?;
        }
        write!(f, "\n  try: {}", self.next_step())
    }
}

impl std::error::Error for ApiError {}

impl From<RecordError> for ApiError {
    fn from(error: RecordError) -> Self {
        let code = match &error {
            RecordError::UnknownCompression(_) => ErrorCode::UnsupportedCompression,
            RecordError::UnsupportedAttributes(_) | RecordError::Empty => ErrorCode::InvalidRecord,
            RecordError::Magic(_) => ErrorCode::UnsupportedVersion,
            RecordError::TooLarge => ErrorCode::RecordTooLarge,
            RecordError::Deflate { .. } => ErrorCode::Internal,
            RecordError::Truncated { .. }
            | RecordError::Trailing { .. }
            | RecordError::Crc { .. }
            | RecordError::Count { .. }
            | RecordError::Malformed(_)
            | RecordError::Inflate { .. }
            | RecordError::InflatedTooLarge { .. } => ErrorCode::CorruptBatch,
        };
        let reason = std::error::Error::source(&error).map(ToString::to_string).unwrap_or_default();
        Self::new(code, error.to_string()).reason(reason)
    }
}
