//! Protobuf conversions for key lookups and writes by key.

use std::time::Duration;

use api::{GetKeyRequest, KeyRecord, ListKeysRequest, PutKeyRequest, PutKeyResult};
use wire::api_error::ApiError;
use wire::ids::{Offset, PartitionIndex};
use wire::pb;

use super::non_empty;
use super::produce::record_from_proto;

pub(crate) fn get_request_from_proto(request: pb::GetKeyRequest) -> GetKeyRequest {
    let pb::GetKeyRequest { topic, key, partition, min_offset } = request;
    GetKeyRequest { topic, key, partition: partition.map(PartitionIndex), min_offset: min_offset.map(Offset) }
}

pub(crate) fn key_record_to_proto(found: KeyRecord) -> pb::GetKeyResponse {
    pb::GetKeyResponse { partition: found.partition.0, record: Some(found.record.into()) }
}

pub(crate) fn list_request_from_proto(request: pb::ListTopicKeysRequest) -> ListKeysRequest {
    let pb::ListTopicKeysRequest { topic, prefix, limit, after } = request;
    ListKeysRequest { topic, prefix, limit, after: non_empty(after) }
}

pub(crate) fn put_request_from_proto(request: pb::PutKeyRequest) -> Result<PutKeyRequest, ApiError> {
    Ok(PutKeyRequest {
        topic: request.topic,
        record: record_from_proto(request.record.unwrap_or_default()),
        condition: api::key_condition_from_proto(request.condition)?,
        idempotency_key: non_empty(request.idempotency_key),
        retry_age: Duration::from_millis(request.retry_age_ms.into()),
    })
}

pub(crate) fn put_result_to_proto(result: &PutKeyResult) -> pb::PutKeyResponse {
    let pb::ProduceResult { duplicate, leader_epoch, raft_index, on_disk_brokers, .. } =
        api::receipt_to_proto(&result.receipt);
    let (partition, offset, timestamp_ms) = (result.partition.0, result.offset.0, result.timestamp_ms);
    pb::PutKeyResponse {
        partition,
        offset,
        timestamp_ms,
        duplicate,
        leader_epoch,
        raft_index,
        on_disk_brokers,
    }
}
