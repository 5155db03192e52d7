//! `ElectLeaders`: transfers partition leadership back to the preferred leaders.

use std::collections::BTreeMap;

use api::{NamedTopic, TransferLeaderRequest};
use wire::ids::{PartitionIndex, TopicPartition};

use crate::call::{Call, millis};
use crate::error::{self, INVALID_REQUEST, NONE, UNKNOWN_TOPIC_OR_PARTITION};
use crate::messages::{PartitionResult, Topic};

messages! {
    struct Request {
        election_type: i8 = 1..;
        topic_partitions: Option<Vec<Topic<i32>>> = ..;
        timeout_ms: i32 = .. => 60_000;
    }

    struct Response {
        throttle_time_ms: i32 = ..;
        error_code: i16 = 1..;
        replica_election_results: Vec<Topic<PartitionResult>> = ..;
    }
}

const PREFERRED: i8 = 0;
const ELECTION_NOT_NEEDED: i16 = 84;

pub(super) async fn handle(mut call: Call, request: Request) -> Result<Response, Response> {
    call.context = call.within(millis(request.timeout_ms));
    let names: Vec<String> =
        request.topic_partitions.iter().flatten().map(|topic| topic.name.clone()).collect();
    let is_all = request.topic_partitions.is_none();
    let refused = |error| Response { error_code: error::of_cluster(&error), ..Default::default() };
    let topics = match names.is_empty() && !is_all {
        true => Vec::new(),
        false => call.api.describe_topics(&call.context, &names).map_err(refused)?,
    };
    let wanted = request.topic_partitions.unwrap_or_else(|| topics.iter().map(all_of).collect());
    let by_name: BTreeMap<&str, &NamedTopic> = topics.iter().map(|topic| (&*topic.name, topic)).collect();
    let mut results = Vec::with_capacity(wanted.len());
    for topic in wanted {
        let known = by_name.get(&*topic.name).copied();
        let mut partitions = Vec::with_capacity(topic.partitions.len());
        for partition_index in topic.partitions {
            let (error_code, error_message) = if request.election_type == PREFERRED {
                elect(&call, (&topic.name, known), partition_index).await
            } else {
                let why = "unclean leader election is not supported: only a replica that has every acknowledged \
                     record can become leader";
                (INVALID_REQUEST, Some(why.to_owned()))
            };
            // When the request covers all topics, omit the partitions that needed no election.
            if !is_all || error_code != ELECTION_NOT_NEEDED {
                partitions.push(PartitionResult { partition_index, error_code, error_message });
            }
        }
        results.push(Topic { name: topic.name, partitions });
    }
    Ok(Response { replica_election_results: results, ..Default::default() })
}

fn all_of(topic: &NamedTopic) -> Topic<i32> {
    let partitions = topic.result.iter().flat_map(|topic| &topic.partitions);
    let partitions = partitions.filter_map(|partition| i32::try_from(partition.index.0).ok()).collect();
    Topic { name: topic.name.clone(), partitions }
}

/// Transfers one partition's leadership to its preferred leader. Returns the error code and message.
async fn elect(
    call: &Call,
    (topic, known): (&str, Option<&NamedTopic>),
    partition: i32,
) -> (i16, Option<String>) {
    let index = u32::try_from(partition).map(PartitionIndex).ok();
    let described =
        known.and_then(|known| known.result.as_ref().ok()).into_iter().flat_map(|topic| &topic.partitions);
    let Some(now) = described.into_iter().find(|one| Some(one.index) == index) else {
        return (UNKNOWN_TOPIC_OR_PARTITION, None);
    };
    if now.leader.is_some() && now.leader == now.preferred_leader {
        return (ELECTION_NOT_NEEDED, Some("the preferred leader is already the leader".to_owned()));
    }
    let of = TopicPartition { topic: topic.to_owned(), partition: now.index };
    match call.api.transfer_leader(&call.context, TransferLeaderRequest { of, to: None }).await {
        Ok(_) => (NONE, None),
        Err(error) => (error::number(&error), error::text(&error)),
    }
}
