//! The request and the response of a queue's job listing. Brokers also exchange them.

use std::collections::BTreeMap;

use bytes::Bytes;

/// A request for a page of a queue's unfinished jobs.
#[derive(Clone, prost::Message)]
pub struct ListQueueJobsRequest {
    /// The queue name.
    #[prost(string, tag = "1")]
    pub queue: String,
    /// The only state to list, or empty.
    #[prost(string, tag = "2")]
    pub state: String,
    /// Maximum number of jobs; 0 means 100.
    #[prost(uint32, tag = "3")]
    pub limit: u32,
    /// The `next` value of the previous page, or empty.
    #[prost(string, tag = "4")]
    pub after: String,
}

/// A page of a queue's jobs.
#[derive(Debug, Clone)]
pub struct QueueJobPage {
    /// The jobs, ordered by topic, partition and offset.
    pub jobs: Vec<QueueJob>,
    /// The `after` value for the next page, or empty.
    pub next: String,
    /// The partitions whose leaders did not respond.
    pub unavailable_partitions: Vec<String>,
    /// The number of jobs in each state, on all pages.
    pub counts: BTreeMap<String, u64>,
}

/// An unfinished record.
#[derive(Clone, prost::Message)]
pub struct QueueJob {
    /// The record's topic.
    #[prost(string, tag = "1")]
    pub topic: String,
    /// The record's partition.
    #[prost(uint32, tag = "2")]
    pub partition: u32,
    /// The record's offset.
    #[prost(uint64, tag = "3")]
    pub offset: u64,
    /// `waiting`, `running`, `retrying`, `suspect` or `blocked`.
    #[prost(string, tag = "4")]
    pub state: String,
    /// Number of deliveries.
    #[prost(uint32, tag = "5")]
    pub attempts: u32,
    /// Number of deliveries that count as failed.
    #[prost(uint32, tag = "6")]
    pub failures: u32,
    /// The ID of the latest worker.
    #[prost(string, optional, tag = "7")]
    pub worker: Option<String>,
    /// The latest error.
    #[prost(string, optional, tag = "8")]
    pub last_error: Option<String>,
    /// Time since the record's timestamp.
    #[prost(uint64, optional, tag = "9")]
    pub age_ms: Option<u64>,
    /// For how long the worker has held the record.
    #[prost(uint64, optional, tag = "10")]
    pub running_ms: Option<u64>,
    /// When the lease expires.
    #[prost(int64, optional, tag = "11")]
    pub lease_until_ms: Option<i64>,
    /// The earliest time of the retry.
    #[prost(int64, optional, tag = "12")]
    pub next_delivery_ms: Option<i64>,
    /// The start of the key.
    #[prost(bytes = "bytes", optional, tag = "13")]
    pub key: Option<Bytes>,
    /// The start of the value.
    #[prost(bytes = "bytes", optional, tag = "14")]
    pub value: Option<Bytes>,
    /// True if the key or the value is longer.
    #[prost(bool, tag = "15")]
    pub is_truncated: bool,
    /// The start of the record's `job` header.
    #[prost(string, optional, tag = "16")]
    pub name: Option<String>,
}
