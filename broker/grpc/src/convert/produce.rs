//! Protobuf conversions for produce requests and their results.

use std::time::Duration;

use api::{
    PartitionProduceOutcome, PartitionRoutingScope, ProduceItem, ProducePayload, ProduceRequest,
    UnencodedRecord,
};
use wire::api_error::ApiError;
use wire::ids::PartitionIndex;
use wire::pb;

use super::{check_partition_count, invalid, millis};

/// Validates and converts a produce request.
pub(crate) fn request(request: pb::ProduceRequest) -> Result<ProduceRequest, ApiError> {
    check_partition_count(request.partitions.len())?;
    let acks = api::acks_from_proto(request.acks)?;
    let items = request.partitions.into_iter().map(item_from_proto).collect::<Result<_, _>>()?;
    Ok(ProduceRequest { acks, items, idempotency_key: None })
}

/// Decides whether a request may be forwarded to other brokers. Clients find partition leaders themselves,
/// but they do not know where delayed records are stored or which partition an idempotency key selects.
pub(crate) fn routing_scope(request: &ProduceRequest) -> PartitionRoutingScope {
    let is_delayed = |record: &UnencodedRecord| record.deliver_at_ms != 0 || !record.delay.is_zero();
    let has_delayed_records = |item: &ProduceItem| match &item.payload {
        ProducePayload::Batches(_) => false,
        ProducePayload::Records(records) => records.iter().any(is_delayed),
    };
    if request.idempotency_key.is_some() || request.items.iter().any(has_delayed_records) {
        PartitionRoutingScope::Cluster
    } else {
        PartitionRoutingScope::Broker
    }
}

fn item_from_proto(item: pb::PartitionProduce) -> Result<ProduceItem, ApiError> {
    let payload = match (item.batches.is_empty(), item.records.is_empty()) {
        (false, false) => return Err(invalid("set either batches or records, not both")),
        (false, true) => ProducePayload::Batches(item.batches),
        (true, _) => ProducePayload::Records(item.records.into_iter().map(record_from_proto).collect()),
    };
    Ok(ProduceItem { topic: item.topic, partition: item.partition.map(PartitionIndex), payload })
}

pub(super) fn record_from_proto(mut record: pb::Record) -> UnencodedRecord {
    UnencodedRecord {
        headers: record.take_headers(),
        key: record.key,
        value: record.value,
        timestamp_ms: record.timestamp_ms,
        deliver_at_ms: record.deliver_at_ms,
        delay: Duration::from_millis(record.delay_ms),
        ttl: Duration::from_millis(record.ttl_ms),
    }
}

/// Converts a record that was produced but is not stored in its topic yet, such as a delayed record.
pub(crate) fn pending_record_to_proto(record: UnencodedRecord) -> pb::Record {
    let plain = pb::Record {
        key: record.key,
        value: record.value,
        timestamp_ms: record.timestamp_ms,
        deliver_at_ms: record.deliver_at_ms,
        delay_ms: millis(record.delay),
        ttl_ms: millis(record.ttl),
        ..Default::default()
    };
    plain.with_headers(record.headers)
}

/// Converts the produce result of one partition.
pub(crate) fn outcome(outcome: PartitionProduceOutcome) -> pb::ProduceResult {
    let PartitionProduceOutcome { topic, partition, result, delayed_ids: scheduled, append_ms, .. } = outcome;
    let converted = match result {
        Err(error) => pb::ProduceResult { error: Some(error.into()), ..Default::default() },
        Ok(receipt) => api::receipt_to_proto(&receipt),
    };
    let append_time_ms = append_ms.unwrap_or_default();
    pb::ProduceResult { topic, partition: partition.0, scheduled_ids: scheduled, append_time_ms, ..converted }
}
