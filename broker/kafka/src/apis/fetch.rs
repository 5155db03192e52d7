//! `Fetch`: returns record batches in their stored format.

use std::time::Duration;

use api::{FetchRequest, FetchResult, Isolation, PartitionFetchRequest, ReadReplicaSelection};
use uuid::Uuid;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{Offset, PartitionIndex, TopicId};

use crate::advertised_brokers::{BrokerEndpoint, LeaderIdAndEpoch, LeaderRedirects, node_id};
use crate::codec::FetchedRecordBatches;
use crate::error_code_mapping::{
    self, LEADER_NOT_AVAILABLE, NONE, UNKNOWN_TOPIC_ID, UNKNOWN_TOPIC_OR_PARTITION,
};
use crate::leader_epoch_mapping;
use crate::request_context::{DEFAULT_REQUEST_TIMEOUT, KafkaRequestContext, duration_from_ms};

messages! {
    struct Request {
        replica_id: i32 = ..=14 => -1;
        max_wait_ms: i32 = ..;
        min_bytes: i32 = ..;
        max_bytes: i32 = .. => i32::MAX;
        isolation_level: i8 = ..;
        session_id: i32 = 7..;
        session_epoch: i32 = 7.. => -1;
        topics: Vec<FetchRequestTopic<FetchRequestPartition>> = ..;
        forgotten_topics_data: Vec<FetchRequestTopic<i32>> = 7..;
        rack_id: String = 11..;
    }

    struct FetchRequestTopic<P> {
        topic: String = ..=12;
        topic_id: Uuid = 13..;
        partitions: Vec<P> = ..;
    }

    struct FetchRequestPartition {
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
        responses: Vec<FetchRequestTopic<PartitionData>> = ..;
    }
    tags {
        0 node_endpoints: Vec<BrokerEndpoint> = 16..;
    }

    struct PartitionData {
        partition_index: i32 = ..;
        error_code: i16 = ..;
        high_watermark: i64 = ..;
        last_stable_offset: i64 = .. => -1;
        log_start_offset: i64 = 5.. => -1;
        aborted_transactions: Option<Vec<AbortedTransaction>> = ..;
        preferred_read_replica: i32 = 11.. => -1;
        records: FetchedRecordBatches = ..;
    }
    tags {
        1 current_leader: LeaderIdAndEpoch = 12..;
    }

    struct AbortedTransaction {
        producer_id: i64 = ..;
        first_offset: i64 = ..;
    }
}

pub const OFFSET_OUT_OF_RANGE: i16 = 1;
const FETCH_SESSION_ID_NOT_FOUND: i16 = 70;
/// Session epochs of a request that lists all its partitions, so that its session id does not matter (KIP-227).
const FULL_FETCH_EPOCHS: [i32; 2] = [-1, 0];
/// First version whose clients receive `OFFSET_NOT_AVAILABLE` from a replica that has not caught up. Older
/// clients get `LEADER_NOT_AVAILABLE`.
const OFFSET_NOT_AVAILABLE_MIN_VERSION: i16 = 10;
/// First version that identifies topics by id.
pub const TOPIC_ID_MIN_VERSION: i16 = 13;

pub(super) async fn handle(call: KafkaRequestContext, request: Request) -> Result<Response, Response> {
    if request.session_id != 0 && !FULL_FETCH_EPOCHS.contains(&request.session_epoch) {
        // This broker never creates fetch sessions, so the session id must come from another broker.
        return Err(Response { error_code: FETCH_SESSION_ID_NOT_FOUND, ..Default::default() });
    }
    let error_response =
        |error| Response { error_code: error_code_mapping::kafka_code(&error), ..Default::default() };
    let names = resolve_topic_names(&call, &request).map_err(error_response)?;
    let (mut responses, mut items, mut positions) = (Vec::new(), Vec::new(), Vec::new());
    for (topic_pos, (topic, name)) in request.topics.into_iter().zip(names).enumerate() {
        let mut partitions = Vec::with_capacity(topic.partitions.len());
        for (partition_pos, partition) in topic.partitions.into_iter().enumerate() {
            let (error_code, item) = match &name {
                None => (UNKNOWN_TOPIC_ID, None),
                Some(name) => to_fetch_item(&call, name, &partition),
            };
            let mut data = empty_partition_data(partition.partition, error_code);
            if let Some(item) =
                item.filter(|item| !redirect_by_rack(&call, &request.rack_id, item, &mut data))
            {
                positions.push((topic_pos, partition_pos));
                items.push(item);
            }
            partitions.push(data);
        }
        responses.push(FetchRequestTopic { topic: topic.topic, topic_id: topic.topic_id, partitions });
    }
    // If any partition has already failed or was redirected, respond without waiting for `min_bytes`.
    let partition_count: usize = responses.iter().map(|topic| topic.partitions.len()).sum();
    let wait = if items.len() < partition_count || request.min_bytes <= 0 {
        Duration::ZERO
    } else {
        duration_from_ms(request.max_wait_ms)
    };
    let fetch_request = FetchRequest {
        items,
        min_bytes: to_byte_count(request.min_bytes),
        max_bytes: to_byte_count(request.max_bytes).min(call.settings.max_message_bytes),
        wait,
        isolation: if request.isolation_level == 0 { Isolation::Uncommitted } else { Isolation::Stable },
        filter: None,
    };
    let fetched = if fetch_request.items.is_empty() {
        tokio::select! {
            () = tokio::time::sleep(wait.min(DEFAULT_REQUEST_TIMEOUT)) => {}
            () = call.api.access.stopping() => {}
        }
        Vec::new()
    } else {
        call.api
            .records
            .fetch(&call.context_with_timeout(wait + DEFAULT_REQUEST_TIMEOUT), fetch_request)
            .await
            .map_err(error_response)?
    };
    let mut leaders = LeaderRedirects::default();
    for ((topic, partition), item) in positions.into_iter().zip(fetched) {
        leaders.record(&item.topic, item.result.as_ref().err());
        let topic = responses.get_mut(topic);
        if let Some(data) = topic.and_then(|topic| topic.partitions.get_mut(partition)) {
            fill_partition_data(&call, data, &item.topic, item.result);
        }
    }
    Ok(Response { responses, node_endpoints: leaders.endpoints(&call), ..Default::default() })
}

/// Resolves the name of each requested topic. An unknown topic id yields `None`.
fn resolve_topic_names(
    call: &KafkaRequestContext,
    request: &Request,
) -> Result<Vec<Option<String>>, ApiError> {
    if call.version < TOPIC_ID_MIN_VERSION {
        return Ok(request.topics.iter().map(|topic| Some(topic.topic.clone())).collect());
    }
    let ids: Vec<TopicId> = request.topics.iter().map(|topic| TopicId(topic.topic_id)).collect();
    call.api.records.resolve_topic_names(&call.context, &ids)
}

/// Builds the fetch item for a partition, or returns an error code if its index or offset is negative.
fn to_fetch_item(
    call: &KafkaRequestContext,
    topic: &str,
    partition: &FetchRequestPartition,
) -> (i16, Option<PartitionFetchRequest>) {
    let Ok(index) = u32::try_from(partition.partition) else { return (UNKNOWN_TOPIC_OR_PARTITION, None) };
    let Ok(offset) = u64::try_from(partition.fetch_offset) else { return (OFFSET_OUT_OF_RANGE, None) };
    let item = PartitionFetchRequest {
        topic: topic.to_owned(),
        partition: PartitionIndex(index),
        offset: Offset(offset),
        max_bytes: to_byte_count(partition.partition_max_bytes),
        leader_epoch: leader_epoch_mapping::from_client(&call.api, topic, partition.current_leader_epoch),
    };
    (NONE, Some(item))
}

/// Redirects the consumer to the replica in its rack, or from a stale follower back to the leader (KIP-392).
/// Returns false if this broker serves the partition.
fn redirect_by_rack(
    call: &KafkaRequestContext,
    rack: &str,
    item: &PartitionFetchRequest,
    data: &mut PartitionData,
) -> bool {
    match call.api.records.select_read_replica(&call.context, item, rack, call.session.listener) {
        ReadReplicaSelection::Local => return false,
        ReadReplicaSelection::Follower(broker) => data.preferred_read_replica = node_id(broker),
        ReadReplicaSelection::Leader(error) => data.error_code = error_code_mapping::fetch_error_code(&error),
    }
    true
}

fn empty_partition_data(partition_index: i32, error_code: i16) -> PartitionData {
    PartitionData {
        partition_index,
        error_code,
        high_watermark: -1,
        aborted_transactions: Some(Vec::new()),
        ..Default::default()
    }
}

fn fill_partition_data(
    call: &KafkaRequestContext,
    data: &mut PartitionData,
    topic: &str,
    result: Result<FetchResult, ApiError>,
) {
    let offset = |offset: Offset| i64::try_from(offset.0).unwrap_or(i64::MAX);
    match result {
        Ok(fetched) => {
            data.high_watermark = offset(fetched.high_watermark);
            data.last_stable_offset = offset(fetched.last_stable_offset);
            let aborted = fetched.aborted.iter().map(|transaction| AbortedTransaction {
                producer_id: i64::try_from(transaction.producer.0).unwrap_or(i64::MAX),
                first_offset: i64::try_from(transaction.first).unwrap_or(i64::MAX),
            });
            data.aborted_transactions = Some(aborted.collect());
            data.log_start_offset = offset(fetched.log_start);
            data.records = FetchedRecordBatches(fetched.batches.into());
        }
        Err(error) => {
            data.error_code = match error.code {
                ErrorCode::NotReady if call.version >= OFFSET_NOT_AVAILABLE_MIN_VERSION => {
                    error_code_mapping::kafka_code(&error)
                }
                ErrorCode::NotReady => LEADER_NOT_AVAILABLE,
                _ => error_code_mapping::fetch_error_code(&error),
            };
            data.current_leader = LeaderIdAndEpoch::from_error(&error, call, topic);
        }
    }
}

fn to_byte_count(value: i32) -> usize {
    usize::try_from(value).unwrap_or_default()
}
