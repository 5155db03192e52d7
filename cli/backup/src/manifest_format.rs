//! The JSON manifest of a backup run. Fields may only be added, each with a default, so that older and newer
//! versions can read each other's manifests.

use std::collections::{BTreeMap, BTreeSet};

use encryption::RootKeyId;
use serde::{Deserialize, Serialize};

/// Current manifest format. Increment it when older versions would restore a run incorrectly. Record files of
/// format 2 may contain transactional batches and markers.
pub(crate) const FORMAT_VERSION: u32 = 2;
/// The format of a run without transactions, which older versions can restore.
pub(crate) const FORMAT_WITHOUT_TRANSACTIONS: u32 = 1;

/// The manifest of one backup run: the state of all its topics at one point in time.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RunManifest {
    /// Format version of the manifest and its record files.
    pub format: u32,
    /// Cluster time of the run, in Unix milliseconds. The run contains all records that were acknowledged
    /// before it.
    pub moment_ms: i64,
    /// ID of the source cluster.
    pub cluster_id: String,
    /// Name of the source cluster.
    pub cluster_name: String,
    /// The topics in the run.
    pub topics: Vec<TopicBackup>,
    /// Consumer groups that have committed offsets in these topics.
    pub groups: Vec<GroupBackup>,
    /// Queues and subscriptions that consume these topics.
    pub queues: Vec<QueueBackup>,
    /// The transactions whose records and offsets are in the run; `None` if the cluster could not report them.
    pub transactions: Option<DecidedTransactionsSnapshot>,
    /// The name of the file with the schema registry; `None` if the registry was empty.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub schemas: Option<String>,
    /// The users, API tokens, ACLs and quotas as the cluster exported them; `None` if they were not requested.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub users: Option<BTreeMap<String, String>>,
    /// Ways in which the run may be incomplete. They are shown when it is created and when it is restored.
    pub warnings: Vec<String>,
    /// ID of the key that the manifest is encrypted with.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<u32>,
}

impl RunManifest {
    /// Returns the IDs of the keys that are needed to restore the run. Runs share record files, so these may
    /// include keys of earlier runs.
    pub fn key_ids(&self) -> BTreeSet<RootKeyId> {
        let files =
            self.topics.iter().flat_map(|topic| &topic.partitions).flat_map(|partition| &partition.files);
        files.filter_map(|file| file.key).chain(self.key).map(RootKeyId).collect()
    }
}

/// The transactions that were decided at one point of the metadata log.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct DecidedTransactionsSnapshot {
    /// Transactions with this number or a higher one had not begun.
    pub next_number: u64,
    /// Numbers of the transactions that were open.
    pub open: BTreeSet<u64>,
}

impl DecidedTransactionsSnapshot {
    pub(crate) fn contains(&self, number: u64) -> bool {
        number < self.next_number && !self.open.contains(&number)
    }
}

/// The saved state of a consumer group.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct GroupBackup {
    /// The group ID.
    pub name: String,
    /// True if consumption was paused.
    pub paused: bool,
    /// Committed offsets in the topics of the run.
    pub offsets: Vec<OffsetBackup>,
}

/// A committed offset.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct OffsetBackup {
    /// Topic name.
    pub topic: String,
    /// Partition index.
    pub partition: u32,
    /// Offset of the next record to consume.
    pub offset: u64,
    /// The metadata string that the consumer committed with the offset.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub metadata: String,
    /// When it was committed, in Unix milliseconds; 0 in older backups.
    pub committed_ms: i64,
}

/// The saved state of a queue. Secrets are not included.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct QueueBackup {
    /// Queue name.
    pub name: String,
    /// True if delivery was paused.
    pub paused: bool,
    /// True if workers need permission to read the queue's topics.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub requires_topic_read: bool,
    /// The queue's configuration.
    pub settings: QueueSettingsBackup,
    /// Delivery progress in each partition of the run's topics.
    pub progress: Vec<QueueProgressBackup>,
}

/// The saved settings of a queue. Mirrors `QueueSettings` and `QueueOptions` in the protocol.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct QueueSettingsBackup {
    /// Topic names or patterns.
    pub topics: Vec<String>,
    /// `queue` or `keyed-queue`.
    pub mode: Option<String>,
    /// Lease duration (visibility timeout), in milliseconds.
    pub lease_ms: Option<u32>,
    /// A record is dead-lettered after this many failed attempts.
    pub max_attempts: Option<u32>,
    /// Retry backoff after the first failure, in milliseconds.
    pub backoff_first_ms: Option<u64>,
    /// Maximum retry backoff, in milliseconds.
    pub backoff_most_ms: Option<u64>,
    /// Time to live in milliseconds. Older records are dead-lettered.
    pub ttl_ms: Option<u64>,
    /// Name of the dead-letter topic.
    pub dead_letters: Option<String>,
    /// Only records that match this filter are delivered.
    pub filter: Option<String>,
    /// The webhook that receives the records, if the queue is a subscription.
    pub push: Option<WebhookBackup>,
    /// Rate limit, such as `100/m`. A subscription's rate per second is in `push` instead.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rate: Option<String>,
    /// Name of the topic to which a webhook writes its delivery attempts.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub log_topic: Option<String>,
}

/// The saved settings of a webhook. Secrets are not included.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct WebhookBackup {
    /// URL of the endpoint.
    pub url: String,
    /// Names of the custom request headers. Their values are not saved.
    pub headers: Vec<String>,
    /// Maximum number of records per request.
    pub batch: Option<u32>,
    /// Rate limit, in requests per second.
    pub rate: Option<u32>,
    /// Response timeout, in milliseconds.
    pub timeout_ms: Option<u32>,
    /// Maximum number of concurrent requests.
    pub max_in_flight: Option<u32>,
    /// Connect timeout, in milliseconds.
    pub connect_timeout_ms: Option<u32>,
    /// Interval between connection probes while the endpoint receives no records, in milliseconds.
    pub probe_every_ms: Option<u32>,
    /// Whether records are decoded with their schemas.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub decode: Option<bool>,
}

/// The delivery progress of a queue in one partition.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct QueueProgressBackup {
    /// Topic name.
    pub topic: String,
    /// Partition index.
    pub partition: u32,
    /// All records below this offset are settled.
    pub floor: u64,
    /// Half-open ranges of settled offsets above `floor`.
    pub done: Vec<(u64, u64)>,
}

/// The saved definition of a cron schedule. Mirrors `CronSettings` in the protocol.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct CronBackup {
    /// The name of the schedule.
    pub name: String,
    /// The expression.
    pub schedule: String,
    /// The time zone of the expression.
    pub time_zone: String,
    /// The key of each record, as base64.
    pub key_base64: Option<String>,
    /// The value of each record, as base64.
    pub value_base64: Option<String>,
    /// The headers of each record.
    pub headers: BTreeMap<String, String>,
    /// Time to live of each record, in milliseconds.
    pub ttl_ms: u64,
    /// The catch-up time, in milliseconds.
    pub catch_up_ms: Option<u64>,
}

/// The saved state of a topic at the time of the run.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TopicBackup {
    /// Topic name.
    pub name: String,
    /// Topic ID, which distinguishes a recreated topic from an earlier one with the same name.
    pub id: String,
    /// Number of replicas per partition.
    pub replication_factor: u32,
    /// The effective value of every setting.
    pub config: BTreeMap<String, String>,
    /// Keys of the settings that were set explicitly.
    pub overridden: Vec<String>,
    /// User-defined labels.
    pub labels: BTreeMap<String, String>,
    /// True if the topic was protected from deletion.
    pub protected: bool,
    /// The partitions, ordered by index.
    pub partitions: Vec<PartitionBackup>,
    /// The cron schedules that write to the topic.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub crons: Vec<CronBackup>,
}

impl TopicBackup {
    /// Number of offsets between start and end that are outside the gaps, summed over all partitions.
    #[must_use]
    pub fn records(&self) -> u64 {
        let ranges = self
            .partitions
            .iter()
            .flat_map(|partition| partition.without_gaps((partition.start, partition.end)));
        ranges.map(|(first, end)| end - first).sum()
    }

    /// Total size of the topic's record files, in bytes.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.partitions.iter().flat_map(|partition| &partition.files).map(|file| file.bytes).sum()
    }
}

/// The saved state of a partition at the time of the run.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PartitionBackup {
    /// Offset of the first record.
    pub start: u64,
    /// Offset after the last record.
    pub end: u64,
    /// The record files, in offset order. Each starts at the end offset of the previous one.
    pub files: Vec<RecordFileMetadata>,
    /// True if a transaction has ever used the partition.
    pub transactional: bool,
    /// Compaction state when the copy finished; `None` if the cluster could not report it.
    pub compaction: Option<CompactionProgress>,
    /// The long runs of offsets without records, in ascending order, as (inclusive start, exclusive end).
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub gaps: Vec<(u64, u64)>,
}

impl PartitionBackup {
    /// Returns the non-empty parts of `first..end` that are outside the gaps.
    pub(crate) fn without_gaps(&self, (first, end): (u64, u64)) -> impl Iterator<Item = (u64, u64)> {
        let starts = std::iter::once(first).chain(self.gaps.iter().map(move |gap| gap.1.max(first)));
        let ends = self.gaps.iter().map(move |gap| gap.0.min(end)).chain([end]);
        starts.zip(ends).filter(|(start, end)| start < end)
    }

    /// The offset below which the files contain every committed transaction.
    pub(crate) fn stable_offset(&self) -> u64 {
        self.files.iter().find(|file| file.is_provisional()).map_or(self.end, |file| file.first)
    }
}

/// The compaction progress of a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct CompactionProgress {
    /// Superseded records below this offset may have been removed.
    pub offset: u64,
    /// Tombstones below this offset may have been removed.
    pub tombstones: u64,
    /// True if compaction was running, so the backup may still contain records that it removes.
    pub running: bool,
}

/// True if these topic settings turn compaction on.
pub(crate) fn is_compacted(config: &BTreeMap<String, String>) -> bool {
    config.get("cleanup_policy").is_some_and(|policy| policy.contains("compact"))
}

/// Metadata of a record file, which holds batches in the brokers' storage format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordFileMetadata {
    /// Offset of the first record.
    pub first: u64,
    /// Offset after the last record.
    pub end: u64,
    /// File size in bytes.
    pub bytes: u64,
    /// CRC-32C of the file's content.
    pub crc: u32,
    /// Checksum from the header of the last batch. Used to check that the partition still has the same
    /// records.
    pub tail: u32,
    /// ID of the key that the file is encrypted with. If set, `crc` and `tail` are keyed hashes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<u32>,
}

impl RecordFileMetadata {
    /// The `tail` of a provisional file. It matches no batch, so older versions do not reuse the file either.
    pub(crate) const PROVISIONAL: u32 = 0;

    /// True if the file may lack transactions that committed after its run. Later runs must not reuse it.
    pub(crate) fn is_provisional(&self) -> bool {
        self.tail == Self::PROVISIONAL
    }
}
