//! `ListPartitionReassignments`: lists the partition reassignments in progress.

use std::collections::BTreeMap;

use api::JobState;
use wire::api_error::ApiError;
use wire::ids::BrokerId;

use crate::brokers::node_id;
use crate::call::{Call, millis};
use crate::error;
use crate::messages::Topic;

messages! {
    struct Request {
        timeout_ms: i32 = .. => 60_000;
        topics: Option<Vec<Topic<i32>>> = ..;
    }

    struct Response {
        throttle_time_ms: i32 = ..;
        error_code: i16 = ..;
        error_message: Option<String> = ..;
        topics: Vec<Topic<Partition>> = ..;
    }

    struct Partition {
        partition_index: i32 = ..;
        replicas: Vec<i32> = ..;
        adding_replicas: Vec<i32> = ..;
        removing_replicas: Vec<i32> = ..;
    }
}

pub(super) async fn handle(mut call: Call, request: Request) -> Response {
    call.context = call.within(millis(request.timeout_ms));
    match moving(&call, request.topics.as_deref()).await {
        Ok(topics) => Response { topics, ..Default::default() },
        Err(error) => Response {
            error_code: error::of_cluster(&error),
            error_message: error::text(&error),
            ..Default::default()
        },
    }
}

async fn moving(call: &Call, wanted: Option<&[Topic<i32>]>) -> Result<Vec<Topic<Partition>>, ApiError> {
    let jobs = call.api.list_jobs(&call.context).await?;
    let mut topics: BTreeMap<String, Vec<Partition>> = BTreeMap::new();
    for (of, to) in jobs.into_iter().filter(|job| job.state == JobState::Running).filter_map(|job| job.moves)
    {
        let partition_index = i32::try_from(of.partition.0).unwrap_or(i32::MAX);
        let is_named =
            |topic: &Topic<i32>| topic.name == of.topic && topic.partitions.contains(&partition_index);
        if wanted.is_some_and(|wanted| !wanted.iter().any(is_named)) {
            continue;
        }
        let described = call.api.describe_topics(&call.context, std::slice::from_ref(&of.topic))?.pop();
        let partitions = described.and_then(|named| named.result.ok()).map(|topic| topic.partitions);
        let now = partitions.into_iter().flatten().find(|partition| partition.index == of.partition);
        let now = now.map(|partition| partition.replicas).unwrap_or_default();
        let without = |these: &[BrokerId], others: &[BrokerId]| {
            let left = these.iter().filter(|broker| !others.contains(broker));
            left.copied().map(node_id).collect::<Vec<i32>>()
        };
        let (adding_replicas, removing_replicas) = (without(&to, &now), without(&now, &to));
        let replicas = now.into_iter().map(node_id).chain(adding_replicas.iter().copied()).collect();
        let partition = Partition { partition_index, replicas, adding_replicas, removing_replicas };
        topics.entry(of.topic).or_default().push(partition);
    }
    Ok(topics.into_iter().map(|(name, partitions)| Topic { name, partitions }).collect())
}
