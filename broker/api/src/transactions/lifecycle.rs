//! Producer transactions: initializing a producer, adding partitions and offsets, and committing or aborting.

use std::collections::BTreeMap;
use std::time::Duration;

use engine::group::{CommitterIdentity, PartitionOffsetCommit};
use engine::metadata::command::{Command, CommandReply};
use engine::metadata::feature_level;
use engine::security::{AclOperation, ResourceKind};
use engine::transaction::{
    INTERNAL_ID_PREFIX, ProducerIdentity, TransactionCommand, TransactionError, TransactionReply, TxnOutcome,
    TxnState,
};
use futures::future::BoxFuture;
use tokio::time::{Instant, timeout_at};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{GroupId, TopicId, TopicIdPartition, TopicPartition};

use super::describe::to_topic_partition_including_deleted;
use crate::groups::kafka::KafkaCommitRequest;
use crate::groups::{PartitionCommit, RejectedCommit, parse_group_id, resolve_commit, resolve_partition};
use crate::records::producer_id_authorization::producer_owner;
use crate::transactions::TransactionLayer;
use crate::{Operation, Principal, RequestContext, invalid};

/// How long to wait for a transaction's markers to be written before responding to the producer.
const MARKER_WAIT_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum length of a transactional id, in bytes.
const MAX_TRANSACTIONAL_ID_BYTES: usize = 1_000;

/// A request to initialize a transactional producer.
#[derive(Debug, Clone, Default)]
pub struct InitTransactionalProducerRequest {
    /// The transactional id.
    pub id: String,
    /// The producer's current id and epoch, if it is recovering from an error.
    pub current_producer: Option<ProducerIdentity>,
    /// The transaction timeout. A transaction that stays open longer is aborted.
    pub timeout_ms: u32,
}

impl TransactionLayer {
    /// Initializes a producer under a transactional id. The previous producer with that id is fenced, and its
    /// open transaction is aborted.
    ///
    /// # Errors
    /// `ProducerFenced` if another producer has taken over the id; `NotReady` while the previous transaction
    /// is being aborted.
    ///
    /// # Cancel safety
    /// Dropping the future does not undo changes that were already submitted.
    pub fn init_transactional_producer(
        &self,
        context: &RequestContext,
        request: InitTransactionalProducerRequest,
    ) -> BoxFuture<'_, Result<ProducerIdentity, ApiError>> {
        let (deadline, principal) = (context.deadline, context.principal.clone());
        let InitTransactionalProducerRequest { id, current_producer, timeout_ms } = request;
        self.access.run_admitted(self.access.admit(context, Operation::BeginProducer, &[&id]), async move {
            if id.is_empty() || id.len() > MAX_TRANSACTIONAL_ID_BYTES || id.starts_with(INTERNAL_ID_PREFIX) {
                let message =
                    format!("invalid transactional id: must be 1 to {MAX_TRANSACTIONAL_ID_BYTES} bytes long");
                return Err(invalid(&message, "choose a different transactional id"));
            }
            let begin = self.init_producer_command(&principal, current_producer, timeout_ms, None);
            match self.apply_transaction_command(&id, begin, deadline).await? {
                TransactionReply::Initialized(identity) => Ok(identity),
                _ => Err(unexpected_reply()),
            }
        })
    }

    /// Builds the command that initializes a producer, in the form that the cluster's feature level allows.
    pub(crate) fn init_producer_command(
        &self,
        principal: &Principal,
        current_producer: Option<ProducerIdentity>,
        timeout_ms: u32,
        request: Option<u32>,
    ) -> TransactionCommand {
        let (image, time_ms) = (self.access.deps().metadata.image(), self.access.now_ms());
        if image.feature_level < feature_level::PRODUCER_OWNERS {
            return TransactionCommand::InitProducer {
                previous: current_producer,
                timeout_ms,
                time_ms,
                request_checksum: request,
            };
        }
        TransactionCommand::InitProducerWithOwner {
            owner: producer_owner(&image, principal),
            previous: current_producer,
            timeout_ms,
            time_ms,
            request_checksum: request,
        }
    }

    /// Adds partitions to a producer's transaction, starting a transaction if none is open. Returns the
    /// rejected partitions, each with its error. If any partition is rejected, none is added.
    ///
    /// # Errors
    /// `ProducerFenced`, `UnknownProducer`; `NotReady` while the previous transaction is ending.
    ///
    /// # Cancel safety
    /// Same as [`TransactionLayer::init_transactional_producer`].
    pub fn add_partitions_to_transaction(
        &self,
        context: &RequestContext,
        (id, producer): (String, ProducerIdentity),
        partitions: Vec<TopicPartition>,
    ) -> BoxFuture<'_, Result<Vec<RejectedCommit>, ApiError>> {
        let (deadline, context) = (context.deadline, context.clone());
        self.access.run_admitted(
            self.access.admit(&context, Operation::JoinTransaction, &[&id]),
            async move {
                let image = self.access.deps().metadata.image();
                let (mut accepted, mut rejected) = (Vec::new(), Vec::new());
                for topic_partition in partitions {
                    let authorized = self.access.check_permission(
                        &context,
                        (AclOperation::Write, ResourceKind::Topic),
                        &[&topic_partition.topic],
                    );
                    match authorized.and_then(|()| resolve_partition(&image, &topic_partition)) {
                        Ok(partition_id) => accepted.push(partition_id),
                        Err(error) => rejected.push(RejectedCommit { topic_partition, error }),
                    }
                }
                if rejected.is_empty() {
                    self.add_transaction_partitions(&id, producer, accepted, deadline).await?;
                }
                Ok(rejected)
            },
        )
    }

    /// Adds consumer group offsets to a producer's transaction. They are committed only if the transaction
    /// commits. Returns the rejected partitions, each with its error.
    ///
    /// # Errors
    /// Those of [`crate::ConsumerGroupLayer::commit_kafka_offsets`] and
    /// [`TransactionLayer::add_partitions_to_transaction`]; `TransactionNotOpen`.
    ///
    /// # Cancel safety
    /// Same as [`TransactionLayer::init_transactional_producer`].
    pub fn commit_in_transaction(
        &self,
        context: &RequestContext,
        (id, producer): (String, ProducerIdentity),
        request: KafkaCommitRequest,
    ) -> BoxFuture<'_, Result<Vec<RejectedCommit>, ApiError>> {
        let (deadline, context) = (context.deadline, context.clone());
        let admitted = self.access.admit(&context, Operation::CommitInTransaction, &[&id]);
        let authorized = self.access.check_permission(
            &context,
            (AclOperation::Read, ResourceKind::Group),
            &[&request.group],
        );
        self.access.run_admitted(admitted.and_then(|guard| authorized.map(|()| guard)), async move {
            let (mut offsets, mut rejected) = (Vec::new(), Vec::new());
            for commit in request.offsets {
                match self.access.check_permission(
                    &context,
                    (AclOperation::Read, ResourceKind::Topic),
                    &[&commit.topic_partition.topic],
                ) {
                    Ok(()) => offsets.push(commit),
                    Err(error) => {
                        rejected.push(RejectedCommit { topic_partition: commit.topic_partition, error })
                    }
                }
            }
            let group = parse_group_id(&request.group)?;
            self.access.deps().metadata.wait_for_coordinator_load().await;
            let member = match &request.identity {
                Some(committer) => self.groups.transactional_committer(&group, committer)?,
                None => None,
            };
            self.groups.take_unsupported_commits(&mut offsets);
            rejected.extend(
                self.add_pending_offsets(
                    &id,
                    producer,
                    (group, member, false),
                    offsets,
                    &request.topic_ids,
                    deadline,
                )
                .await?,
            );
            Ok(rejected)
        })
    }

    /// Adds pending offsets to an open transaction. Returns the rejected partitions.
    pub(crate) async fn add_pending_offsets(
        &self,
        id: &str,
        producer: ProducerIdentity,
        (group, member, is_owner): (GroupId, Option<CommitterIdentity>, bool),
        offsets: Vec<PartitionCommit>,
        topic_ids: &BTreeMap<String, TopicId>,
        deadline: Instant,
    ) -> Result<Vec<RejectedCommit>, ApiError> {
        let last_ended = self.last_ended_transaction(id, deadline).await?;
        let image = self.access.deps().metadata.image();
        let (mut accepted, mut rejected) = (Vec::<PartitionOffsetCommit>::new(), Vec::new());
        for commit in offsets {
            match resolve_commit(&image, &commit, topic_ids) {
                Ok(offset) => accepted.push(offset),
                Err(error) => {
                    rejected.push(RejectedCommit { topic_partition: commit.topic_partition, error })
                }
            }
        }
        // An empty commit would create the group when the transaction commits.
        if accepted.is_empty() && !is_owner {
            return Ok(rejected);
        }
        let partition_ids: Vec<TopicIdPartition> =
            accepted.iter().map(|offset| offset.topic_partition).collect();
        let time_ms = self.access.now_ms();
        let command = TransactionCommand::AddOffsets {
            producer,
            last_ended,
            group,
            member,
            requires_ownership: is_owner,
            offsets: accepted,
            time_ms,
        };
        if let TransactionReply::OffsetsAdded { rejected: rejections } =
            self.apply_transaction_command(id, command, deadline).await?
        {
            rejected.extend(rejections.into_iter().filter_map(|rejected| {
                let partition_id = partition_ids.get(usize::try_from(rejected.index).ok()?)?;
                Some(RejectedCommit {
                    topic_partition: to_topic_partition_including_deleted(&image, partition_id)?,
                    error: rejected.error.into(),
                })
            }));
        }
        Ok(rejected)
    }

    /// Aborts the open transaction of a transactional id, and fences its producer.
    ///
    /// # Errors
    /// `UnknownProducer`; `TransactionNotOpen`.
    ///
    /// # Cancel safety
    /// Same as [`TransactionLayer::init_transactional_producer`].
    pub fn abort_transaction(
        &self,
        context: &RequestContext,
        id: String,
    ) -> BoxFuture<'_, Result<(), ApiError>> {
        let deadline = context.deadline;
        self.access.run_admitted(
            self.access.admit(context, Operation::AbortTransaction, &[&id]),
            async move {
                self.access.deps().metadata.refresh(deadline).await?;
                let image = self.access.deps().metadata.image();
                let transaction = image.transactions.get(&id).ok_or(TransactionError::Unknown)?;
                let TxnState::Open { number, .. } = transaction.state else {
                    return Err(TransactionError::NotOpen.into());
                };
                let abort = TransactionCommand::TimeOut { number, time_ms: self.access.now_ms() };
                self.apply_transaction_command(&id, abort, deadline).await.map(drop)
            },
        )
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
    /// Same as [`TransactionLayer::init_transactional_producer`].
    pub fn end_transaction(
        &self,
        context: &RequestContext,
        (id, producer): (String, ProducerIdentity),
        outcome: TxnOutcome,
        bump_epoch: bool,
    ) -> BoxFuture<'_, Result<ProducerIdentity, ApiError>> {
        let deadline = context.deadline;
        self.access.run_admitted(self.access.admit(context, Operation::EndTransaction, &[&id]), async move {
            // Any broker can coordinate, so a producer would otherwise stay with a former coordinator that is slow.
            let peers = self.access.deps().groups.peers();
            if peers.is_demoted_or_worse(self.access.broker_id)
                && self.access.controller().is_some_and(|controller| !peers.is_demoted_or_worse(controller))
            {
                return Err(ApiError::new(
                    ErrorCode::NotCoordinator,
                    "this broker is slow and no longer coordinates transactions",
                ));
            }
            self.end_transaction_and_wait(&id, producer, outcome, bump_epoch, deadline).await
        })
    }

    /// Adds partitions to a transaction, starting one if none is open.
    pub(crate) async fn add_transaction_partitions(
        &self,
        id: &str,
        producer: ProducerIdentity,
        partitions: Vec<TopicIdPartition>,
        deadline: Instant,
    ) -> Result<(), ApiError> {
        let time_ms = self.access.now_ms();
        let join = |last_ended| TransactionCommand::AddPartitions {
            producer,
            last_ended,
            partitions: partitions.clone(),
            time_ms,
        };
        // The local image usually knows the last ended transaction already. If it is stale, the command is
        // rejected and retried below.
        if let Some(transaction) = self.access.deps().metadata.image().transactions.get(id) {
            match self.apply_transaction_command(id, join(transaction.last_ended), deadline).await {
                Err(error) if error.code == ErrorCode::TransactionNotOpen => {}
                result => return result.map(drop),
            }
        }
        let last_ended = self.last_ended_transaction(id, deadline).await?;
        self.apply_transaction_command(id, join(last_ended), deadline).await.map(drop)
    }

    /// Ends a transaction and waits briefly until the outcome is visible to consumers.
    pub(crate) async fn end_transaction_and_wait(
        &self,
        id: &str,
        producer: ProducerIdentity,
        outcome: TxnOutcome,
        bump_epoch: bool,
        deadline: Instant,
    ) -> Result<ProducerIdentity, ApiError> {
        let last_ended = self.last_ended_transaction(id, deadline).await?;
        let end = TransactionCommand::End {
            producer,
            last_ended,
            outcome,
            bump_epoch,
            time_ms: self.access.now_ms(),
        };
        let reply = self.apply_transaction_command(id, end, deadline).await?;
        self.wait_briefly_for_markers(id, deadline).await;
        Ok(if let TransactionReply::Initialized(next) = reply { next } else { producer })
    }

    /// Returns the number of the last ended transaction of a transactional id. Commands carry this number so
    /// that a delayed command cannot affect a later transaction.
    async fn last_ended_transaction(&self, id: &str, deadline: Instant) -> Result<u64, ApiError> {
        self.access.deps().metadata.refresh(deadline).await?;
        let image = self.access.deps().metadata.image();
        Ok(image.transactions.get(id).ok_or(TransactionError::Unknown)?.last_ended)
    }

    /// Waits briefly until a transaction's outcome is visible to consumers. A timeout is ignored: the outcome
    /// is decided, and the remaining markers are written in the background.
    pub(crate) async fn wait_briefly_for_markers(&self, id: &str, deadline: Instant) {
        let _ = self.wait_for_markers(id, deadline.min(Instant::now() + MARKER_WAIT_TIMEOUT)).await;
    }

    /// Returns true if this broker is the one that clients are sent to for transactions.
    ///
    /// # Errors
    /// `NoCoordinator` while there is none.
    pub fn is_transaction_coordinator(&self) -> Result<bool, ApiError> {
        let coordinator = self.access.controller().ok_or_else(|| {
            ApiError::new(ErrorCode::NoCoordinator, "there is no transaction coordinator").retry_after_ms(100)
        })?;
        Ok(coordinator == self.access.broker_id)
    }

    /// Returns the cluster's feature level if that level supports transactions.
    #[must_use]
    pub fn level_with_transactions(&self) -> Option<u32> {
        Some(self.access.deps().metadata.image().feature_level)
            .filter(|level| *level >= feature_level::TRANSACTIONS)
    }

    /// Returns true if the transactional id belongs to a different producer id.
    #[must_use]
    pub fn has_other_producer_id(&self, id: &str, producer: ProducerIdentity) -> bool {
        let image = self.access.deps().metadata.image();
        image.transactions.get(id).is_some_and(|transaction| transaction.producer.id != producer.id)
    }

    /// Returns true if the producer's transaction is already open in the local replica of the partition.
    #[must_use]
    pub fn is_open_in_partition(&self, topic_partition: &TopicPartition, producer: ProducerIdentity) -> bool {
        let image = self.access.deps().metadata.image();
        let Ok(partition_id) = resolve_partition(&image, topic_partition) else { return false };
        let replica = self.access.deps().partitions.get(partition_id.topic, partition_id.partition);
        let number = image.transactions.open_transaction_number(producer, &partition_id);
        replica.zip(number.ok()).is_some_and(|(replica, number)| replica.is_in_transaction(producer, number))
    }

    /// Applies a command for a transactional id. If the previous transaction is still being committed or
    /// aborted, waits for it and retries.
    pub(crate) async fn apply_transaction_command(
        &self,
        id: &str,
        command: TransactionCommand,
        deadline: Instant,
    ) -> Result<TransactionReply, ApiError> {
        // Older brokers would halt on this command.
        self.access
            .require_feature_level(
                feature_level::TRANSACTIONS,
                "transactions are not available until the cluster upgrade is finalized",
                deadline,
            )
            .await?;
        loop {
            let change = Command::Transaction { id: id.to_owned(), command: command.clone() };
            match self.access.propose_metadata(change, deadline).await? {
                CommandReply::Transaction(TransactionReply::RetryLater) => {
                    self.wait_for_markers(id, deadline).await?
                }
                CommandReply::Transaction(reply) => return Ok(reply),
                _ => return Err(unexpected_reply()),
            }
        }
    }

    /// Waits until all partitions of an ending transaction have written its marker.
    async fn wait_for_markers(&self, id: &str, deadline: Instant) -> Result<(), ApiError> {
        let mut images = self.access.deps().metadata.watch();
        let ended = async {
            loop {
                let image = images.borrow_and_update().clone();
                let is_ending = image
                    .transactions
                    .get(id)
                    .is_some_and(|transaction| matches!(transaction.state, TxnState::Ending { .. }));
                if !is_ending || images.changed().await.is_err() {
                    return;
                }
            }
        };
        timeout_at(deadline, ended).await.map_err(|_| {
            ApiError::new(ErrorCode::NotReady, "the previous transaction is still being committed or aborted")
                .reason("some partitions of the transaction have no leader")
                .retry_after_ms(100)
        })
    }
}

pub(crate) fn unexpected_reply() -> ApiError {
    ApiError::new(ErrorCode::Internal, "the metadata group returned an unexpected reply type")
}
