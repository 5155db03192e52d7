//! Writes records through `api`, and reports the result of each record.

use std::collections::BTreeMap;

use api::{
    Acks, Api, FetchRequest, Isolation, PartitionFetchRequest, PartitionProduceOutcome, ProducePayload,
    ProduceRequest, PutKeyResult, RequestContext, UnencodedRecord,
};
use schemars::JsonSchema;
use serde::Serialize;
use wire::api_error::ApiError;
use wire::ids::{Offset, PartitionIndex};
use wire::record::BatchHeader;

use super::batch_splitting::{HEADER_OVERHEAD_BYTES, RECORD_OVERHEAD_BYTES, split_into_items, topic_limit};
use crate::rest::framework::argument_lookup;

/// The result of producing a record.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "Written")]
pub(crate) struct ProduceRecordResult {
    /// The topic name.
    topic: String,
    /// The partition index, or null for a delayed record.
    pub(super) partition: Option<u32>,
    /// The record's offset. Null for a delayed record, or if `acks` is not `all`.
    pub(super) offset: Option<u64>,
    /// The record timestamp, as Unix time in milliseconds.
    pub(super) timestamp_ms: i64,
    /// True if the record had already been written with the same idempotency key.
    pub(super) duplicate: bool,
    /// The ID of a delayed record, which can be used to cancel it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) schedule_id: Option<String>,
    /// Present and true if the broker stores records in memory (`storage.mode`), and loses them when it exits.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) in_memory: Option<bool>,
}

impl ProduceRecordResult {
    pub(in crate::rest) fn from_put(api: &Api, topic: String, put: &PutKeyResult) -> Self {
        let (partition, offset) = (Some(put.partition.0), Some(put.offset.0));
        let (timestamp_ms, duplicate) = (put.timestamp_ms, put.receipt.duplicate);
        let in_memory = api.records.is_in_memory().then_some(true);
        Self { topic, partition, offset, timestamp_ms, duplicate, schedule_id: None, in_memory }
    }

    /// Gives a duplicate that is alone in its batch the timestamp of the stored record.
    pub(super) async fn restore_timestamp(&mut self, api: &Api, context: &RequestContext) {
        if let (true, Some(partition), Some(offset)) = (self.duplicate, self.partition, self.offset) {
            let stored =
                Box::pin(stored_timestamp(api, context, &self.topic, partition, Offset(offset))).await;
            self.timestamp_ms = stored.unwrap_or(self.timestamp_ms);
        }
    }

    /// Builds the result for the record at position `number` among those written together. `sent_ms` is the
    /// timestamp that the client supplied, or 0.
    ///
    /// # Errors
    /// The error that prevented the write.
    pub(super) fn from_outcome(
        api: &Api,
        outcome: &PartitionProduceOutcome,
        number: u64,
        sent_ms: i64,
    ) -> Result<Self, ApiError> {
        let receipt = outcome.result.as_ref().map_err(ApiError::clone)?;
        let index = usize::try_from(number).unwrap_or(usize::MAX);
        let schedule_id = outcome.delayed_ids.get(index).cloned();
        Ok(Self {
            topic: outcome.topic.clone(),
            partition: schedule_id.is_none().then_some(outcome.partition.0),
            offset: receipt.base_offset.map(|base| base.0 + number),
            timestamp_ms: outcome.append_ms.unwrap_or(if sent_ms == 0 {
                outcome.received_ms
            } else {
                sent_ms
            }),
            duplicate: receipt.duplicate,
            schedule_id,
            in_memory: api.records.is_in_memory().then_some(true),
        })
    }
}

/// Writes records to one topic in a single produce request. Returns the result for each record, in order.
pub(crate) async fn write_records(
    api: &Api,
    context: &RequestContext,
    (topic, acks, idempotency_key): (&str, Acks, Option<String>),
    messages: Vec<(Option<PartitionIndex>, UnencodedRecord)>,
    atomic: bool,
) -> Result<Vec<Result<ProduceRecordResult, ApiError>>, ApiError> {
    let timestamps: Vec<i64> = messages.iter().map(|(_, record)| record.timestamp_ms).collect();
    let mut by_partition: BTreeMap<Option<PartitionIndex>, Vec<(usize, UnencodedRecord)>> = BTreeMap::new();
    for (index, (partition, record)) in messages.into_iter().enumerate() {
        by_partition.entry(partition).or_default().push((index, record));
    }
    // A retry with the same idempotency key must be split at the same records, whichever broker version
    // handles it.
    let header_overhead =
        if idempotency_key.is_some() { RECORD_OVERHEAD_BYTES } else { HEADER_OVERHEAD_BYTES };
    let (items, mut item_indexes) = split_into_items(topic, by_partition, header_overhead, None);
    let mut request = ProduceRequest { acks, items, idempotency_key };
    if let Some(limit) = (timestamps.len() > 1).then(|| topic_limit(api, context, &request)).flatten() {
        let by_partition = request.items.into_iter().zip(item_indexes).filter_map(|(item, indexes)| {
            let ProducePayload::Records(records) = item.payload else { return None };
            Some((item.partition, indexes.into_iter().zip(records).collect()))
        });
        (request.items, item_indexes) = split_into_items(topic, by_partition, header_overhead, Some(limit));
    }
    let mut results: Vec<_> = timestamps.iter().map(|_| Err(argument_lookup::missing_result())).collect();
    let outcomes = match atomic {
        true => api.produce.produce_atomically(context, request, None).await?,
        false => api.produce.produce(context, request).await?,
    };
    for mut outcome in outcomes {
        let record_indexes =
            item_indexes.get(outcome.item_index).ok_or_else(argument_lookup::missing_result)?;
        if let Err(error) = &mut outcome.result {
            api::renumber_violation(error, record_indexes);
        }
        for (number, position) in (0..).zip(&outcome.record_indexes) {
            let index = record_indexes.get(*position).copied().unwrap_or(usize::MAX);
            if let (Some(result), Some(sent_ms)) = (results.get_mut(index), timestamps.get(index)) {
                *result = ProduceRecordResult::from_outcome(api, &outcome, number, *sent_ms);
            }
        }
    }
    Ok(results)
}

/// Returns the timestamp of the first record of a batch, or `None` if the record no longer exists.
pub(in crate::rest) async fn stored_timestamp(
    api: &Api,
    context: &RequestContext,
    topic: &str,
    partition: u32,
    offset: Offset,
) -> Option<i64> {
    // The client did not request this read, so it must not be audited as a denial.
    if !api.access.may_read(context, topic) {
        return None;
    }
    let (topic, partition, max_bytes) = (topic.to_owned(), PartitionIndex(partition), 1);
    let item = PartitionFetchRequest { topic, partition, offset, max_bytes, leader_epoch: None };
    let wait = std::time::Duration::ZERO;
    // An earlier transaction may still be open.
    let isolation = Isolation::Uncommitted;
    let request = FetchRequest { items: vec![item], min_bytes: 0, max_bytes, wait, isolation, filter: None };
    let fetched = api.records.fetch(context, request).await.ok()?.pop()?.result.ok()?;
    let header = BatchHeader::parse(fetched.batches.first()?).ok()?;
    Some(if header.has_append_time() { header.max_timestamp } else { header.base_timestamp })
}
