//! The outcome of each batch in an entry, and its conversion to a receipt or an error.

use std::fmt;

use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::Offset;

use crate::metadata::mirror::MirrorError;
use crate::partition::mirror::write_mode::WriteMode;

const SEQUENCE_CONFLICT_MESSAGE: &str =
    "the producer's sequence numbers were already used for different records";

/// Returns true for the error of [`BatchOutcome::SequenceConflict`].
#[must_use]
pub fn is_sequence_conflict(error: &ApiError) -> bool {
    error.code == ErrorCode::UnknownProducer && error.message == SEQUENCE_CONFLICT_MESSAGE
}

/// The outcome of one batch in a committed entry. The same on every replica (I8).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BatchOutcome {
    /// The batch was appended.
    Appended {
        /// Offset of the first record.
        base_offset: Offset,
    },
    /// An earlier attempt already appended the batch, so it was not appended again.
    Duplicate {
        /// Offset that the first record got in the earlier attempt.
        base_offset: Offset,
    },
    /// Not stored: the producer's sequence has a gap.
    OutOfOrder {
        /// The expected sequence.
        expected: u32,
        /// The sequence in the batch.
        found: u32,
    },
    /// Not stored: a newer instance of the producer has already written here.
    Fenced {
        /// The producer's latest known epoch.
        current: u16,
    },
    /// Not stored: the batch has a non-zero sequence number, but the producer is unknown or has expired.
    UnknownProducer,
    /// Not stored: the producer has reused sequence numbers for different records.
    SequenceConflict,
    /// Not stored: the bytes are not a valid record batch.
    Corrupt,
    /// Not stored: the batch is transactional but its producer has no open transaction on this partition, or
    /// it is non-transactional while one is open.
    NotInTransaction,
    /// Not stored: the log does not end at the offset that an `AppendAt` requires.
    LogEndMismatch {
        /// The actual log end offset.
        end: Offset,
    },
    /// Not stored: the write mode of the partition does not allow it.
    ReadOnly {
        /// The write mode.
        mode: WriteMode,
    },
}

impl BatchOutcome {
    /// Offset of the first record, if the batch is stored.
    #[must_use]
    pub fn base_offset(&self) -> Option<Offset> {
        match self {
            Self::Appended { base_offset } | Self::Duplicate { base_offset } => Some(*base_offset),
            Self::OutOfOrder { .. }
            | Self::Fenced { .. }
            | Self::UnknownProducer
            | Self::SequenceConflict
            | Self::Corrupt
            | Self::NotInTransaction
            | Self::ReadOnly { .. }
            | Self::LogEndMismatch { .. } => None,
        }
    }

    /// Returns true if [`BatchOutcome::error`] can produce this error code for a problem of the batch itself.
    #[must_use]
    pub fn is_rejection(code: ErrorCode) -> bool {
        use ErrorCode::{
            Conflict, CorruptBatch, OutOfOrderSequence, ProducerFenced, TransactionNotOpen, UnknownProducer,
        };
        matches!(
            code,
            OutOfOrderSequence
                | ProducerFenced
                | UnknownProducer
                | CorruptBatch
                | TransactionNotOpen
                | Conflict
        )
    }

    /// The error for a batch that was not stored; always definite.
    #[must_use]
    pub fn error(&self) -> Option<ApiError> {
        match self {
            Self::Appended { .. } | Self::Duplicate { .. } => None,
            Self::OutOfOrder { expected, found } => Some(
                ApiError::new(
                    ErrorCode::OutOfOrderSequence,
                    "out-of-order sequence number: an earlier batch from this producer is missing",
                )
                .reason(format!("expected sequence {expected}, got {found}"))
                .hint("resend the earlier batches in order"),
            ),
            Self::Fenced { current } => Some(
                ApiError::new(ErrorCode::ProducerFenced, "producer has been fenced by a newer instance")
                    .reason(format!("the current producer epoch is {current}"))
                    .hint("stop this instance, or request a new producer id"),
            ),
            Self::UnknownProducer => Some(
                ApiError::new(ErrorCode::UnknownProducer, "producer is unknown to this partition")
                    .reason(
                        "a producer's first batch for a partition must have sequence 0, and idle \
                             producers expire",
                    )
                    .hint("request a new producer id and start at sequence 0"),
            ),
            // Clients recover from this code with a new epoch or id. librdkafka treats a sequence error as fatal.
            Self::SequenceConflict => Some(
                ApiError::new(ErrorCode::UnknownProducer, SEQUENCE_CONFLICT_MESSAGE)
                    .reason("the topic or the cluster may have been restored while the producer was running")
                    .hint("restart the producer, or request a new producer id and start at sequence 0"),
            ),
            Self::LogEndMismatch { end } => Some(ApiError::new(
                ErrorCode::Conflict,
                format!("another write reached the partition first; the partition now ends at offset {end}"),
            )),
            Self::ReadOnly { mode } => {
                let error =
                    ApiError::from(MirrorError::ReadOnly { topic: String::new(), role: mode.to_role() });
                Some(ApiError { message: "the topic is read-only".to_owned(), ..error })
            }
            Self::Corrupt => Some(ApiError::new(ErrorCode::CorruptBatch, "record batch is corrupt")),
            Self::NotInTransaction => Some(
                ApiError::new(
                    ErrorCode::TransactionNotOpen,
                    "producer has no open transaction on this partition",
                )
                .reason("the transaction has already ended, or timed out and was aborted"),
            ),
        }
    }
}

/// Reply of `apply` for one entry: one outcome per batch or transaction change, in order. A
/// `SetInitialOffset` that took effect has one outcome. Empty for all other entries.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct EntryApplyReply {
    /// One outcome per batch or transaction change.
    pub outcomes: Vec<BatchOutcome>,
}

impl fmt::Display for EntryApplyReply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} batches", self.outcomes.len())
    }
}

/// The combined outcome of one request: the first base offset, and whether all batches were duplicates.
///
/// # Errors
/// The error of the first batch that was not stored.
pub(crate) fn request_outcome(outcomes: &[BatchOutcome]) -> Result<(Option<Offset>, bool), ApiError> {
    if let Some(error) = outcomes.iter().find_map(BatchOutcome::error) {
        return Err(error);
    }
    let first = outcomes.first().and_then(BatchOutcome::base_offset);
    let duplicate = !outcomes.is_empty()
        && outcomes.iter().all(|outcome| matches!(outcome, BatchOutcome::Duplicate { .. }));
    Ok((first, duplicate))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duplicate_request_returns_original_base_offset() {
        let outcomes = [
            BatchOutcome::Duplicate { base_offset: Offset(7) },
            BatchOutcome::Duplicate { base_offset: Offset(9) },
        ];
        assert_eq!(request_outcome(&outcomes), Ok((Some(Offset(7)), true)));
    }

    #[test]
    fn rejected_batch_fails_request_with_definite_error() {
        let outcomes = [
            BatchOutcome::Appended { base_offset: Offset(7) },
            BatchOutcome::OutOfOrder { expected: 3, found: 5 },
        ];
        let error = request_outcome(&outcomes).expect_err("must fail");
        assert_eq!(error.code, ErrorCode::OutOfOrderSequence);
        assert!(error.definite());
    }
}
