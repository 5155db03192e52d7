//! Process exit codes for scripts, and the mapping from errors to them.

use std::io;

use client::ClientError;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

/// A failure that no other exit code covers.
pub const ERROR: u8 = 1;
/// The command line, or a value in it, is not valid.
pub const USAGE: u8 = 2;
/// The specified topic, partition, key or broker does not exist.
pub const NOT_FOUND: u8 = 3;
/// The request conflicts with the cluster's state: the resource already exists, a concurrent change won, or a
/// precondition failed.
pub const CONFLICT: u8 = 4;
/// Authentication or authorization failed.
pub const DENIED: u8 = 5;
/// No broker, leader or quorum is available. The same command may succeed later.
pub const UNAVAILABLE: u8 = 6;
/// The command timed out, or it is unknown whether it took effect.
pub const TIMEOUT: u8 = 7;
/// `cluster health` found the cluster unhealthy, or another check such as `diff` found a problem.
pub const UNHEALTHY: u8 = 10;

/// The reason why a command ends early.
#[derive(Debug)]
pub(crate) enum CommandFailure {
    /// An error that has not been printed yet.
    Api(ApiError),
    /// The command has already printed its result, and only has to exit with this code.
    Reported(u8),
    /// Standard output was closed (`altair-cli … | head`). This is not an error.
    BrokenPipe,
}

impl CommandFailure {
    pub(crate) fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        Self::Api(ApiError::new(code, message))
    }

    /// Creates a usage error for an invalid command-line value.
    pub(crate) fn usage(message: impl Into<String>, hint: impl Into<String>) -> Self {
        Self::Api(ApiError::new(ErrorCode::InvalidRequest, message).hint(hint))
    }

    pub(crate) fn exit_code(&self) -> u8 {
        match self {
            Self::Api(error) => exit_code(error.code),
            Self::Reported(code) => *code,
            Self::BrokenPipe => 0,
        }
    }
}

impl From<ApiError> for CommandFailure {
    fn from(error: ApiError) -> Self {
        Self::Api(error)
    }
}

impl From<ClientError> for CommandFailure {
    fn from(error: ClientError) -> Self {
        Self::Api(error.into_api())
    }
}

impl From<io::Error> for CommandFailure {
    fn from(error: io::Error) -> Self {
        if error.kind() == io::ErrorKind::BrokenPipe {
            return Self::BrokenPipe;
        }
        Self::new(ErrorCode::LocalIo, error.to_string())
    }
}

/// Maps an error code to a process exit code.
#[must_use]
pub fn exit_code(code: ErrorCode) -> u8 {
    match code {
        ErrorCode::Timeout
        | ErrorCode::OutcomeUnknown
        | ErrorCode::ConnectionLost
        | ErrorCode::DeliveryExpired => TIMEOUT,
        ErrorCode::InvalidRequest | ErrorCode::NotSupported | ErrorCode::InvalidSchema => USAGE,
        _ => match code.http_status() {
            400 => USAGE,
            401 | 403 => DENIED,
            404 => NOT_FOUND,
            409 | 412 => CONFLICT,
            421 | 429 | 503 | 507 => UNAVAILABLE,
            _ => ERROR,
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_map_to_documented_exit_codes() {
        for (error, expected) in [
            (ErrorCode::UnknownTopic, NOT_FOUND),
            (ErrorCode::TopicExists, CONFLICT),
            (ErrorCode::NotEnoughBrokers, CONFLICT),
            (ErrorCode::InvalidTopicName, USAGE),
            (ErrorCode::NoQuorum, UNAVAILABLE),
            (ErrorCode::NoLeader, UNAVAILABLE),
            (ErrorCode::ConnectionFailed, UNAVAILABLE),
            (ErrorCode::Overloaded, UNAVAILABLE),
            (ErrorCode::StorageFull, UNAVAILABLE),
            (ErrorCode::OutcomeUnknown, TIMEOUT),
            (ErrorCode::Timeout, TIMEOUT),
            (ErrorCode::Internal, ERROR),
            (ErrorCode::CorruptBatch, ERROR),
        ] {
            assert_eq!(exit_code(error), expected, "{error}");
        }
    }

    #[test]
    fn broken_pipe_exits_successfully() {
        assert_eq!(CommandFailure::from(io::Error::from(io::ErrorKind::BrokenPipe)).exit_code(), 0);
    }
}
