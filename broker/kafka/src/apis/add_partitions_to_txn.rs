//! `AddPartitionsToTxn`: adds partitions to a producer's transaction.

use std::collections::BTreeMap;

use wire::collect_map::CollectMap;

use crate::error_code_mapping::{self, NONE};
use crate::request_context::{KafkaRequestContext, to_topic_partition};
use crate::shared_structs::TopicWithPartitions;
use crate::transaction_conversions::{OPERATION_NOT_ATTEMPTED, producer_error_code, producer_identity};

messages! {
    struct Request {
        transactional_id: String = ..;
        producer_id: i64 = ..;
        producer_epoch: i16 = ..;
        topics: Vec<TopicWithPartitions<i32>> = ..;
    }

    struct Response {
        throttle_time_ms: i32 = ..;
        results: Vec<TopicWithPartitions<AddPartitionResult>> = ..;
    }

    struct AddPartitionResult {
        partition_index: i32 = ..;
        partition_error_code: i16 = ..;
    }
}

pub(super) async fn handle(call: KafkaRequestContext, request: Request) -> Response {
    let producer = (request.transactional_id, producer_identity(request.producer_id, request.producer_epoch));
    let requested = request.topics.iter().flat_map(|topic| {
        topic.partitions.iter().map(|index| to_topic_partition(topic.name.clone(), *index))
    });
    let joined = call
        .api
        .transactions
        .add_partitions_to_transaction(&call.context, producer.clone(), requested.collect())
        .await;
    let (default_code, rejected) = match joined {
        Ok(rejected) if rejected.is_empty() => (NONE, BTreeMap::new()),
        Ok(rejected) => {
            let rejected = rejected
                .into_iter()
                .map(|failure| (failure.topic_partition, error_code_mapping::kafka_code(&failure.error)));
            (OPERATION_NOT_ATTEMPTED, rejected.collect_map())
        }
        Err(error) => (producer_error_code(&call, &producer, &error), BTreeMap::new()),
    };
    let results = request.topics.into_iter().map(|TopicWithPartitions { name, partitions }| {
        let result = |partition_index| {
            let rejected = rejected.get(&to_topic_partition(name.clone(), partition_index)).copied();
            AddPartitionResult { partition_index, partition_error_code: rejected.unwrap_or(default_code) }
        };
        TopicWithPartitions { partitions: partitions.into_iter().map(result).collect(), name }
    });
    Response { results: results.collect(), ..Default::default() }
}
