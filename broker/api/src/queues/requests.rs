//! What is asked of queues, and what they answer.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use engine::queue::Queue;
use wire::api_error::ApiError;
use wire::ids::PartitionIndex;
use wire::record::OwnedRecord;

use crate::access::spans::SpanFacts;
use crate::queues::endpoint::EndpointReport;

/// What its owner wants of a queue. Fields that are `None` keep their value, or have their default in a new queue.
#[derive(Debug, Clone, Default)]
pub struct QueueWishes {
    /// Topics by name or pattern; empty = as before.
    pub topics: Vec<String>,
    /// `queue` or `keyed-queue`.
    pub mode: Option<String>,
    /// `earliest` or `latest`; only for a new queue.
    pub start: Option<String>,
    /// How long a worker has for a record.
    pub lease: Option<Duration>,
    /// A record that failed this often is given up; 0 = never.
    pub max_attempts: Option<u32>,
    /// The pause after the first failure.
    pub backoff_first: Option<Duration>,
    /// The longest pause.
    pub backoff_most: Option<Duration>,
    /// A record that is older is given up; zero = never.
    pub ttl: Option<Duration>,
    /// Topic for records that were given up; empty = none.
    pub dead_letters: Option<String>,
    /// Only records that pass are handed out; empty = all.
    pub filter: Option<String>,
    /// An HTTP endpoint that the records go to.
    pub push: Option<PushWishes>,
}

/// What its owner wants of an endpoint; as [`QueueWishes`].
#[derive(Clone, Default)]
pub struct PushWishes {
    /// Where requests go.
    pub url: Option<String>,
    /// Headers that each request carries; `None` = as before.
    pub headers: Option<BTreeMap<String, String>>,
    /// Records in one request.
    pub batch: Option<u32>,
    /// Requests a second; 0 = as many as the endpoint takes.
    pub rate: Option<u32>,
    /// Time for an answer.
    pub timeout: Option<Duration>,
    /// Requests that wait for an answer at a time; 0 = as the brokers find right.
    pub max_in_flight: Option<u32>,
    /// Time to find the endpoint, to connect and to make the connection safe.
    pub connect_timeout: Option<Duration>,
    /// How often an endpoint without records is connected to; zero = never.
    pub probe_every: Option<Duration>,
}

impl fmt::Debug for PushWishes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { url, headers, batch, rate, timeout, max_in_flight, connect_timeout, probe_every } = self;
        // Values of headers may be secrets.
        let headers: Option<Vec<_>> = headers.as_ref().map(|headers| headers.keys().collect());
        let mut shown = f.debug_struct("PushUpdate");
        shown.field("url", url).field("headers", &headers).field("batch", batch);
        shown.field("rate", rate).field("timeout", timeout).field("max_in_flight", max_in_flight);
        shown.field("connect_timeout", connect_timeout).field("probe_every", probe_every).finish()
    }
}

impl SpanFacts {
    /// What is told of a record of a queue.
    #[must_use]
    pub fn of(leased: &LeasedRecord, queue: &str) -> Self {
        Self {
            topic: leased.topic.clone(),
            place: Some((leased.partition.0, Some(leased.record.offset.0))),
            records: 1,
            queue: queue.to_owned(),
            ..Self::default()
        }
    }
}

/// Creates a queue, or changes one.
#[derive(Debug, Clone)]
pub struct PutQueueRequest {
    /// The group's name.
    pub name: String,
    /// What is wanted of it.
    pub wishes: QueueWishes,
    /// Check everything, change nothing.
    pub dry_run: bool,
}

/// A queue by name.
#[derive(Debug, Clone)]
pub struct NamedQueue {
    /// The group's name.
    pub name: String,
    /// Check everything, change nothing.
    pub dry_run: bool,
}

/// Which queues are listed.
#[derive(Debug, Clone, Default)]
pub struct ListQueuesRequest {
    /// Only those whose name contains this.
    pub filter: String,
    /// Only those with an endpoint.
    pub push_only: bool,
}

/// A queue as its owner sees it.
#[derive(Debug, Clone)]
pub struct QueueDescription {
    /// The queue with its settings. Secrets are in it: doors show them only where [`QueueDescription::new_secrets`] is set.
    pub queue: Arc<Queue>,
    /// True in the answer to the change that made the signing secrets.
    pub new_secrets: bool,
    /// One for each partition that it reads, by topic and number; none in lists.
    pub partitions: Vec<QueuePartition>,
    /// How its endpoint does.
    pub endpoint: Option<EndpointReport>,
    /// Dead letters that were neither sent again nor dropped.
    pub dead: u64,
}

/// One partition of a queue.
#[derive(Debug, Clone)]
pub struct QueuePartition {
    /// Name of the topic.
    pub topic: String,
    /// The partition.
    pub partition: PartitionIndex,
    /// Where it stands, or why nobody can tell.
    pub result: Result<QueueStanding, ApiError>,
}

/// Where a queue stands in a partition.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct QueueStanding {
    /// All records below are done.
    pub floor: u64,
    /// The offset behind the last committed record.
    pub high_watermark: u64,
    /// Records that are not done.
    pub open: u64,
    /// Those with workers.
    pub leased: u64,
    /// Those that wait to come again.
    pub waiting: u64,
    /// Age of the oldest that is not done; 0 = there is none.
    pub oldest_ms: u64,
    /// Records that were removed before they were done, since the partition's leader began to lead.
    pub lost: u64,
    /// When the last of them were. Unit: ms since 1970.
    pub lost_ms: i64,
    /// False until the partition's leader has noted where the queue begins.
    pub has_begun: bool,
}

/// A queue that hands out nothing, or goes on.
#[derive(Debug, Clone)]
pub struct PauseQueueRequest {
    /// The group's name.
    pub name: String,
    /// False = it goes on.
    pub paused: bool,
}

/// A queue whose endpoint gets requests with another signature.
#[derive(Debug, Clone)]
pub struct RotateSecretRequest {
    /// The group's name.
    pub name: String,
    /// How long the secret before stays valid.
    pub overlap: Duration,
}

/// A worker asks for records.
#[derive(Debug, Clone)]
pub struct ReceiveRequest {
    /// The group's name.
    pub queue: String,
    /// Most records in the answer; 0 = 1.
    pub max_records: usize,
    /// Bound of the answer; one record comes even if it is larger. 0 = 4 MiB.
    pub max_bytes: usize,
    /// How long the worker may take; `None` = as the queue says.
    pub lease: Option<Duration>,
    /// How long to wait for a record.
    pub wait: Duration,
    /// The worker begins no record before those with the same key are done that stand before it in the answer. So it gets several of a key
    /// at once where the queue keeps their order; others get one of each.
    pub in_order: bool,
}

/// A record with its lease.
#[derive(Debug, Clone)]
pub struct LeasedRecord {
    /// Name of its topic.
    pub topic: String,
    /// Its partition.
    pub partition: PartitionIndex,
    /// The record.
    pub record: Arc<OwnedRecord>,
    /// To be sent back with what became of it.
    pub lease: String,
    /// Which attempt this is, from 1.
    pub attempt: u32,
    /// How many of those before failed; 0 where another broker leads the partition.
    pub failures: u32,
    /// When the lease ends. Unit: ms since 1970.
    pub lease_until_ms: i64,
}

/// A worker says what became of records.
#[derive(Debug, Clone)]
pub struct SettleRequest {
    /// The group's name.
    pub queue: String,
    /// Each is taken or refused by itself.
    pub settlements: Vec<Settlement>,
}

/// What became of a record, or of a range of them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Settlement {
    /// As it came with the record.
    pub lease: String,
    /// What became of it.
    pub outcome: Outcome,
}

/// What a worker says of a record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// Done, for good.
    Done,
    /// Another worker shall have it, after this time.
    Release(Duration),
    /// It failed, for this reason, and comes again after the queue's pause.
    Failed(String),
    /// The worker keeps it for this long from now.
    Extend(Duration),
    /// It will never succeed, for this reason.
    Rejected(String),
}
