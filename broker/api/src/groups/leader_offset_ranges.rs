//! Queries partition leaders for the log start offset, the high watermark, the age of a record and the offset
//! for a timestamp.

use std::collections::BTreeMap;
use std::time::Duration;

use engine::metadata::image::MetadataImage;
use engine::partition::{Isolation, OffsetSpec, Replica};
use futures::future::join_all;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{BrokerId, Offset, TopicPartition};
use wire::record::BatchHeader;

use crate::groups::ConsumerGroupLayer;
use crate::routing::replica_lookup;

/// A query for the offset range of one partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct OffsetRangeQuery {
    pub(crate) topic_partition: TopicPartition,
    /// If set, also return the age of the record at this offset.
    pub(crate) age_at_offset: Option<Offset>,
    /// If set, also return the first offset at or after this timestamp.
    pub(crate) timestamp_ms: Option<i64>,
}

/// The offset range of a partition, as reported by its leader.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct PartitionOffsetRange {
    /// The log start offset.
    pub(crate) log_start: Offset,
    /// The offset after the last record. For a linearizable query, the first offset that is not readable yet.
    pub(crate) high_watermark: Offset,
    /// The age of the requested record, or `None` if there is no such record.
    pub(crate) age_ms: Option<u64>,
    /// The first offset at or after the requested timestamp, or `None` if there is no such record.
    pub(crate) offset_at_time: Option<Offset>,
}

/// Maximum number of partitions in one request to a broker.
const MAX_PARTITIONS_PER_RPC: usize = 2_000;
/// Limits of the scan for the first unread record: the number of reads, and the size of each.
const SKIP_READS_MAX: usize = 18;
const SKIP_READ_BYTES: usize = 512 << 10;
/// The scan reads remote records only this close to the log end, where a consumer that has read everything stops
/// before the last transaction markers.
const REMOTE_SCAN_OFFSETS: u64 = 16;

impl ConsumerGroupLayer {
    /// Sends each query to its partition's leader. Returns one result per query, in the same order.
    pub(crate) async fn offset_ranges(
        &self,
        image: &MetadataImage,
        queries: &[OffsetRangeQuery],
        linearizable: bool,
        deadline: Instant,
    ) -> Vec<Result<PartitionOffsetRange, ApiError>> {
        let mut results: Vec<Result<PartitionOffsetRange, ApiError>> = Vec::with_capacity(queries.len());
        let mut by_leader: BTreeMap<BrokerId, Vec<usize>> = BTreeMap::new();
        for (index, query) in queries.iter().enumerate() {
            results.push(Err(ApiError::new(ErrorCode::Unavailable, "the partition leader did not respond")));
            match find_leader(image, &query.topic_partition) {
                Ok(leader) => by_leader.entry(leader).or_default().push(index),
                Err(error) => results[index] = Err(error),
            }
        }
        let requests = by_leader.iter().flat_map(|(leader, indexes)| {
            indexes.chunks(MAX_PARTITIONS_PER_RPC).map(move |indexes| async move {
                let chunk: Vec<OffsetRangeQuery> =
                    indexes.iter().filter_map(|index| queries.get(*index).cloned()).collect();
                let response = if *leader == self.access.broker_id {
                    Ok(offset_ranges_local(self, &chunk, linearizable, deadline).await)
                } else {
                    self.request_offset_ranges(*leader, &chunk, linearizable, deadline).await
                };
                (indexes, response)
            })
        });
        for (indexes, response) in join_all(requests).await {
            match response {
                Ok(ranges) => indexes.iter().zip(ranges).for_each(|(index, range)| results[*index] = range),
                Err(error) => indexes.iter().for_each(|index| results[*index] = Err(error.clone())),
            }
        }
        results
    }
}

fn find_leader(image: &MetadataImage, topic_partition: &TopicPartition) -> Result<BrokerId, ApiError> {
    let topic = replica_lookup::topic(image, &topic_partition.topic)?;
    let partition = replica_lookup::partition(topic, topic_partition.partition)?;
    partition.leader_broker().ok_or_else(|| replica_lookup::redirect_to_leader(image, topic, partition))
}

/// Handles the queries for partitions that this broker leads.
pub(crate) async fn offset_ranges_local(
    api: &ConsumerGroupLayer,
    queries: &[OffsetRangeQuery],
    linearizable: bool,
    deadline: Instant,
) -> Vec<Result<PartitionOffsetRange, ApiError>> {
    let image = api.access.deps().metadata.image();
    join_all(queries.iter().map(|query| partition_offset_range(api, &image, query, linearizable, deadline)))
        .await
}

async fn partition_offset_range(
    api: &ConsumerGroupLayer,
    image: &MetadataImage,
    query: &OffsetRangeQuery,
    linearizable: bool,
    deadline: Instant,
) -> Result<PartitionOffsetRange, ApiError> {
    let topic = replica_lookup::topic(image, &query.topic_partition.topic)?;
    let replica = api.routing.replica(image, topic, query.topic_partition.partition)?;
    if !replica.is_leader() {
        return Err(replica.not_leader_error());
    }
    let high_watermark = match linearizable {
        true => replica.read_index(deadline).await?,
        // Records after the start of an open transaction also count as unread.
        false => replica.readable_end(Isolation::Uncommitted),
    };
    let age_ms = match query.age_at_offset {
        Some(offset) => {
            let offset = image.offset_gaps(replica.topic_partition()).skip(offset.max(replica.log_start()));
            if offset < replica.local_start() && may_be_markers(&replica, offset, high_watermark) {
                // Without these batches in the cache, a consumer that has read everything would appear to lag.
                let wait =
                    (deadline.saturating_duration_since(Instant::now()) / 2).min(replica.remote_read_wait());
                let _ = Box::pin(replica.fetch_within(offset, 1, Isolation::Uncommitted, wait)).await;
            }
            oldest_unread_age_ms(api, &replica, offset, high_watermark).await?
        }
        None => None,
    };
    let offset_at_time = match query.timestamp_ms {
        Some(ms) => replica.list_offset(OffsetSpec::Timestamp(ms), deadline).await?.offset,
        None => None,
    };
    Ok(PartitionOffsetRange { log_start: replica.log_start(), high_watermark, age_ms, offset_at_time })
}

fn may_be_markers(replica: &Replica, offset: Offset, end: Offset) -> bool {
    end.0.saturating_sub(offset.0) <= REMOTE_SCAN_OFFSETS && replica.has_transactions()
}

/// Age of the first batch at or after `offset` that holds records for a consumer; `None` if there is none below `high_watermark`.
pub(crate) async fn oldest_unread_age_ms(
    api: &ConsumerGroupLayer,
    replica: &Replica,
    offset: Offset,
    high_watermark: Offset,
) -> Result<Option<u64>, ApiError> {
    let Some((offset, timestamp_ms)) = first_unread_batch(replica, offset, high_watermark).await? else {
        return Ok(None);
    };
    let age_ms = api.access.now_ms().saturating_sub(replica.append_time_ms(offset, timestamp_ms));
    // The recorded append time is an upper bound and can be in the future.
    Ok(Some(u64::try_from(age_ms).unwrap_or(0)))
}

/// Skips transaction markers, aborted batches and the gaps left by compaction. Records of an open transaction count as unread. After
/// `SKIP_READS_MAX` reads the scan stops and returns the batch that it has reached. Returns the offset and the
/// timestamp, which is `i64::MAX` for a remote batch that was not read: the scan never waits for remote storage.
async fn first_unread_batch(
    replica: &Replica,
    mut offset: Offset,
    end: Offset,
) -> Result<Option<(Offset, i64)>, ApiError> {
    for attempt in 0..=SKIP_READS_MAX {
        if offset >= end {
            break;
        }
        if offset < replica.local_start() && !may_be_markers(replica, offset, end) {
            return Ok(Some((offset, i64::MAX)));
        }
        // Only a read below the last stable offset reports aborted transactions.
        let is_stable = offset < replica.readable_end(Isolation::Stable);
        let isolation = if is_stable { Isolation::Stable } else { Isolation::Uncommitted };
        // The first batch usually holds a record, or else is a single marker.
        let max_bytes = if attempt < 2 { 1 } else { SKIP_READ_BYTES };
        let fetched = match replica.fetch_within(offset, max_bytes, isolation, Duration::ZERO).await {
            Err(error) if error.code == ErrorCode::RemoteStorageUnavailable => {
                return Ok(Some((offset, i64::MAX)));
            }
            fetched => fetched?,
        };
        if fetched.batches.is_empty() {
            break;
        }
        for batch in &fetched.batches {
            let header = BatchHeader::parse(batch)?;
            let has_records = !header.is_control() && !fetched.is_aborted(&header) && header.record_count > 0;
            if has_records || attempt == SKIP_READS_MAX {
                return Ok((offset < end).then_some((offset, header.base_timestamp)));
            }
            offset = header.next_offset();
        }
    }
    Ok(None)
}
