//! `ElectLeaders`: transfers partition leadership back to the preferred leaders.

use std::collections::BTreeMap;

use api::{DescribeTopicResult, TransferLeaderRequest};
use wire::collect_map::CollectMap;
use wire::ids::{PartitionIndex, TopicPartition};

use crate::admin_batch::run_partition_changes;
use crate::error_code_mapping::{self, INVALID_REQUEST, NONE, UNKNOWN_TOPIC_OR_PARTITION};
use crate::request_context::{KafkaRequestContext, duration_from_ms};
use crate::shared_structs::{PartitionResult, TopicWithPartitions};

messages! {
    struct Request {
        election_type: i8 = 1..;
        topic_partitions: Option<Vec<TopicWithPartitions<i32>>> = ..;
        timeout_ms: i32 = .. => 60_000;
    }

    struct Response {
        throttle_time_ms: i32 = ..;
        error_code: i16 = 1..;
        replica_election_results: Vec<TopicWithPartitions<PartitionResult>> = ..;
    }
}

const PREFERRED_ELECTION: i8 = 0;
const UNCLEAN_ELECTION: i8 = 1;
const ELIGIBLE_LEADERS_NOT_AVAILABLE: i16 = 83;
const ELECTION_NOT_NEEDED: i16 = 84;

pub(super) async fn handle(mut call: KafkaRequestContext, request: Request) -> Result<Response, Response> {
    call.context = call.context_with_timeout(duration_from_ms(request.timeout_ms));
    let names: Vec<String> =
        request.topic_partitions.iter().flatten().map(|topic| topic.name.clone()).collect();
    let all_topics = request.topic_partitions.is_none();
    let error_response =
        |error| Response { error_code: error_code_mapping::cluster_error_code(&error), ..Default::default() };
    let topics = match names.is_empty() && !all_topics {
        true => Vec::new(),
        false => call.api.topics.describe_topics(&call.context, &names).map_err(error_response)?,
    };
    let requested = request.topic_partitions.unwrap_or_else(|| topics.iter().map(all_partitions).collect());
    let by_name: BTreeMap<&str, &DescribeTopicResult> =
        topics.iter().map(|topic| (&*topic.name, topic)).collect_map();
    let (call, election_type, mut elections) = (&call, request.election_type, Vec::new());
    for topic in requested {
        let description = by_name.get(&*topic.name).copied();
        elections.push(topic.map(|partition_index| async move {
            let (error_code, error_message) =
                elect_leader(call, election_type, description, partition_index).await;
            PartitionResult { partition_index, error_code, error_message }
        }));
    }
    let mut results = run_partition_changes(elections).await;
    for topic in &mut results {
        // When the request covers all topics, omit the partitions that needed no election.
        topic.partitions.retain(|result| !all_topics || result.error_code != ELECTION_NOT_NEEDED);
    }
    Ok(Response { replica_election_results: results, ..Default::default() })
}

fn all_partitions(topic: &DescribeTopicResult) -> TopicWithPartitions<i32> {
    let partitions = topic.result.iter().flat_map(|topic| &topic.partitions);
    let partitions = partitions.filter_map(|partition| i32::try_from(partition.index.0).ok()).collect();
    TopicWithPartitions { name: topic.name.clone(), partitions }
}

/// Transfers one partition's leadership to its preferred leader. Returns the error code and message.
async fn elect_leader(
    call: &KafkaRequestContext,
    election_type: i8,
    description: Option<&DescribeTopicResult>,
    partition: i32,
) -> (i16, Option<String>) {
    if ![PREFERRED_ELECTION, UNCLEAN_ELECTION].contains(&election_type) {
        return (INVALID_REQUEST, Some(format!("unknown election type {election_type}")));
    }
    let Some(description) = description else { return (UNKNOWN_TOPIC_OR_PARTITION, None) };
    let index = u32::try_from(partition).map(PartitionIndex).ok();
    let partitions = description.result.iter().flat_map(|topic| &topic.partitions);
    let Some(current) = partitions.into_iter().find(|candidate| Some(candidate.index) == index) else {
        return (UNKNOWN_TOPIC_OR_PARTITION, None);
    };
    if election_type == UNCLEAN_ELECTION {
        let message = "unclean leader election is not supported: only a replica that has every acknowledged \
             record can become leader";
        return match current.leader {
            Some(_) => (ELECTION_NOT_NEEDED, Some("the partition has a leader".to_owned())),
            None => (ELIGIBLE_LEADERS_NOT_AVAILABLE, Some(message.to_owned())),
        };
    }
    if current.leader.is_some() && current.leader == current.preferred_leader {
        return (ELECTION_NOT_NEEDED, Some("the preferred leader is already the leader".to_owned()));
    }
    let topic_partition = TopicPartition { topic: description.name.clone(), partition: current.index };
    match call.api.transfer_leader(&call.context, TransferLeaderRequest { topic_partition, to: None }).await {
        Ok(_) => (NONE, None),
        Err(error) => (error_code_mapping::kafka_code(&error), error_code_mapping::client_message(&error)),
    }
}
