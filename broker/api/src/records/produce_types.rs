//! The request and result types of a produce.

use std::time::Duration;

use bytes::Bytes;
pub(crate) use engine::partition::EXPIRES_AT_HEADER;
use engine::partition::{Acks, ProduceReceipt};
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::ids::PartitionIndex;

use crate::PartitionRoutingScope;

/// The header that holds a delayed record's delivery time, in Unix milliseconds.
pub(crate) const DELIVER_AT_HEADER: &str = "altair-deliver-at";
/// The header that holds the id of a delayed record's target topic. By the delivery time, the topic may be
/// renamed or its name reused.
pub(crate) const TARGET_TOPIC_ID_HEADER: &str = "altair-schedule-topic-id";

/// A request to produce to any number of partitions.
#[derive(Debug, Clone)]
pub struct ProduceRequest {
    /// The acknowledgement level to wait for before responding.
    pub acks: Acks,
    /// The records and their destinations.
    pub items: Vec<ProduceItem>,
    /// A key that the client repeats when it retries the request, so that its plain records are written only
    /// once. 1 to 255 visible ASCII characters.
    pub idempotency_key: Option<String>,
}

/// Records for one partition, or records that the broker partitions.
#[derive(Debug, Clone)]
pub struct ProduceItem {
    /// The topic name.
    pub topic: String,
    /// If `None`, records are partitioned by the hash of their key, and records without a key go to the
    /// current sticky partition. `None` is allowed only for plain records.
    pub partition: Option<PartitionIndex>,
    /// The records.
    pub payload: ProducePayload,
}

/// Records as a producer sends them.
#[derive(Debug, Clone)]
pub enum ProducePayload {
    /// Concatenated record batches, not yet validated.
    Batches(Bytes),
    /// Plain records that the broker puts into a batch.
    Records(Vec<UnencodedRecord>),
}

impl ProducePayload {
    /// The size in bytes of the batches, or of the records' keys, values and headers.
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Self::Batches(bytes) => bytes.len(),
            Self::Records(records) => records.iter().map(UnencodedRecord::bytes).sum(),
        }
    }
}

/// A record that is not yet encoded in a batch.
#[derive(Debug, Clone, Default)]
pub struct UnencodedRecord {
    /// The key, or `None` for a null key.
    pub key: Option<Bytes>,
    /// The value, or `None` for a null value.
    pub value: Option<Bytes>,
    /// The headers, in the order given by the producer.
    pub headers: Vec<(String, Bytes)>,
    /// The timestamp in Unix milliseconds. 0 means the current time.
    pub timestamp_ms: i64,
    /// The time at which the record is appended to its topic, in Unix milliseconds. 0 means immediately.
    pub deliver_at_ms: i64,
    /// The delay before the record is appended to its topic. Zero means immediately.
    pub delay: Duration,
    /// The age at which the record expires for queues and webhook subscriptions. Zero means that their own
    /// setting applies.
    pub ttl: Duration,
}

impl UnencodedRecord {
    pub(crate) fn bytes(&self) -> usize {
        let headers = self.headers.iter().map(|(name, value)| name.len() + value.len()).sum::<usize>();
        self.key.as_ref().map_or(0, Bytes::len) + self.value.as_ref().map_or(0, Bytes::len) + headers
    }
}

/// The result of a produce for one partition.
#[derive(Debug, Clone)]
pub struct PartitionProduceOutcome {
    /// The topic name.
    pub topic: String,
    /// The partition, or 0 if the item failed before one was chosen.
    pub partition: PartitionIndex,
    /// The index of the item in the request.
    pub item_index: usize,
    /// The indexes of the item's plain records that this result covers. Empty for batches.
    pub record_indexes: Vec<usize>,
    /// The timestamp given to records that arrived without one, in Unix milliseconds.
    pub received_ms: i64,
    /// The timestamp given to all records if the topic uses the broker's append time, in Unix milliseconds.
    pub append_ms: Option<i64>,
    /// The receipt, or the error.
    pub result: Result<ProduceReceipt, ApiError>,
    /// The ids of delayed records, in request order. They have no offset in the topic yet.
    pub delayed_ids: Vec<String>,
}

/// The options that apply to all writes of one request.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ProduceWriteOptions {
    pub(crate) acks: Acks,
    pub(crate) reach: PartitionRoutingScope,
    pub(crate) deadline: Instant,
    /// If false, a write that cannot reach the partition's leader fails at once.
    pub(crate) waits_for_leader: bool,
}

impl ProduceWriteOptions {
    /// Writes to any partition of the cluster, and waits for a majority of its replicas.
    pub(crate) fn durable(deadline: Instant) -> Self {
        Self { acks: Acks::All, reach: PartitionRoutingScope::Cluster, deadline, waits_for_leader: true }
    }
}
