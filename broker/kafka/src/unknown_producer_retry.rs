//! Writes a client's records, and retries when a partition has no state for the producer. The partition then
//! adopts the producer at its current sequence number. It also retries after [gaps](crate::sequence_gaps).

use std::collections::BTreeSet;

use api::{
    PartitionProduceOutcome, ProduceItem, ProducePayload, ProduceRequest, ProducerIdentity, RequestContext,
};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::TopicPartition;
use wire::record::{BatchHeader, ProducerStamp};

use crate::request_context::{KafkaRequestContext, to_topic_partition};
use crate::request_ordering::ANY_TOPIC;
use crate::transaction_conversions::is_unmapped_producer;

/// Writes records and returns one outcome per item. `transaction` holds the transactional id and whether the
/// partitions are added to the transaction implicitly.
///
/// # Errors
/// Fails if the produce request is rejected as a whole. Nothing has been written in that case.
pub(crate) async fn produce_with_retry(
    call: &KafkaRequestContext,
    context: &RequestContext,
    transaction: Option<(String, bool)>,
    request: ProduceRequest,
) -> Result<Vec<PartitionProduceOutcome>, ApiError> {
    let order = &call.session.order;
    let mut turn = order.wait_if_contended(call.sequence).await;
    let to_add = if transaction.is_some() { partitions_to_add(call, &request) } else { Vec::new() };
    if turn.is_none() && !to_add.is_empty() {
        // Later batches must wait until the partition knows about the transaction, or they would overtake
        // this batch.
        turn = Some(order.wait_for_turn(call.sequence).await);
    }
    let attempt = async {
        if !transactional_partitions(&request).is_empty() {
            call.api
                .records
                .authorize_transactional_id(context, transaction.as_ref().map(|(id, _)| id.as_str()))?;
        }
        add_to_txn(call, context, transaction.and_then(|(id, add)| add.then_some(id)), &to_add).await?;
        call.api.produce.produce(context, request.clone()).await
    };
    let mut outcomes = match attempt.await {
        Ok(outcomes) => outcomes,
        Err(error) => {
            request.items.iter().for_each(|item| record_batch_outcome(call, item, false));
            return Err(error);
        }
    };
    retry_after_gaps(call, context, &request, &mut outcomes).await;
    let mut adopted = BTreeSet::new();
    loop {
        let mut retries = Vec::new();
        for outcome in outcomes.iter_mut().filter(|outcome| needs_adoption(outcome)) {
            let Some(item) = request.items.get(outcome.item_index) else { continue };
            if turn.is_some() {
                let result = match adopted.insert(outcome.item_index) {
                    true => adopt_producer(call, context, item).await,
                    false => Err(ApiError::new(
                        ErrorCode::NotReady,
                        "the partition lost the producer's state again after the broker had recreated it",
                    )),
                };
                if let Err(error) = result {
                    // Clients treat the original error as fatal, so prefer a retriable error.
                    if error.code.retriable() {
                        outcome.result = Err(error);
                    }
                    continue;
                }
            }
            retries.push((outcome.item_index, item.clone()));
        }
        if retries.is_empty() {
            for outcome in &outcomes {
                if let Some(item) = request.items.get(outcome.item_index) {
                    record_batch_outcome(call, item, outcome.result.is_ok());
                }
            }
            return Ok(outcomes);
        }
        if turn.is_none() {
            // Wait for earlier batches, because one of them may establish the producer state.
            turn = Some(order.wait_for_turn(call.sequence).await);
        }
        let (retry_indexes, items): (Vec<usize>, Vec<ProduceItem>) = retries.into_iter().unzip();
        let retry_request = ProduceRequest { acks: request.acks, items, idempotency_key: None };
        let retried = match call.api.produce.produce(context, retry_request).await {
            Ok(retried) => retried,
            Err(error) => {
                let remaining =
                    outcomes.iter_mut().filter(|outcome| retry_indexes.contains(&outcome.item_index));
                remaining.for_each(|outcome| outcome.result = Err(error.clone()));
                continue;
            }
        };
        outcomes.retain(|outcome| !retry_indexes.contains(&outcome.item_index));
        outcomes.extend(retried.into_iter().filter_map(|mut outcome| {
            outcome.item_index = *retry_indexes.get(outcome.item_index)?;
            Some(outcome)
        }));
    }
}

/// Writes the out-of-order items again whose producer will never fill the gap, and replaces their outcomes.
async fn retry_after_gaps(
    call: &KafkaRequestContext,
    context: &RequestContext,
    request: &ProduceRequest,
    outcomes: &mut [PartitionProduceOutcome],
) {
    for outcome in outcomes {
        let item_index = outcome.item_index;
        if outcome.result.as_ref().is_err_and(|error| error.code == ErrorCode::OutOfOrderSequence)
            && call.api.records.stores_sequence_conflicts()
            && let Some(rejected) = request.items.get(item_index)
            && let Some(item) = call.settings.sequence_gaps.record_rejection(rejected)
        {
            let retry = ProduceRequest { acks: request.acks, items: vec![item], idempotency_key: None };
            // A request that fails as a whole has written nothing, so the first outcome remains true.
            if let Some(retried) = call.api.produce.produce(context, retry).await.unwrap_or_default().pop() {
                *outcome = PartitionProduceOutcome { item_index, ..retried };
            }
        }
    }
}

/// Returns true if the partition rejected a batch because it has no state for the producer.
fn needs_adoption(outcome: &PartitionProduceOutcome) -> bool {
    outcome.result.as_ref().is_err_and(|error| {
        error.code == ErrorCode::UnknownProducer
            && !is_unmapped_producer(error)
            && !api::is_sequence_conflict(error)
    })
}

/// Adds the partitions to the transaction `id`, starting it if necessary. Does nothing if `id` is `None` or
/// there are no partitions.
async fn add_to_txn(
    call: &KafkaRequestContext,
    context: &RequestContext,
    id: Option<String>,
    to_add: &[(TopicPartition, ProducerIdentity)],
) -> Result<(), ApiError> {
    let (Some(id), Some((_, producer))) = (id, to_add.first()) else { return Ok(()) };
    let partitions = to_add.iter().map(|(partition, _)| partition.clone()).collect();
    let rejected =
        call.api.transactions.add_partitions_to_transaction(context, (id, *producer), partitions).await?;
    rejected.into_iter().next().map_or(Ok(()), |rejected| Err(rejected.error))
}

/// Returns the partitions of transactional batches that may not know about the open transaction yet, each
/// with its producer.
fn partitions_to_add(
    call: &KafkaRequestContext,
    request: &ProduceRequest,
) -> Vec<(TopicPartition, ProducerIdentity)> {
    let mut partitions = transactional_partitions(request);
    partitions
        .retain(|(partition, producer)| !call.api.transactions.is_open_in_partition(partition, *producer));
    partitions
}

/// Records whether a producer's batch was written or rejected.
fn record_batch_outcome(call: &KafkaRequestContext, item: &ProduceItem, is_written: bool) {
    let order = &call.session.order;
    if is_written && order.has_no_rejections() {
        return;
    }
    if let Some((partition, stamp)) = first_batch_stamp(item) {
        order.record_outcome(partition, &stamp, is_written);
    }
}

/// Records a batch that was rejected for its topic id. The topic is unknown, so the rejection applies to this
/// partition index in every topic.
pub(crate) fn record_unknown_topic(call: &KafkaRequestContext, index: i32, batches: &[u8]) {
    if let Some(stamp) = BatchHeader::parse(batches).ok().and_then(|header| header.producer()) {
        call.session.order.record_outcome(to_topic_partition(ANY_TOPIC, index), &stamp, false);
    }
}

/// Makes the partition create state for an unknown producer, starting at the sequence number of this batch.
async fn adopt_producer(
    call: &KafkaRequestContext,
    context: &RequestContext,
    item: &ProduceItem,
) -> Result<(), ApiError> {
    let Some((partition, stamp)) = first_batch_stamp(item) else {
        return Err(ApiError::new(ErrorCode::InvalidRequest, "the record batch has no producer id"));
    };
    if !call.session.order.is_next_batch(&partition, &stamp) {
        let message = "an earlier batch from this producer was rejected and must be retried first";
        return Err(ApiError::new(ErrorCode::NotReady, message));
    }
    call.api.records.adopt_producer(context, partition, stamp).await
}

/// Returns the partitions for which the request has transactional batches, each with its producer.
fn transactional_partitions(request: &ProduceRequest) -> Vec<(TopicPartition, ProducerIdentity)> {
    let transactional_partition = |item: &ProduceItem| {
        let ProducePayload::Batches(batches) = &item.payload else { return None };
        BatchHeader::parse(batches).ok().filter(BatchHeader::is_transactional)?;
        let (partition, stamp) = first_batch_stamp(item)?;
        Some((partition, ProducerIdentity { id: stamp.id, epoch: stamp.epoch }))
    };
    request.items.iter().filter_map(transactional_partition).collect()
}

fn first_batch_stamp(item: &ProduceItem) -> Option<(TopicPartition, ProducerStamp)> {
    let ProducePayload::Batches(batches) = &item.payload else { return None };
    let stamp = BatchHeader::parse(batches).ok()?.producer()?;
    Some((TopicPartition { topic: item.topic.clone(), partition: item.partition? }, stamp))
}
