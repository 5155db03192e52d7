//! `DescribeProducers`: lists the active producers of partitions.

use api::ProducerDescription;
use wire::error_code::ErrorCode;
use wire::topic_name;

use crate::error_code_mapping;
use crate::request_context::{KafkaRequestContext, to_topic_partition, unique_partitions};
use crate::shared_structs::TopicWithPartitions;

messages! {
    struct Request {
        topics: Vec<TopicWithPartitions<i32>> = ..;
    }

    struct Response {
        throttle_time_ms: i32 = ..;
        topics: Vec<TopicWithPartitions<PartitionProducers>> = ..;
    }

    struct PartitionProducers {
        partition_index: i32 = ..;
        error_code: i16 = ..;
        error_message: Option<String> = ..;
        active_producers: Vec<ProducerState> = ..;
    }

    struct ProducerState {
        producer_id: i64 = ..;
        producer_epoch: i32 = ..;
        last_sequence: i32 = .. => -1;
        last_timestamp: i64 = .. => -1;
        coordinator_epoch: i32 = ..;
        current_txn_start_offset: i64 = .. => -1;
    }
}

pub(super) async fn handle(call: KafkaRequestContext, request: Request) -> Response {
    // Deduplicate the partitions, because the result for one partition can be large.
    let topics =
        unique_partitions(request.topics).into_iter().map(|(name, partitions)| TopicWithPartitions {
            partitions: partitions.iter().map(|index| describe_partition(&call, &name, *index)).collect(),
            name,
        });
    Response { topics: topics.collect(), ..Default::default() }
}

fn describe_partition(call: &KafkaRequestContext, topic: &str, partition_index: i32) -> PartitionProducers {
    let mut result = PartitionProducers { partition_index, ..Default::default() };
    match call.api.records.describe_producers(&call.context, &to_topic_partition(topic, partition_index)) {
        Ok(producers) => result.active_producers = producers.into_iter().map(to_producer_state).collect(),
        Err(error) => {
            let name_error =
                topic_name::validate(topic).err().filter(|_| error.code == ErrorCode::UnknownTopic);
            result.error_message = error_code_mapping::client_message(name_error.as_ref().unwrap_or(&error));
            result.error_code = name_error
                .as_ref()
                .map_or_else(|| error_code_mapping::fetch_error_code(&error), error_code_mapping::kafka_code);
        }
    }
    result
}

fn to_producer_state(producer: ProducerDescription) -> ProducerState {
    ProducerState {
        producer_id: i64::try_from(producer.id.0).unwrap_or(i64::MAX),
        producer_epoch: i32::from(producer.epoch),
        last_sequence: producer.last_sequence.and_then(|sequence| i32::try_from(sequence).ok()).unwrap_or(-1),
        last_timestamp: producer.last_ms,
        coordinator_epoch: -1,
        current_txn_start_offset: producer
            .transaction
            .and_then(|offset| i64::try_from(offset).ok())
            .unwrap_or(-1),
    }
}
