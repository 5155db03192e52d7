//! `OffsetForLeaderEpoch`: returns the end offset of a leader epoch. Consumers use it to detect log
//! truncation.

use api::EpochQuery;

use crate::call::{Call, each_partition, partition_of};
use crate::messages::Topic;
use crate::{epochs, error};

messages! {
    struct Request {
        replica_id: i32 = 3.. => -2;
        topics: Vec<Topic<Partition>> = ..;
    }

    struct Partition {
        partition: i32 = ..;
        current_leader_epoch: i32 = .. => -1;
        leader_epoch: i32 = ..;
    }

    struct Response {
        throttle_time_ms: i32 = ..;
        topics: Vec<Topic<EpochEndOffset>> = ..;
    }

    struct EpochEndOffset {
        error_code: i16 = ..;
        partition: i32 = ..;
        leader_epoch: i32 = .. => -1;
        end_offset: i64 = .. => -1;
    }
}

pub(super) async fn handle(call: Call, request: Request) -> Response {
    let topics = each_partition(request.topics, |topic, partition| end(&call, topic, partition)).await;
    Response { topics, ..Default::default() }
}

async fn end(call: &Call, topic: String, asked: Partition) -> EpochEndOffset {
    let of = partition_of(topic, asked.partition);
    let query = EpochQuery {
        epoch: epochs::of_record(&call.api, &of.topic, asked.leader_epoch),
        known: epochs::from_client(&call.api, &of.topic, asked.current_leader_epoch),
        topic: of.topic,
        partition: of.partition,
    };
    let mut answer = EpochEndOffset { partition: asked.partition, ..Default::default() };
    match call.api.epoch_end(&call.context, query).await {
        Ok((epoch, end)) => {
            answer.leader_epoch = i32::try_from(epoch.0).unwrap_or(i32::MAX);
            answer.end_offset = i64::try_from(end.0).unwrap_or(i64::MAX);
        }
        Err(error) => answer.error_code = error::of_read(&error),
    }
    answer
}
