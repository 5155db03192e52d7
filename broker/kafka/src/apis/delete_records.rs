//! `DeleteRecords`: deletes the records before a given offset.

use wire::ids::Offset;

use crate::call::{Call, each_partition, millis, partition_of};
use crate::error;
use crate::messages::Topic;

messages! {
    struct Request {
        topics: Vec<Topic<Partition>> = ..;
        timeout_ms: i32 = ..;
    }

    struct Partition {
        partition_index: i32 = ..;
        offset: i64 = ..;
    }

    struct Response {
        throttle_time_ms: i32 = ..;
        topics: Vec<Topic<PartitionResult>> = ..;
    }

    struct PartitionResult {
        partition_index: i32 = ..;
        low_watermark: i64 = ..;
        error_code: i16 = ..;
    }
}

/// Sentinel offset that deletes all records up to the high watermark.
const ALL: i64 = -1;
const OFFSET_OUT_OF_RANGE: i16 = 1;

pub(super) async fn handle(mut call: Call, request: Request) -> Response {
    call.context = call.within(millis(request.timeout_ms));
    let topics = each_partition(request.topics, |topic, partition| delete(&call, topic, partition)).await;
    Response { topics, ..Default::default() }
}

async fn delete(call: &Call, topic: String, partition: Partition) -> PartitionResult {
    let Partition { partition_index, offset } = partition;
    let answer = |low_watermark, error_code| PartitionResult { partition_index, low_watermark, error_code };
    let before = match (offset, u64::try_from(offset)) {
        (ALL, _) => None,
        (_, Ok(offset)) => Some(Offset(offset)),
        _ => return answer(-1, OFFSET_OUT_OF_RANGE),
    };
    match call.api.delete_records(&call.context, partition_of(topic, partition_index), before).await {
        Ok(log_start) => answer(i64::try_from(log_start.0).unwrap_or(i64::MAX), error::NONE),
        Err(error) => answer(-1, error::of_written(&error)),
    }
}
