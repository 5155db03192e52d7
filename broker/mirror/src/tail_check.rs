//! Detects a source that lost the end of its log, by comparing the last record of the copy with the source.

use std::ops::Range;
use std::time::Duration;

use api::{FetchRequest, Isolation, PartitionFetchRequest};
use bytes::Bytes;
use engine::metadata::topic::setting_table::CLEANUP_POLICY;
use engine::offset_gaps::DEFAULT_GAP;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep};
use wire::api_error::ApiError;
use wire::ids::{Offset, PartitionIndex, TopicIdPartition};
use wire::limits::INFLATED_BYTES_MAX;
use wire::record::{BatchHeader, OwnedRecord, RecordError, decode_records, decompress_batch, split_batches};

use crate::context::{CopiedTopic, CopyError, MirrorContext, call_source, local_deadline, not_ready};
use crate::fetch_queue::FetchKind;
use crate::source::{FetchPosition, FetchedPartition};

/// How many offsets before the end of the copy are searched for a record, in successive attempts. The last
/// offsets hold no record if the source has transaction markers or aborted records there.
const SEARCH_WINDOWS: [u64; 4] = [2, 32, 1_024, 65_536];
const LOCAL_READ_BYTES: usize = 1 << 20;
const RETRY_BACKOFF: Duration = Duration::from_millis(20);
/// Limit on the batches that comparisons with a shared budget request at once. They fit into one response.
pub(crate) const TAIL_BUDGET_BYTES: u32 = 8 << 20;

/// Checks that the source continues the copy, which holds the offsets in `log`. Returns the source's leader
/// epoch at the time of the check, or `None` if there was no record to compare. `budget` must have
/// [`TAIL_BUDGET_BYTES`] permits. Waiting for it does not count toward the timeout.
pub(crate) async fn compare_tail(
    context: &MirrorContext,
    topic: &CopiedTopic,
    partition: PartitionIndex,
    log: Range<u64>,
    budget: Option<&Semaphore>,
) -> Result<Option<u64>, CopyError> {
    let Some((last, batch_bytes)) = last_local_record(context, topic, partition, &log).await? else {
        return Ok(None);
    };
    let batch_bytes = u32::try_from(batch_bytes).unwrap_or(u32::MAX).min(TAIL_BUDGET_BYTES);
    let _permit = match budget {
        Some(budget) => budget.acquire_many(batch_bytes).await.ok(),
        None => None,
    };
    let (mut position, mut is_found) = (topic.position(partition, last.offset.0), false);
    let (deadline, mut epoch, mut next_record) = (local_deadline(), None, None);
    while position.offset < log.end {
        let (fetched, _) = context.fetches.fetch(FetchKind::Tail, position.clone()).await?;
        if fetched.end_offset < log.end {
            // A source broker that has just restarted or lost its leadership can lag behind. Only a fetch at the end
            // of the copy makes the source confirm that its log is shorter.
            let end = topic.position(partition, log.end);
            let (bounds, _) = context.fetches.fetch(FetchKind::Bounds, end).await?;
            check_source_end(&bounds, &position, log.end)?;
        }
        if fetched.log_start > position.offset {
            return Ok(None);
        }
        for batch in split_batches(fetched.batches) {
            let (header, batch) = batch.map_err(ApiError::from)?;
            if header.record_count > 0 && header.next_offset().0 > log.end {
                next_record.get_or_insert(header.base_offset);
            }
            if header.record_count == 0 || header.base_offset >= log.end {
                continue;
            }
            for record in source_records_in(&header, &batch, position.offset..log.end)? {
                if record != last {
                    return Err(diverged(&position, record.offset));
                }
                is_found = true;
            }
        }
        if fetched.next_offset <= position.offset {
            if Instant::now() >= deadline {
                return Err(not_ready(format!(
                    "the source cluster cannot return the last records of {}",
                    position.partition
                ))
                .into());
            }
            sleep(RETRY_BACKOFF).await;
        }
        position.offset = position.offset.max(fetched.next_offset);
        epoch = epoch.or(Some(fetched.leader_epoch));
    }
    // Compaction does not explain a missing record at the start of a recovery's gap.
    let is_in_gap = next_record.unwrap_or(position.offset).saturating_sub(log.end) >= DEFAULT_GAP / 2;
    if is_found || !is_in_gap && is_compacted(context, topic).await? {
        Ok(epoch)
    } else {
        Err(diverged(&position, last.offset))
    }
}

/// Fails if the source's log ends before `end`, the end of the copy.
pub(crate) fn check_source_end(
    fetched: &FetchedPartition,
    position: &FetchPosition,
    end: u64,
) -> Result<(), CopyError> {
    if fetched.end_offset >= end {
        return Ok(());
    }
    Err(CopyError::Stop(format!(
        "the source cluster has lost records: {} ends at offset {} there, but at {end} in this cluster",
        position.partition, fetched.end_offset
    )))
}

fn diverged(position: &FetchPosition, offset: Offset) -> CopyError {
    CopyError::Stop(format!(
        "the source cluster has diverged: its record at offset {offset} of {} differs from the copy",
        position.partition
    ))
}

/// Queries the source, because it can compact a topic before the copy has received the setting.
pub(crate) async fn is_compacted(context: &MirrorContext, topic: &CopiedTopic) -> Result<bool, ApiError> {
    let names = [topic.local.name.clone()];
    let settings = call_source(context.source.reader.topic_settings(&names)).await?;
    let policy = settings.first().and_then(|topic| topic.settings.get(CLEANUP_POLICY));
    Ok(topic.local.is_compacted() || policy.is_some_and(|policy| policy.contains("compact")))
}

/// Returns the last record of the copy, and the size of its batch in bytes.
async fn last_local_record(
    context: &MirrorContext,
    topic: &CopiedTopic,
    partition: PartitionIndex,
    log: &Range<u64>,
) -> Result<Option<(OwnedRecord, usize)>, CopyError> {
    let gaps = context.image().offset_gaps(TopicIdPartition { topic: topic.local.id, partition }).clone();
    let mut searched_from = log.end;
    for window in SEARCH_WINDOWS {
        let from = gaps.rewind(Offset(log.end), window).0.max(log.start);
        let (mut next, mut last) = (from, None);
        while next < searched_from {
            for batch in read_local(context, topic, partition, next).await? {
                let header = BatchHeader::parse(&batch).map_err(ApiError::from)?;
                if header.record_count > 0 && header.base_offset < searched_from {
                    last = Some((header, batch));
                }
                next = header.next_offset().0;
            }
        }
        if let Some((header, batch)) = last {
            return Ok(records_in(&header, &batch, log.clone())?.pop().map(|record| (record, batch.len())));
        }
        searched_from = from;
    }
    Ok(None)
}

/// Reads at least one batch of the copy.
async fn read_local(
    context: &MirrorContext,
    topic: &CopiedTopic,
    partition: PartitionIndex,
    offset: u64,
) -> Result<Vec<Bytes>, ApiError> {
    let (topic, offset, max_bytes) = (topic.local.name.clone(), Offset(offset), LOCAL_READ_BYTES);
    let items = vec![PartitionFetchRequest { topic, partition, offset, max_bytes, leader_epoch: None }];
    let (wait, isolation) = (Duration::ZERO, Isolation::Committed);
    let request = FetchRequest { items, min_bytes: 1, max_bytes, wait, isolation, filter: None };
    let fetched = context.api.records.fetch(&context.local_request()?, request).await?.pop();
    let batches =
        fetched.map(|fetched| fetched.result).transpose()?.map(|fetched| Vec::from(fetched.batches));
    batches
        .filter(|batches| !batches.is_empty())
        .ok_or_else(|| not_ready("the last records of the mirrored copy are not readable yet"))
}

/// Accepts any compression ratio, because the copy stores a batch uncompressed if its ratio is too high to decode.
fn source_records_in(
    header: &BatchHeader,
    batch: &[u8],
    offsets: Range<u64>,
) -> Result<Vec<OwnedRecord>, CopyError> {
    let batch = decompress_batch(batch, INFLATED_BYTES_MAX).map_err(|error| undecodable(header, error))?;
    records_in(header, &batch, offsets)
}

fn records_in(
    header: &BatchHeader,
    batch: &[u8],
    offsets: Range<u64>,
) -> Result<Vec<OwnedRecord>, CopyError> {
    let mut records =
        decode_records(batch, INFLATED_BYTES_MAX).map_err(|error| undecodable(header, error))?;
    records.retain(|record| offsets.contains(&record.offset.0));
    Ok(records)
}

/// Only a checksum error can go away, because another replica may have the intact batch.
fn undecodable(header: &BatchHeader, error: RecordError) -> CopyError {
    match error {
        RecordError::Crc { .. } => CopyError::Transient(error.into()),
        _ => CopyError::Stop(format!("the batch at offset {} cannot be read: {error}", header.base_offset)),
    }
}

#[cfg(test)]
mod tests {
    use wire::record::{BATCH_HEADER_LEN, Compression, RecordBatchBuilder, seal};

    use super::*;

    /// Returns a zstd batch with a compression ratio that the batch builder avoids.
    fn padded_batch(value_bytes: usize) -> (BatchHeader, Vec<u8>) {
        let (mut builder, value) = (RecordBatchBuilder::new(Compression::None), vec![0; value_bytes]);
        builder.push(1, None, Some(value.as_slice()), &[]);
        let mut batch = builder.build().unwrap().to_vec();
        let records = batch.split_off(BATCH_HEADER_LEN);
        batch.extend(zstd::bulk::compress(&records, 1).unwrap());
        let length = u32::try_from(batch.len() - 12).unwrap();
        batch[8..12].copy_from_slice(&length.to_be_bytes());
        batch[22] |= 4;
        seal(&mut batch);
        (BatchHeader::parse(&batch).unwrap(), batch)
    }

    #[test]
    fn highly_compressed_batch_is_compared_or_stops_the_topic() {
        let (header, mut batch) = padded_batch(2_000_000);
        assert!(source_records_in(&header, &batch, 0..1).is_ok_and(|records| records.len() == 1));
        assert!(matches!(records_in(&header, &batch, 0..1), Err(CopyError::Stop(_))));
        batch[BATCH_HEADER_LEN] ^= 1;
        assert!(matches!(source_records_in(&header, &batch, 0..1), Err(CopyError::Transient(_))));

        let (header, batch) = padded_batch(INFLATED_BYTES_MAX);
        assert!(matches!(source_records_in(&header, &batch, 0..1), Err(CopyError::Stop(_))));
    }
}
