//! `ShareFetch`: acknowledges records and acquires new ones in a share session (KIP-932).

use std::collections::BTreeMap;

use api::{AcquiredBatch, ShareFetchRequest, ShareResponse};
use futures::future::join;
use wire::api_error::ApiError;
use wire::collect_map::CollectMap;
use wire::error_code::ErrorCode;
use wire::ids::TopicIdPartition;

use crate::advertised_brokers::{BrokerEndpoint, LeaderIdAndEpoch, LeaderRedirects};
use crate::codec::FetchedRecordBatches;
use crate::error_code_mapping::{CodeAndMessage, INVALID_REQUEST};
use crate::request_context::{KafkaRequestContext, duration_from_ms};
use crate::share_acknowledgements::{
    PartitionAcknowledgements, TopicIdWithPartitions, acknowledge, by_partition, by_topic, partition_error,
    session_key, share_error, to_partition_id,
};
use crate::share_sessions::{FINAL_EPOCH, INITIAL_EPOCH, ShareSessionOwner};

messages! {
    struct Request {
        group_id: Option<String> = ..;
        member_id: Option<String> = ..;
        share_session_epoch: i32 = ..;
        max_wait_ms: i32 = ..;
        min_bytes: i32 = ..;
        max_bytes: i32 = ..;
        max_records: i32 = ..;
        batch_size: i32 = ..;
        share_acquire_mode: i8 = 2..;
        is_renew_ack: bool = 2..;
        topics: Vec<TopicIdWithPartitions<PartitionAcknowledgements>> = ..;
        forgotten_topics_data: Vec<TopicIdWithPartitions<i32>> = ..;
    }

    struct Response {
        throttle_time_ms: i32 = ..;
        error_code: i16 = ..;
        error_message: Option<String> = ..;
        acquisition_lock_timeout_ms: i32 = ..;
        responses: Vec<TopicIdWithPartitions<PartitionData>> = ..;
        node_endpoints: Vec<BrokerEndpoint> = ..;
    }

    struct PartitionData {
        partition_index: i32 = ..;
        error_code: i16 = ..;
        error_message: Option<String> = ..;
        acknowledge_error_code: i16 = ..;
        acknowledge_error_message: Option<String> = ..;
        current_leader: LeaderIdAndEpoch = ..;
        records: FetchedRecordBatches = ..;
        acquired_records: Vec<AcquiredRecords> = ..;
    }

    struct AcquiredRecords {
        first_offset: i64 = ..;
        last_offset: i64 = ..;
        delivery_count: i16 = ..;
    }
}

pub(super) async fn handle(call: KafkaRequestContext, request: Request) -> Response {
    let to_response =
        |(error_code, error_message)| Response { error_code, error_message, ..Default::default() };
    fetch(&call, request).await.unwrap_or_else(to_response)
}

async fn fetch(call: &KafkaRequestContext, request: Request) -> Result<Response, CodeAndMessage> {
    let key = session_key(call, request.group_id, request.member_id)?;
    let epoch = request.share_session_epoch;
    let mut acknowledgements = by_partition(call, request.topics);
    let listed: Vec<TopicIdPartition> = acknowledgements.keys().copied().collect();
    acknowledgements.retain(|_, batches| !batches.is_empty());
    let cache = &call.settings.share_sessions;
    if epoch == INITIAL_EPOCH {
        if !acknowledgements.is_empty() {
            return Err((
                INVALID_REQUEST,
                Some("a request that opens a session cannot acknowledge records".to_owned()),
            ));
        }
        let leases = call.api.queues.open_share_session(&call.context, &key.group);
        let owner = call.session.share_owner.get_or_init(|| ShareSessionOwner::new(cache.clone()));
        owner.open(key.clone(), leases.map_err(|error| share_error(&error, false))?)?;
    }
    let mut forgotten = Vec::new();
    for topic in &request.forgotten_topics_data {
        forgotten.extend(topic.partitions.iter().map(|index| to_partition_id(call, topic.topic_id, *index)));
    }
    let (leases, partitions) = cache.advance(&key, epoch, &listed, &forgotten)?;
    let only_acknowledges = request.is_renew_ack || epoch == FINAL_EPOCH;
    let wait = duration_from_ms(request.max_wait_ms);
    let fetch_request = ShareFetchRequest {
        partitions,
        max_records: if only_acknowledges {
            0
        } else {
            usize::try_from(request.max_records).unwrap_or_default()
        },
        max_bytes: usize::try_from(request.max_bytes)
            .unwrap_or_default()
            .min(call.settings.max_message_bytes),
        wait,
    };
    // The acknowledgements reach the queue first, but the fetch does not wait for them to be committed.
    let acknowledged = acknowledge(call, leases.clone(), acknowledgements, request.is_renew_ack);
    let fetched = call.api.queues.share_fetch(&call.context, leases, fetch_request);
    match join(acknowledged, fetched).await {
        (Ok(acknowledged), Ok(fetched)) => Ok(Response {
            throttle_time_ms: crate::throttling::to_millis(fetched.throttle_time),
            ..build_response(
                call,
                if epoch == INITIAL_EPOCH { &listed[..] } else { &[] },
                acknowledged,
                fetched,
            )
        }),
        (Err(error), _) | (_, Err(error)) => {
            // The client repeats a failed fetch immediately, but only its next heartbeat can recreate the group.
            if error.code == ErrorCode::UnknownGroup {
                tokio::time::sleep(wait.min(MISSING_GROUP_DELAY)).await;
            }
            Err(share_error(&error, false))
        }
    }
}

/// Maximum delay of the response to a fetch from a group that does not exist.
const MISSING_GROUP_DELAY: std::time::Duration = std::time::Duration::from_secs(1);

/// Builds a response with the `listed` partitions and all that have records, acknowledgements or an error.
fn build_response(
    call: &KafkaRequestContext,
    listed: &[TopicIdPartition],
    acknowledged: ShareResponse<()>,
    fetched: ShareResponse<Vec<AcquiredBatch>>,
) -> Response {
    let ids = listed.iter().chain(acknowledged.partitions.keys()).chain(fetched.partitions.keys());
    let empty = |id: &TopicIdPartition| PartitionData {
        partition_index: id.partition.0.cast_signed(),
        ..Default::default()
    };
    let mut partitions: BTreeMap<TopicIdPartition, PartitionData> =
        ids.map(|id| (*id, empty(id))).collect_map();
    let mut redirects = LeaderRedirects::default();
    for (id, data) in &mut partitions {
        if let Some(result) = acknowledged.partitions.get(id) {
            (data.acknowledge_error_code, data.acknowledge_error_message) =
                partition_error(call, (*id, result), &mut data.current_leader, &mut redirects);
        }
        if let Some(result) = fetched.partitions.get(id) {
            (data.error_code, data.error_message) =
                partition_error(call, (*id, result), &mut data.current_leader, &mut redirects);
            add_batches(data, result);
        }
    }
    Response {
        acquisition_lock_timeout_ms: i32::try_from(fetched.lease_ms).unwrap_or(i32::MAX),
        responses: by_topic(call, partitions),
        node_endpoints: redirects.endpoints(call),
        ..Default::default()
    }
}

fn add_batches(data: &mut PartitionData, result: &Result<Vec<AcquiredBatch>, ApiError>) {
    for acquired in result.iter().flatten() {
        data.records.0.push(acquired.batch.clone());
        data.acquired_records.push(AcquiredRecords {
            first_offset: acquired.first.cast_signed(),
            last_offset: acquired.last.cast_signed(),
            delivery_count: i16::try_from(acquired.delivery_count).unwrap_or(i16::MAX),
        });
    }
}
