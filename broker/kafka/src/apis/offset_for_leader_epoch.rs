//! `OffsetForLeaderEpoch`: returns the end offset of a leader epoch. Consumers use it to detect log
//! truncation.

use api::EpochEndOffsetQuery;

use crate::request_context::{KafkaRequestContext, map_partitions, to_topic_partition};
use crate::shared_structs::TopicWithPartitions;
use crate::{error_code_mapping, leader_epoch_mapping};

messages! {
    struct Request {
        replica_id: i32 = 3.. => -2;
        topics: Vec<TopicWithPartitions<OffsetForLeaderPartition>> = ..;
    }

    struct OffsetForLeaderPartition {
        partition: i32 = ..;
        current_leader_epoch: i32 = 2.. => -1;
        leader_epoch: i32 = ..;
    }

    struct Response {
        throttle_time_ms: i32 = 2..;
        topics: Vec<TopicWithPartitions<EpochEndOffset>> = ..;
    }

    struct EpochEndOffset {
        error_code: i16 = ..;
        partition: i32 = ..;
        leader_epoch: i32 = 1.. => -1;
        end_offset: i64 = .. => -1;
    }
}

pub(super) async fn handle(call: KafkaRequestContext, request: Request) -> Response {
    let topics =
        map_partitions(request.topics, |topic, partition| epoch_end_offset(&call, topic, partition)).await;
    Response { topics, ..Default::default() }
}

async fn epoch_end_offset(
    call: &KafkaRequestContext,
    topic: String,
    requested: OffsetForLeaderPartition,
) -> EpochEndOffset {
    let partition = to_topic_partition(topic, requested.partition);
    let query = EpochEndOffsetQuery {
        epoch: leader_epoch_mapping::from_position_epoch(&call.api, &partition.topic, requested.leader_epoch),
        current_leader_epoch: leader_epoch_mapping::from_client(
            &call.api,
            &partition.topic,
            requested.current_leader_epoch,
        ),
        topic: partition.topic.clone(),
        partition: partition.partition,
    };
    let mut result = EpochEndOffset { partition: requested.partition, ..Default::default() };
    match call.api.records.epoch_end(&call.context, query).await {
        // An undefined epoch has an undefined end.
        Ok(_) if requested.leader_epoch < 0 => {}
        Ok((epoch, end)) => {
            result.leader_epoch = leader_epoch_mapping::to_position_epoch(&call.api, &partition.topic, epoch);
            result.end_offset = i64::try_from(end.0).unwrap_or(i64::MAX);
        }
        Err(error) => result.error_code = error_code_mapping::fetch_error_code(&error),
    }
    result
}
