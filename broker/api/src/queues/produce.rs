//! The entry point for client produce requests: authorizes them, appends their records, and holds back
//! delayed records.

use bytes::Bytes;
use engine::security::{Meter, ResourceKind};
use futures::future::BoxFuture;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::topic_name;

use crate::access::spans::{Deed, SpanFacts, TRACEPARENT, TRACESTATE, header};
use crate::queues::keyed_transaction::KeyedTransaction;
use crate::queues::{Queues, schedule};
use crate::records::item::{ProduceItem, ProduceOutcome, ProducePayload, ProduceRequest, WriteOptions};
use crate::records::keyed::{IdempotencyKey, key_reused};
use crate::records::topics::check_is_users;
use crate::{Acks, CreateTopicRequest, Operation, Principal, Reach, RequestContext};

/// Maximum length of a `tracestate` header that is kept, in bytes. The W3C standard requires no more.
const TRACE_STATE_MAX: usize = 512;
/// For this long after idempotency keys became scoped per user, a request may still be a retry of one sent
/// with a shared key. In milliseconds.
const SENT_BEFORE_MS: i64 = 24 * 3_600_000;

impl Queues {
    /// Appends to partitions that this broker leads, or to any partition with [`Reach::Cluster`]. Returns one
    /// outcome per partition of each item, in order. The outcome of batches that are in flight at the
    /// deadline is unknown.
    ///
    /// With [`Reach::Broker`], the first poll enqueues the batches at their replicas, unless a topic must be
    /// created first. A caller that polls two of these futures in order therefore gets its batches appended
    /// in order.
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
        mut request: ProduceRequest,
    ) -> BoxFuture<'_, Result<Vec<ProduceOutcome>, ApiError>> {
        let has_atomic_key = self.has_atomic_key(&context.principal, &request);
        if !has_atomic_key {
            trace_records(context, &mut request);
        }
        let begun = self.spans().begin(|| context.trace);
        // Duplicates are only detected when the records are applied, so an idempotent request must wait for
        // that.
        let acks = if request.idempotency_key.is_some() { Acks::All } else { request.acks };
        let options = WriteOptions { acks, reach: context.reach, deadline: context.deadline };
        let (principal, asking) = (context.principal.clone(), context.clone());
        let admitted = self.admit(context, Operation::Produce, &[]);
        let refused =
            if admitted.is_ok() { self.authorize_items(context, &request.items) } else { Vec::new() };
        self.serve(admitted, async move {
            let started = Instant::now();
            request.idempotency_key.as_deref().map(IdempotencyKey::check).transpose()?;
            if has_atomic_key {
                if let Some(error) = refused.into_iter().flatten().next() {
                    return Err(error);
                }
                // No atomic request has delayed records, so this is a different one.
                if schedule::is_wanted(&request.items) {
                    return Err(key_reused());
                }
                // Boxed, so that this rare case does not enlarge the future of every produce.
                return Box::pin(self.write_atomically(&asking, begun, request, None)).await;
            }
            if self.parts().config.topics.auto_create {
                self.create_missing(&asking, &request, &refused).await;
            }
            if options.reach == Reach::Cluster {
                let topics = request.items.iter().map(|item| item.topic.as_str()).collect();
                self.catch_up_for(topics, options.deadline).await;
            }
            let now_ms = self.now_ms();
            let mut outcomes = Vec::new();
            let mut items = Vec::with_capacity(request.items.len());
            let mut refused = refused.into_iter();
            for (at, item) in request.items.into_iter().enumerate() {
                let refused = match (refused.next().flatten(), &item.payload) {
                    (None, ProducePayload::Batches(batches)) => {
                        self.authorize_producers(&asking, batches).await.err()
                    }
                    (refused, _) => refused,
                };
                match refused {
                    None => items.push((at, item)),
                    Some(error) => outcomes.push(refusal((at, item), error, now_ms)),
                }
            }
            let key = match &request.idempotency_key {
                Some(key) => Some(self.key_of(key, &principal, &items, (options, now_ms)).await?),
                None => None,
            };
            let appended = self.append_all(items, key.as_ref(), (options, now_ms)).await;
            for ProduceOutcome { topic, result, .. } in &appended {
                let refused = result.as_ref().err().into_iter();
                refused.for_each(|error| self.note_trouble(&asking, (ResourceKind::Topic, topic), error));
            }
            outcomes.extend(appended);
            self.metrics().produce_seconds(options.acks).observe(started.elapsed().as_secs_f64());
            if let Some(begun) = begun {
                self.spans().end(begun, written(&outcomes));
            }
            Ok(outcomes)
        })
    }

    /// For each item, the authorization or quota error that rejects it, if any. Empty if nothing needs to be
    /// checked.
    fn authorize_items(&self, context: &RequestContext, items: &[ProduceItem]) -> Vec<Option<ApiError>> {
        if self.asks_nothing() && !items.iter().any(|item| topic_name::is_own(&item.topic)) {
            return Vec::new();
        }
        let may = |item: &ProduceItem| {
            self.may(context, Operation::Produce, &item.topic)?;
            if context.principal != Principal::Broker {
                check_is_users(&item.topic)?;
            }
            self.draw(context, Meter::Produced, Some(&item.topic), item.payload.bytes())
        };
        items.iter().map(|item| may(item).err()).collect()
    }

    /// True if an atomic request has used the idempotency key. The metadata then decides whether this one is a duplicate.
    fn has_atomic_key(&self, principal: &Principal, request: &ProduceRequest) -> bool {
        let Some(key) = &request.idempotency_key else { return false };
        request.items.iter().all(|item| matches!(item.payload, ProducePayload::Records(_)))
            && KeyedTransaction::is_key_used(
                &self.parts().metadata.image(),
                (principal, key.as_str()),
                &request.items,
            )
    }

    /// Appends items, and stores delayed records in the schedule topic.
    pub(crate) async fn append_all(
        &self,
        items: Vec<(usize, ProduceItem)>,
        key: Option<&IdempotencyKey>,
        (options, now_ms): (WriteOptions, i64),
    ) -> Vec<ProduceOutcome> {
        if items.iter().any(|(_, item)| schedule::is_wanted(std::slice::from_ref(item))) {
            self.append_in_time(items, key, (options, now_ms)).await
        } else {
            self.append(items, key, options).await
        }
    }

    /// Resolves the idempotency key of a request. A request first written before the cluster upgrade
    /// finished, when all users shared one key space, keeps its shared key so that its retry is deduplicated.
    ///
    /// # Errors
    /// Fails if it cannot be determined whether the shared key was used. Nothing has been written in that
    /// case.
    pub(crate) async fn key_of(
        &self,
        text: &str,
        principal: &Principal,
        items: &[(usize, ProduceItem)],
        (options, now_ms): (WriteOptions, i64),
    ) -> Result<IdempotencyKey, ApiError> {
        let key = IdempotencyKey::of(text, principal, &self.parts().metadata.image())?;
        if !key.has_owner()
            || self.vault().keys_own_since_ms.is_none_or(|since_ms| now_ms - since_ms > SENT_BEFORE_MS)
        {
            return Ok(key);
        }
        let shared = key.shared();
        let mut asked = items.to_vec();
        for (_, item) in &mut asked {
            if let ProducePayload::Records(records) = &mut item.payload {
                // The probe is replicated before it is evaluated and does not depend on the values, so strip
                // them.
                records.iter_mut().for_each(|record| record.value = Some(Bytes::new()));
            }
        }
        let answers = self.append_all(asked, Some(&shared.asking()), (options, now_ms)).await;
        let refusals: Vec<ApiError> = answers.into_iter().filter_map(|answer| answer.result.err()).collect();
        if refusals.iter().any(|error| error.code == ErrorCode::OutOfOrderSequence) {
            return Ok(shared);
        }
        // Errors in the records themselves are reported by the actual write.
        let unsure = refusals.into_iter().find(|error| error.retriable() || !error.definite());
        unsure.map_or(Ok(key), Err)
    }

    async fn create_missing(
        &self,
        context: &RequestContext,
        request: &ProduceRequest,
        refused: &[Option<ApiError>],
    ) {
        let image = self.parts().metadata.image();
        let mut missing = Vec::new();
        for (at, item) in request.items.iter().enumerate() {
            if refused.get(at).is_none_or(Option::is_none) {
                missing.push(item.topic.as_str());
            }
        }
        missing.sort_unstable();
        missing.dedup();
        missing.retain(|name| image.topic(name).is_none());
        for name in missing {
            let wait = context.deadline.saturating_duration_since(Instant::now());
            let args = CreateTopicRequest { name: name.to_owned(), wait: Some(wait), ..Default::default() };
            // Another producer may have created the topic first. After any other failure, the produce itself
            // reports an error.
            let Err(error) = self.create_topic(context, args).await else { continue };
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
pub(super) fn trace_records(context: &RequestContext, request: &mut ProduceRequest) {
    let Some(trace) = context.trace else { return };
    let parent = Bytes::from(trace.to_string());
    let state = Some(&context.trace_state).filter(|state| (1..=TRACE_STATE_MAX).contains(&state.len()));
    let state = state.map(|state| Bytes::from(state.to_string()));
    let plain = request.items.iter_mut().filter_map(|item| match &mut item.payload {
        ProducePayload::Records(records) => Some(records),
        ProducePayload::Batches(_) => None,
    });
    for record in plain.flatten().filter(|record| header(&record.headers, TRACEPARENT).is_none()) {
        record.headers.push((TRACEPARENT.to_owned(), parent.clone()));
        record.headers.extend(state.clone().map(|state| (TRACESTATE.to_owned(), state)));
    }
}

/// Builds the span attributes of a produce request from its outcomes.
pub(super) fn written(outcomes: &[ProduceOutcome]) -> SpanFacts {
    let one = if let [one] = outcomes { Some(one) } else { None };
    let count = |outcome: &ProduceOutcome| match &outcome.result {
        Ok(receipt) => usize::try_from(receipt.record_count).unwrap_or(usize::MAX),
        Err(_) => outcome.places.len(),
    };
    let offset = |one: &ProduceOutcome| one.result.as_ref().ok()?.base_offset.map(|offset| offset.0);
    let fault = outcomes.iter().find_map(|outcome| outcome.result.as_ref().err());
    SpanFacts {
        deed: Deed::Write,
        topic: outcomes.first().map(|first| first.topic.clone()).unwrap_or_default(),
        place: one.map(|one| (one.partition.0, offset(one))),
        records: outcomes.iter().map(count).sum(),
        fault: fault.map(|error| error.code.to_string()).unwrap_or_default(),
        ..SpanFacts::default()
    }
}

/// The outcome of an item that the caller is not allowed to write.
fn refusal((at, item): (usize, ProduceItem), error: ApiError, taken_ms: i64) -> ProduceOutcome {
    let count = if let ProducePayload::Records(records) = &item.payload { records.len() } else { 0 };
    ProduceOutcome {
        topic: item.topic,
        partition: item.partition.unwrap_or_default(),
        item: at,
        places: (0..count).collect(),
        taken_ms,
        append_ms: None,
        result: Err(error),
        scheduled: Vec::new(),
    }
}
