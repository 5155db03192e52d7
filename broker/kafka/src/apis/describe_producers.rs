//! `DescribeProducers`: lists the active producers of partitions.

use api::ProducerDescription;

use crate::call::{Call, each_once, partition_of};
use crate::error;
use crate::messages::Topic;

messages! {
    struct Request {
        topics: Vec<Topic<i32>> = ..;
    }

    struct Response {
        throttle_time_ms: i32 = ..;
        topics: Vec<Topic<Partition>> = ..;
    }

    struct Partition {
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

pub(super) async fn handle(call: Call, request: Request) -> Response {
    // Deduplicate the partitions, because the result for one partition can be large.
    let topics = each_once(request.topics).into_iter().map(|(name, partitions)| Topic {
        partitions: partitions.iter().map(|index| of_partition(&call, &name, *index)).collect(),
        name,
    });
    Response { topics: topics.collect(), ..Default::default() }
}

fn of_partition(call: &Call, topic: &str, partition_index: i32) -> Partition {
    let mut answer = Partition { partition_index, ..Default::default() };
    match call.api.describe_producers(&call.context, &partition_of(topic, partition_index)) {
        Ok(producers) => answer.active_producers = producers.into_iter().map(producer).collect(),
        Err(error) => {
            (answer.error_code, answer.error_message) = (error::of_read(&error), error::text(&error));
        }
    }
    answer
}

fn producer(known: ProducerDescription) -> ProducerState {
    ProducerState {
        producer_id: i64::try_from(known.id.0).unwrap_or(i64::MAX),
        producer_epoch: i32::from(known.epoch),
        last_sequence: known.last_sequence.and_then(|sequence| i32::try_from(sequence).ok()).unwrap_or(-1),
        last_timestamp: known.last_ms,
        coordinator_epoch: -1,
        current_txn_start_offset: known
            .transaction
            .and_then(|offset| i64::try_from(offset).ok())
            .unwrap_or(-1),
    }
}
