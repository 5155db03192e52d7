//! Error codes and conversions shared by the transaction APIs.

use api::{ProducerIdentity, TransactionDescription, TransactionError, TransactionOutcome, TransactionState};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::ProducerId;

use crate::error_code_mapping;
use crate::request_context::KafkaRequestContext;

pub(crate) const OPERATION_NOT_ATTEMPTED: i16 = 55;
const ILLEGAL_GENERATION: i16 = 22;
const INVALID_COMMIT_OFFSET_SIZE: i16 = 28;
const COORDINATOR_LOAD_IN_PROGRESS: i16 = 14;
const INVALID_PRODUCER_EPOCH: i16 = 47;
pub(crate) const INVALID_PRODUCER_ID_MAPPING: i16 = 49;
pub(crate) const CONCURRENT_TRANSACTIONS: i16 = 51;
pub(crate) const TRANSACTIONAL_ID_AUTHORIZATION_FAILED: i16 = 53;
const PRODUCER_FENCED: i16 = 90;

/// Kafka's names for transaction states.
pub(crate) const STATE_NAMES: [&str; 8] = [
    "Empty",
    "Ongoing",
    "PrepareCommit",
    "PrepareAbort",
    "CompleteCommit",
    "CompleteAbort",
    "Dead",
    "PrepareEpochFence",
];

pub(crate) fn state_name(transaction: &TransactionDescription) -> &'static str {
    match (&transaction.state.state, transaction.state.last_outcome) {
        (TransactionState::Open { .. }, _) => "Ongoing",
        (TransactionState::Ending { outcome: TransactionOutcome::Commit, .. }, _) => "PrepareCommit",
        (TransactionState::Ending { outcome: TransactionOutcome::Abort, .. }, _) => "PrepareAbort",
        (TransactionState::Idle, None) => "Empty",
        (TransactionState::Idle, Some(TransactionOutcome::Commit)) => "CompleteCommit",
        (TransactionState::Idle, Some(TransactionOutcome::Abort)) => "CompleteAbort",
    }
}

/// Converts a Kafka producer id and epoch. Negative values map to the maximum value, which matches no
/// producer.
pub(crate) fn producer_identity(id: i64, epoch: i16) -> ProducerIdentity {
    ProducerIdentity {
        id: ProducerId(u64::try_from(id).unwrap_or(u64::MAX)),
        epoch: u16::try_from(epoch).unwrap_or(u16::MAX),
    }
}

/// Converts a producer identity to Kafka's signed producer id and epoch.
pub(crate) fn to_kafka_id_and_epoch(ProducerIdentity { id, epoch }: ProducerIdentity) -> (i64, i16) {
    (i64::try_from(id.0).unwrap_or(i64::MAX), i16::try_from(epoch).unwrap_or(i16::MAX))
}

/// Returns the error code for a transaction-level error. Transient errors map to codes that every client
/// retries.
pub(crate) fn txn_error_code(error: &ApiError, supports_producer_fenced: bool) -> i16 {
    match error.code {
        ErrorCode::ProducerFenced if supports_producer_fenced => PRODUCER_FENCED,
        ErrorCode::ProducerFenced => INVALID_PRODUCER_EPOCH,
        ErrorCode::UnknownProducer => INVALID_PRODUCER_ID_MAPPING,
        ErrorCode::Denied | ErrorCode::LoginRequired => TRANSACTIONAL_ID_AUTHORIZATION_FAILED,
        ErrorCode::NotReady => CONCURRENT_TRANSACTIONS,
        code if code.retriable() => COORDINATOR_LOAD_IN_PROGRESS,
        _ => error_code_mapping::kafka_code(error),
    }
}

/// Returns the error code for `AddPartitionsToTxn`, `AddOffsetsToTxn` and `EndTxn`.
pub(crate) fn producer_error_code(
    call: &KafkaRequestContext,
    (id, producer): &(String, ProducerIdentity),
    error: &ApiError,
) -> i16 {
    /// First version of these APIs that supports the `PRODUCER_FENCED` error code.
    const PRODUCER_FENCED_MIN_VERSION: i16 = 2;
    match error.code {
        ErrorCode::NotCoordinator => error_code_mapping::NOT_COORDINATOR,
        ErrorCode::UnknownProducer if id.is_empty() => error_code_mapping::INVALID_REQUEST,
        ErrorCode::ProducerFenced if call.api.transactions.has_other_producer_id(id, *producer) => {
            INVALID_PRODUCER_ID_MAPPING
        }
        _ => txn_error_code(error, call.version >= PRODUCER_FENCED_MIN_VERSION),
    }
}

/// Returns the error code for a transactional offset commit.
pub(crate) fn txn_commit_error_code(error: &ApiError) -> i16 {
    match error.code {
        _ if api::is_producer_denial(error) => TRANSACTIONAL_ID_AUTHORIZATION_FAILED,
        ErrorCode::ProducerFenced | ErrorCode::UnknownProducer | ErrorCode::TransactionNotOpen => {
            txn_error_code(error, false)
        }
        ErrorCode::NotReady | ErrorCode::OutcomeUnknown => COORDINATOR_LOAD_IN_PROGRESS,
        // Clients abort and continue after this error. Java treats STALE_MEMBER_EPOCH and GROUP_ID_NOT_FOUND as fatal here.
        ErrorCode::FencedMemberEpoch
        | ErrorCode::StaleGeneration
        | ErrorCode::NotOwner
        | ErrorCode::UnknownGroup => ILLEGAL_GENERATION,
        // The response has no message, so the code must name the problem.
        _ if *error == ApiError::from(TransactionError::too_many_offsets()) => INVALID_COMMIT_OFFSET_SIZE,
        _ => error_code_mapping::group_error_code(error),
    }
}

/// Returns true if a transactional batch was rejected because no transactional id owns its producer id, for example after eviction.
pub(crate) fn is_unmapped_producer(error: &ApiError) -> bool {
    *error == ApiError::from(TransactionError::Unknown)
}
