//! `DescribeQuorum`: reports the metadata Raft group as the partition of Kafka's metadata topic.

use api::QuorumMemberDescription;
use uuid::Uuid;
use wire::ids::BrokerId;

use crate::advertised_brokers::node_id;
use crate::error_code_mapping::{self, UNKNOWN_TOPIC_OR_PARTITION};
use crate::request_context::KafkaRequestContext;
use crate::shared_structs::TopicWithPartitions;

messages! {
    struct Request {
        topics: Vec<TopicWithPartitions<RequestPartition>> = ..;
    }

    struct RequestPartition {
        partition_index: i32 = ..;
    }

    struct Response {
        error_code: i16 = ..;
        error_message: Option<String> = 2..;
        topics: Vec<TopicWithPartitions<QuorumPartition>> = ..;
        nodes: Vec<VoterNode> = 2..;
    }

    struct QuorumPartition {
        partition_index: i32 = ..;
        error_code: i16 = ..;
        error_message: Option<String> = 2..;
        leader_id: i32 = ..;
        leader_epoch: i32 = ..;
        high_watermark: i64 = ..;
        current_voters: Vec<QuorumReplicaState> = ..;
        observers: Vec<QuorumReplicaState> = ..;
    }

    struct QuorumReplicaState {
        replica_id: i32 = ..;
        replica_directory_id: Uuid = 2..;
        log_end_offset: i64 = ..;
        last_fetch_timestamp: i64 = 1..;
        last_caught_up_timestamp: i64 = 1..;
    }

    struct VoterNode {
        node_id: i32 = ..;
        listeners: Vec<VoterListener> = ..;
    }

    struct VoterListener {
        name: String = ..;
        host: String = ..;
        port: u16 = ..;
    }
}

const METADATA_TOPIC: &str = "__cluster_metadata";
/// The name under which a voter's address for other brokers is reported.
const PEER_LISTENER: &str = "PEER";

pub(super) async fn handle(call: KafkaRequestContext, request: Request) -> Result<Response, Response> {
    let quorum = call.api.describe_quorum(&call.context).await.map_err(|error| Response {
        error_code: error_code_mapping::cluster_error_code(&error),
        error_message: error_code_mapping::client_message(&error),
        ..Default::default()
    })?;
    let is_metadata = |topic: &TopicWithPartitions<RequestPartition>| {
        topic.name == METADATA_TOPIC && topic.partitions == [RequestPartition { partition_index: 0 }]
    };
    if request.topics.len() != 1 || !request.topics.iter().all(is_metadata) {
        let unknown = |RequestPartition { partition_index }| QuorumPartition {
            partition_index,
            error_code: UNKNOWN_TOPIC_OR_PARTITION,
            ..Default::default()
        };
        let topics = request.topics.into_iter().map(|topic| topic.map(unknown)).collect();
        return Err(Response { topics, ..Default::default() });
    }
    let (voters, learners): (Vec<_>, Vec<_>) = quorum.members.into_iter().partition(|member| member.is_voter);
    let partition = QuorumPartition {
        leader_id: node_id(BrokerId(quorum.leader)),
        leader_epoch: i32::try_from(quorum.term).unwrap_or(i32::MAX),
        high_watermark: quorum.committed_end.cast_signed(),
        current_voters: voters.iter().map(|member| to_replica_state(member, quorum.committed_end)).collect(),
        observers: learners.iter().map(|member| to_replica_state(member, quorum.committed_end)).collect(),
        ..Default::default()
    };
    Ok(Response {
        topics: vec![TopicWithPartitions { name: METADATA_TOPIC.to_owned(), partitions: vec![partition] }],
        nodes: voters.iter().filter_map(to_voter_node).collect(),
        ..Default::default()
    })
}

fn to_replica_state(member: &QuorumMemberDescription, committed_end: u64) -> QuorumReplicaState {
    let last_contact_ms = member.last_contact_ms.unwrap_or(-1);
    QuorumReplicaState {
        replica_id: node_id(BrokerId(member.broker)),
        replica_directory_id: Uuid::from_slice(&member.incarnation).unwrap_or_default(),
        log_end_offset: member.log_end.map_or(-1, u64::cast_signed),
        last_fetch_timestamp: last_contact_ms,
        // The leader does not record when a member fell behind.
        last_caught_up_timestamp: if member.log_end >= Some(committed_end) { last_contact_ms } else { -1 },
    }
}

fn to_voter_node(member: &QuorumMemberDescription) -> Option<VoterNode> {
    let (host, port) = member.peer_address.rsplit_once(':')?;
    let (host, port) = (host.trim_matches(['[', ']']).to_owned(), port.parse().ok()?);
    let listeners = vec![VoterListener { name: PEER_LISTENER.to_owned(), host, port }];
    Some(VoterNode { node_id: node_id(BrokerId(member.broker)), listeners })
}
