//! Finds the offsets at which the newest N records of a set of partitions start.
//!
//! Offsets do not count messages: transaction markers, aborted batches and compacted records leave gaps. So each partition is read
//! backwards, in windows of doubling size, until enough messages are found.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::Range;

use api::OffsetGaps;
use futures::TryStreamExt as _;
use futures::stream::BoxStream;
use wire::api_error::ApiError;
use wire::collect_map::CollectMap;
use wire::error_code::ErrorCode;
use wire::ids::{Offset, TopicPartition};

use super::record_json::RecordWithTopicPartition;

/// Upper bound on N across several partitions. The search reads up to N records from each, so this limits
/// both work and memory. In a single partition, a larger N counts offsets instead of records.
const MAX_NEWEST_RECORDS: usize = 10_000;

/// The records of some offset ranges, in chunks.
pub(crate) type RecordChunkStream = BoxStream<'static, Result<Vec<RecordWithTopicPartition>, ApiError>>;

/// The search state of one partition.
struct PartitionTailSearch {
    /// Offsets that have not been read yet.
    unread: Range<u64>,
    /// Number of records found so far.
    found: usize,
}

/// Returns the start offset in each partition such that together they cover the newest `count` records.
/// `logs` holds the offset range of each partition.
pub(crate) async fn find_newest(
    read: impl Fn(Vec<(TopicPartition, Range<u64>)>) -> RecordChunkStream,
    gaps: impl Fn(&TopicPartition) -> OffsetGaps,
    partitions: &[TopicPartition],
    logs: &[Range<u64>],
    count: u64,
) -> Result<Vec<u64>, ApiError> {
    let lengths = || {
        partitions
            .iter()
            .zip(logs)
            .map(|(tp, log)| gaps(tp).count_records(Offset(log.start)..Offset(log.end)))
    };
    let by_offsets =
        || partitions.iter().zip(logs).map(|(tp, log)| window_start(log, count, &gaps(tp))).collect();
    if count == 0 || lengths().sum::<u64>() <= count {
        return Ok(by_offsets());
    }
    // Within a single partition, order by offset and ignore the timestamps.
    let is_single = lengths().filter(|length| *length > 0).count() == 1;
    let limit = usize::try_from(count).unwrap_or(usize::MAX);
    if limit > MAX_NEWEST_RECORDS {
        let message = format!(
            "cannot read more than the newest {MAX_NEWEST_RECORDS} records across several partitions"
        );
        let error = ApiError::new(ErrorCode::InvalidRequest, message)
            .hint("specify a time such as @-15m, or a single partition");
        return if is_single { Ok(by_offsets()) } else { Err(error) };
    }
    let searches = logs.iter().map(|log| PartitionTailSearch { unread: log.clone(), found: 0 });
    let mut searches: BTreeMap<&TopicPartition, PartitionTailSearch> =
        partitions.iter().zip(searches).collect_map();
    let mut newest: Vec<Reverse<(i64, TopicPartition, u64)>> = Vec::new();
    let mut window = count;
    while !searches.is_empty() {
        let mut ranges = Vec::new();
        for (tp, search) in &mut searches {
            let start = window_start(&search.unread, window, &gaps(tp));
            ranges.push(((*tp).clone(), start..search.unread.end));
            search.unread.end = start;
        }
        let mut chunks = read(ranges);
        while let Some(records) = chunks.try_next().await? {
            for RecordWithTopicPartition { topic, partition, record, .. } in records {
                let tp = TopicPartition { topic: topic.to_string(), partition: partition.into() };
                if let Some(search) = searches.get_mut(&tp) {
                    search.found += 1;
                }
                newest.push(Reverse((if is_single { 0 } else { record.timestamp_ms }, tp, record.offset.0)));
            }
            newest.sort_unstable();
            newest.truncate(limit);
        }
        searches.retain(|_, search| search.found < limit && !search.unread.is_empty());
        window = window.saturating_mul(2);
    }
    let start_offset = |(tp, log): (&TopicPartition, &Range<u64>)| {
        let kept = newest.iter().filter(|Reverse((_, record_tp, _))| record_tp == tp);
        kept.map(|Reverse((.., offset))| *offset).min().unwrap_or(log.end)
    };
    Ok(partitions.iter().zip(logs).map(start_offset).collect())
}

/// Start of the last `length` offsets of a range that are outside the gaps.
pub(crate) fn window_start(offsets: &Range<u64>, length: u64, gaps: &OffsetGaps) -> u64 {
    gaps.rewind(Offset(offsets.end), length).0.max(offsets.start)
}
