//! Fetches committed records from one Kafka broker.

use std::collections::BTreeMap;

use bytes::Bytes;
use mirror::{FetchPosition, FetchedPartition, SourceFetch};
use uuid::Uuid;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use super::committed_batches::extract_committed;
use super::connection_pool::{ConnectionPool, REQUEST_TIMEOUT};
use super::requests::check_error_code;
use kafka_server::apis::fetch::{
    self, FetchRequestPartition, FetchRequestTopic, OFFSET_OUT_OF_RANGE, PartitionData, TOPIC_ID_MIN_VERSION,
};
use kafka_server::apis::list_offsets::{self, EARLIEST, LATEST, ListOffsetsRequestPartition};
use kafka_server::shared_structs::TopicWithPartitions;

const READ_COMMITTED: i8 = 1;
/// The `replica_id` of a client that is not a broker.
const CONSUMER_REPLICA_ID: i32 = -1;

/// A fetch position with the leader epoch from the latest metadata. Kafka rejects any other epoch, so a mirror
/// never reads from a deposed leader, and notices every election, after which the log may be truncated.
pub(super) struct FencedPosition<'a> {
    pub(super) position: &'a FetchPosition,
    pub(super) leader_epoch: i32,
}

impl FencedPosition<'_> {
    fn index(&self) -> i32 {
        self.position.partition.partition.0.cast_signed()
    }

    fn topic(&self) -> String {
        self.position.partition.topic.clone()
    }

    fn topic_id(&self) -> Uuid {
        Uuid::try_parse(&self.position.topic_id).unwrap_or_default()
    }

    fn describe_read(&self) -> String {
        format!("read partition {} of topic {:?}", self.index(), self.topic())
    }

    fn transient_error(&self, cause: &str) -> ApiError {
        ApiError::new(ErrorCode::Unavailable, format!("failed to {} in Kafka: {cause}", self.describe_read()))
    }

    fn empty_result(&self, log_start: u64, end_offset: u64) -> FetchedPartition {
        FetchedPartition {
            next_offset: self.position.offset,
            log_start,
            end_offset,
            leader_epoch: self.leader_epoch.try_into().unwrap_or(0),
            ..Default::default()
        }
    }
}

/// Returns one result for each of `positions`, in the same order.
pub(super) async fn fetch_partitions(
    pool: &ConnectionPool,
    broker: &str,
    limits: &SourceFetch,
    positions: &[FencedPosition<'_>],
) -> Result<Vec<Result<FetchedPartition, ApiError>>, ApiError> {
    // A fetch by topic ID cannot return the records of a recreated topic.
    let has_topic_ids = positions.iter().all(|position| !position.topic_id().is_nil());
    let max_version = if has_topic_ids { i16::MAX } else { TOPIC_ID_MIN_VERSION - 1 };
    let response = pool.call_up_to(broker, &build_request(limits, positions), max_version).await?;
    check_error_code(response.error_code, || "fetch records".to_owned())?;
    let mut partitions = BTreeMap::new();
    for topic in response.responses {
        for data in topic.partitions {
            partitions.insert((topic.topic.clone(), topic.topic_id, data.partition_index), data);
        }
    }
    let mut results = Vec::with_capacity(positions.len());
    let mut out_of_range = Vec::new();
    for position in positions {
        let data = partitions
            .remove(&(String::new(), position.topic_id(), position.index()))
            .or_else(|| partitions.remove(&(position.topic(), Uuid::nil(), position.index())));
        if data.as_ref().is_some_and(|data| data.error_code == OFFSET_OUT_OF_RANGE) {
            out_of_range.push((results.len(), position));
        }
        results.push(match data {
            Some(data) => convert_partition(position, data),
            // A broker that throttles the client responds without partitions.
            None => Err(position.transient_error(
                "the fetch response omits the partition, possibly because a quota throttles the mirror",
            )),
        });
    }
    if !out_of_range.is_empty() {
        // The error response has no log bounds.
        let starts = list_offsets(pool, broker, &out_of_range, EARLIEST).await?;
        let ends = list_offsets(pool, broker, &out_of_range, LATEST).await?;
        for (((slot, position), start), end) in out_of_range.into_iter().zip(starts).zip(ends) {
            results[slot] = start.and_then(|start| Ok(position.empty_result(start, end?)));
        }
    }
    Ok(results)
}

fn build_request(limits: &SourceFetch, positions: &[FencedPosition<'_>]) -> fetch::Request {
    let to_i32 = |value: u32| i32::try_from(value).unwrap_or(i32::MAX);
    let to_partition = |position: &FencedPosition<'_>| FetchRequestPartition {
        partition: position.index(),
        current_leader_epoch: position.leader_epoch,
        fetch_offset: position.position.offset.cast_signed(),
        partition_max_bytes: to_i32(limits.partition_max_bytes),
        ..Default::default()
    };
    // A topic may appear several times, which preserves the order of the partitions.
    let runs = positions.chunk_by(|a, b| a.position.partition.topic == b.position.partition.topic);
    let topics = runs.map(|run| FetchRequestTopic {
        topic: run[0].topic(),
        topic_id: run[0].topic_id(),
        partitions: run.iter().map(to_partition).collect(),
    });
    fetch::Request {
        max_wait_ms: i32::try_from(limits.max_wait.min(REQUEST_TIMEOUT / 2).as_millis()).unwrap_or(0),
        min_bytes: 1,
        max_bytes: to_i32(limits.max_bytes),
        isolation_level: READ_COMMITTED,
        topics: topics.collect(),
        ..Default::default()
    }
}

fn convert_partition(
    position: &FencedPosition<'_>,
    data: PartitionData,
) -> Result<FetchedPartition, ApiError> {
    check_error_code(data.error_code, || position.describe_read())?;
    let offset = position.position.offset;
    let bounds = [data.log_start_offset, data.last_stable_offset, data.high_watermark].map(u64::try_from);
    let [Ok(log_start), Ok(last_stable_offset), Ok(high_watermark)] = bounds else {
        return Err(position.transient_error(
            "the fetch response has no valid log start offset, last stable offset or high watermark",
        ));
    };
    if offset > high_watermark {
        // The offset is in the log, or it would be out of range. A new leader's high watermark can lag.
        return Err(position.transient_error(
            "the Kafka leader's high watermark is lower than the offset that the mirror has reached",
        ));
    }
    let log = data.records.0.into_iter().next().unwrap_or_default();
    let aborted = data.aborted_transactions.unwrap_or_default();
    let committed = extract_committed(log, offset..last_stable_offset.min(high_watermark), aborted)?;
    Ok(FetchedPartition {
        batches: Bytes::from(committed.batches),
        next_offset: committed.next_offset,
        has_compacted_gap: committed.has_compacted_gap,
        ..position.empty_result(log_start, high_watermark)
    })
}

/// Looks up the log start offset or the high watermark of each position.
async fn list_offsets(
    pool: &ConnectionPool,
    broker: &str,
    positions: &[(usize, &FencedPosition<'_>)],
    timestamp: i64,
) -> Result<Vec<Result<u64, ApiError>>, ApiError> {
    let mut topics: BTreeMap<String, Vec<ListOffsetsRequestPartition>> = BTreeMap::new();
    for (_, position) in positions {
        topics.entry(position.topic()).or_default().push(ListOffsetsRequestPartition {
            partition_index: position.index(),
            current_leader_epoch: position.leader_epoch,
            timestamp,
            ..Default::default()
        });
    }
    let topics =
        topics.into_iter().map(|(name, partitions)| TopicWithPartitions { name, partitions }).collect();
    let request = list_offsets::Request { replica_id: CONSUMER_REPLICA_ID, topics, ..Default::default() };
    let response = pool.call(broker, &request).await?;
    let mut found = BTreeMap::new();
    for topic in &response.topics {
        found.extend(topic.partitions.iter().map(|data| ((topic.name.clone(), data.partition_index), data)));
    }
    let offsets = positions.iter().map(|(_, position)| {
        let missing = || {
            position.transient_error(
                "the fetch response has no valid log start offset, last stable offset or high watermark",
            )
        };
        let data = found.get(&(position.topic(), position.index())).ok_or_else(missing)?;
        check_error_code(data.error_code, || position.describe_read())?;
        u64::try_from(data.offset).map_err(|_| missing())
    });
    Ok(offsets.collect())
}
