//! Splits the records of a request into items that each fit in one record batch.

use api::{Api, ProduceItem, ProducePayload, ProduceRequest, RequestContext, UnencodedRecord};
use bytes::Bytes;
use wire::ids::PartitionIndex;
use wire::limits::BATCH_BYTES_DEFAULT;

/// Maximum record bytes per batch. Leaves space for overhead within the default batch size limit.
const MAX_BATCH_PAYLOAD_BYTES: usize = BATCH_BYTES_DEFAULT - (128 << 10);
/// Estimated encoding overhead of a record, and of each header. The JSON form has more overhead, so WebSocket
/// messages that fit in one batch as JSON are never split.
pub(super) const RECORD_OVERHEAD_BYTES: usize = 32;
pub(super) const HEADER_OVERHEAD_BYTES: usize = 6;
/// Upper bounds for the batch header, and for the trace and TTL headers that the broker adds to a record.
const BATCH_HEADER_BYTES: usize = 128;
const TRACEPARENT_BYTES: usize = 72;
const TRACESTATE_NAME_BYTES: usize = 16;
const EXPIRES_BYTES: usize = 40;

/// How much of a request fits into one batch of its topic.
#[derive(Clone, Copy)]
pub(super) struct TopicBatchSizeLimit {
    /// The topic's `max_batch_bytes`.
    batch_bytes: usize,
    /// Bytes of trace headers that the broker may add to each record.
    trace_bytes: usize,
}

pub(super) fn topic_limit(
    api: &Api,
    context: &RequestContext,
    request: &ProduceRequest,
) -> Option<TopicBatchSizeLimit> {
    let batch_bytes = api.produce.split_limit(&context.principal, request)?;
    if request.idempotency_key.is_some() {
        // A retry must be split at the same records, although it may belong to another trace.
        return Some(TopicBatchSizeLimit { batch_bytes, trace_bytes: TRACEPARENT_BYTES });
    }
    let trace_bytes =
        context.trace.map_or(0, |_| TRACEPARENT_BYTES + TRACESTATE_NAME_BYTES + context.trace_state.len());
    Some(TopicBatchSizeLimit { batch_bytes, trace_bytes })
}

/// Splits the records of each partition into items. Also returns, for each item, the indexes of its records in the request.
pub(super) fn split_into_items(
    topic: &str,
    by_partition: impl IntoIterator<Item = (Option<PartitionIndex>, Vec<(usize, UnencodedRecord)>)>,
    header_overhead: usize,
    limit: Option<TopicBatchSizeLimit>,
) -> (Vec<ProduceItem>, Vec<Vec<usize>>) {
    let (mut items, mut item_indexes) = (Vec::new(), Vec::new());
    for (partition, partition_records) in by_partition {
        for chunk in split_into_batches(partition_records, header_overhead, limit) {
            let (indexes, records): (Vec<usize>, Vec<UnencodedRecord>) = chunk.into_iter().unzip();
            let payload = ProducePayload::Records(records);
            items.push(ProduceItem { topic: topic.to_owned(), partition, payload });
            item_indexes.push(indexes);
        }
    }
    (items, item_indexes)
}

/// Splits records into chunks that each fit in one batch, whichever partitions they are routed to.
fn split_into_batches(
    records: Vec<(usize, UnencodedRecord)>,
    header_overhead: usize,
    limit: Option<TopicBatchSizeLimit>,
) -> Vec<Vec<(usize, UnencodedRecord)>> {
    let TopicBatchSizeLimit { batch_bytes, trace_bytes } =
        limit.unwrap_or(TopicBatchSizeLimit { batch_bytes: usize::MAX, trace_bytes: 0 });
    let (mut chunks, mut chunk, mut bytes, mut stored) = (Vec::new(), Vec::new(), 0, BATCH_HEADER_BYTES);
    for (index, record) in records {
        let headers: usize =
            record.headers.iter().map(|(name, value)| name.len() + value.len() + header_overhead).sum();
        let size = [&record.key, &record.value].into_iter().flatten().map(Bytes::len).sum::<usize>()
            + headers
            + RECORD_OVERHEAD_BYTES;
        let stored_size = size + trace_bytes + if record.ttl.is_zero() { 0 } else { EXPIRES_BYTES };
        if (bytes + size > MAX_BATCH_PAYLOAD_BYTES || stored + stored_size > batch_bytes) && !chunk.is_empty()
        {
            chunks.push(std::mem::take(&mut chunk));
            (bytes, stored) = (0, BATCH_HEADER_BYTES);
        }
        bytes += size;
        stored += stored_size;
        chunk.push((index, record));
    }
    chunks.push(chunk);
    chunks
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_are_split_into_chunks_that_fit_a_batch() {
        let record = |_| UnencodedRecord { value: Some(vec![7; 300 << 10].into()), ..Default::default() };
        let chunks = split_into_batches(
            (0..7).map(|index| (index, record(index))).collect(),
            RECORD_OVERHEAD_BYTES,
            None,
        );
        assert_eq!(chunks.iter().map(Vec::len).collect::<Vec<_>>(), [2, 2, 2, 1]);
    }
}
