//! The request and the results of producing independent records.

use std::sync::Arc;

use wire::api_error::ApiError;
use wire::ids::PartitionIndex;

use crate::{PartitionProduceOutcome, TraceParent, UnencodedRecord};

/// Identifies the request in which a record was first sent.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ProducerSequence {
    /// A random name. The client uses it again when it no longer retries any record of that request.
    pub producer_id: Arc<str>,
    /// Increases with each use of the name.
    pub sequence: u16,
}

/// The records of unrelated calls, each of which succeeds or fails on its own.
#[derive(Debug, Clone)]
pub struct IndependentProduceRequest {
    /// True if an earlier attempt may have written records.
    pub is_retry: bool,
    /// The records, in call order.
    pub records: Vec<IndependentRecord>,
    /// The index and the error of each record that the frontend could not parse.
    pub unparsed: Vec<(usize, ApiError)>,
}

/// The record of one call.
#[derive(Debug, Clone)]
pub struct IndependentRecord {
    /// Identifies the record in the outcomes.
    pub index: usize,
    /// The same in every attempt.
    pub first_request: ProducerSequence,
    /// The topic name.
    pub topic: String,
    /// If `None`, the broker chooses the partition.
    pub partition: Option<PartitionIndex>,
    /// The record, or the reason why it could not be encoded with its schema.
    pub record: Result<UnencodedRecord, ApiError>,
    /// The application's idempotency key. A record that has one is not ordered with the others.
    pub idempotency_key: Option<String>,
    /// The `traceparent` and `tracestate` of the call.
    pub trace: Option<(TraceParent, Arc<str>)>,
}

/// The result for some of the records. A client must receive it whole, so that its retry forms the same batches.
#[derive(Debug, Clone)]
pub enum IndependentOutcome {
    /// A batch is stored.
    Written {
        /// Its `record_indexes` are values of [`IndependentRecord::index`].
        batch: PartitionProduceOutcome,
        /// Records that did not fit into the batch. No attempt has written them, and they need a new request.
        deferred: Vec<usize>,
    },
    /// A batch has failed. Its retry must name this partition, because the topic can get more partitions meanwhile.
    FailedInPartition(Vec<usize>, ApiError, PartitionIndex),
    /// These records have failed.
    Failed(Vec<usize>, ApiError),
}
