//! Producer transactions: initializing a producer, adding partitions and offsets, and committing or aborting.

use std::time::Duration;

use engine::group::{CommitOffset, Committer};
use engine::metadata::command::{Command, CommandReply};
use engine::metadata::level;
use engine::security::{ResourceKind, Right};
use engine::transaction::{
    Identity, ONCE, Outcome as End, State, TransactionCommand, TransactionError, TransactionReply,
};
use futures::future::BoxFuture;
use tokio::time::{Instant, timeout_at};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{GroupId, TopicIdPartition, TopicPartition};

use super::open_transactions::name_of;
use crate::classic::KafkaCommitRequest;
use crate::groups::{ConsumerGroups, PartitionCommit, RefusedCommit, group_id, offset_of, partition_of};
use crate::records::producer_access::producer_owner;
use crate::{Operation, Principal, RequestContext, invalid};

/// How long to wait for a transaction's markers to be written before responding to the producer.
const ENDED_WITHIN: Duration = Duration::from_secs(2);
/// Maximum length of a transactional id, in bytes.
const ID_BYTES_MAX: usize = 1_000;

/// A request to initialize a transactional producer.
#[derive(Debug, Clone, Default)]
pub struct BeginProducerRequest {
    /// The transactional id.
    pub id: String,
    /// The producer's current id and epoch, if it is recovering from an error.
    pub known: Option<Identity>,
    /// The transaction timeout. A transaction that stays open longer is aborted.
    pub timeout_ms: u32,
}

impl ConsumerGroups {
    /// Initializes a producer under a transactional id. The previous producer with that id is fenced, and its
    /// open transaction is aborted.
    ///
    /// # Errors
    /// `ProducerFenced` if another producer has taken over the id; `NotReady` while the previous transaction
    /// is being aborted.
    ///
    /// # Cancel safety
    /// Dropping the future does not undo changes that were already submitted.
    pub fn begin_producer(
        &self,
        context: &RequestContext,
        request: BeginProducerRequest,
    ) -> BoxFuture<'_, Result<Identity, ApiError>> {
        let (deadline, principal) = (context.deadline, context.principal.clone());
        let BeginProducerRequest { id, known, timeout_ms } = request;
        self.serve(self.admit(context, Operation::BeginProducer, &[&id]), async move {
            if id.is_empty() || id.len() > ID_BYTES_MAX || id.starts_with(ONCE) {
                let message = format!("invalid transactional id: must be 1 to {ID_BYTES_MAX} bytes long");
                return Err(invalid(&message, "choose a different transactional id"));
            }
            let begin = self.begin_command(&principal, known, timeout_ms, None);
            match self.transact(&id, begin, deadline).await? {
                TransactionReply::Begun(identity) => Ok(identity),
                _ => Err(other_answer()),
            }
        })
    }

    /// Builds the command that initializes a producer, in the form that the cluster's feature level allows.
    pub(crate) fn begin_command(
        &self,
        principal: &Principal,
        known: Option<Identity>,
        timeout_ms: u32,
        request: Option<u32>,
    ) -> TransactionCommand {
        let (image, time_ms) = (self.parts().metadata.image(), self.now_ms());
        if image.feature_level < level::PRODUCER_OWNERS {
            return TransactionCommand::Begin { known, timeout_ms, time_ms, request };
        }
        TransactionCommand::BeginAs {
            owner: producer_owner(&image, principal),
            known,
            timeout_ms,
            time_ms,
            request,
        }
    }

    /// Adds partitions to a producer's transaction, starting a transaction if none is open. Returns the
    /// rejected partitions, each with its error. If any partition is rejected, none is added.
    ///
    /// # Errors
    /// `ProducerFenced`, `UnknownProducer`; `NotReady` while the previous transaction is ending.
    ///
    /// # Cancel safety
    /// Same as [`ConsumerGroups::init_transactional_producer`].
    pub fn join_transaction(
        &self,
        context: &RequestContext,
        (id, by): (String, Identity),
        partitions: Vec<TopicPartition>,
    ) -> BoxFuture<'_, Result<Vec<RefusedCommit>, ApiError>> {
        let (deadline, context) = (context.deadline, context.clone());
        self.serve(self.admit(&context, Operation::JoinTransaction, &[&id]), async move {
            let image = self.parts().metadata.image();
            let (mut found, mut refused) = (Vec::new(), Vec::new());
            for of in partitions {
                let may = self.allow(&context, (Right::Write, ResourceKind::Topic), &[&of.topic]);
                match may.and_then(|()| partition_of(&image, &of)) {
                    Ok(at) => found.push(at),
                    Err(error) => refused.push(RefusedCommit { of, error }),
                }
            }
            if refused.is_empty() {
                self.join_partitions((&id, by), found, deadline).await?;
            }
            Ok(refused)
        })
    }

    /// Adds consumer group offsets to a producer's transaction. They are committed only if the transaction
    /// commits. Returns the rejected partitions, each with its error.
    ///
    /// # Errors
    /// Those of [`ConsumerGroups::commit_as_kafka`] and
    /// [`ConsumerGroups::add_partitions_to_transaction`]; `TransactionNotOpen`.
    ///
    /// # Cancel safety
    /// Same as [`ConsumerGroups::init_transactional_producer`].
    pub fn commit_in_transaction(
        &self,
        context: &RequestContext,
        (id, by): (String, Identity),
        request: KafkaCommitRequest,
    ) -> BoxFuture<'_, Result<Vec<RefusedCommit>, ApiError>> {
        let (deadline, context) = (context.deadline, context.clone());
        let admitted = self.admit(&context, Operation::CommitInTransaction, &[&id]);
        let may_commit = self.allow(&context, (Right::Read, ResourceKind::Group), &[&request.group]);
        self.serve(admitted.and_then(|pass| may_commit.map(|()| pass)), async move {
            let (mut offsets, mut refused) = (Vec::new(), Vec::new());
            for commit in request.offsets {
                match self.allow(&context, (Right::Read, ResourceKind::Topic), &[&commit.of.topic]) {
                    Ok(()) => offsets.push(commit),
                    Err(error) => refused.push(RefusedCommit { of: commit.of, error }),
                }
            }
            let group = group_id(&request.group)?;
            self.parts().metadata.coordinator_begun().await;
            let member = match &request.by {
                Some(by) => self.transactional_committer(&group, by)?,
                None => None,
            };
            refused.extend(self.hold_offsets((&id, by), (group, member, false), offsets, deadline).await?);
            Ok(refused)
        })
    }

    /// Adds pending offsets to an open transaction. Returns the rejected partitions.
    pub(crate) async fn hold_offsets(
        &self,
        (id, by): (&str, Identity),
        (group, member, is_owner): (GroupId, Option<Committer>, bool),
        offsets: Vec<PartitionCommit>,
        deadline: Instant,
    ) -> Result<Vec<RefusedCommit>, ApiError> {
        let after = self.ended_before(id, deadline).await?;
        let image = self.parts().metadata.image();
        let (mut found, mut refused) = (Vec::<CommitOffset>::new(), Vec::new());
        for commit in offsets {
            match offset_of(&image, &commit) {
                Ok(offset) => found.push(offset),
                Err(error) => refused.push(RefusedCommit { of: commit.of, error }),
            }
        }
        let places: Vec<TopicIdPartition> = found.iter().map(|offset| offset.at).collect();
        let time_ms = self.now_ms();
        let hold = TransactionCommand::Hold { by, after, group, member, is_owner, offsets: found, time_ms };
        if let TransactionReply::Held { refused: more } = self.transact(id, hold, deadline).await? {
            refused.extend(more.into_iter().filter_map(|refused| {
                let at = places.get(usize::try_from(refused.at).ok()?)?;
                Some(RefusedCommit { of: name_of(&image, at)?, error: refused.error.into() })
            }));
        }
        Ok(refused)
    }

    /// Aborts the open transaction of a transactional id, and fences its producer.
    ///
    /// # Errors
    /// `UnknownProducer`; `TransactionNotOpen`.
    ///
    /// # Cancel safety
    /// Same as [`ConsumerGroups::init_transactional_producer`].
    pub fn abort_transaction(
        &self,
        context: &RequestContext,
        id: String,
    ) -> BoxFuture<'_, Result<(), ApiError>> {
        let deadline = context.deadline;
        self.serve(self.admit(context, Operation::AbortTransaction, &[&id]), async move {
            self.parts().metadata.refresh(deadline).await?;
            let image = self.parts().metadata.image();
            let one = image.transactions.get(&id).ok_or(TransactionError::Unknown)?;
            let State::Open { number, .. } = one.state else { return Err(TransactionError::NotOpen.into()) };
            let abort = TransactionCommand::TimeOut { number, time_ms: self.now_ms() };
            self.transact(&id, abort, deadline).await.map(drop)
        })
    }

    /// Commits or aborts a producer's transaction. Returns the producer id and epoch for the next
    /// transaction; the epoch is higher if `bump_epoch` is set. When this returns, consumers see either all
    /// of the transaction's records or never any. If a partition has no leader, the outcome becomes visible
    /// later.
    ///
    /// # Errors
    /// `TransactionNotOpen`, `ProducerFenced` or `UnknownProducer`. After `OutcomeUnknown`, the request can
    /// be retried.
    ///
    /// # Cancel safety
    /// Same as [`ConsumerGroups::init_transactional_producer`].
    pub fn end_transaction(
        &self,
        context: &RequestContext,
        (id, by): (String, Identity),
        (outcome, renews): (End, bool),
    ) -> BoxFuture<'_, Result<Identity, ApiError>> {
        let deadline = context.deadline;
        self.serve(self.admit(context, Operation::EndTransaction, &[&id]), async move {
            self.end_now((&id, by), (outcome, renews), deadline).await
        })
    }

    /// Adds partitions to a transaction, starting one if none is open.
    pub(crate) async fn join_partitions(
        &self,
        (id, by): (&str, Identity),
        partitions: Vec<TopicIdPartition>,
        deadline: Instant,
    ) -> Result<(), ApiError> {
        let time_ms = self.now_ms();
        let join = |after| TransactionCommand::Join { by, after, partitions: partitions.clone(), time_ms };
        // The local image usually knows the last ended transaction already. If it is stale, the command is
        // rejected and retried below.
        if let Some(known) = self.parts().metadata.image().transactions.get(id) {
            match self.transact(id, join(known.ended), deadline).await {
                Err(error) if error.code == ErrorCode::TransactionNotOpen => {}
                joined => return joined.map(drop),
            }
        }
        let after = self.ended_before(id, deadline).await?;
        self.transact(id, join(after), deadline).await.map(drop)
    }

    /// Ends a transaction and waits briefly until the outcome is visible to consumers.
    pub(crate) async fn end_now(
        &self,
        (id, by): (&str, Identity),
        (outcome, renews): (End, bool),
        deadline: Instant,
    ) -> Result<Identity, ApiError> {
        let after = self.ended_before(id, deadline).await?;
        let end = TransactionCommand::End { by, after, outcome, renews, time_ms: self.now_ms() };
        let reply = self.transact(id, end, deadline).await?;
        self.has_ended_soon(id, deadline).await;
        Ok(if let TransactionReply::Begun(next) = reply { next } else { by })
    }

    /// Returns the number of the last ended transaction of a transactional id. Commands carry this number so
    /// that a delayed command cannot affect a later transaction.
    async fn ended_before(&self, id: &str, deadline: Instant) -> Result<u64, ApiError> {
        self.parts().metadata.refresh(deadline).await?;
        let image = self.parts().metadata.image();
        Ok(image.transactions.get(id).ok_or(TransactionError::Unknown)?.ended)
    }

    /// Waits briefly until a transaction's outcome is visible to consumers. A timeout is ignored: the outcome
    /// is decided, and the remaining markers are written in the background.
    pub(crate) async fn has_ended_soon(&self, id: &str, deadline: Instant) {
        let _ = self.has_ended(id, deadline.min(Instant::now() + ENDED_WITHIN)).await;
    }

    /// Returns true if this broker is the one that clients are sent to for transactions.
    ///
    /// # Errors
    /// `NoCoordinator` while there is none.
    pub fn is_transaction_coordinator(&self) -> Result<bool, ApiError> {
        let coordinator = self.controller().ok_or_else(|| {
            ApiError::new(ErrorCode::NoCoordinator, "there is no transaction coordinator").retry_after_ms(100)
        })?;
        Ok(coordinator == self.me)
    }

    /// Returns the cluster's feature level if that level supports transactions.
    #[must_use]
    pub fn level_with_transactions(&self) -> Option<u32> {
        Some(self.parts().metadata.image().feature_level).filter(|level| *level >= level::TRANSACTIONS)
    }

    /// Returns true if the producer's transaction is already open in the local replica of the partition.
    #[must_use]
    pub fn is_open_in_partition(&self, of: &TopicPartition, by: Identity) -> bool {
        let image = self.parts().metadata.image();
        let Ok(at) = partition_of(&image, of) else { return false };
        let replica = self.parts().partitions.get(at.topic, at.partition);
        let number = image.transactions.number_of(by, &at);
        replica.zip(number.ok()).is_some_and(|(replica, number)| replica.is_in_transaction(by, number))
    }

    /// Applies a command for a transactional id. If the previous transaction is still ending, waits for it
    /// and retries.
    pub(crate) async fn transact(
        &self,
        id: &str,
        command: TransactionCommand,
        deadline: Instant,
    ) -> Result<TransactionReply, ApiError> {
        // Older brokers would halt on this command.
        self.knows_level(level::TRANSACTIONS, "the cluster does not support transactions yet", deadline)
            .await?;
        loop {
            let change = Command::Transaction { id: id.to_owned(), command: command.clone() };
            match self.change(change, deadline).await? {
                CommandReply::Transaction(TransactionReply::Wait) => self.has_ended(id, deadline).await?,
                CommandReply::Transaction(reply) => return Ok(reply),
                _ => return Err(other_answer()),
            }
        }
    }

    /// Waits until all partitions of an ending transaction have written its marker.
    async fn has_ended(&self, id: &str, deadline: Instant) -> Result<(), ApiError> {
        let mut images = self.parts().metadata.watch();
        let ended = async {
            loop {
                let image = images.borrow_and_update().clone();
                let is_ending =
                    image.transactions.get(id).is_some_and(|one| matches!(one.state, State::Ending { .. }));
                if !is_ending || images.changed().await.is_err() {
                    return;
                }
            }
        };
        timeout_at(deadline, ended).await.map_err(|_| {
            ApiError::new(ErrorCode::NotReady, "the previous transaction is still ending")
                .reason("some of its partitions have no leader")
                .retry_after_ms(100)
        })
    }
}

pub(crate) fn other_answer() -> ApiError {
    ApiError::new(ErrorCode::Internal, "the metadata group returned an unexpected reply type")
}
