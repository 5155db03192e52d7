//! The entry point for client produce requests: authorizes them, appends their records, and holds back
//! delayed records.
//!
//! Every request allocates and copies its whole future, so the futures of uncommon cases are boxed.

pub(crate) mod atomic;
pub(crate) mod idempotency_key_transaction;
mod independent;
pub(crate) mod independent_types;
pub(crate) mod internal_txn_ids;
mod put_key;
pub(crate) mod split_limit;

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use engine::security::{QuotaMetric, ResourceKind};
use futures::future::BoxFuture;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::topic_name;

use crate::access::AccessLayer;
use crate::access::audit::pending_entries::AdmittedRequestAudit;
use crate::access::tracing_spans::{SpanAttributes, SpanOperation, TRACEPARENT, TRACESTATE, header_text};
use crate::groups::ConsumerGroupLayer;
use crate::produce::idempotency_key_transaction::IdempotencyKeyTransaction;
use crate::produce::internal_txn_ids::InternalTxnIdPool;
use crate::queues::QueueLayer;
use crate::queues::runtime::delayed_record_delivery;
use crate::records::RecordsLayer;
use crate::records::idempotency::{IdempotencyKey, key_reused_error};
use crate::records::produce_types::{
    PartitionProduceOutcome, ProduceItem, ProducePayload, ProduceRequest, ProduceWriteOptions,
    UnencodedRecord,
};
use crate::schemas::validator::is_unknown_id;
use crate::schemas::validator::validation_deadline;
use crate::topics::{TopicLayer, reject_internal_topic};
use crate::transactions::TransactionLayer;
use crate::{
    Acks, CreateTopicRequest, Operation, PartitionRoutingScope, Principal, RequestContext, TraceParent,
};

/// Maximum length of a `tracestate` header that is kept, in bytes. The W3C standard requires no more.
const TRACE_STATE_MAX: usize = 512;
/// For this long after idempotency keys became scoped per user, a request may still be a retry of one sent
/// with a shared key. In milliseconds.
const SHARED_KEY_GRACE_MS: i64 = 24 * 3_600_000;

/// The layer that handles produce requests: plain, delayed and atomic.
pub struct ProduceHandler {
    access: AccessLayer,
    topics: Arc<TopicLayer>,
    records: Arc<RecordsLayer>,
    groups: Arc<ConsumerGroupLayer>,
    transactions: Arc<TransactionLayer>,
    queues: Arc<QueueLayer>,
    /// The transactional ids under which this broker runs atomic produce requests.
    txn_ids: InternalTxnIdPool,
}

impl ProduceHandler {
    pub(crate) fn new(transactions: Arc<TransactionLayer>, queues: Arc<QueueLayer>) -> Self {
        Self {
            access: queues.access.clone(),
            topics: queues.topics.clone(),
            records: queues.records.clone(),
            groups: queues.groups.clone(),
            transactions,
            queues,
            txn_ids: InternalTxnIdPool::default(),
        }
    }

    /// Appends to partitions that this broker leads, or to any partition with [`PartitionRoutingScope::Cluster`].
    /// Returns one outcome per partition of each item, in order. The outcome of batches that are in flight at
    /// the deadline is unknown.
    ///
    /// With [`PartitionRoutingScope::Broker`], the first poll enqueues the batches at their replicas, unless a topic
    /// must be created first or the request is unordered. A caller that polls two of these futures in order
    /// therefore gets its batches appended in order.
    ///
    /// # Errors
    /// The errors common to all requests, which fail the whole request. Partition-level errors are reported
    /// in the outcomes.
    ///
    /// # Cancel safety
    /// Batches that were already submitted are written even if the future is dropped.
    pub fn produce(
        &self,
        context: &RequestContext,
        request: ProduceRequest,
    ) -> BoxFuture<'_, Result<Vec<PartitionProduceOutcome>, ApiError>> {
        let admitted = self.access.admit(context, Operation::Produce, &[]);
        self.run_produce(context, request, admitted, false)
    }

    /// With `is_independent`, the request is one record of [`Self::produce_independently`].
    fn run_produce(
        &self,
        context: &RequestContext,
        mut request: ProduceRequest,
        admitted: Result<AdmittedRequestAudit, ApiError>,
        is_independent: bool,
    ) -> BoxFuture<'_, Result<Vec<PartitionProduceOutcome>, ApiError>> {
        let has_atomic_key = self.has_atomic_key(&context.principal, &request);
        if !has_atomic_key {
            add_trace_headers(context, &mut request);
        }
        let span = self.access.spans().begin(|| context.trace);
        // Duplicates are only detected when the records are applied, so an idempotent request must wait for
        // that.
        let acks = if request.idempotency_key.is_some() { Acks::All } else { request.acks };
        let (reach, deadline) = (context.routing_scope, context.deadline);
        let options = ProduceWriteOptions { acks, reach, deadline, waits_for_leader: !is_independent };
        let (principal, caller) = (context.principal.clone(), context.clone());
        let denied =
            if admitted.is_ok() { self.authorize_items(context, &request.items) } else { Vec::new() };
        self.access.run_admitted(admitted, async move {
            let started = Instant::now();
            request.idempotency_key.as_deref().map(IdempotencyKey::new_internal).transpose()?;
            if has_atomic_key {
                if let Some(error) = denied.into_iter().flatten().next() {
                    return Err(error);
                }
                // No atomic request has delayed records, so this is a different one.
                if delayed_record_delivery::has_delay_or_ttl(&request.items) {
                    return Err(key_reused_error());
                }
                // Boxed, so that this rare case does not enlarge the future of every produce.
                return Box::pin(self.write_atomically(&caller, span, request, None)).await;
            }
            if self.access.deps().config.topics.auto_create {
                let items = request.items.iter().enumerate();
                let allowed = items.filter(|(index, _)| denied.get(*index).is_none_or(Option::is_none));
                let topics = allowed.map(|(_, item)| item.topic.as_str()).collect();
                self.create_missing_topics(&caller, topics).await;
            }
            if options.reach == PartitionRoutingScope::Cluster {
                let topics = request.items.iter().map(|item| item.topic.as_str()).collect();
                self.records.refresh_if_topics_unknown(topics, options.deadline).await;
            }
            let (now_ms, checked_at) = (self.access.now_ms(), self.access.deps().metadata.image().version);
            let may_coalesce =
                caller.is_unordered && !delayed_record_delivery::has_delay_or_ttl(&request.items);
            let mut outcomes = Vec::new();
            let mut items = Vec::with_capacity(request.items.len());
            let (mut denied, deadline) = (denied.into_iter(), validation_deadline());
            for (index, item) in request.items.into_iter().enumerate() {
                let denied = match (denied.next().flatten(), &item.payload) {
                    (None, ProducePayload::Batches(batches)) => {
                        self.records.authorize_producers(&caller, batches).await.err()
                    }
                    (None, ProducePayload::Records(records)) => {
                        self.check_schemas(&caller, &item.topic, records, deadline).err()
                    }
                    (denied, _) => denied,
                };
                match denied {
                    None => items.push((index, item)),
                    Some(error) => outcomes.push(denied_outcome(index, item, error, now_ms)),
                }
            }
            let key = match &request.idempotency_key {
                Some(key) => Some(
                    Box::pin(self.resolve_idempotency_key(key, &principal, &items, options, now_ms)).await?,
                ),
                None => None,
            };
            let key = if is_independent { key.map(IdempotencyKey::into_application_key) } else { key };
            let appended = match &key {
                None if may_coalesce => self.records.append_unordered(items, options).await,
                key => self.append_all(items, key.as_ref(), options, now_ms).await,
            };
            for PartitionProduceOutcome { topic, result, .. } in &appended {
                let denied = result.as_ref().err().into_iter();
                denied.for_each(|error| {
                    self.access.record_rejection(&caller, (ResourceKind::Topic, topic), error)
                });
            }
            outcomes.extend(appended);
            self.confirm_violations(&mut outcomes, checked_at, options.deadline).await;
            self.access.metrics().produce_seconds(options.acks).observe(started.elapsed().as_secs_f64());
            if let Some(span) = span {
                self.access.spans().end(span, produce_span_facts(&outcomes));
            }
            Ok(outcomes)
        })
    }

    /// For each item, the authorization or quota error that rejects it, if any. Empty if nothing needs to be
    /// checked.
    fn authorize_items(&self, context: &RequestContext, items: &[ProduceItem]) -> Vec<Option<ApiError>> {
        if self.access.is_unrestricted() && !items.iter().any(|item| topic_name::is_internal(&item.topic)) {
            return Vec::new();
        }
        items
            .iter()
            .map(|item| self.authorize_write(context, &item.topic, item.payload.bytes()).err())
            .collect()
    }

    fn authorize_write(&self, context: &RequestContext, topic: &str, bytes: usize) -> Result<(), ApiError> {
        self.access.authorize(context, Operation::Produce, topic)?;
        if context.principal != Principal::Broker {
            reject_internal_topic(topic)?;
        }
        self.access.charge_quota(context, QuotaMetric::Produced, Some(topic), bytes)
    }

    /// Validates plain records against the schema registry, and counts them if they are rejected.
    fn check_schemas(
        &self,
        caller: &RequestContext,
        topic: &str,
        records: &[UnencodedRecord],
        deadline: Instant,
    ) -> Result<(), ApiError> {
        let validated = self.records.validate_schemas(topic, records, deadline);
        validated.inspect_err(|error| self.count_rejection(caller, topic, records.len(), error))
    }

    fn count_rejection(&self, caller: &RequestContext, topic: &str, record_count: usize, error: &ApiError) {
        self.access.metrics().messages_received.inc_by(record_count as u64);
        self.access.metrics().record_failed(error.code, record_count as u64);
        self.access.record_rejection(caller, (ResourceKind::Topic, topic), error);
    }

    /// Makes the rejections for a schema id retriable if this broker may have been unaware of the id.
    async fn confirm_violations(
        &self,
        outcomes: &mut [PartitionProduceOutcome],
        checked_at: u64,
        deadline: Instant,
    ) {
        let (mut topics, mut errors) = (Vec::new(), Vec::new());
        for PartitionProduceOutcome { topic, result, .. } in outcomes {
            if let Some(error) = result.as_mut().err().filter(|error| is_unknown_id(error)) {
                topics.push(topic.clone());
                errors.push(error);
            }
        }
        if !errors.is_empty() {
            // Boxed, so that this rare case does not enlarge the future of every produce.
            Box::pin(self.records.schemas.confirm_violations((checked_at, &topics), errors, deadline)).await;
        }
    }

    /// True if an atomic request has used the idempotency key. The metadata then decides whether this one is a duplicate.
    fn has_atomic_key(&self, principal: &Principal, request: &ProduceRequest) -> bool {
        let Some(key) = &request.idempotency_key else { return false };
        request.items.iter().all(|item| matches!(item.payload, ProducePayload::Records(_)))
            && IdempotencyKeyTransaction::is_key_used(
                &self.access.deps().metadata.image(),
                principal,
                key.as_str(),
                &request.items,
            )
    }

    /// Appends items, and stores delayed records in the schedule topic.
    pub(crate) async fn append_all(
        &self,
        items: Vec<(usize, ProduceItem)>,
        key: Option<&IdempotencyKey>,
        options: ProduceWriteOptions,
        now_ms: i64,
    ) -> Vec<PartitionProduceOutcome> {
        if items.iter().any(|(_, item)| delayed_record_delivery::has_delay_or_ttl(std::slice::from_ref(item)))
        {
            Box::pin(self.queues.append_with_delays(items, key, options, now_ms)).await
        } else {
            self.records.append(items, key, options).await
        }
    }

    /// Resolves the idempotency key of a request. A request first written before the cluster upgrade
    /// finished, when all users shared one key space, keeps its shared key so that its retry is deduplicated.
    ///
    /// # Errors
    /// Fails if it cannot be determined whether the shared key was used. Nothing has been written in that
    /// case.
    pub(crate) async fn resolve_idempotency_key(
        &self,
        text: &str,
        principal: &Principal,
        items: &[(usize, ProduceItem)],
        options: ProduceWriteOptions,
        now_ms: i64,
    ) -> Result<IdempotencyKey, ApiError> {
        let key = IdempotencyKey::for_client(text, principal, &self.access.deps().metadata.image())?;
        if !key.has_owner()
            || self
                .access
                .security()
                .per_user_keys_since_ms
                .is_none_or(|since_ms| now_ms - since_ms > SHARED_KEY_GRACE_MS)
        {
            return Ok(key);
        }
        let shared = key.to_shared();
        let mut probe_items = items.to_vec();
        for (_, item) in &mut probe_items {
            if let ProducePayload::Records(records) = &mut item.payload {
                // The probe is replicated before it is evaluated and does not depend on the values, so strip
                // them.
                records.iter_mut().for_each(|record| record.value = Some(Bytes::new()));
            }
        }
        let outcomes = self.append_all(probe_items, Some(&shared.to_probe()), options, now_ms).await;
        let errors: Vec<ApiError> = outcomes.into_iter().filter_map(|outcome| outcome.result.err()).collect();
        if errors.iter().any(|error| error.code == ErrorCode::OutOfOrderSequence) {
            return Ok(shared);
        }
        // Errors in the records themselves are reported by the actual write.
        let inconclusive = errors.into_iter().find(|error| error.retriable() || !error.definite());
        inconclusive.map_or(Ok(key), Err)
    }

    async fn create_missing_topics(&self, context: &RequestContext, mut topics: BTreeSet<&str>) {
        let image = self.access.deps().metadata.image();
        topics.retain(|name| image.topic(name).is_none());
        for name in topics {
            let wait = context.deadline.saturating_duration_since(Instant::now());
            let args = CreateTopicRequest { name: name.to_owned(), wait: Some(wait), ..Default::default() };
            // Another producer may have created the topic first. After any other failure, the produce itself
            // reports an error.
            let Err(error) = self.topics.create_topic(context, args).await else { continue };
            match error.code {
                ErrorCode::TopicExists => {}
                // A client can cause these with every request, and must not be able to flood the log.
                ErrorCode::Denied | ErrorCode::InvalidTopicName => {
                    tracing::debug!(topic = name, %error, "topic auto-creation rejected");
                }
                _ => {
                    tracing::warn!(topic = name, %error, "failed to auto-create topic")
                }
            }
        }
    }
}

/// Adds the request's trace context to each record that has no `traceparent` header.
pub(crate) fn add_trace_headers(context: &RequestContext, request: &mut ProduceRequest) {
    let Some(trace) = context.trace else { return };
    let plain = request.items.iter_mut().filter_map(|item| match &mut item.payload {
        ProducePayload::Records(records) => Some(records),
        ProducePayload::Batches(_) => None,
    });
    add_trace_context(trace, &context.trace_state, plain.flatten());
}

fn add_trace_context<'a>(
    trace: TraceParent,
    state: &str,
    records: impl Iterator<Item = &'a mut UnencodedRecord>,
) {
    let parent = Bytes::from(trace.to_string());
    let state = (1..=TRACE_STATE_MAX).contains(&state.len()).then(|| Bytes::from(state.to_owned()));
    for record in records.filter(|record| header_text(&record.headers, TRACEPARENT).is_none()) {
        record.headers.push((TRACEPARENT.to_owned(), parent.clone()));
        record.headers.extend(state.clone().map(|state| (TRACESTATE.to_owned(), state)));
    }
}

/// Builds the span attributes of a produce request from its outcomes.
pub(crate) fn produce_span_facts(outcomes: &[PartitionProduceOutcome]) -> SpanAttributes {
    let single = if let [single] = outcomes { Some(single) } else { None };
    let count = |outcome: &PartitionProduceOutcome| match &outcome.result {
        Ok(receipt) => usize::try_from(receipt.record_count).unwrap_or(usize::MAX),
        Err(_) => outcome.record_indexes.len(),
    };
    let offset =
        |single: &PartitionProduceOutcome| single.result.as_ref().ok()?.base_offset.map(|offset| offset.0);
    let fault = outcomes.iter().find_map(|outcome| outcome.result.as_ref().err());
    SpanAttributes {
        operation: SpanOperation::Write,
        topic: outcomes.first().map(|first| first.topic.clone()).unwrap_or_default(),
        position: single.map(|single| (single.partition.0, offset(single))),
        records: outcomes.iter().map(count).sum(),
        error_type: fault.map(|error| error.code.to_string()).unwrap_or_default(),
        ..SpanAttributes::default()
    }
}

/// The outcome of an item that the caller is not allowed to write, or that violates its schema.
fn denied_outcome(
    index: usize,
    item: ProduceItem,
    error: ApiError,
    taken_ms: i64,
) -> PartitionProduceOutcome {
    let count = if let ProducePayload::Records(records) = &item.payload { records.len() } else { 0 };
    PartitionProduceOutcome {
        topic: item.topic,
        partition: item.partition.unwrap_or_default(),
        item_index: index,
        record_indexes: (0..count).collect(),
        received_ms: taken_ms,
        append_ms: None,
        result: Err(error),
        delayed_ids: Vec::new(),
    }
}
