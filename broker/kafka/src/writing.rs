//! Writes a client's records, and retries when a partition has no state for the producer. The partition then
//! adopts the producer at its current sequence number.

use std::collections::BTreeSet;

use api::{Identity, ProduceItem, ProduceOutcome, ProducePayload, ProduceRequest, RequestContext};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::TopicPartition;
use wire::record::{BatchHeader, ProducerStamp};

use crate::call::Call;
use crate::transactional::is_unmapped_producer;

/// Writes records and returns one outcome per item. `transaction` holds the transactional id and whether the
/// partitions are added to the transaction implicitly.
///
/// # Errors
/// Fails if the produce request is rejected as a whole. Nothing has been written in that case.
pub(crate) async fn write(
    call: &Call,
    context: &RequestContext,
    transaction: Option<(String, bool)>,
    request: ProduceRequest,
) -> Result<Vec<ProduceOutcome>, ApiError> {
    let order = &call.session.order;
    let mut turn = order.behind_others(call.place).await;
    let unopened = if transaction.is_some() { unopened(call, &request) } else { Vec::new() };
    if turn.is_none() && !unopened.is_empty() {
        // Later batches must wait until the partition knows about the transaction, or they would overtake
        // this batch.
        turn = Some(order.turn(call.place).await);
    }
    let written = async {
        if !in_transactions(&request).is_empty() {
            call.api.authorize_transactional_id(context, transaction.as_ref().map(|(id, _)| id.as_str()))?;
        }
        begin(call, context, transaction.and_then(|(id, begins)| begins.then_some(id)), &unopened).await?;
        call.api.produce(context, request.clone()).await
    };
    let mut outcomes = match written.await {
        Ok(outcomes) => outcomes,
        Err(error) => {
            request.items.iter().for_each(|item| note(call, item, false));
            return Err(error);
        }
    };
    let mut adopted = BTreeSet::new();
    loop {
        let mut again = Vec::new();
        for outcome in outcomes.iter_mut().filter(|outcome| needs_adoption(outcome)) {
            let Some(item) = request.items.get(outcome.item) else { continue };
            if turn.is_some() {
                let result = match adopted.insert(outcome.item) {
                    true => adopt(call, context, item).await,
                    false => {
                        Err(ApiError::new(ErrorCode::NotReady, "producer state was lost after adoption"))
                    }
                };
                if let Err(error) = result {
                    // Clients treat the original error as fatal, so prefer a retriable error.
                    if error.code.retriable() {
                        outcome.result = Err(error);
                    }
                    continue;
                }
            }
            again.push((outcome.item, item.clone()));
        }
        if again.is_empty() {
            for outcome in &outcomes {
                if let Some(item) = request.items.get(outcome.item) {
                    note(call, item, outcome.result.is_ok());
                }
            }
            return Ok(outcomes);
        }
        if turn.is_none() {
            // Wait for earlier batches, because one of them may establish the producer state.
            turn = Some(order.turn(call.place).await);
        }
        let (places, items): (Vec<usize>, Vec<ProduceItem>) = again.into_iter().unzip();
        let asked = ProduceRequest { acks: request.acks, items, idempotency_key: None };
        let written = match call.api.produce(context, asked).await {
            Ok(written) => written,
            Err(error) => {
                let left = outcomes.iter_mut().filter(|outcome| places.contains(&outcome.item));
                left.for_each(|outcome| outcome.result = Err(error.clone()));
                continue;
            }
        };
        outcomes.retain(|outcome| !places.contains(&outcome.item));
        outcomes.extend(written.into_iter().filter_map(|mut outcome| {
            outcome.item = *places.get(outcome.item)?;
            Some(outcome)
        }));
    }
}

/// Returns true if the partition rejected a batch because it has no state for the producer.
fn needs_adoption(outcome: &ProduceOutcome) -> bool {
    matches!(&outcome.result, Err(error) if error.code == ErrorCode::UnknownProducer && !is_unmapped_producer(error))
}

/// Adds the partitions to the transaction `id`, starting it if necessary. Does nothing if `id` is `None` or
/// there are no partitions.
async fn begin(
    call: &Call,
    context: &RequestContext,
    id: Option<String>,
    unopened: &[(TopicPartition, Identity)],
) -> Result<(), ApiError> {
    let (Some(id), Some((_, by))) = (id, unopened.first()) else { return Ok(()) };
    let partitions = unopened.iter().map(|(of, _)| of.clone()).collect();
    let refused = call.api.join_transaction(context, (id, *by), partitions).await?;
    refused.into_iter().next().map_or(Ok(()), |refused| Err(refused.error))
}

/// Returns the partitions of transactional batches that may not know about the open transaction yet, each
/// with its producer.
fn unopened(call: &Call, request: &ProduceRequest) -> Vec<(TopicPartition, Identity)> {
    let mut found = in_transactions(request);
    found.retain(|(of, by)| !call.api.is_open_in_partition(of, *by));
    found
}

/// Records whether a producer's batch was written or rejected.
fn note(call: &Call, item: &ProduceItem, is_written: bool) {
    let order = &call.session.order;
    if is_written && order.is_whole() {
        return;
    }
    if let Some((of, first)) = first_stamp(item) {
        order.note(of, &first, is_written);
    }
}

/// Makes the partition create state for an unknown producer, starting at the sequence number of this batch.
async fn adopt(call: &Call, context: &RequestContext, item: &ProduceItem) -> Result<(), ApiError> {
    let Some((of, first)) = first_stamp(item) else {
        return Err(ApiError::new(ErrorCode::InvalidRequest, "the record batch has no producer id"));
    };
    if !call.session.order.is_next(&of, &first) {
        let message = "an earlier batch from this producer was rejected and must be retried first";
        return Err(ApiError::new(ErrorCode::NotReady, message));
    }
    call.api.adopt_producer(context, of, first).await
}

/// Returns the partitions for which the request has transactional batches, each with its producer.
fn in_transactions(request: &ProduceRequest) -> Vec<(TopicPartition, Identity)> {
    let of = |item: &ProduceItem| {
        let ProducePayload::Batches(batches) = &item.payload else { return None };
        BatchHeader::parse(batches).ok().filter(BatchHeader::is_transactional)?;
        let (of, first) = first_stamp(item)?;
        Some((of, Identity { id: first.id, epoch: first.epoch }))
    };
    request.items.iter().filter_map(of).collect()
}

fn first_stamp(item: &ProduceItem) -> Option<(TopicPartition, ProducerStamp)> {
    let ProducePayload::Batches(batches) = &item.payload else { return None };
    let first = BatchHeader::parse(batches).ok()?.producer()?;
    Some((TopicPartition { topic: item.topic.clone(), partition: item.partition? }, first))
}
