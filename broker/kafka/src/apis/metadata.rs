//! `Metadata`: returns brokers, topics, partitions and leaders, and auto-creates topics.

use std::time::Duration;

use api::{ClusterMetadata, CreateTopicRequest, DescribeTopicResult, PartitionDescription, TopicDescription};
use tokio::time::Instant;
use uuid::Uuid;
use wire::error_code::ErrorCode;
use wire::ids::{BrokerId, TopicId};
use wire::topic_name;

use crate::advertised_brokers::{
    BrokerEndpoint, broker_endpoints, controller_id, encode_cluster_id, node_id,
};
use crate::authorized_operations;
use crate::error_code_mapping::{self, LEADER_NOT_AVAILABLE, NONE, UNKNOWN_TOPIC_ID};
use crate::leader_epoch_mapping;
use crate::request_context::{KafkaRequestContext, deduplicate, run_concurrently};
use crate::topic_id_mapping;

messages! {
    struct Request {
        topics: Option<Vec<RequestTopic>> = ..;
        allow_auto_topic_creation: bool = 4.. => true;
        include_cluster_authorized_operations: bool = 8..=10;
        include_topic_authorized_operations: bool = 8..;
    }

    struct RequestTopic {
        topic_id: Uuid = 10..;
        name: Option<String> = ..;
    }

    struct Response {
        throttle_time_ms: i32 = 3..;
        brokers: Vec<BrokerEndpoint> = ..;
        cluster_id: Option<String> = 2..;
        controller_id: i32 = 1.. => -1;
        topics: Vec<MetadataResponseTopic> = ..;
        cluster_authorized_operations: i32 = 8..=10 => -2_147_483_648;
        error_code: i16 = 13..;
    }

    struct MetadataResponseTopic {
        error_code: i16 = ..;
        name: Option<String> = ..;
        topic_id: Uuid = 10..;
        is_internal: bool = 1..;
        partitions: Vec<MetadataResponsePartition> = ..;
        topic_authorized_operations: i32 = 8.. => -2_147_483_648;
    }

    struct MetadataResponsePartition {
        error_code: i16 = ..;
        partition_index: i32 = ..;
        leader_id: i32 = ..;
        leader_epoch: i32 = 7.. => -1;
        replica_nodes: Vec<i32> = ..;
        isr_nodes: Vec<i32> = ..;
        offline_replicas: Vec<i32> = 5..;
    }
}

/// How long to wait for auto-created topics to elect leaders. It is short because the client retries
/// anyway.
const AUTO_CREATE_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) async fn handle(call: KafkaRequestContext, request: Request) -> Result<Response, Response> {
    let requested = match request.topics {
        // In version 0, an empty list means all topics.
        Some(topics) if topics.is_empty() && call.version == 0 => None,
        requested => requested,
    };
    let wants_all_topics = requested.is_none();
    let ids: Vec<TopicId> =
        deduplicate(requested.iter().flatten().filter_map(|topic| requested_id(&call, topic)).collect());
    let error_response =
        |error| Response { error_code: error_code_mapping::kafka_code(&error), ..Default::default() };
    let resolved_names = call.api.records.resolve_topic_names(&call.context, &ids).map_err(error_response)?;
    let mut unknown = Vec::new();
    let mut names = Vec::new();
    for (id, name) in ids.iter().zip(resolved_names) {
        match name {
            Some(name) => names.push(name),
            None => unknown.push(MetadataResponseTopic {
                error_code: UNKNOWN_TOPIC_ID,
                topic_id: topic_id_mapping::to_client(&call.api, *id),
                ..Default::default()
            }),
        }
    }
    names.extend(
        requested
            .into_iter()
            .flatten()
            .filter(|topic| requested_id(&call, topic).is_none())
            .filter_map(|topic| topic.name),
    );
    names.sort_unstable();
    names.dedup();
    let cluster = match names.is_empty() && !wants_all_topics {
        true => call.api.records.broker_metadata(&call.context),
        false => call.api.records.metadata(&call.context, &names),
    };
    let mut cluster = cluster.map_err(error_response)?;
    let may_create = call.settings.auto_create && request.allow_auto_topic_creation;
    if may_create && create_missing_topics(&call, &cluster).await {
        cluster = call.api.records.metadata(&call.context, &names).unwrap_or(cluster);
    }
    let nodes = broker_endpoints(&cluster, call.session.listener);
    let topics = cluster.topics.iter().map(|topic| MetadataResponseTopic {
        topic_authorized_operations: authorized_operations::for_topic(
            &call,
            request.include_topic_authorized_operations,
            &topic.name,
        ),
        ..topic_metadata(&call, topic, &nodes, may_create)
    });
    let topics = topics.chain(unknown).collect();
    Ok(Response {
        cluster_id: Some(encode_cluster_id(cluster.cluster_id)),
        cluster_authorized_operations: authorized_operations::for_cluster(
            &call,
            request.include_cluster_authorized_operations,
        ),
        controller_id: controller_id(&cluster, &nodes),
        topics,
        brokers: nodes,
        ..Default::default()
    })
}

/// Returns the topic's id if the request has no name for it. The Java client then sends an empty name.
fn requested_id(call: &KafkaRequestContext, topic: &RequestTopic) -> Option<TopicId> {
    let is_unnamed = topic.name.as_ref().is_none_or(|name| name.is_empty() && !topic.topic_id.is_nil());
    is_unnamed.then(|| topic_id_mapping::from_client(&call.api, topic.topic_id))
}

/// Creates the requested topics that do not exist. Returns true if at least one of them exists afterwards.
async fn create_missing_topics(call: &KafkaRequestContext, cluster: &ClusterMetadata) -> bool {
    let is_missing = |topic: &&DescribeTopicResult| {
        let is_unknown = matches!(&topic.result, Err(error) if error.code == ErrorCode::UnknownTopic);
        is_unknown && !topic_name::is_internal(&topic.name)
    };
    let create = |topic: &DescribeTopicResult| {
        let name = topic.name.clone();
        let args = CreateTopicRequest { name: name.clone(), ..Default::default() };
        let created = call.api.topics.create_topic(&call.context, args);
        async move {
            match created.await {
                Ok(created) => (true, created.topic.id),
                // Another client created the topic first.
                Err(error) if error.code == ErrorCode::TopicExists => (true, None),
                Err(error) => {
                    tracing::info!(topic = name, %error, "failed to auto-create topic");
                    (false, None)
                }
            }
        }
    };
    let deadline = Instant::now() + AUTO_CREATE_TIMEOUT;
    let created = run_concurrently(cluster.topics.iter().filter(is_missing).map(create)).await;
    // Wait only after all topics exist, so that their elections run concurrently.
    for (_, id) in &created {
        if let Some(id) = id {
            call.api.topics.wait_for_partition_leaders(*id, 1, deadline).await;
        }
    }
    created.iter().any(|(exists, _)| *exists)
}

pub(super) fn topic_metadata(
    call: &KafkaRequestContext,
    named_topic: &DescribeTopicResult,
    nodes: &[BrokerEndpoint],
    may_create: bool,
) -> MetadataResponseTopic {
    let name = Some(named_topic.name.clone());
    let client_epoch = |epoch| leader_epoch_mapping::to_client(&call.api, &named_topic.name, epoch);
    match &named_topic.result {
        Ok(topic) => MetadataResponseTopic {
            name,
            topic_id: topic_uuid(call, topic),
            is_internal: topic_name::is_internal(&topic.name),
            partitions: topic
                .partitions
                .iter()
                .map(|partition| MetadataResponsePartition {
                    leader_epoch: client_epoch(partition.leader_epoch),
                    ..partition_metadata(partition, nodes)
                })
                .collect(),
            ..Default::default()
        },
        Err(error) => {
            // Report an invalid name, so that the client stops waiting for the topic. A reserved name is invalid
            // only for creating a topic.
            let is_checked = may_create || !named_topic.name.starts_with(topic_name::INTERNAL_PREFIX);
            let name_error = topic_name::validate(&named_topic.name).err();
            let name_error = name_error.filter(|_| error.code == ErrorCode::UnknownTopic && is_checked);
            let error_code = error_code_mapping::kafka_code(name_error.as_ref().unwrap_or(error));
            MetadataResponseTopic { error_code, name, ..Default::default() }
        }
    }
}

/// Returns the topic's id, which is stable until the topic is deleted or renamed, or the nil UUID if it has none.
pub(super) fn topic_uuid(call: &KafkaRequestContext, topic: &TopicDescription) -> Uuid {
    topic.id.map_or(Uuid::nil(), |id| topic_id_mapping::to_client(&call.api, id))
}

fn partition_metadata(
    partition: &PartitionDescription,
    nodes: &[BrokerEndpoint],
) -> MetadataResponsePartition {
    let is_online = |id: &i32| nodes.iter().any(|node| node.node_id == *id);
    let ids = |brokers: &[BrokerId]| brokers.iter().copied().map(node_id).collect::<Vec<i32>>();
    let leader = partition.leader.map(node_id).filter(is_online);
    let mut replicas = ids(&partition.replicas);
    // Kafka tools treat the first replica as the preferred leader.
    replicas.sort_by_key(|id| Some(*id) != partition.preferred_leader.map(node_id));
    MetadataResponsePartition {
        error_code: if leader.is_some() { NONE } else { LEADER_NOT_AVAILABLE },
        partition_index: i32::try_from(partition.index.0).unwrap_or(i32::MAX),
        leader_id: leader.unwrap_or(-1),
        isr_nodes: ids(&partition.isr),
        offline_replicas: replicas.iter().copied().filter(|id| !is_online(id)).collect(),
        replica_nodes: replicas,
        ..Default::default()
    }
}
