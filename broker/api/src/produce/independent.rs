//! Produces the records of unrelated SDK calls that share a request.
//!
//! Each record is validated alone. The valid ones form one batch per partition, which carries the producer ID and
//! the sequence number of their first request. A retry forms the same batches, so a partition needs only one entry
//! per producer to recognize them. A record with an application's idempotency key has a batch of its own.
//!
//! No write waits for a leader. The client retries instead, so an unavailable partition occupies no connections.

use std::collections::BTreeMap;
use std::sync::Arc;

use engine::metadata::feature_level::SDK_PRODUCERS;
use engine::metadata::image::{MetadataImage, Topic};
use engine::runtime::FanOutLimiter;
use engine::security::{QuotaMetric, ResourceKind};
use futures::future::{BoxFuture, join, join_all};
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::PartitionIndex;
use wire::murmur2::partition_for_key;
use wire::record::BATCH_HEADER_LEN;

use super::independent_types::{
    IndependentOutcome, IndependentProduceRequest, IndependentRecord, ProducerSequence,
};
use super::{ProduceHandler, add_trace_context, denied_outcome, produce_span_facts};
use crate::access::audit::pending_entries::AdmittedRequestAudit;
use crate::access::tracing_spans::{ActiveSpan, SpanAttributes};
use crate::queues::runtime::delayed_record_delivery::{SCHEDULE_TOPIC, to_scheduled_outcome};
use crate::records::coalesce_queue::max_encoded_size;
use crate::records::idempotency::IdempotencyKey;
use crate::records::produce_types::ProduceWriteOptions;
use crate::schemas::validator::{is_unknown_id, validation_deadline};
use crate::{
    Acks, Operation, PartitionProduceOutcome, ProduceItem, ProducePayload, ProduceRequest, RequestContext,
    UnencodedRecord, count, invalid,
};

/// The sequence number is stored in the 15 bits of a producer epoch.
const MAX_SEQUENCE: u16 = 30_000;

/// The state that all writes of a request share.
struct SharedRequest {
    context: RequestContext,
    validation_deadline: Instant,
    limiter: FanOutLimiter,
    report: Box<dyn Fn(IndependentOutcome) + Send + Sync>,
}

struct ValidRecord {
    index: usize,
    partition: Option<PartitionIndex>,
    record: UnencodedRecord,
    is_delayed: bool,
    span: Option<ActiveSpan>,
}

impl ProduceHandler {
    /// Writes records that each succeed or fail on their own. Calls `report` with each outcome as soon as it is known.
    ///
    /// # Errors
    /// The errors common to all requests, or `NotSupported` below [`SDK_PRODUCERS`]. Nothing is reported then.
    pub fn produce_independently(
        &self,
        context: &RequestContext,
        request: IndependentProduceRequest,
        report: Box<dyn Fn(IndependentOutcome) + Send + Sync>,
    ) -> BoxFuture<'_, Result<(), ApiError>> {
        let (admitted, context) =
            (self.access.admit(context, Operation::ProduceIndependently, &[]), context.clone());
        self.access.run_admitted(admitted, async move {
            let IndependentProduceRequest { is_retry, records, unparsed } = request;
            records.iter().try_for_each(|record| check_producer(&record.first_request))?;
            if self.access.deps().metadata.image().feature_level < SDK_PRODUCERS {
                Box::pin(self.require_sdk_producers(is_retry, context.deadline)).await?;
            }
            unparsed
                .into_iter()
                .for_each(|(index, error)| report(IndependentOutcome::Failed(vec![index], error)));
            let (validation_deadline, limiter) = (validation_deadline(), FanOutLimiter::default());
            let shared = SharedRequest { context, validation_deadline, limiter, report };
            let (mut with_keys, mut by_topic) = (Vec::new(), BTreeMap::<_, Vec<_>>::new());
            for mut record in records {
                match record.idempotency_key {
                    Some(_) => with_keys.push(self.write_with_own_key(&shared, record)),
                    None => by_topic
                        .entry((std::mem::take(&mut record.topic), record.first_request.clone()))
                        .or_default()
                        .push(record),
                }
            }
            let topics =
                by_topic.into_iter().map(|(topic, records)| self.write_topic(&shared, topic, records));
            join(join_all(topics), join_all(with_keys)).await;
            Ok(())
        })
    }

    /// After `NotSupported`, a client sends its records in other requests. That error must therefore prove that no
    /// earlier attempt has written them through a broker that already knew the new feature level.
    async fn require_sdk_producers(&self, is_retry: bool, deadline: Instant) -> Result<(), ApiError> {
        if is_retry {
            self.access.deps().metadata.refresh(deadline).await?;
        }
        let message = "independent records are not available until the cluster upgrade is finalized";
        self.access.require_feature_level(SDK_PRODUCERS, message, deadline).await
    }

    async fn write_with_own_key(&self, shared: &SharedRequest, record: IndependentRecord) {
        let IndependentRecord { index, topic, partition, record, idempotency_key, trace, .. } = record;
        let (trace, trace_state) = trace.unzip();
        let context =
            RequestContext { trace, trace_state: trace_state.unwrap_or_default(), ..shared.context.clone() };
        let write = async {
            let items =
                vec![ProduceItem { topic, partition, payload: ProducePayload::Records(vec![record?]) }];
            let request = ProduceRequest { acks: Acks::All, items, idempotency_key };
            into_written(
                self.run_produce(&context, request, Ok(AdmittedRequestAudit::default()), true).await?,
            )
        };
        (shared.report)(to_outcome(write.await, vec![index], Vec::new()));
    }

    async fn write_topic(
        &self,
        shared: &SharedRequest,
        (name, first_request): (String, ProducerSequence),
        records: Vec<IndependentRecord>,
    ) {
        let (started, indexes) = (Instant::now(), records.iter().map(|record| record.index).collect());
        let (topic, valid) = match self.validate_topic(shared, &name, records).await {
            Ok(validated) => validated,
            Err(error) => return (shared.report)(IndependentOutcome::Failed(indexes, error)),
        };
        let key = IdempotencyKey::for_http_producer(
            &first_request.producer_id,
            first_request.sequence,
            &name,
            &shared.context.principal,
        );
        let (delayed, immediate): (Vec<_>, Vec<_>) = valid.into_iter().partition(|record| record.is_delayed);
        let write_delayed = async {
            if !delayed.is_empty() {
                Box::pin(self.write_delayed(shared, &key, &name, delayed)).await;
            }
        };
        join(self.write_partitions(shared, &key, &name, &topic, immediate), write_delayed).await;
        self.access.metrics().produce_seconds(Acks::All).observe(started.elapsed().as_secs_f64());
    }

    /// Reports the invalid records of a topic, and returns the others.
    ///
    /// # Errors
    /// An error for all records. That includes any retriable error of a single record, which later records would
    /// otherwise overtake, and whose retry would change its batch.
    async fn validate_topic(
        &self,
        shared: &SharedRequest,
        name: &str,
        records: Vec<IndependentRecord>,
    ) -> Result<(Arc<Topic>, Vec<ValidRecord>), ApiError> {
        let (context, metadata) = (&shared.context, &self.access.deps().metadata);
        // Each batch is charged to the quota when it is written, because the client resends deferred records.
        self.authorize_write(context, name, 0)?;
        if self.access.deps().config.topics.auto_create {
            self.create_missing_topics(context, [name].into()).await;
        }
        self.records.refresh_if_topics_unknown([name].into(), context.deadline).await;
        let image = metadata.image();
        let topic = self.records.routing.topic(&image, name).inspect_err(|error| {
            self.count_rejection(context, name, records.len(), error);
        })?;
        let (mut valid, mut rejected) = (Vec::with_capacity(records.len()), Vec::new());
        for record in records {
            let (index, bytes) = (record.index, record.record.as_ref().map_or(0, UnencodedRecord::bytes));
            match self.validate_independent(shared, &image, topic, record) {
                Ok(record) => valid.push(record),
                Err(error) => {
                    self.count_rejection(context, name, 1, &error);
                    self.access.charge_quota_after_read(context, QuotaMetric::Produced, name, bytes);
                    rejected.push((index, error));
                }
            }
        }
        let unknown_ids: Vec<_> =
            rejected.iter_mut().map(|(_, error)| error).filter(|error| is_unknown_id(error)).collect();
        if !unknown_ids.is_empty() {
            let topics = [name.to_owned()];
            Box::pin(self.records.schemas.confirm_violations(
                (image.version, &topics),
                unknown_ids,
                context.deadline,
            ))
            .await;
        }
        if let Some((_, error)) = rejected.iter().find(|(_, error)| error.retriable()) {
            return Err(error.clone());
        }
        for (index, error) in rejected {
            (shared.report)(IndependentOutcome::Failed(vec![index], error));
        }
        Ok((topic.clone(), valid))
    }

    fn validate_independent(
        &self,
        shared: &SharedRequest,
        image: &MetadataImage,
        topic: &Topic,
        IndependentRecord { index, partition, record, trace, .. }: IndependentRecord,
    ) -> Result<ValidRecord, ApiError> {
        let mut record = record?;
        if let Some((parent, state)) = &trace {
            add_trace_context(*parent, state, std::iter::once(&mut record));
        }
        self.records.validate_schemas(
            &topic.name,
            std::slice::from_ref(&record),
            shared.validation_deadline,
        )?;
        let (record, is_delayed) =
            self.queues.resolve_times(image, (&topic.name, partition), record, true, self.access.now_ms())?;
        if !is_delayed {
            self.records.validate_record(topic, partition, &record)?;
        }
        let span = self.access.spans().begin(|| trace.map(|(parent, _)| parent));
        Ok(ValidRecord { index, partition: partition.filter(|_| !is_delayed), record, is_delayed, span })
    }

    async fn write_delayed(
        &self,
        shared: &SharedRequest,
        key: &IdempotencyKey,
        name: &str,
        records: Vec<ValidRecord>,
    ) {
        let created = self.queues.ensure_schedule_topic(shared.context.deadline).await;
        let image = self.access.deps().metadata.image();
        match created.and_then(|()| self.records.routing.topic(&image, SCHEDULE_TOPIC)) {
            Ok(schedule) => self.write_partitions(shared, key, name, schedule, records).await,
            Err(error) => (shared.report)(IndependentOutcome::Failed(indexes_of(&records), error)),
        }
    }

    /// Writes records for the topic `name` to `destination`, which is that topic or the schedule topic.
    async fn write_partitions(
        &self,
        shared: &SharedRequest,
        key: &IdempotencyKey,
        name: &str,
        destination: &Topic,
        records: Vec<ValidRecord>,
    ) {
        let partition_count = count(destination.partitions.len());
        let keyless_partition = key.partition(partition_count);
        let mut by_partition = BTreeMap::<PartitionIndex, Vec<_>>::new();
        for valid in records {
            let by_key = || valid.record.key.as_ref().map(|key| partition_for_key(key, partition_count));
            by_partition
                .entry(valid.partition.or_else(by_key).unwrap_or(keyless_partition))
                .or_default()
                .push(valid);
        }
        let writes = by_partition.into_iter().map(|(partition, records)| {
            shared.limiter.run(Box::pin(self.write_batch(
                shared,
                key,
                name,
                (destination, partition),
                records,
            )))
        });
        join_all(writes).await;
    }

    async fn write_batch(
        &self,
        shared: &SharedRequest,
        key: &IdempotencyKey,
        name: &str,
        (destination, partition): (&Topic, PartitionIndex),
        mut records: Vec<ValidRecord>,
    ) {
        let deferred = indexes_of(&records.split_off(count_fitting(&records, destination)));
        let indexes = indexes_of(&records);
        let (records, spans): (Vec<_>, Vec<_>) =
            records.into_iter().map(|valid| (valid.record, valid.span)).unzip();
        let payload = ProducePayload::Records(records);
        let item = ProduceItem { topic: destination.name.clone(), partition: Some(partition), payload };
        let options = ProduceWriteOptions {
            waits_for_leader: false,
            ..ProduceWriteOptions::durable(shared.context.deadline)
        };
        let mut outcomes = match self.charge_batch(&shared.context, name, &item) {
            Ok(()) => self.records.append([(0, item)], Some(key), options).await,
            Err(error) => vec![denied_outcome(0, item, error, self.access.now_ms())],
        };
        if destination.name == SCHEDULE_TOPIC {
            outcomes =
                outcomes.into_iter().map(|outcome| to_scheduled_outcome(outcome, name, None)).collect();
        }
        for (number, span) in (0..).zip(spans).filter_map(|(number, span)| Some((number, span?))) {
            let batch = produce_span_facts(&outcomes);
            let position =
                batch.position.map(|(partition, base)| (partition, base.map(|base| base + number)));
            self.access.spans().end(span, SpanAttributes { position, records: 1, ..batch });
        }
        let written = into_written(outcomes).map_err(|error| {
            if error.code != ErrorCode::QuotaExceeded {
                self.access.record_rejection(&shared.context, (ResourceKind::Topic, name), &error);
            }
            if error.code == ErrorCode::KeyReused { sequence_reused_error() } else { error }
        });
        (shared.report)(match to_outcome(written, indexes, deferred) {
            IndependentOutcome::Failed(indexes, error) if destination.name != SCHEDULE_TOPIC => {
                IndependentOutcome::FailedInPartition(indexes, error, partition)
            }
            outcome => outcome,
        });
    }

    /// Charges a batch to the quotas of the topic `name`. Retries for a partition without a leader must not use them up.
    fn charge_batch(&self, context: &RequestContext, name: &str, item: &ProduceItem) -> Result<(), ApiError> {
        let image = self.access.deps().metadata.image();
        match self.records.routing.require_leader(&image, &item.topic, item.partition.unwrap_or_default()) {
            Ok(_) => {
                self.access.charge_quota(context, QuotaMetric::Produced, Some(name), item.payload.bytes())
            }
            Err(_) => Ok(()),
        }
    }
}

fn check_producer(ProducerSequence { producer_id, sequence }: &ProducerSequence) -> Result<(), ApiError> {
    if IdempotencyKey::new_internal(producer_id).is_err() {
        return Err(invalid(
            "the producer ID must be 1 to 255 visible ASCII characters",
            "use a random UUID",
        ));
    }
    if *sequence > MAX_SEQUENCE {
        return Err(invalid("the sequence number must be at most 30000", "continue with a new producer ID"));
    }
    Ok(())
}

fn sequence_reused_error() -> ApiError {
    ApiError::new(ErrorCode::KeyReused, "the producer has already used this sequence number, or a higher one")
        .reason("two processes share a producer ID, or the topic's settings have changed since an earlier attempt")
        .hint("continue with a new producer ID")
}

fn indexes_of(records: &[ValidRecord]) -> Vec<usize> {
    records.iter().map(|record| record.index).collect()
}

/// Returns how many of the first records fit into one batch. It is the same for every attempt, and at least one.
fn count_fitting(records: &[ValidRecord], topic: &Topic) -> usize {
    let mut bytes = BATCH_HEADER_LEN;
    let fitting = records.iter().take_while(|valid| {
        bytes += max_encoded_size(&valid.record);
        bytes <= topic.config.max_batch_bytes as usize
    });
    fitting.count().max(1)
}

/// Takes the only outcome of a write to one partition.
fn into_written(mut outcomes: Vec<PartitionProduceOutcome>) -> Result<PartitionProduceOutcome, ApiError> {
    let outcome =
        outcomes.pop().ok_or_else(|| ApiError::new(ErrorCode::Internal, "the write has no outcome"))?;
    outcome.result.as_ref().map_err(ApiError::clone)?;
    Ok(outcome)
}

/// The deferred records share the error of their batch, because they must not overtake it.
fn to_outcome(
    written: Result<PartitionProduceOutcome, ApiError>,
    record_indexes: Vec<usize>,
    deferred: Vec<usize>,
) -> IndependentOutcome {
    match written {
        Ok(batch) => IndependentOutcome::Written {
            batch: PartitionProduceOutcome { record_indexes, ..batch },
            deferred,
        },
        Err(error) => IndependentOutcome::Failed([record_indexes, deferred].concat(), error),
    }
}
