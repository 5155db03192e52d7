//! Request and response types of the queue API.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use engine::queue::QueueDefinition;
use wire::api_error::ApiError;
use wire::ids::PartitionIndex;
use wire::record::OwnedRecord;

use crate::access::tracing_spans::SpanAttributes;
use crate::queues::share::QueueMember;
use crate::queues::webhook_pusher_interface::WebhookHealthReport;

/// Settings to apply to a queue. A field that is `None` keeps its current value, or takes its default in a
/// new queue.
#[derive(Debug, Clone, Default)]
pub struct QueueSettingsUpdate {
    /// Topic names or patterns. Empty keeps the current topics.
    pub topics: Vec<String>,
    /// The queue mode: `queue` or `keyed-queue`.
    pub mode: Option<String>,
    /// The start position: `earliest` or `latest`. Only allowed for a new queue.
    pub start: Option<String>,
    /// Default lease duration (visibility timeout).
    pub lease: Option<Duration>,
    /// Number of failed deliveries after which a record is dead-lettered; 0 means unlimited.
    pub max_attempts: Option<u32>,
    /// Retry backoff after the first failure.
    pub initial_backoff: Option<Duration>,
    /// Maximum retry backoff.
    pub max_backoff: Option<Duration>,
    /// Time to live, after which a record expires instead of being delivered. Zero disables expiry.
    pub ttl: Option<Duration>,
    /// The dead-letter topic. An empty string removes it.
    pub dead_letters: Option<String>,
    /// True discards the records that would otherwise be dead-lettered. This and `dead_letters` replace each
    /// other.
    pub discard: Option<bool>,
    /// Filter expression that records must match to be delivered. An empty string removes it.
    pub filter: Option<String>,
    /// The rate limit, such as `100/m`. An empty string removes it. This and [`PushSettingsUpdate::rate`] replace
    /// each other.
    pub rate: Option<String>,
    /// The topic for a webhook's delivery log. An empty string removes it.
    pub log_topic: Option<String>,
    /// Settings for pushing the records to a webhook endpoint or another topic.
    pub push: Option<PushSettingsUpdate>,
    /// True makes workers need permission to read the queue's topics, as in the queue that this one is a copy of.
    /// False keeps the current requirement.
    pub requires_topic_read: bool,
    /// The `set_by` of the queue that a mirror copies. Frontends must not take it from a client.
    pub source_set_by: Option<String>,
}

/// Push settings to apply to a queue. As in [`QueueSettingsUpdate`], a field that is `None` keeps its current value.
#[derive(Clone, Default)]
pub struct PushSettingsUpdate {
    /// The endpoint URL.
    pub url: Option<String>,
    /// Headers added to each request. `None` keeps the current headers.
    pub headers: Option<BTreeMap<String, String>>,
    /// Maximum number of records per request.
    pub batch: Option<u32>,
    /// Rate limit in requests per second; 0 means unlimited.
    pub rate: Option<u32>,
    /// Response timeout.
    pub timeout: Option<Duration>,
    /// Maximum number of concurrent requests; 0 lets the brokers choose.
    pub max_in_flight: Option<u32>,
    /// Timeout for DNS resolution, connecting and the TLS handshake.
    pub connect_timeout: Option<Duration>,
    /// Interval between connection probes of an idle endpoint. Zero disables probing.
    pub probe_every: Option<Duration>,
    /// Whether records that have a registered schema are sent as JSON.
    pub decode: Option<bool>,
    /// The signing secret. `None` keeps the current secret, or generates one.
    pub secret: Option<engine::queue::Secret>,
    /// Reports a host name that does not resolve as a warning instead of an error. Delivery checks its addresses.
    pub allows_unresolved_host: bool,
}

impl fmt::Debug for PushSettingsUpdate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            url,
            headers,
            batch,
            rate,
            timeout,
            max_in_flight,
            connect_timeout,
            probe_every,
            decode,
            secret: _,
            allows_unresolved_host: _,
        } = self;
        // Header values may be secrets, so only the names are shown.
        let headers: Option<Vec<_>> = headers.as_ref().map(|headers| headers.keys().collect());
        let mut debug = f.debug_struct("PushUpdate");
        debug.field("url", url).field("headers", &headers).field("batch", batch).field("decode", decode);
        debug.field("rate", rate).field("timeout", timeout).field("max_in_flight", max_in_flight);
        debug.field("connect_timeout", connect_timeout).field("probe_every", probe_every).finish()
    }
}

impl SpanAttributes {
    /// Builds the span attributes for a record leased from a queue.
    #[must_use]
    pub fn from_leased(leased: &LeasedRecord, queue: &str) -> Self {
        Self {
            topic: leased.topic.clone(),
            position: Some((leased.partition.0, Some(leased.record.offset.0))),
            records: 1,
            queue: queue.to_owned(),
            ..Self::default()
        }
    }
}

/// A request to create or update a queue.
#[derive(Debug, Clone)]
pub struct PutQueueRequest {
    /// The queue name.
    pub name: String,
    /// The settings to apply.
    pub update: QueueSettingsUpdate,
    /// Only validate the request; change nothing.
    pub dry_run: bool,
}

/// A request to delete a queue.
#[derive(Debug, Clone)]
pub struct DeleteQueueRequest {
    /// True to fail while workers hold leases. Kafka clients expect that only an unused group can be deleted.
    pub if_unused: bool,
    /// The queue name.
    pub name: String,
    /// Only validate the request; change nothing.
    pub dry_run: bool,
}

/// A request to list queues.
#[derive(Debug, Clone, Default)]
pub struct ListQueuesRequest {
    /// Only list queues whose name contains this string.
    pub filter: String,
    /// Only list subscriptions: queues that push to a webhook endpoint or a topic.
    pub push_only: bool,
}

/// The settings and status of a queue.
#[derive(Debug, Clone)]
pub struct QueueDescription {
    /// The queue and its settings. Includes signing secrets, which frontends reveal only if
    /// [`QueueDescription::new_secrets`] is set.
    pub queue: Arc<QueueDefinition>,
    /// True only in the response to the request that generated the signing secrets.
    pub new_secrets: bool,
    /// One entry per partition that the queue reads, ordered by topic and partition. Empty in list responses.
    pub partitions: Vec<QueuePartitionDescription>,
    /// The health of the queue's webhook endpoint.
    pub endpoint: Option<WebhookHealthReport>,
    /// Number of dead letters that have been neither redriven nor dropped.
    pub dead_letter_count: u64,
    /// Warnings about the settings, in the response to a creation or an update.
    pub warnings: Vec<String>,
    /// The Kafka share consumers. Empty in list responses, and if the group coordinator did not respond.
    pub members: Vec<QueueMember>,
}

/// One partition of a queue.
#[derive(Debug, Clone)]
pub struct QueuePartitionDescription {
    /// Name of the topic.
    pub topic: String,
    /// The partition.
    pub partition: PartitionIndex,
    /// The queue's status in this partition, or the reason why it is unavailable.
    pub result: Result<QueuePartitionStatus, ApiError>,
}

/// The status of a queue in one partition.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct QueuePartitionStatus {
    /// The ack floor: all records below this offset are acknowledged.
    pub floor: u64,
    /// The first offset that is not readable yet.
    pub last_stable_offset: u64,
    /// Number of unacknowledged records.
    pub backlog: u64,
    /// Number of records currently leased to workers.
    pub leased: u64,
    /// Number of records that are delayed or await a retry.
    pub waiting: u64,
    /// Age of the oldest unacknowledged record in milliseconds, or 0 if there is none.
    pub oldest_ms: u64,
    /// Number of records removed from the log unacknowledged since the current leader took over.
    pub lost: u64,
    /// When records were last lost, in Unix milliseconds.
    pub lost_ms: i64,
    /// False until the partition leader has recorded the queue's start offset.
    pub is_initialized: bool,
    /// In a keyed queue with nothing to deliver, the record that blocks the most others.
    pub blocking: Option<engine::queue::BlockingRecord>,
    /// Number of crash suspects that wait for a worker to run them alone.
    pub suspects: u64,
    /// Number of records that were never tried and are not read, because the leader is at its memory limit.
    pub memory_limited: u64,
    /// True if workers ask for records, and the partition has none to deliver.
    pub has_idle_workers: bool,
    /// True if the queue's rate limit has recently held back records that a worker asked for.
    pub is_rate_limited: bool,
}

/// A request to pause or resume a queue.
#[derive(Debug, Clone)]
pub struct PauseQueueRequest {
    /// The queue name.
    pub name: String,
    /// True to pause the queue, false to resume it.
    pub paused: bool,
}

/// A request to rotate the signing secret of a webhook subscription.
#[derive(Debug, Clone)]
pub struct RotateSecretRequest {
    /// The queue name.
    pub name: String,
    /// How long the previous secret stays valid. Zero means 24 hours.
    pub overlap: Duration,
}

/// A worker's request to lease records.
#[derive(Debug, Clone)]
pub struct ReceiveRequest {
    /// The queue name.
    pub queue: String,
    /// Maximum number of records to return; 0 means 1.
    pub max_records: usize,
    /// Size limit of the response in bytes; 0 means 4 MiB. A single larger record is still returned.
    pub max_bytes: usize,
    /// Lease duration (visibility timeout), or `None` for the queue's default.
    pub lease: Option<Duration>,
    /// How long to wait for a record.
    pub wait: Duration,
    /// True if the worker finishes each record before it starts a later one with the same key. A keyed queue
    /// then delivers several records per key in one response; otherwise it delivers at most one per key.
    pub in_order: bool,
}

/// The response to a worker's request to lease records.
#[derive(Debug, Clone, Default)]
pub struct ReceiveResponse {
    /// The leased records.
    pub records: Vec<LeasedRecord>,
    /// For how many milliseconds the worker must receive no other records, so that a crash suspect runs alone.
    /// It is 0 for ordinary records whose expiry will not count as a failure.
    pub isolate_ms: Option<u32>,
}

/// A record with its lease.
#[derive(Debug, Clone)]
pub struct LeasedRecord {
    /// The name of the record's topic.
    pub topic: String,
    /// The record's partition.
    pub partition: PartitionIndex,
    /// The record.
    pub record: Arc<OwnedRecord>,
    /// The lease, which the worker sends back to settle the record.
    pub lease: String,
    /// Number of this delivery attempt, starting at 1.
    pub attempt: u32,
    /// Number of earlier attempts that failed. Always 0 if another broker leads the partition.
    pub failures: u32,
    /// When the lease expires, in Unix milliseconds.
    pub lease_until_ms: i64,
}

/// A worker's request to settle leased records.
#[derive(Debug, Clone)]
pub struct SettleRequest {
    /// The queue name.
    pub queue: String,
    /// The settlements. Each is accepted or rejected independently.
    pub settlements: Vec<Settlement>,
}

/// The outcome of processing a leased record or a range of them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Settlement {
    /// The lease, as received with the record.
    pub lease: String,
    /// The outcome to apply to the leased records.
    pub outcome: RequestedSettlement,
}

/// How a worker settles a leased record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RequestedSettlement {
    /// Acknowledges the record. It is not delivered again.
    Done,
    /// Releases the record for redelivery after this delay, without counting a failure.
    Release(Duration),
    /// Negatively acknowledges (nacks) the record with this reason. It is redelivered after the queue's
    /// backoff, or dead-lettered if it has no attempts left.
    Failed(String),
    /// Extends the lease so that it expires this long from now.
    Extend(Duration),
    /// Rejects the record permanently with this reason. It is dead-lettered.
    Rejected(String),
}
