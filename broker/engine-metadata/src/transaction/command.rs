//! Commands of the transaction state machine, and their replies.
//!
//! Variant and field order is part of the stored format, so new variants and fields may only be appended.
//! Golden tests in `metadata` check the encoding.

use serde::{Deserialize, Serialize};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{GroupId, ProducerId, TopicIdPartition};

use super::producer_id_owner::ProducerOwnerHash;
use crate::group::{CommitterIdentity, PartitionOffsetCommit, RejectedOffset};

/// The producer ID and epoch that a producer writes with.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ProducerIdentity {
    /// The producer ID.
    pub id: ProducerId,
    /// The producer epoch. It is incremented to fence earlier producers with the same ID.
    pub epoch: u16,
}

/// The outcome of a transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum TxnOutcome {
    /// All of the transaction's records become visible to consumers.
    Commit,
    /// None of the transaction's records become visible to consumers.
    Abort,
}

/// A command that changes the state of one transactional ID.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum TransactionCommand {
    /// Initializes a producer. Fences the previous producer with this transactional ID and aborts its open
    /// transaction.
    InitProducer {
        /// The producer's previous identity, if it resumes after an error.
        previous: Option<ProducerIdentity>,
        /// The transaction timeout. A transaction that stays open for longer is aborted.
        timeout_ms: u32,
        /// Cluster time, as Unix time in milliseconds.
        time_ms: i64,
        /// The checksum of an atomic request with an idempotency key. If the same request has already been
        /// committed, the reply reports that instead.
        request_checksum: Option<u32>,
    },
    /// Adds partitions to the transaction, and opens one if none is open.
    AddPartitions {
        /// The producer that sent the request.
        producer: ProducerIdentity,
        /// The value of [`TransactionMetadata::last_ended`](super::TransactionMetadata::last_ended) that the
        /// proposer saw. It keeps a delayed command from affecting the next transaction.
        last_ended: u64,
        /// The partitions to add.
        partitions: Vec<TopicIdPartition>,
        /// Cluster time, as Unix time in milliseconds.
        time_ms: i64,
    },
    /// Adds a consumer group's offsets to the open transaction.
    AddOffsets {
        /// The producer that sent the request.
        producer: ProducerIdentity,
        /// The value of [`TransactionMetadata::last_ended`](super::TransactionMetadata::last_ended) that the
        /// proposer saw. It keeps a delayed command from affecting the next transaction.
        last_ended: u64,
        /// The consumer group.
        group: GroupId,
        /// The member that read the records. If `None`, the producer named no member and membership is not
        /// checked.
        member: Option<CommitterIdentity>,
        /// True if the member must still own the partitions when the transaction commits.
        requires_ownership: bool,
        /// The offsets to add. Each is accepted or rejected individually.
        offsets: Vec<PartitionOffsetCommit>,
        /// Cluster time, as Unix time in milliseconds.
        time_ms: i64,
    },
    /// Commits or aborts the transaction.
    End {
        /// The producer that sent the request.
        producer: ProducerIdentity,
        /// The value of [`TransactionMetadata::last_ended`](super::TransactionMetadata::last_ended) that the
        /// proposer saw. It keeps a delayed command from affecting the next transaction.
        last_ended: u64,
        /// Whether to commit or abort.
        outcome: TxnOutcome,
        /// True if the producer's next transaction uses a higher epoch, which the reply contains. Delayed
        /// writes then cannot become part of it.
        bump_epoch: bool,
        /// Cluster time, as Unix time in milliseconds.
        time_ms: i64,
    },
    /// Aborts a transaction that has exceeded its timeout, and fences its producer.
    TimeOut {
        /// The transaction number.
        number: u64,
        /// Cluster time, as Unix time in milliseconds.
        time_ms: i64,
    },
    /// Like [`TransactionCommand::TimeOut`], but the producer can abort and continue with the next epoch
    /// (KIP-890). Requires feature level 12.
    Expire {
        /// The number of the transaction.
        number: u64,
        /// Cluster time, as Unix time in milliseconds.
        time_ms: i64,
    },
    /// Like [`TransactionCommand::InitProducer`], but a new transactional ID has an owner, and a full table
    /// evicts by owner. Requires feature level 12.
    InitProducerWithOwner {
        /// The user who sent the request; `None` for an anonymous client.
        owner: Option<ProducerOwnerHash>,
        /// The producer's previous identity, if it resumes after an error.
        previous: Option<ProducerIdentity>,
        /// The transaction timeout.
        timeout_ms: u32,
        /// Cluster time, as Unix time in milliseconds.
        time_ms: i64,
        /// The checksum of an atomic request with an idempotency key.
        request_checksum: Option<u32>,
    },
}

impl TransactionCommand {
    /// Returns the command's cluster time, as Unix time in milliseconds.
    pub(crate) fn time_ms(&self) -> i64 {
        match self {
            Self::InitProducer { time_ms, .. }
            | Self::AddPartitions { time_ms, .. }
            | Self::AddOffsets { time_ms, .. }
            | Self::End { time_ms, .. }
            | Self::TimeOut { time_ms, .. }
            | Self::Expire { time_ms, .. }
            | Self::InitProducerWithOwner { time_ms, .. } => *time_ms,
        }
    }
}

/// The result of a successful [`TransactionCommand`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum TransactionReply {
    /// The producer must write with this identity from now on.
    Initialized(ProducerIdentity),
    /// The previous transaction is still ending. Retry when it has completed.
    RetryLater,
    /// The partitions were added to the open transaction.
    Open {
        /// The transaction number.
        number: u64,
    },
    /// All offsets were added to the transaction except the rejected ones.
    OffsetsAdded {
        /// The rejected offsets, in command order.
        rejected: Vec<RejectedOffset>,
    },
    /// The transaction has ended with the requested outcome, through this command or an earlier one.
    Ended,
}

/// The reason why a transaction command was rejected. A rejected command changes nothing. New variants may
/// only be appended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum TransactionError {
    /// The transactional ID was never initialized, or has been evicted.
    #[error("no producer has been initialized with this transactional ID")]
    Unknown,
    /// Another producer was initialized with the transactional ID, or the transaction timed out.
    #[error(
        "producer is fenced: another producer has taken over the transactional ID, or the transaction \
         timed out"
    )]
    Fenced,
    /// There is no open transaction that the command could apply to.
    #[error("no transaction is open")]
    NotOpen,
    /// The transaction would exceed the partition limit.
    #[error("a transaction can include at most {limit} partitions")]
    TooManyPartitions {
        /// The maximum number of partitions.
        limit: u32,
    },
    /// The transaction's pending offsets would exceed the size limit.
    #[error("the offsets in a transaction are limited to {limit} bytes")]
    TooManyOffsets {
        /// The maximum size, in bytes.
        limit: u32,
    },
    /// The idempotency key has already been used by a request with different records.
    #[error("the idempotency key was already used for different records")]
    IdempotencyKeyReused,
}

impl TransactionError {
    /// The error for exceeding [`MAX_PENDING_OFFSET_BYTES`](super::MAX_PENDING_OFFSET_BYTES).
    #[must_use]
    pub fn too_many_offsets() -> Self {
        Self::TooManyOffsets { limit: u32::try_from(super::MAX_PENDING_OFFSET_BYTES).unwrap_or(u32::MAX) }
    }
}

impl From<TransactionError> for ApiError {
    fn from(error: TransactionError) -> Self {
        let code = match error {
            TransactionError::Unknown => ErrorCode::UnknownProducer,
            TransactionError::Fenced => ErrorCode::ProducerFenced,
            TransactionError::NotOpen => ErrorCode::TransactionNotOpen,
            TransactionError::IdempotencyKeyReused => ErrorCode::KeyReused,
            TransactionError::TooManyPartitions { .. } | TransactionError::TooManyOffsets { .. } => {
                ErrorCode::InvalidRequest
            }
        };
        Self::new(code, error.to_string())
    }
}
