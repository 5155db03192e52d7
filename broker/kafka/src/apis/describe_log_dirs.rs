//! `DescribeLogDirs`: returns the replicas on this broker and their sizes.

use std::collections::BTreeMap;

use api::DescribePartitionsRequest;

use crate::broker_configs::LOG_DIR_NAME;
use crate::error_code_mapping;
use crate::request_context::{KafkaRequestContext, unique_partitions};
use crate::shared_structs::TopicWithPartitions;

messages! {
    struct Request {
        topics: Option<Vec<TopicWithPartitions<i32>>> = ..;
    }

    struct Response {
        throttle_time_ms: i32 = ..;
        error_code: i16 = 3..;
        results: Vec<LogDirResult> = ..;
    }

    struct LogDirResult {
        error_code: i16 = ..;
        log_dir: String = ..;
        topics: Vec<TopicWithPartitions<LogDirPartitionSize>> = ..;
        total_bytes: i64 = 4.. => -1;
        usable_bytes: i64 = 4.. => -1;
        is_cordoned: bool = 5..;
    }

    struct LogDirPartitionSize {
        partition_index: i32 = ..;
        partition_size: i64 = ..;
        offset_lag: i64 = ..;
        is_future_key: bool = ..;
    }
}

pub(super) async fn handle(call: KafkaRequestContext, request: Request) -> Result<Response, Response> {
    let local_request = DescribePartitionsRequest { local_only: true, ..Default::default() };
    let error_response =
        |error| Response { error_code: error_code_mapping::kafka_code(&error), ..Default::default() };
    let replicas =
        call.api.describe_partitions(&call.context, local_request).await.map_err(error_response)?;
    let requested = request.topics.map(unique_partitions);
    let mut topics: BTreeMap<String, Vec<LogDirPartitionSize>> = BTreeMap::new();
    for replica in replicas {
        let partition_index = i32::try_from(replica.topic_partition.partition.0).unwrap_or(i32::MAX);
        let is_requested = requested.as_ref().is_none_or(|requested| {
            requested
                .get(&replica.topic_partition.topic)
                .is_some_and(|partitions| partitions.contains(&partition_index))
        });
        if is_requested {
            topics.entry(replica.topic_partition.topic).or_default().push(LogDirPartitionSize {
                partition_index,
                partition_size: i64::try_from(replica.size_bytes).unwrap_or(i64::MAX),
                ..Default::default()
            });
        }
    }
    let topics =
        topics.into_iter().map(|(name, partitions)| TopicWithPartitions { name, partitions }).collect();
    let result = LogDirResult { log_dir: LOG_DIR_NAME.to_owned(), topics, ..Default::default() };
    Ok(Response { results: vec![result], ..Default::default() })
}
