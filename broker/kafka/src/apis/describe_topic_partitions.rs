//! `DescribeTopicPartitions`: returns topics and their partitions in pages, ordered by name (KIP-966).

use uuid::Uuid;

use super::metadata::{MetadataResponsePartition, topic_metadata};
use crate::advertised_brokers::broker_endpoints;
use crate::authorized_operations;
use crate::error_code_mapping::{self, INVALID_REQUEST, NONE};
use crate::request_context::{KafkaRequestContext, deduplicate};

messages! {
    struct Request {
        topics: Vec<RequestTopic> = ..;
        response_partition_limit: i32 = ..;
        cursor: Option<PartitionCursor> = ..;
    }

    struct RequestTopic {
        name: String = ..;
    }

    struct PartitionCursor {
        topic_name: String = ..;
        partition_index: i32 = ..;
    }

    struct Response {
        throttle_time_ms: i32 = ..;
        topics: Vec<DescribedTopic> = ..;
        next_cursor: Option<PartitionCursor> = ..;
    }

    struct DescribedTopic {
        error_code: i16 = ..;
        name: Option<String> = ..;
        topic_id: Uuid = ..;
        is_internal: bool = ..;
        partitions: Vec<DescribedPartition> = ..;
        topic_authorized_operations: i32 = .. => i32::MIN;
    }

    struct DescribedPartition {
        error_code: i16 = ..;
        partition_index: i32 = ..;
        leader_id: i32 = ..;
        leader_epoch: i32 = ..;
        replica_nodes: Vec<i32> = ..;
        isr_nodes: Vec<i32> = ..;
        eligible_leader_replicas: Vec<i32> = ..;
        last_known_elr: Vec<i32> = ..;
        offline_replicas: Vec<i32> = ..;
    }
}

/// Maximum number of partitions in a response. Same as Kafka's default.
const MAX_PAGE_PARTITIONS: usize = 2_000;

pub(super) async fn handle(call: KafkaRequestContext, request: Request) -> Result<Response, Response> {
    let error_response = |error_code| {
        let failed = |topic: &RequestTopic| DescribedTopic {
            error_code,
            name: Some(topic.name.clone()),
            ..Default::default()
        };
        Response { topics: request.topics.iter().map(failed).collect(), ..Default::default() }
    };
    let mut names: Vec<String> = deduplicate(request.topics.iter().map(|topic| topic.name.clone()).collect());
    let cursor = request.cursor.clone().unwrap_or_default();
    let is_cursor_requested =
        request.cursor.is_none() || names.is_empty() || names.contains(&cursor.topic_name);
    if cursor.partition_index < 0 || !is_cursor_requested {
        return Err(error_response(INVALID_REQUEST));
    }
    names.retain(|name| *name >= cursor.topic_name);
    let cluster = call.api.records.metadata(&call.context, &names);
    let mut cluster = cluster.map_err(|error| error_response(error_code_mapping::kafka_code(&error)))?;
    cluster.topics.retain(|topic| topic.name >= cursor.topic_name);
    cluster.topics.sort_unstable_by(|a, b| a.name.cmp(&b.name));
    let nodes = broker_endpoints(&cluster, call.session.listener);
    let mut remaining =
        usize::try_from(request.response_partition_limit).unwrap_or(0).clamp(1, MAX_PAGE_PARTITIONS);
    let mut response = Response::default();
    for topic in &cluster.topics {
        let cursor_at =
            |partition_index| Some(PartitionCursor { topic_name: topic.name.clone(), partition_index });
        if remaining == 0 {
            response.next_cursor = cursor_at(0);
            break;
        }
        let first = if topic.name == cursor.topic_name { cursor.partition_index } else { 0 };
        let described = topic_metadata(&call, topic, &nodes, false);
        let mut rest =
            described.partitions.into_iter().filter(|partition| partition.partition_index >= first);
        let partitions: Vec<_> = rest.by_ref().take(remaining).map(to_described_partition).collect();
        remaining -= partitions.len();
        response.topics.push(DescribedTopic {
            error_code: described.error_code,
            name: described.name,
            topic_id: described.topic_id,
            is_internal: described.is_internal,
            partitions,
            topic_authorized_operations: authorized_operations::for_topic(&call, true, &topic.name),
        });
        if let Some(next) = rest.next() {
            response.next_cursor = cursor_at(next.partition_index);
            break;
        }
    }
    Ok(response)
}

/// Unlike in `Metadata`, a missing leader is not an error. Raft has no list of eligible leaders.
fn to_described_partition(partition: MetadataResponsePartition) -> DescribedPartition {
    DescribedPartition {
        error_code: NONE,
        partition_index: partition.partition_index,
        leader_id: partition.leader_id,
        leader_epoch: partition.leader_epoch,
        replica_nodes: partition.replica_nodes,
        isr_nodes: partition.isr_nodes,
        offline_replicas: partition.offline_replicas,
        ..Default::default()
    }
}
