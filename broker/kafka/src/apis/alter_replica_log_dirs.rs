//! `AlterReplicaLogDirs`. A broker has one log directory, so a move to that directory is a no-op. The API is
//! supported because reassignment plans name the directory.

use std::collections::BTreeMap;

use crate::admin_batch::describe_topic;
use crate::broker_configs::LOG_DIR_NAME;
use crate::error_code_mapping::{self, NONE, UNKNOWN_TOPIC_OR_PARTITION};
use crate::request_context::KafkaRequestContext;
use crate::shared_structs::TopicWithPartitions;

messages! {
    struct Request {
        dirs: Vec<LogDir> = ..;
    }

    struct LogDir {
        path: String = ..;
        topics: Vec<TopicWithPartitions<i32>> = ..;
    }

    struct Response {
        throttle_time_ms: i32 = ..;
        results: Vec<TopicWithPartitions<PartitionResult>> = ..;
    }

    struct PartitionResult {
        partition_index: i32 = ..;
        error_code: i16 = ..;
    }
}

const LOG_DIR_NOT_FOUND: i16 = 57;

pub(super) async fn handle(call: KafkaRequestContext, request: Request) -> Response {
    let mut results = Vec::new();
    // Describing a topic is costly, and a request can name the same one many times.
    let mut partition_counts = BTreeMap::new();
    for LogDir { path, topics } in request.dirs {
        for topic in topics {
            let count = if path == LOG_DIR_NAME {
                *partition_counts
                    .entry(topic.name.clone())
                    .or_insert_with(|| count_partitions(&call, &topic.name))
            } else {
                Err(LOG_DIR_NOT_FOUND)
            };
            results.push(topic.map(|partition_index| {
                let error_code = match count {
                    Ok(count) if usize::try_from(partition_index).is_ok_and(|index| index < count) => NONE,
                    Ok(_) => UNKNOWN_TOPIC_OR_PARTITION,
                    Err(error_code) => error_code,
                };
                PartitionResult { partition_index, error_code }
            }));
        }
    }
    Response { results, ..Default::default() }
}

/// Returns the number of partitions of a topic, or Kafka's error code.
fn count_partitions(call: &KafkaRequestContext, topic: &str) -> Result<usize, i16> {
    describe_topic(call, topic)
        .map(|topic| topic.partitions.len())
        .map_err(|error| error_code_mapping::kafka_code(&error))
}
