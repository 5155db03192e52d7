//! Decides whether a frontend may split a request further, to fit the `max_batch_bytes` of its topic.
//!
//! Producer ids derived from an idempotency key include the index of the item, so a retry is recognised only if it is split like the
//! first attempt. Older brokers ignore the topic's limit. A keyed request is therefore split further only if they cannot have written
//! any part of it.

use std::collections::BTreeMap;

use engine::metadata::feature_level;
use wire::ids::PartitionIndex;
use wire::limits::BATCH_BYTES_DEFAULT;
use wire::murmur2::partition_for_key;
use wire::record::{Compression, RecordBatchBuilder};

use crate::produce::ProduceHandler;
use crate::produce::idempotency_key_transaction::transactional_id;
use crate::records::idempotency::IdempotencyKey;
use crate::records::produce_types::EXPIRES_AT_HEADER;
use crate::{Principal, ProduceItem, ProducePayload, ProduceRequest, UnencodedRecord};

/// Has the length of the shortest value of the [`EXPIRES_AT_HEADER`] header.
const SHORTEST_EXPIRY: &[u8] = b"1000000000000";

impl ProduceHandler {
    /// The size of the largest batch that the topic of `request` accepts. All items must be for one topic. `None` if the topic is
    /// unknown, or if the items must stay as they are so that a retry is recognised.
    #[must_use]
    pub fn split_limit(&self, principal: &Principal, request: &ProduceRequest) -> Option<usize> {
        let image = self.access.deps().metadata.image();
        let topic = image.topic(&request.items.first()?.topic)?;
        let limit = usize::try_from(topic.config.max_batch_bytes).ok()?;
        let Some(text) = &request.idempotency_key else { return Some(limit) };
        // Below that level, the checksum of an atomic request depends on its items. Such a request is cut into batches later anyway.
        if image.feature_level < feature_level::KEY_CHECKSUMS
            || image.transactions.get(&transactional_id(principal, text)).is_some()
            || limit >= BATCH_BYTES_DEFAULT
        {
            return None;
        }
        let key = IdempotencyKey::new_internal(text).ok()?;
        let partitions = u32::try_from(topic.partitions.len()).unwrap_or(u32::MAX).max(1);
        let is_writable = |item: &ProduceItem| is_partly_writable(item, &key, partitions, limit);
        (!request.items.iter().any(is_writable)).then_some(limit)
    }
}

/// True if any of the batches that `item` is packed into can be accepted.
fn is_partly_writable(item: &ProduceItem, key: &IdempotencyKey, partitions: u32, limit: usize) -> bool {
    let ProducePayload::Records(records) = &item.payload else { return true };
    // Delayed records are written to an internal topic, whose batch size limit is the maximum allowed.
    if records.iter().any(|record| record.deliver_at_ms != 0 || !record.delay.is_zero()) {
        return true;
    }
    let mut batches: BTreeMap<PartitionIndex, Vec<&UnencodedRecord>> = BTreeMap::new();
    for record in records {
        let partition = item.partition.unwrap_or_else(|| match &record.key {
            Some(record_key) => partition_for_key(record_key, partitions),
            None => key.partition(partitions),
        });
        batches.entry(partition).or_default().push(record);
    }
    batches.values().any(|records| min_batch_bytes(records) <= limit)
}

/// A lower bound for the size of a batch. It must be equal for all attempts, so it ignores the clock and the request's trace.
fn min_batch_bytes(records: &[&UnencodedRecord]) -> usize {
    let has_timestamps = records.iter().all(|record| record.timestamp_ms != 0);
    let mut builder = RecordBatchBuilder::new(Compression::None);
    for record in records {
        let mut headers: Vec<(&str, &[u8])> =
            record.headers.iter().map(|(name, value)| (name.as_str(), value.as_ref())).collect();
        if !record.ttl.is_zero() {
            headers.push((EXPIRES_AT_HEADER, SHORTEST_EXPIRY));
        }
        let timestamp_ms = if has_timestamps { record.timestamp_ms } else { 0 };
        builder.push(timestamp_ms, record.key.as_deref(), record.value.as_deref(), &headers);
    }
    builder.build().map_or(usize::MAX, |batch| batch.len())
}
