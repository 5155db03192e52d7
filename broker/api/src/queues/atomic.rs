//! Atomic produce: writes records to several partitions and commits offsets in one transaction that the
//! broker manages itself.

use std::collections::BTreeMap;
use std::time::Duration;

use engine::group::Committer;
use engine::security::{Meter, ResourceKind, Right};
use engine::transaction::{Identity, Outcome as End, State, TransactionReply};
use futures::future::BoxFuture;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::PartitionIndex;

use crate::access::spans::{Begun, SpanFacts};
use crate::groups::{PartitionCommit, committer_of, group_id, other_answer, partition_of};
use crate::queues::keyed_transaction::KeyedTransaction;
use crate::queues::produce::{trace_records, written};
use crate::queues::{Queues, schedule};
use crate::records::item::WriteOptions;
use crate::records::keyed::{IdempotencyKey, key_reused};
use crate::records::produce::CheckedBatches;
use crate::records::topics::check_is_users;
use crate::{
    Acks, CommitOffsetsRequest, Operation, Principal, ProduceItem, ProduceOutcome, ProducePayload,
    ProduceRequest, Reach, Receipt, RequestContext, invalid,
};

/// Added to the request deadline to get the transaction timeout, in milliseconds. If the broker crashes
/// mid-request, the open transaction blocks consumers until it times out.
const TIMEOUT_MS: u32 = 1_000;
/// Timeout for aborting a transaction that cannot be committed. If the abort fails, the transaction times out
/// instead.
const ABORT_WITHIN: Duration = Duration::from_secs(5);

impl Queues {
    /// Atomically appends all records of a request and commits the given offsets.
    ///
    /// # Errors
    /// Same as [`Queues::produce`] and [`crate::ConsumerGroups::commit_offsets`]. Nothing was written or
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
    ) -> BoxFuture<'_, Result<Vec<ProduceOutcome>, ApiError>> {
        let may = |item: &ProduceItem| {
            self.may(context, Operation::ProduceAtomically, &item.topic)?;
            if context.principal != Principal::Broker {
                check_is_users(&item.topic)?;
            }
            self.draw(context, Meter::Produced, Some(&item.topic), item.payload.bytes())
        };
        let may_commit = |commit: &CommitOffsetsRequest| {
            self.allow(context, (Right::Read, ResourceKind::Group), &[&commit.group])?;
            self.may_know(context, commit.offsets.iter().map(|one| &one.of))
        };
        let admitted = self.admit(context, Operation::ProduceAtomically, &[]).and_then(|pass| {
            request.items.iter().try_for_each(may)?;
            commit.iter().try_for_each(may_commit)?;
            Ok(pass)
        });
        let (begun, context) = (self.spans().begin(|| context.trace), context.clone());
        self.serve(admitted, async move {
            if schedule::is_wanted(&request.items) {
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
            self.write_atomically(&context, begun, request, commit).await
        })
    }

    /// Writes a request that was authorized and validated, and ends its span.
    pub(super) async fn write_atomically(
        &self,
        context: &RequestContext,
        begun: Option<Begun>,
        request: ProduceRequest,
        commit: Option<CommitOffsetsRequest>,
    ) -> Result<Vec<ProduceOutcome>, ApiError> {
        let topic = request.items.first().map(|item| item.topic.clone()).unwrap_or_default();
        let result = match request.idempotency_key.clone() {
            Some(key) => self.write_with_key(context, &key, request, commit).await,
            None => self.write_without_key(context, request, commit).await,
        };
        if let Some(begun) = begun {
            let facts = match &result {
                Ok(outcomes) => written(outcomes),
                Err(error) => SpanFacts { topic, fault: error.code.to_string(), ..written(&[]) },
            };
            self.spans().end(begun, facts);
        }
        result
    }

    async fn write_without_key(
        &self,
        context: &RequestContext,
        mut request: ProduceRequest,
        commit: Option<CommitOffsetsRequest>,
    ) -> Result<Vec<ProduceOutcome>, ApiError> {
        trace_records(context, &mut request);
        let id = self.own_ids.take(self.me.0);
        let written = self
            .write_all_or_none(&context.principal, (&id, None, None), request.items, commit, context.deadline)
            .await;
        let image = self.parts().metadata.image();
        // An id whose transaction is unfinished is not reused: the next request would wait for unrelated partitions.
        if image.transactions.get(&id).is_none_or(|one| one.state == State::Idle) {
            self.own_ids.put_back(id);
        }
        written
    }

    async fn write_with_key(
        &self,
        context: &RequestContext,
        key: &str,
        mut request: ProduceRequest,
        commit: Option<CommitOffsetsRequest>,
    ) -> Result<Vec<ProduceOutcome>, ApiError> {
        let (principal, deadline, metadata) = (&context.principal, context.deadline, &self.parts().metadata);
        IdempotencyKey::check(key)?;
        // A stale image could name a topic that has been replaced, or lack an earlier attempt.
        metadata.refresh(deadline).await?;
        let image = metadata.image();
        let checked = IdempotencyKey::of(key, principal, &image)?;
        // Compute the checksum before adding trace headers, because each attempt can belong to a different
        // trace.
        let keyed = KeyedTransaction::new(&image, (principal, key), &request.items, commit.as_ref());
        trace_records(context, &mut request);
        if !keyed.is_used {
            let options = WriteOptions { acks: Acks::All, reach: Reach::Cluster, deadline };
            let items: Vec<_> = request.items.iter().cloned().enumerate().collect();
            let known = self.probe_key(&checked, &items, options).await?;
            if known.contains(&true) {
                // A plain request has used the key. Repeating it is safe only if that cannot write anything.
                if known.contains(&false) || commit.is_some() {
                    return Err(key_reused());
                }
                let outcomes = self.append(items, Some(&checked), options).await;
                let error = outcomes.iter().find_map(|outcome| outcome.result.clone().err());
                return error.map_or(Ok(outcomes), Err);
            }
        }
        let identity = (keyed.id.as_str(), Some(&checked), Some(keyed.checksum));
        self.write_all_or_none(principal, identity, request.items, commit, deadline).await
    }

    async fn write_all_or_none(
        &self,
        principal: &Principal,
        (id, key, request): (&str, Option<&IdempotencyKey>, Option<u32>),
        items: Vec<ProduceItem>,
        commit: Option<CommitOffsetsRequest>,
        deadline: Instant,
    ) -> Result<Vec<ProduceOutcome>, ApiError> {
        let options = WriteOptions { acks: Acks::All, reach: Reach::Cluster, deadline };
        let mut parts = self.prepare_all(items, key)?;
        let left_ms = deadline.saturating_duration_since(Instant::now()).as_millis();
        let timeout_ms = u32::try_from(left_ms).unwrap_or(u32::MAX).saturating_add(TIMEOUT_MS);
        let begin = self.begin_command(principal, None, timeout_ms, request);
        let by = match self.transact(id, begin, deadline).await? {
            TransactionReply::Begun(by) => by,
            TransactionReply::Ended => {
                self.has_ended_soon(id, deadline).await;
                return Ok(parts.into_iter().map(written_before).collect());
            }
            _ => return Err(other_answer()),
        };
        let written = async {
            let image = self.parts().metadata.image();
            let mut next: BTreeMap<(String, PartitionIndex), u32> = BTreeMap::new();
            let mut partitions = Vec::new();
            for part in &mut parts {
                let place = (part.topic.clone(), part.partition);
                partitions.push(partition_of(&image, &part.of())?);
                part.join(by, next.entry(place).or_default())?;
            }
            self.join_partitions((id, by), partitions, deadline).await?;
            if let Some(commit) = commit {
                self.hold(id, by, commit, deadline).await?;
            }
            let prepared = parts.into_iter().map(Ok).collect();
            let outcomes = self.hand_over_in_rows(&image, prepared, options).await;
            match outcomes.iter().find_map(|outcome| outcome.result.as_ref().err()) {
                Some(error) => Err(error.clone()),
                None => Ok(outcomes),
            }
        };
        let error = match written.await {
            Ok(outcomes) => match self.end_now((id, by), (End::Commit, false), deadline).await {
                Ok(_) => return Ok(outcomes),
                // The commit may have succeeded. A client that retries the request finds out.
                Err(error) if !error.definite() => return Err(error),
                Err(error) => error,
            },
            Err(error) => error,
        };
        // If the abort fails, the transaction times out.
        let aborted = self.end_now((id, by), (End::Abort, false), Instant::now() + ABORT_WITHIN).await;
        let is_fenced = |error: &ApiError| error.code == ErrorCode::ProducerFenced;
        if request.is_some() && (is_fenced(&error) || aborted.is_err_and(|error| is_fenced(&error))) {
            let message = "another attempt of this request may be in progress";
            let error = ApiError::new(ErrorCode::OutcomeUnknown, message);
            return Err(error
                .hint("retry the request: it is idempotent and will be written only once")
                .retry_after_ms(TIMEOUT_MS / 10));
        }
        if error.definite() {
            return Err(error);
        }
        // Some records may be in the log, but the transaction is never committed, so they stay invisible.
        let message = "failed to write the records; none of them were committed";
        Err(ApiError::new(ErrorCode::Unavailable, message).reason(error.to_string()))
    }

    async fn hold(
        &self,
        id: &str,
        by: Identity,
        commit: CommitOffsetsRequest,
        deadline: Instant,
    ) -> Result<(), ApiError> {
        let group = group_id(&commit.group)?;
        let member: Committer = committer_of(commit.member)?;
        let offsets: Vec<PartitionCommit> = commit.offsets;
        let refused = self.hold_offsets((id, by), (group, Some(member), true), offsets, deadline).await?;
        refused.into_iter().next().map_or(Ok(()), |refused| Err(refused.error))
    }
}

/// The outcome of records that an earlier attempt of the same request committed.
fn written_before(part: CheckedBatches) -> ProduceOutcome {
    let record_count = part.records();
    part.outcome(Ok(Receipt {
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
