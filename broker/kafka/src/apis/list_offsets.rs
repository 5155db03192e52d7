//! `ListOffsets`: looks up the earliest offset, the latest offset, or the offset for a timestamp.

use api::{Isolation, ListOffsetsRequest, OffsetQuery, OffsetSpec};
use wire::api_error::ApiError;
use wire::ids::{LeaderEpoch, Offset, TopicPartition};

use crate::call::{Call, each_partition, millis, partition_of};
use crate::error::{self, INVALID_REQUEST};
use crate::messages::Topic;

messages! {
    struct Request {
        replica_id: i32 = ..;
        isolation_level: i8 = 2..;
        topics: Vec<Topic<Partition>> = ..;
        timeout_ms: i32 = 10..;
    }

    struct Partition {
        partition_index: i32 = ..;
        current_leader_epoch: i32 = 4.. => -1;
        timestamp: i64 = ..;
    }

    struct Response {
        throttle_time_ms: i32 = 2..;
        topics: Vec<Topic<PartitionResponse>> = ..;
    }

    struct PartitionResponse {
        partition_index: i32 = ..;
        error_code: i16 = ..;
        timestamp: i64 = .. => -1;
        offset: i64 = .. => -1;
        leader_epoch: i32 = 4.. => -1;
    }
}

/// Sentinel values of the `timestamp` field.
const LATEST: i64 = -1;
const EARLIEST: i64 = -2;
const MAX_TIMESTAMP: i64 = -3;
/// The first offset on local disk. There is no tiered storage, so this equals `EARLIEST`.
const EARLIEST_LOCAL: i64 = -4;
/// The last offset in tiered storage, which never exists.
const LATEST_TIERED: i64 = -5;

pub(super) async fn handle(mut call: Call, request: Request) -> Response {
    call.context = call.within(millis(request.timeout_ms));
    let isolation = if request.isolation_level == 0 { Isolation::Uncommitted } else { Isolation::Stored };
    let answer = |topic, partition| answer(&call, topic, partition, isolation);
    let topics = each_partition(request.topics, answer).await;
    Response { topics, ..Default::default() }
}

async fn answer(call: &Call, topic: String, partition: Partition, isolation: Isolation) -> PartitionResponse {
    let Partition { partition_index, timestamp, .. } = partition;
    let mut answer = PartitionResponse { partition_index, ..Default::default() };
    let of = partition_of(topic, partition_index);
    let (latest, at_time) = match isolation {
        Isolation::Uncommitted => (OffsetSpec::End, OffsetSpec::UncommittedTimestamp(timestamp)),
        Isolation::Committed | Isolation::Stored => (OffsetSpec::Latest, OffsetSpec::Timestamp(timestamp)),
    };
    let found = match timestamp {
        LATEST => find(call, of, latest).await,
        EARLIEST | EARLIEST_LOCAL => find(call, of, OffsetSpec::Earliest).await,
        MAX_TIMESTAMP => newest(call, of, isolation).await,
        LATEST_TIERED => Ok(None),
        time if time >= 0 => find(call, of, at_time).await,
        _ => return PartitionResponse { error_code: INVALID_REQUEST, ..answer },
    };
    match found {
        Ok(Some(Found { offset, time_ms, epoch })) => {
            answer.offset = i64::try_from(offset.0).unwrap_or(i64::MAX);
            answer.timestamp = time_ms.unwrap_or(-1);
            answer.leader_epoch = epoch.map_or(-1, |epoch| i32::try_from(epoch.0).unwrap_or(i32::MAX));
        }
        Ok(None) => {}
        Err(error) => answer.error_code = error::of_read(&error),
    }
    answer
}

struct Found {
    offset: Offset,
    time_ms: Option<i64>,
    epoch: Option<LeaderEpoch>,
}

async fn find(call: &Call, of: TopicPartition, at: OffsetSpec) -> Result<Option<Found>, ApiError> {
    let query = OffsetQuery { topic: of.topic, partition: of.partition, at };
    let request = ListOffsetsRequest { queries: vec![query], linearizable: true };
    let Some(item) = call.api.list_offsets(&call.context, request).await?.pop() else { return Ok(None) };
    let found = item.result?;
    // If no record is at or after the timestamp, the result has an offset but no timestamp. Kafka reports
    // that as not found.
    let is_none = matches!(at, OffsetSpec::Timestamp(_) | OffsetSpec::UncommittedTimestamp(_))
        && found.timestamp_ms.is_none();
    Ok((!is_none).then_some(Found {
        offset: found.offset,
        time_ms: found.timestamp_ms,
        epoch: Some(found.leader_epoch),
    }))
}

async fn newest(call: &Call, of: TopicPartition, isolation: Isolation) -> Result<Option<Found>, ApiError> {
    let found = call.api.newest_record(&call.context, of, isolation).await?;
    Ok(found.map(|(offset, time_ms)| Found { offset, time_ms: Some(time_ms), epoch: None }))
}
