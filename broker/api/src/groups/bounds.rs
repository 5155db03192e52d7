//! Queries partition leaders for the log start offset, the high watermark, the age of a record and the offset
//! for a timestamp.

use std::collections::BTreeMap;

use engine::metadata::image::MetadataImage;
use engine::partition::{Isolation, OffsetSpec, Replica};
use futures::future::join_all;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{BrokerId, Offset, TopicPartition};
use wire::record::BatchHeader;

use crate::groups::ConsumerGroups;
use crate::routes::route;

/// A query for the offset range of one partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct BoundsQuery {
    pub(crate) of: TopicPartition,
    /// If set, also return the age of the record at this offset.
    pub(crate) age_of: Option<Offset>,
    /// If set, also return the first offset at or after this timestamp.
    pub(crate) timestamp_ms: Option<i64>,
}

/// The offset range of a partition, as reported by its leader.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Bounds {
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
const ASKED_AT_ONCE: usize = 2_000;
/// Limits of the scan for the first unread record: the number of reads, and the size of each.
const SKIP_READS_MAX: usize = 18;
const SKIP_READ_BYTES: usize = 512 << 10;

impl ConsumerGroups {
    /// Sends each query to its partition's leader. Returns one result per query, in the same order.
    pub(crate) async fn bounds(
        &self,
        image: &MetadataImage,
        queries: &[BoundsQuery],
        linearizable: bool,
        deadline: Instant,
    ) -> Vec<Result<Bounds, ApiError>> {
        let mut answers: Vec<Result<Bounds, ApiError>> = Vec::with_capacity(queries.len());
        let mut by_leader: BTreeMap<BrokerId, Vec<usize>> = BTreeMap::new();
        for (place, query) in queries.iter().enumerate() {
            answers.push(Err(ApiError::new(ErrorCode::Unavailable, "the partition leader did not respond")));
            match leader(image, &query.of) {
                Ok(leader) => by_leader.entry(leader).or_default().push(place),
                Err(error) => answers[place] = Err(error),
            }
        }
        let asked = by_leader.iter().flat_map(|(leader, places)| {
            places.chunks(ASKED_AT_ONCE).map(move |places| async move {
                let part: Vec<BoundsQuery> =
                    places.iter().filter_map(|place| queries.get(*place).cloned()).collect();
                let answer = if *leader == self.me {
                    Ok(bounds_here(self, &part, linearizable, deadline).await)
                } else {
                    self.ask_bounds(*leader, &part, linearizable, deadline).await
                };
                (places, answer)
            })
        });
        for (places, answer) in join_all(asked).await {
            match answer {
                Ok(found) => places.iter().zip(found).for_each(|(place, bounds)| answers[*place] = bounds),
                Err(error) => places.iter().for_each(|place| answers[*place] = Err(error.clone())),
            }
        }
        answers
    }
}

fn leader(image: &MetadataImage, of: &TopicPartition) -> Result<BrokerId, ApiError> {
    let topic = route::topic(image, &of.topic)?;
    let partition = route::partition(topic, of.partition)?;
    partition.leader_broker().ok_or_else(|| route::elsewhere(image, topic, partition))
}

/// Handles the queries for partitions that this broker leads.
pub(crate) async fn bounds_here(
    api: &ConsumerGroups,
    queries: &[BoundsQuery],
    linearizable: bool,
    deadline: Instant,
) -> Vec<Result<Bounds, ApiError>> {
    let image = api.parts().metadata.image();
    join_all(queries.iter().map(|query| bounds_of(api, &image, query, linearizable, deadline))).await
}

async fn bounds_of(
    api: &ConsumerGroups,
    image: &MetadataImage,
    query: &BoundsQuery,
    linearizable: bool,
    deadline: Instant,
) -> Result<Bounds, ApiError> {
    let topic = route::topic(image, &query.of.topic)?;
    let replica = api.replica(image, topic, query.of.partition)?;
    if !replica.is_leader() {
        return Err(replica.not_leader());
    }
    let high_watermark = match linearizable {
        true => replica.read_index(deadline).await?,
        // Records after the start of an open transaction also count as unread.
        false => replica.readable_end(Isolation::Uncommitted),
    };
    let age_ms = match query.age_of {
        Some(offset) => age(api, &replica, offset.max(replica.log_start()), high_watermark).await?,
        None => None,
    };
    let offset_at_time = match query.timestamp_ms {
        Some(ms) => replica.list_offset(OffsetSpec::Timestamp(ms), deadline).await?.offset,
        None => None,
    };
    Ok(Bounds { log_start: replica.log_start(), high_watermark, age_ms, offset_at_time })
}

/// Age of the first batch at or after `offset` that holds records for a consumer; `None` if there is none below `high_watermark`.
pub(crate) async fn age(
    api: &ConsumerGroups,
    replica: &Replica,
    offset: Offset,
    high_watermark: Offset,
) -> Result<Option<u64>, ApiError> {
    let Some((offset, header)) = first_unread(replica, offset, high_watermark).await? else {
        return Ok(None);
    };
    let age = api.now_ms().saturating_sub(replica.taken_ms(offset, header.base_timestamp));
    // The recorded append time is an upper bound and can be in the future.
    Ok(Some(u64::try_from(age).unwrap_or(0)))
}

/// Skips transaction markers, aborted batches and the gaps left by compaction. Records of an open transaction count as unread. After
/// `SKIP_READS_MAX` reads the scan stops and returns the batch that it has reached.
async fn first_unread(
    replica: &Replica,
    mut offset: Offset,
    end: Offset,
) -> Result<Option<(Offset, BatchHeader)>, ApiError> {
    for read in 0..=SKIP_READS_MAX {
        if offset >= end {
            break;
        }
        // Only a read below the last stable offset reports aborted transactions.
        let is_stable = offset < replica.readable_end(Isolation::Stored);
        let isolation = if is_stable { Isolation::Stored } else { Isolation::Uncommitted };
        // The first batch usually holds a record, or else is a single marker.
        let max_bytes = if read < 2 { 1 } else { SKIP_READ_BYTES };
        let fetched = replica.fetch_as(offset, max_bytes, isolation).await?;
        if fetched.batches.is_empty() {
            break;
        }
        for batch in &fetched.batches {
            let header = BatchHeader::parse(batch)?;
            let has_records = !header.is_control() && !fetched.is_aborted(&header) && header.record_count > 0;
            if has_records || read == SKIP_READS_MAX {
                return Ok((offset < end).then_some((offset, header)));
            }
            offset = header.next_offset();
        }
    }
    Ok(None)
}
