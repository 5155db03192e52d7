//! Validation of the manual replica assignments for new partitions.

use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use crate::admin_batch::repeated_keys;
use crate::error_code_mapping::{CodeAndMessage, code_and_message};

pub(crate) const INVALID_REPLICA_ASSIGNMENT: i16 = 39;

pub(crate) fn invalid_assignment(message: String) -> CodeAndMessage {
    (INVALID_REPLICA_ASSIGNMENT, Some(message))
}

/// Converts the error of a request that may have a manual assignment.
pub(crate) fn to_placement_error(error: ApiError) -> CodeAndMessage {
    match error.code {
        ErrorCode::UnknownBroker => invalid_assignment(error.message),
        _ => code_and_message::<()>(&Err(error)),
    }
}

/// Checks that a partition is assigned to `factor` different brokers.
pub(crate) fn check_replicas(brokers: &[i32], factor: usize) -> Result<(), CodeAndMessage> {
    if brokers.is_empty() || brokers.len() != factor || !repeated_keys(brokers.iter()).is_empty() {
        let message = "every partition of a topic must have the same positive number of different brokers";
        return Err(invalid_assignment(message.to_owned()));
    }
    Ok(())
}
