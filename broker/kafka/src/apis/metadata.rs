//! `Metadata`: returns brokers, topics, partitions and leaders, and auto-creates topics.

use std::time::Duration;

use api::{ClusterMap, CreateTopicRequest, NamedTopic, PartitionDescription, TopicDescription};
use uuid::Uuid;
use wire::error_code::ErrorCode;
use wire::ids::{BrokerId, TopicId};
use wire::topic_name;

use crate::brokers::{Node, cluster_id, controller, node_id, nodes};
use crate::call::{Call, in_turn};
use crate::epochs;
use crate::error::{self, LEADER_NOT_AVAILABLE, NONE, UNKNOWN_TOPIC_ID};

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
        brokers: Vec<Node> = ..;
        cluster_id: Option<String> = 2..;
        controller_id: i32 = 1.. => -1;
        topics: Vec<Topic> = ..;
        cluster_authorized_operations: i32 = 8..=10 => -2_147_483_648;
        error_code: i16 = 13..;
    }

    struct Topic {
        error_code: i16 = ..;
        name: Option<String> = ..;
        topic_id: Uuid = 10..;
        is_internal: bool = 1..;
        partitions: Vec<Partition> = ..;
        topic_authorized_operations: i32 = 8.. => -2_147_483_648;
    }

    struct Partition {
        error_code: i16 = ..;
        partition_index: i32 = ..;
        leader_id: i32 = ..;
        leader_epoch: i32 = 7.. => -1;
        replica_nodes: Vec<i32> = ..;
        isr_nodes: Vec<i32> = ..;
        offline_replicas: Vec<i32> = 5..;
    }
}

/// How long to wait for an auto-created topic to elect leaders. It is short because the client retries
/// anyway.
const CREATED_WITHIN: Duration = Duration::from_secs(5);

pub(super) async fn handle(call: Call, request: Request) -> Result<Response, Response> {
    let wanted = match request.topics {
        // In version 0, an empty list means all topics.
        Some(topics) if topics.is_empty() && call.version == 0 => None,
        wanted => wanted,
    };
    let is_none_wanted = wanted.as_ref().is_some_and(Vec::is_empty);
    let by_id = |topic: &RequestTopic| topic.name.is_none().then_some(TopicId(topic.topic_id));
    let ids: Vec<TopicId> = wanted.iter().flatten().filter_map(by_id).collect();
    let refused = |error| Response { error_code: error::number(&error), ..Default::default() };
    let named = call.api.name_topics(&call.context, &ids).map_err(refused)?;
    let mut unknown = Vec::new();
    let mut names = Vec::new();
    for (id, name) in ids.iter().zip(named) {
        match name {
            Some(name) => names.push(name),
            None => {
                unknown.push(Topic { error_code: UNKNOWN_TOPIC_ID, topic_id: id.0, ..Default::default() })
            }
        }
    }
    names.extend(wanted.into_iter().flatten().filter_map(|topic| topic.name));
    names.sort_unstable();
    names.dedup();
    let mut map = call.api.metadata(&call.context, &names).map_err(refused)?;
    if is_none_wanted || (names.is_empty() && !unknown.is_empty()) {
        map.topics.clear();
    }
    let may_create = call.settings.auto_create && request.allow_auto_topic_creation;
    if may_create && create_missing(&call, &map).await {
        map = call.api.metadata(&call.context, &names).unwrap_or(map);
    }
    let nodes = nodes(&map, call.session.listener);
    let topics = map.topics.iter().map(|topic| described(&call, topic, &nodes, may_create));
    let topics = topics.chain(unknown).collect();
    Ok(Response {
        cluster_id: Some(cluster_id(&map)),
        controller_id: controller(&map, &nodes),
        topics,
        brokers: nodes,
        ..Default::default()
    })
}

/// Creates the requested topics that do not exist. Returns true if at least one of them exists afterwards.
async fn create_missing(call: &Call, map: &ClusterMap) -> bool {
    let is_missing = |topic: &&NamedTopic| {
        let is_unknown = matches!(&topic.result, Err(error) if error.code == ErrorCode::UnknownTopic);
        is_unknown && !topic_name::is_own(&topic.name)
    };
    let create = |topic: &NamedTopic| {
        let name = topic.name.clone();
        let args =
            CreateTopicRequest { name: name.clone(), wait: Some(CREATED_WITHIN), ..Default::default() };
        let created = call.api.create_topic(&call.context, args);
        async move {
            match created.await {
                Ok(_) => true,
                // Another client created the topic first.
                Err(error) if error.code == ErrorCode::TopicExists => true,
                Err(error) => {
                    tracing::info!(topic = name, %error, "failed to auto-create topic");
                    false
                }
            }
        }
    };
    in_turn(map.topics.iter().filter(is_missing).map(create)).await.contains(&true)
}

fn described(call: &Call, named: &NamedTopic, nodes: &[Node], may_create: bool) -> Topic {
    let name = Some(named.name.clone());
    let told = |epoch| epochs::to_client(&call.api, &named.name, epoch);
    match &named.result {
        Ok(topic) => Topic {
            name,
            topic_id: id_of(topic),
            is_internal: topic_name::is_own(&topic.name),
            partitions: topic
                .partitions
                .iter()
                .map(|partition| Partition {
                    leader_epoch: told(partition.leader_epoch),
                    ..of_partition(partition, nodes)
                })
                .collect(),
            ..Default::default()
        },
        Err(error) => {
            // If the topic cannot be auto-created because its name is invalid, report that, so that the
            // client stops waiting for it.
            let wrong = topic_name::validate(&named.name).err();
            let wrong = wrong.filter(|_| error.code == ErrorCode::UnknownTopic && may_create);
            let error_code = error::number(wrong.as_ref().unwrap_or(error));
            Topic { error_code, name, ..Default::default() }
        }
    }
}

/// Returns the topic's id, which is stable until the topic is deleted, or the nil UUID if it has none.
pub(super) fn id_of(topic: &TopicDescription) -> Uuid {
    topic.id.map_or(Uuid::nil(), |id| id.0)
}

fn of_partition(partition: &PartitionDescription, nodes: &[Node]) -> Partition {
    let is_there = |id: &i32| nodes.iter().any(|node| node.node_id == *id);
    let ids = |brokers: &[BrokerId]| brokers.iter().copied().map(node_id).collect::<Vec<i32>>();
    let leader = partition.leader.map(node_id).filter(is_there);
    let mut replicas = ids(&partition.replicas);
    // Kafka tools treat the first replica as the preferred leader.
    replicas.sort_by_key(|id| Some(*id) != partition.preferred_leader.map(node_id));
    Partition {
        error_code: if leader.is_some() { NONE } else { LEADER_NOT_AVAILABLE },
        partition_index: i32::try_from(partition.index.0).unwrap_or(i32::MAX),
        leader_id: leader.unwrap_or(-1),
        isr_nodes: ids(&partition.isr),
        offline_replicas: replicas.iter().copied().filter(|id| !is_there(id)).collect(),
        replica_nodes: replicas,
        ..Default::default()
    }
}
