//! Commands and their results.
//!
//! New variants and fields are only ever appended, since their order is the stored format. Golden bytes in the tests of `metadata` check
//! it.

use serde::{Deserialize, Serialize};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{GroupId, ProducerId, TopicIdPartition};

use super::owner::ProducerOwner;
use crate::group::{CommitOffset, Committer, Refused};

/// As whom a producer writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Identity {
    /// Its id.
    pub id: ProducerId,
    /// Raised to fence whoever wrote with this id before.
    pub epoch: u16,
}

/// How a transaction ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Outcome {
    /// Readers see all of it.
    Commit,
    /// Readers see nothing of it.
    Abort,
}

/// One change under a transactional id.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum TransactionCommand {
    /// A producer begins. Whoever wrote under the transactional id before is fenced, and what it left open is aborted.
    Begin {
        /// Who it was until now, if it goes on after an error.
        known: Option<Identity>,
        /// What stays open for longer is aborted.
        timeout_ms: u32,
        /// Time agreed by the brokers. Unit: ms since 1970.
        time_ms: i64,
        /// A checksum of what a request writes that comes once under the id: if it was committed, that is the answer.
        request: Option<u32>,
    },
    /// Partitions belong to the transaction, which begins with the first ones.
    Join {
        /// Who says so.
        by: Identity,
        /// [`Transaction::ended`](super::Transaction::ended) as the proposer saw it: what comes late does not meet the next transaction.
        after: u64,
        /// The partitions.
        partitions: Vec<TopicIdPartition>,
        /// Time agreed by the brokers. Unit: ms since 1970.
        time_ms: i64,
    },
    /// Offsets of a consumer group belong to the transaction.
    Hold {
        /// Who says so.
        by: Identity,
        /// [`Transaction::ended`](super::Transaction::ended) as the proposer saw it: what comes late does not meet the next transaction.
        after: u64,
        /// The group.
        group: GroupId,
        /// The member that read the records; `None` if the producer does not say: it is believed.
        member: Option<Committer>,
        /// The member must own the partitions still when the transaction is committed.
        is_owner: bool,
        /// The offsets; each is accepted or refused individually.
        offsets: Vec<CommitOffset>,
        /// Time agreed by the brokers. Unit: ms since 1970.
        time_ms: i64,
    },
    /// The transaction ends.
    End {
        /// Who says so.
        by: Identity,
        /// [`Transaction::ended`](super::Transaction::ended) as the proposer saw it: what comes late does not meet the next transaction.
        after: u64,
        /// How.
        outcome: Outcome,
        /// The producer writes its next one with a higher epoch, which the answer has: what comes late cannot meet it.
        renews: bool,
        /// Time agreed by the brokers. Unit: ms since 1970.
        time_ms: i64,
    },
    /// A transaction has been open for too long: it is aborted, and its producer fenced.
    TimeOut {
        /// Its number.
        number: u64,
        /// Time agreed by the brokers. Unit: ms since 1970.
        time_ms: i64,
    },
    /// Like [`TransactionCommand::TimeOut`], but the producer can abort and continue with the next epoch (KIP-890). Since level 12.
    Expire {
        /// The number of the transaction.
        number: u64,
        /// Cluster time, as Unix time in milliseconds.
        time_ms: i64,
    },
    /// Like [`TransactionCommand::Begin`], but a new transactional id has an owner, and a full table evicts by owner. Since level 12.
    BeginAs {
        /// The user who sent the request; `None` for an anonymous client.
        owner: Option<ProducerOwner>,
        /// The producer's previous identity, if it resumes after an error.
        known: Option<Identity>,
        /// The transaction timeout.
        timeout_ms: u32,
        /// Cluster time, as Unix time in milliseconds.
        time_ms: i64,
        /// The checksum of an atomic request with an idempotency key.
        request: Option<u32>,
    },
}

impl TransactionCommand {
    /// Time agreed by the brokers. Unit: ms since 1970.
    pub(crate) fn time_ms(&self) -> i64 {
        match self {
            Self::Begin { time_ms, .. }
            | Self::Join { time_ms, .. }
            | Self::Hold { time_ms, .. }
            | Self::End { time_ms, .. }
            | Self::TimeOut { time_ms, .. }
            | Self::Expire { time_ms, .. }
            | Self::BeginAs { time_ms, .. } => *time_ms,
        }
    }
}

/// What a command did.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum TransactionReply {
    /// The producer writes as this one from now on.
    Begun(Identity),
    /// The transaction before is ending: ask again when it has.
    Wait,
    /// The transaction has this number.
    Open {
        /// Its number.
        number: u64,
    },
    /// All offsets belong to the transaction except these.
    Held {
        /// In the order of the command.
        refused: Vec<Refused>,
    },
    /// The transaction ended so, now or before.
    Ended,
}

/// Why a command was refused. Nothing was changed. New variants are only ever appended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum TransactionError {
    /// Nobody began under the transactional id, or it was forgotten.
    #[error("no producer has been initialized with this transactional ID")]
    Unknown,
    /// Another producer began under the transactional id, or the transaction took too long.
    #[error(
        "producer is fenced: another producer has taken over the transactional ID, or the transaction \
         timed out"
    )]
    Fenced,
    /// No transaction is open that could go on, or end in this way.
    #[error("no transaction is open")]
    NotOpen,
    /// A transaction has too many partitions.
    #[error("a transaction can include at most {most} partitions")]
    TooManyPartitions {
        /// How many there may be.
        most: u32,
    },
    /// A transaction holds too many offsets.
    #[error("the offsets in a transaction are limited to {most} bytes")]
    TooManyOffsets {
        /// How many there may be.
        most: u32,
    },
    /// Another request wrote under the id that is meant for one.
    #[error("the idempotency key was used for other records")]
    OtherRequest,
}

impl From<TransactionError> for ApiError {
    fn from(error: TransactionError) -> Self {
        let code = match error {
            TransactionError::Unknown => ErrorCode::UnknownProducer,
            TransactionError::Fenced => ErrorCode::ProducerFenced,
            TransactionError::NotOpen => ErrorCode::TransactionNotOpen,
            TransactionError::OtherRequest => ErrorCode::KeyReused,
            TransactionError::TooManyPartitions { .. } | TransactionError::TooManyOffsets { .. } => {
                ErrorCode::InvalidRequest
            }
        };
        Self::new(code, error.to_string())
    }
}
