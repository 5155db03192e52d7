//! Builds produce requests, sets their timeouts and interprets the responses.

use std::sync::Arc;

use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::pb;

use super::delivery::{BatchReceipt, RecordMetadata};
use super::lane::{Lane, LaneContext, Outgoing};
use super::link::{Item, Link};
use crate::config::{Acks, ProducerConfig};
use crate::time::to_ms;

/// Minimum timeout that a broker is given for a write. With a shorter one, it would repeatedly report an
/// unknown outcome just before a quorum has the records on disk.
const WRITE_TIME_MS_MIN: u32 = 1_000;

/// A batch that will be added to a request at the end of the sender's current iteration.
pub(super) struct Staged {
    pub(super) lane: usize,
    pub(super) topic: Arc<str>,
    pub(super) partition: u32,
    pub(super) outgoing: Outgoing,
}

/// Sends batches of different partitions in one request; does nothing if there are none.
pub(super) fn push_request(
    link: &mut Link,
    cx: &LaneContext,
    correlation: &mut u64,
    batches: Vec<Staged>,
    now: Instant,
) {
    if batches.is_empty() {
        return;
    }
    *correlation += 1;
    let items =
        batches.iter().map(|batch| Item { lane: batch.lane, attempt: batch.outgoing.attempt }).collect();
    let left = batches.iter().map(|batch| batch.outgoing.deadline.saturating_duration_since(now)).min();
    let left = left.map_or(u32::MAX, to_ms);
    let request = pb::ProduceRequest {
        correlation_id: *correlation,
        acks: acks_of(&cx.config).into(),
        // Use at least 1 ms, because 0 would select the broker's default timeout.
        timeout_ms: write_time_ms(&cx.config).min(left).max(1),
        partitions: batches
            .into_iter()
            .map(|batch| pb::PartitionProduce {
                topic: batch.topic.as_ref().to_owned(),
                partition: Some(batch.partition),
                batches: batch.outgoing.bytes,
                records: Vec::new(),
            })
            .collect(),
    };
    link.push(request, items);
}

/// Converts the configured acknowledgement level to its protocol value.
pub(super) fn acks_of(config: &ProducerConfig) -> pb::Acks {
    match config.acks {
        Acks::None => pb::Acks::None,
        Acks::Leader => pb::Acks::Leader,
        Acks::All => pb::Acks::All,
    }
}

/// Returns the broker-side timeout for a produce request.
pub(super) fn write_time_ms(config: &ProducerConfig) -> u32 {
    config.request_timeout_ms.max(WRITE_TIME_MS_MIN)
}

/// Builds the receipt of a batch that was written to a pipeline's partition.
pub(super) fn receipt(lane: &Lane, result: pb::ProduceResult) -> BatchReceipt {
    receipt_at(Arc::clone(&lane.queue.topic), lane.queue.partition, result)
}

/// Builds the receipt of records that were written or scheduled for later delivery.
pub(super) fn receipt_at(topic: Arc<str>, partition: u32, result: pb::ProduceResult) -> BatchReceipt {
    let first = RecordMetadata {
        topic,
        partition,
        offset: result.base_offset,
        leader_epoch: result.leader_epoch,
        raft_index: result.raft_index,
        level: match result.level() {
            pb::Acks::None => Acks::None,
            pb::Acks::Leader => Acks::Leader,
            pb::Acks::Unspecified | pb::Acks::All => Acks::All,
        },
        provisional: result.provisional,
        duplicate: result.duplicate,
        on_disk_brokers: result.on_disk_brokers.into(),
        timestamp_ms: 0,
    };
    BatchReceipt { first, schedule_id: result.scheduled_ids.into_iter().next() }
}

/// Returns true if a result belongs to this pipeline's partition.
pub(super) fn is_of(result: &pb::ProduceResult, lane: &Lane) -> bool {
    result.partition == lane.queue.partition && result.topic == *lane.queue.topic
}

/// Returns true for error codes that indicate that the records must be sent to a different broker.
pub(super) fn means_elsewhere(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::NotLeader
            | ErrorCode::NoLeader
            | ErrorCode::FencedLeaderEpoch
            | ErrorCode::NotReplica
            | ErrorCode::UnknownTopic
            | ErrorCode::UnknownPartition
            | ErrorCode::ShuttingDown
            | ErrorCode::Draining
    )
}

/// Returns the error for a batch on a broken stream. If the batch was definitely not sent (`definite`), the
/// error is made definite and retriable.
pub(super) fn unsent(error: &ApiError, definite: bool) -> ApiError {
    if definite && !(error.code.definite() && error.code.retriable()) {
        ApiError::new(ErrorCode::ConnectionFailed, "the connection was closed before the request was sent")
            .reason(format!("{error:#}"))
    } else {
        error.clone()
    }
}
