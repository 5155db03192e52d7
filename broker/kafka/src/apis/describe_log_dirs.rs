//! `DescribeLogDirs`: returns the replicas on this broker and their sizes.

use std::collections::BTreeMap;

use api::DescribePartitionsRequest;

use crate::call::{Call, each_once};
use crate::error;
use crate::messages::Topic;

messages! {
    struct Request {
        topics: Option<Vec<Topic<i32>>> = ..;
    }

    struct Response {
        throttle_time_ms: i32 = ..;
        error_code: i16 = 3..;
        results: Vec<Directory> = ..;
    }

    struct Directory {
        error_code: i16 = ..;
        log_dir: String = ..;
        topics: Vec<Topic<Partition>> = ..;
        total_bytes: i64 = 4.. => -1;
        usable_bytes: i64 = 4.. => -1;
    }

    struct Partition {
        partition_index: i32 = ..;
        partition_size: i64 = ..;
        offset_lag: i64 = ..;
        is_future_key: bool = ..;
    }
}

/// The name reported for the broker's only log directory. The real path is not disclosed to clients.
pub(super) const DIRECTORY: &str = "data";

pub(super) async fn handle(call: Call, request: Request) -> Result<Response, Response> {
    let here = DescribePartitionsRequest { local_only: true, ..Default::default() };
    let refused = |error| Response { error_code: error::number(&error), ..Default::default() };
    let replicas = call.api.describe_partitions(&call.context, here).await.map_err(refused)?;
    let wanted = request.topics.map(each_once);
    let mut topics: BTreeMap<String, Vec<Partition>> = BTreeMap::new();
    for replica in replicas {
        let partition_index = i32::try_from(replica.of.partition.0).unwrap_or(i32::MAX);
        let is_wanted = wanted.as_ref().is_none_or(|wanted| {
            wanted.get(&replica.of.topic).is_some_and(|partitions| partitions.contains(&partition_index))
        });
        if is_wanted {
            topics.entry(replica.of.topic).or_default().push(Partition {
                partition_index,
                partition_size: i64::try_from(replica.size_bytes).unwrap_or(i64::MAX),
                ..Default::default()
            });
        }
    }
    let topics = topics.into_iter().map(|(name, partitions)| Topic { name, partitions }).collect();
    let result = Directory { log_dir: DIRECTORY.to_owned(), topics, ..Default::default() };
    Ok(Response { results: vec![result], ..Default::default() })
}
