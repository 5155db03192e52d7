//! Protobuf conversions for produce requests and their results.

use std::time::Duration;

use api::{Acks, PlainRecord, ProduceItem, ProduceOutcome, ProducePayload, ProduceRequest, Reach};
use wire::api_error::ApiError;
use wire::ids::PartitionIndex;
use wire::pb;

use super::{bounded, invalid, millis};

fn acks_in(acks: i32) -> Result<Acks, ApiError> {
    match pb::Acks::try_from(acks) {
        Ok(pb::Acks::Unspecified | pb::Acks::All) => Ok(Acks::All),
        Ok(pb::Acks::Leader) => Ok(Acks::Leader),
        Ok(pb::Acks::None) => Ok(Acks::None),
        Err(_) => Err(invalid(format!("invalid acks value {acks}: must be none, leader or all"))),
    }
}

/// Validates and converts a produce request.
pub(crate) fn request(request: pb::ProduceRequest) -> Result<ProduceRequest, ApiError> {
    bounded(request.partitions.len())?;
    let acks = acks_in(request.acks)?;
    let items = request.partitions.into_iter().map(item_in).collect::<Result<_, _>>()?;
    Ok(ProduceRequest { acks, items, idempotency_key: None })
}

/// Decides whether a request may be forwarded to other brokers. Clients find partition leaders themselves,
/// but they do not know where delayed records are stored or which partition an idempotency key selects.
pub(crate) fn reach(request: &ProduceRequest) -> Reach {
    let waits = |record: &PlainRecord| record.deliver_at_ms != 0 || !record.delay.is_zero();
    let is_timed = |item: &ProduceItem| match &item.payload {
        ProducePayload::Batches(_) => false,
        ProducePayload::Records(records) => records.iter().any(waits),
    };
    if request.idempotency_key.is_some() || request.items.iter().any(is_timed) {
        Reach::Cluster
    } else {
        Reach::Broker
    }
}

fn item_in(item: pb::PartitionProduce) -> Result<ProduceItem, ApiError> {
    let payload = match (item.batches.is_empty(), item.records.is_empty()) {
        (false, false) => return Err(invalid("set either batches or records, not both")),
        (false, true) => ProducePayload::Batches(item.batches),
        (true, _) => ProducePayload::Records(item.records.into_iter().map(record_in).collect()),
    };
    Ok(ProduceItem { topic: item.topic, partition: item.partition.map(PartitionIndex), payload })
}

fn record_in(mut record: pb::Record) -> PlainRecord {
    PlainRecord {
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
pub(crate) fn record_as_sent(record: PlainRecord) -> pb::Record {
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
pub(crate) fn outcome(outcome: ProduceOutcome) -> pb::ProduceResult {
    let ProduceOutcome { topic, partition, result, scheduled, append_ms, .. } = outcome;
    let told = match result {
        Err(error) => pb::ProduceResult { error: Some(error.into()), ..Default::default() },
        Ok(receipt) => api::produce_result(&receipt),
    };
    let append_time_ms = append_ms.unwrap_or_default();
    pb::ProduceResult { topic, partition: partition.0, scheduled_ids: scheduled, append_time_ms, ..told }
}
