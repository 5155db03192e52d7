//! Atomic produce: writes records to several partitions and commits offsets in one transaction that the
//! broker manages itself.

use std::collections::BTreeMap;
use std::time::Duration;

use engine::group::CommitterIdentity;
use engine::security::{AclOperation, QuotaMetric, ResourceKind};
use engine::transaction::{ProducerIdentity, TransactionReply, TxnOutcome, TxnState};
use futures::future::BoxFuture;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::PartitionIndex;

use crate::access::tracing_spans::{ActiveSpan, SpanAttributes};
use crate::groups::{PartitionCommit, native_committer, parse_group_id, resolve_partition};
use crate::produce::ProduceHandler;
use crate::produce::idempotency_key_transaction::IdempotencyKeyTransaction;
use crate::produce::{add_trace_headers, produce_span_facts};
use crate::queues::runtime::delayed_record_delivery;
use crate::records::batch_preparation::ValidatedBatches;
use crate::records::idempotency::{IdempotencyKey, key_reused_error};
use crate::records::produce_types::ProduceWriteOptions;
use crate::topics::reject_internal_topic;
use crate::transactions::lifecycle::unexpected_reply;
use crate::{
    Acks, CommitOffsetsRequest, Operation, PartitionProduceOutcome, Principal, ProduceItem, ProducePayload,
    ProduceReceipt, ProduceRequest, RequestContext, invalid,
};

/// Added to the request deadline to get the transaction timeout, in milliseconds. If the broker crashes
/// mid-request, the open transaction blocks consumers until it times out.
const TXN_TIMEOUT_MARGIN_MS: u32 = 1_000;
/// Timeout for aborting a transaction that cannot be committed. If the abort fails, the transaction times out
/// instead.
const ABORT_TIMEOUT: Duration = Duration::from_secs(5);

impl ProduceHandler {
    /// Atomically appends all records of a request and commits the given offsets.
    ///
    /// # Errors
    /// Same as [`ProduceHandler::produce`] and [`crate::ConsumerGroupLayer::commit_offsets`]. Nothing was written or
    /// committed unless the error is `OutcomeUnknown`, after which the request can be retried safely if it
    /// has an idempotency key.
    ///
    /// # Cancel safety
    /// The records may be written even if the future is dropped.
    pub fn produce_atomically(
        &self,
        context: &RequestContext,
        request: ProduceRequest,
        commit: Option<CommitOffsetsRequest>,
    ) -> BoxFuture<'_, Result<Vec<PartitionProduceOutcome>, ApiError>> {
        let authorize_item = |item: &ProduceItem| {
            self.access.authorize(context, Operation::ProduceAtomically, &item.topic)?;
            if context.principal != Principal::Broker {
                reject_internal_topic(&item.topic)?;
            }
            self.access.charge_quota(context, QuotaMetric::Produced, Some(&item.topic), item.payload.bytes())
        };
        let authorize_commit = |commit: &CommitOffsetsRequest| {
            self.access.check_permission(
                context,
                (AclOperation::Read, ResourceKind::Group),
                &[&commit.group],
            )?;
            self.groups.authorize_describe_partitions(
                context,
                commit.offsets.iter().map(|entry| &entry.topic_partition),
            )
        };
        let admitted = self.access.admit(context, Operation::ProduceAtomically, &[]).and_then(|audit| {
            request.items.iter().try_for_each(authorize_item)?;
            commit.iter().try_for_each(authorize_commit)?;
            Ok(audit)
        });
        let (span, context) = (self.access.spans().begin(|| context.trace), context.clone());
        self.access.run_admitted(admitted, async move {
            if delayed_record_delivery::has_delay_or_ttl(&request.items) {
                return Err(invalid(
                    "records with a delay, delivery time or TTL cannot be part of a transaction",
                    "send such records in a separate, non-atomic request",
                ));
            }
            if request.items.iter().any(|item| matches!(item.payload, ProducePayload::Batches(_))) {
                return Err(invalid(
                    "atomic requests do not support record batches",
                    "send plain records instead",
                ));
            }
            self.write_atomically(&context, span, request, commit).await
        })
    }

    /// Writes a request that was authorized and validated, and ends its span.
    pub(crate) async fn write_atomically(
        &self,
        context: &RequestContext,
        span: Option<ActiveSpan>,
        request: ProduceRequest,
        commit: Option<CommitOffsetsRequest>,
    ) -> Result<Vec<PartitionProduceOutcome>, ApiError> {
        let topic = request.items.first().map(|item| item.topic.clone()).unwrap_or_default();
        let result = match request.idempotency_key.clone() {
            Some(key) => self.write_with_key(context, &key, request, commit).await,
            None => self.write_without_key(context, request, commit).await,
        };
        if let Some(span) = span {
            let facts = match &result {
                Ok(outcomes) => produce_span_facts(outcomes),
                Err(error) => {
                    SpanAttributes { topic, error_type: error.code.to_string(), ..produce_span_facts(&[]) }
                }
            };
            self.access.spans().end(span, facts);
        }
        result
    }

    async fn write_without_key(
        &self,
        context: &RequestContext,
        mut request: ProduceRequest,
        commit: Option<CommitOffsetsRequest>,
    ) -> Result<Vec<PartitionProduceOutcome>, ApiError> {
        add_trace_headers(context, &mut request);
        let id = self.txn_ids.acquire(self.access.broker_id.0);
        let written = self
            .run_transaction(&context.principal, (&id, None, None), request.items, commit, context.deadline)
            .await;
        let image = self.access.deps().metadata.image();
        // An id whose transaction is unfinished is not reused: the next request would wait for unrelated partitions.
        if image.transactions.get(&id).is_none_or(|entry| entry.state == TxnState::Idle) {
            self.txn_ids.release(id);
        }
        written
    }

    async fn write_with_key(
        &self,
        context: &RequestContext,
        key: &str,
        mut request: ProduceRequest,
        commit: Option<CommitOffsetsRequest>,
    ) -> Result<Vec<PartitionProduceOutcome>, ApiError> {
        let (principal, deadline, metadata) =
            (&context.principal, context.deadline, &self.access.deps().metadata);
        IdempotencyKey::new_internal(key)?;
        // A stale image could name a topic that has been replaced, or lack an earlier attempt.
        metadata.refresh(deadline).await?;
        let image = metadata.image();
        let scoped_key = IdempotencyKey::for_client(key, principal, &image)?;
        // Compute the checksum before adding trace headers, because each attempt can belong to a different
        // trace.
        let keyed = IdempotencyKeyTransaction::new(&image, principal, key, &request.items, commit.as_ref());
        add_trace_headers(context, &mut request);
        if !keyed.is_used {
            let options = ProduceWriteOptions::durable(deadline);
            let items: Vec<_> = request.items.iter().cloned().enumerate().collect();
            let already_written = self.records.probe_key(&scoped_key, &items, options).await?;
            if already_written.contains(&true) {
                // A plain request has used the key. Repeating it is safe only if that cannot write anything.
                if already_written.contains(&false) || commit.is_some() {
                    return Err(key_reused_error());
                }
                let outcomes = self.records.append(items, Some(&scoped_key), options).await;
                let error = outcomes.iter().find_map(|outcome| outcome.result.clone().err());
                return error.map_or(Ok(outcomes), Err);
            }
        }
        let identity = (keyed.id.as_str(), Some(&scoped_key), Some(keyed.checksum));
        self.run_transaction(principal, identity, request.items, commit, deadline).await
    }

    async fn run_transaction(
        &self,
        principal: &Principal,
        (id, key, request): (&str, Option<&IdempotencyKey>, Option<u32>),
        items: Vec<ProduceItem>,
        commit: Option<CommitOffsetsRequest>,
        deadline: Instant,
    ) -> Result<Vec<PartitionProduceOutcome>, ApiError> {
        let options = ProduceWriteOptions::durable(deadline);
        let mut parts = self.prepare_items(items, key, deadline).await?;
        let remaining_ms = deadline.saturating_duration_since(Instant::now()).as_millis();
        let timeout_ms =
            u32::try_from(remaining_ms).unwrap_or(u32::MAX).saturating_add(TXN_TIMEOUT_MARGIN_MS);
        let begin = self.transactions.init_producer_command(principal, None, timeout_ms, request);
        let producer = match self.transactions.apply_transaction_command(id, begin, deadline).await? {
            TransactionReply::Initialized(producer) => producer,
            TransactionReply::Ended => {
                self.transactions.wait_briefly_for_markers(id, deadline).await;
                return Ok(parts.into_iter().map(duplicate_outcome).collect());
            }
            _ => return Err(unexpected_reply()),
        };
        let written = async {
            let image = self.access.deps().metadata.image();
            let mut next_sequences: BTreeMap<(String, PartitionIndex), u32> = BTreeMap::new();
            let mut partitions = Vec::new();
            for part in &mut parts {
                let destination = (part.topic.clone(), part.partition);
                partitions.push(resolve_partition(&image, &part.topic_partition())?);
                part.mark_transactional(producer, next_sequences.entry(destination).or_default())?;
            }
            self.transactions.add_transaction_partitions(id, producer, partitions, deadline).await?;
            if let Some(commit) = commit {
                self.stage_commit(id, producer, commit, deadline).await?;
            }
            let prepared = parts.into_iter().map(Ok).collect();
            let outcomes = self.records.submit_in_partition_order(&image, prepared, options).await;
            match outcomes.iter().find_map(|outcome| outcome.result.as_ref().err()) {
                Some(error) => Err(error.clone()),
                None => Ok(outcomes),
            }
        };
        let error = match written.await {
            Ok(outcomes) => {
                match self
                    .transactions
                    .end_transaction_and_wait(id, producer, TxnOutcome::Commit, false, deadline)
                    .await
                {
                    Ok(_) => return Ok(outcomes),
                    // The commit may have succeeded. A client that retries the request finds out.
                    Err(error) if !error.definite() => return Err(error),
                    Err(error) => error,
                }
            }
            Err(error) => error,
        };
        // If the abort fails, the transaction times out.
        let aborted = self
            .transactions
            .end_transaction_and_wait(id, producer, TxnOutcome::Abort, false, Instant::now() + ABORT_TIMEOUT)
            .await;
        let is_fenced = |error: &ApiError| error.code == ErrorCode::ProducerFenced;
        if request.is_some() && (is_fenced(&error) || aborted.is_err_and(|error| is_fenced(&error))) {
            let message = "another attempt of this request may be in progress";
            let error = ApiError::new(ErrorCode::OutcomeUnknown, message);
            return Err(error
                .hint("retry the request: it is idempotent and will be written only once")
                .retry_after_ms(TXN_TIMEOUT_MARGIN_MS / 10));
        }
        if error.definite() {
            return Err(error);
        }
        // Some records may be in the log, but the transaction is never committed, so they stay invisible.
        let message = "failed to write the records; none of them were committed";
        Err(ApiError::new(ErrorCode::Unavailable, message).reason(error.to_string()))
    }

    /// Validates and encodes the items before the transaction begins.
    async fn prepare_items(
        &self,
        items: Vec<ProduceItem>,
        key: Option<&IdempotencyKey>,
        deadline: Instant,
    ) -> Result<Vec<ValidatedBatches>, ApiError> {
        let checked_at = self.access.deps().metadata.image().version;
        let topics: Vec<String> = items.iter().map(|item| item.topic.clone()).collect();
        let mut prepared = self.records.prepare_atomic_items(items, key);
        if let Err(error) = &mut prepared {
            self.records.schemas.confirm_violations((checked_at, &topics), vec![error], deadline).await;
        }
        prepared
    }

    async fn stage_commit(
        &self,
        id: &str,
        producer: ProducerIdentity,
        commit: CommitOffsetsRequest,
        deadline: Instant,
    ) -> Result<(), ApiError> {
        let group = parse_group_id(&commit.group)?;
        let member: CommitterIdentity = native_committer(commit.member)?;
        let offsets: Vec<PartitionCommit> = commit.offsets;
        let rejected = self
            .transactions
            .add_pending_offsets(id, producer, (group, Some(member), true), offsets, &[].into(), deadline)
            .await?;
        rejected.into_iter().next().map_or(Ok(()), |rejected| Err(rejected.error))
    }
}

/// The outcome of records that an earlier attempt of the same request committed.
fn duplicate_outcome(part: ValidatedBatches) -> PartitionProduceOutcome {
    let record_count = part.record_count();
    part.into_outcome(Ok(ProduceReceipt {
        level: Acks::All,
        base_offset: None,
        record_count,
        leader_epoch: None,
        raft_index: None,
        provisional: false,
        duplicate: true,
        on_disk: Vec::new(),
    }))
}
