//! `Fetch`: returns record batches in their stored format.

use std::time::Duration;

use api::{FetchItem, FetchRequest, Fetched, Isolation};
use uuid::Uuid;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{Offset, PartitionIndex, TopicId};

use crate::brokers::{Leader, Leaders, Node};
use crate::call::{ANSWER_WITHIN, Call, millis};
use crate::codec::Records;
use crate::epochs;
use crate::error::{self, LEADER_NOT_AVAILABLE, NONE, UNKNOWN_TOPIC_ID, UNKNOWN_TOPIC_OR_PARTITION};

messages! {
    struct Request {
        replica_id: i32 = ..=14 => -1;
        max_wait_ms: i32 = ..;
        min_bytes: i32 = ..;
        max_bytes: i32 = .. => i32::MAX;
        isolation_level: i8 = ..;
        session_id: i32 = 7..;
        session_epoch: i32 = 7.. => -1;
        topics: Vec<Topic<Partition>> = ..;
        forgotten_topics_data: Vec<Topic<i32>> = 7..;
        rack_id: String = 11..;
    }

    struct Topic<P> {
        topic: String = ..=12;
        topic_id: Uuid = 13..;
        partitions: Vec<P> = ..;
    }

    struct Partition {
        partition: i32 = ..;
        current_leader_epoch: i32 = 9.. => -1;
        fetch_offset: i64 = ..;
        last_fetched_epoch: i32 = 12.. => -1;
        log_start_offset: i64 = 5.. => -1;
        partition_max_bytes: i32 = ..;
    }

    struct Response {
        throttle_time_ms: i32 = ..;
        error_code: i16 = 7..;
        session_id: i32 = 7..;
        responses: Vec<Topic<PartitionData>> = ..;
    }
    tags {
        0 node_endpoints: Vec<Node> = 16..;
    }

    struct PartitionData {
        partition_index: i32 = ..;
        error_code: i16 = ..;
        high_watermark: i64 = ..;
        last_stable_offset: i64 = .. => -1;
        log_start_offset: i64 = 5.. => -1;
        aborted_transactions: Option<Vec<AbortedTransaction>> = ..;
        preferred_read_replica: i32 = 11.. => -1;
        records: Records = ..;
    }
    tags {
        1 current_leader: Leader = 12..;
    }

    struct AbortedTransaction {
        producer_id: i64 = ..;
        first_offset: i64 = ..;
    }
}

const OFFSET_OUT_OF_RANGE: i16 = 1;
const FETCH_SESSION_ID_NOT_FOUND: i16 = 70;
/// Session epochs of a request that lists all its partitions, so that its session id does not matter (KIP-227).
const FULL_FETCH_EPOCHS: [i32; 2] = [-1, 0];
/// First version whose clients receive `OFFSET_NOT_AVAILABLE` from a replica that has not caught up. Older
/// clients get `LEADER_NOT_AVAILABLE`.
const KNOWS_LAGGING: i16 = 10;
/// First version that identifies topics by id.
const BY_ID: i16 = 13;

pub(super) async fn handle(call: Call, request: Request) -> Result<Response, Response> {
    if request.session_id != 0 && !FULL_FETCH_EPOCHS.contains(&request.session_epoch) {
        // This broker never creates fetch sessions, so the session id must come from another broker.
        return Err(Response { error_code: FETCH_SESSION_ID_NOT_FOUND, ..Default::default() });
    }
    let refused = |error| Response { error_code: error::number(&error), ..Default::default() };
    let names = names(&call, &request).map_err(refused)?;
    let (mut responses, mut items, mut places) = (Vec::new(), Vec::new(), Vec::new());
    for (at, (topic, name)) in request.topics.into_iter().zip(names).enumerate() {
        let mut partitions = Vec::with_capacity(topic.partitions.len());
        for (place, partition) in topic.partitions.into_iter().enumerate() {
            let (error_code, item) = match &name {
                None => (UNKNOWN_TOPIC_ID, None),
                Some(name) => wanted(&call, name, &partition),
            };
            partitions.push(empty(partition.partition, error_code));
            if let Some(item) = item {
                places.push((at, place));
                items.push(item);
            }
        }
        responses.push(Topic { topic: topic.topic, topic_id: topic.topic_id, partitions });
    }
    // If any partition has already failed, respond without waiting for `min_bytes`.
    let is_refused =
        responses.iter().flat_map(|topic| &topic.partitions).any(|partition| partition.error_code != NONE);
    let wait =
        if is_refused || request.min_bytes <= 0 { Duration::ZERO } else { millis(request.max_wait_ms) };
    let read = FetchRequest {
        items,
        min_bytes: bytes(request.min_bytes),
        max_bytes: bytes(request.max_bytes).min(call.settings.message_max),
        wait,
        isolation: if request.isolation_level == 0 { Isolation::Uncommitted } else { Isolation::Stored },
        filter: None,
    };
    let fetched = if read.items.is_empty() {
        tokio::select! {
            () = tokio::time::sleep(wait.min(ANSWER_WITHIN)) => {}
            () = call.api.stopping() => {}
        }
        Vec::new()
    } else {
        call.api.fetch(&call.within(wait + ANSWER_WITHIN), read).await.map_err(refused)?
    };
    let mut leaders = Leaders::default();
    for ((topic, partition), item) in places.into_iter().zip(fetched) {
        leaders.note(&item.topic, item.result.as_ref().err());
        let topic = responses.get_mut(topic);
        if let Some(data) = topic.and_then(|topic| topic.partitions.get_mut(partition)) {
            fill(&call, data, &item.topic, item.result);
        }
    }
    Ok(Response { responses, node_endpoints: leaders.nodes(&call), ..Default::default() })
}

/// Resolves the name of each requested topic. An unknown topic id yields `None`.
fn names(call: &Call, request: &Request) -> Result<Vec<Option<String>>, ApiError> {
    if call.version < BY_ID {
        return Ok(request.topics.iter().map(|topic| Some(topic.topic.clone())).collect());
    }
    let ids: Vec<TopicId> = request.topics.iter().map(|topic| TopicId(topic.topic_id)).collect();
    call.api.name_topics(&call.context, &ids)
}

/// Builds the fetch item for a partition, or returns an error code if its index or offset is negative.
fn wanted(call: &Call, topic: &str, partition: &Partition) -> (i16, Option<FetchItem>) {
    let Ok(index) = u32::try_from(partition.partition) else { return (UNKNOWN_TOPIC_OR_PARTITION, None) };
    let Ok(offset) = u64::try_from(partition.fetch_offset) else { return (OFFSET_OUT_OF_RANGE, None) };
    let item = FetchItem {
        topic: topic.to_owned(),
        partition: PartitionIndex(index),
        offset: Offset(offset),
        max_bytes: bytes(partition.partition_max_bytes),
        leader_epoch: epochs::from_client(&call.api, topic, partition.current_leader_epoch),
    };
    (NONE, Some(item))
}

fn empty(partition_index: i32, error_code: i16) -> PartitionData {
    PartitionData {
        partition_index,
        error_code,
        high_watermark: -1,
        aborted_transactions: Some(Vec::new()),
        ..Default::default()
    }
}

fn fill(call: &Call, data: &mut PartitionData, topic: &str, result: Result<Fetched, ApiError>) {
    let offset = |offset: Offset| i64::try_from(offset.0).unwrap_or(i64::MAX);
    match result {
        Ok(fetched) => {
            data.high_watermark = offset(fetched.end);
            data.last_stable_offset = offset(fetched.high_watermark);
            let aborted = fetched.aborted.iter().map(|one| AbortedTransaction {
                producer_id: i64::try_from(one.producer.0).unwrap_or(i64::MAX),
                first_offset: i64::try_from(one.first).unwrap_or(i64::MAX),
            });
            data.aborted_transactions = Some(aborted.collect());
            data.log_start_offset = offset(fetched.log_start);
            data.records = Records(fetched.batches.into());
        }
        Err(error) => {
            data.error_code = match error.code {
                ErrorCode::NotReady if call.version >= KNOWS_LAGGING => error::number(&error),
                ErrorCode::NotReady => LEADER_NOT_AVAILABLE,
                _ => error::of_read(&error),
            };
            data.current_leader = Leader::named_by(&error, call, topic);
        }
    }
}

fn bytes(number: i32) -> usize {
    usize::try_from(number).unwrap_or_default()
}
