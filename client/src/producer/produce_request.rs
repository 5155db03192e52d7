//! Builds produce requests, sets their timeouts and interprets the responses.

use std::sync::Arc;

use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::pb;

use super::delivery_future::{BatchReceipt, RecordMetadata};
use super::partition_pipeline::{OutgoingBatch, PartitionPipeline, SharedPipelineContext};
use super::produce_stream::{ProduceStream, RequestBatchRef};
use crate::config::{Acks, ProducerConfig};
use crate::time::to_ms;

/// Minimum timeout that a broker is given for a write. With a shorter one, it would repeatedly report an
/// unknown outcome just before a quorum has the records on disk.
const MIN_WRITE_TIMEOUT_MS: u32 = 1_000;

/// A batch that will be added to a request at the end of the sender's current iteration.
pub(super) struct BatchForNextRequest {
    pub(super) pipeline_id: usize,
    pub(super) topic: Arc<str>,
    pub(super) partition: u32,
    pub(super) outgoing: OutgoingBatch,
}

/// Sends batches of different partitions in one request; does nothing if there are none.
pub(super) fn push_request(
    stream: &mut ProduceStream,
    cx: &SharedPipelineContext,
    correlation_id: &mut u64,
    batches: Vec<BatchForNextRequest>,
    now: Instant,
) {
    if batches.is_empty() {
        return;
    }
    *correlation_id += 1;
    let items = batches
        .iter()
        .map(|batch| RequestBatchRef { pipeline_id: batch.pipeline_id, attempt: batch.outgoing.attempt })
        .collect();
    let remaining = batches.iter().map(|batch| batch.outgoing.deadline.saturating_duration_since(now)).min();
    let remaining = remaining.map_or(u32::MAX, to_ms);
    let request = pb::ProduceRequest {
        correlation_id: *correlation_id,
        acks: proto_acks(&cx.config).into(),
        // Use at least 1 ms, because 0 would select the broker's default timeout.
        timeout_ms: write_timeout_ms(&cx.config).min(remaining).max(1),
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
    stream.push(request, items);
}

/// Converts the configured acknowledgement level to its protocol value.
pub(super) fn proto_acks(config: &ProducerConfig) -> pb::Acks {
    match config.acks {
        Acks::None => pb::Acks::None,
        Acks::Leader => pb::Acks::Leader,
        Acks::All => pb::Acks::All,
    }
}

/// Returns the broker-side timeout for a produce request.
pub(super) fn write_timeout_ms(config: &ProducerConfig) -> u32 {
    config.request_timeout_ms.max(MIN_WRITE_TIMEOUT_MS)
}

/// Builds the receipt of a batch that was written to a pipeline's partition.
pub(super) fn batch_receipt(pipeline: &PartitionPipeline, result: pb::ProduceResult) -> BatchReceipt {
    receipt_from_result(Arc::clone(&pipeline.queue.topic), pipeline.queue.partition, result)
}

/// Builds the receipt of records that were written or scheduled for later delivery.
pub(super) fn receipt_from_result(
    topic: Arc<str>,
    partition: u32,
    result: pb::ProduceResult,
) -> BatchReceipt {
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
pub(super) fn is_result_for(result: &pb::ProduceResult, pipeline: &PartitionPipeline) -> bool {
    result.partition == pipeline.queue.partition && result.topic == *pipeline.queue.topic
}

/// Returns true for error codes that indicate that the records must be sent to a different broker.
pub(super) fn is_routing_error(code: ErrorCode) -> bool {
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
pub(super) fn stream_closed_error(error: &ApiError, definite: bool) -> ApiError {
    if definite && !(error.code.definite() && error.code.retriable()) {
        ApiError::new(ErrorCode::ConnectionFailed, "the connection was closed before the request was sent")
            .reason(format!("{error:#}"))
    } else {
        error.clone()
    }
}
