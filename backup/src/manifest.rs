//! What a run says of itself. Fields are only added, each with a default: older and newer programs read each other's runs.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

/// Raised when older programs would restore something wrong. Files of format 2 may contain transactional batches and markers.
pub(crate) const FORMAT: u32 = 2;
/// The format of a run without transactions, which older programs can restore.
pub(crate) const FORMAT_WITHOUT_TRANSACTIONS: u32 = 1;

/// One run of a backup: everything as it was at one moment.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Run {
    /// Version of what is written here.
    pub format: u32,
    /// All records that were acknowledged before are in it, by the brokers' time. Unit: ms since 1970.
    pub moment_ms: i64,
    /// Where it is from.
    pub cluster_id: String,
    /// What that cluster is called.
    pub cluster_name: String,
    /// The topics.
    pub topics: Vec<TopicCopy>,
    /// Consumer groups that have offsets in them.
    pub groups: Vec<GroupCopy>,
    /// Queues that read them, those with an endpoint included.
    pub queues: Vec<QueueCopy>,
    /// The transactions whose records and offsets are in the run; `None` if the cluster could not report them.
    pub transactions: Option<DecidedTransactions>,
    /// Ways in which the run may be incomplete. They are shown when it is created and when it is restored.
    pub warnings: Vec<String>,
}

/// The transactions that were decided at one point of the metadata log.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct DecidedTransactions {
    /// Transactions with this number or a higher one had not begun.
    pub next_number: u64,
    /// Numbers of the transactions that were open.
    pub open: BTreeSet<u64>,
}

impl DecidedTransactions {
    pub(crate) fn contains(&self, number: u64) -> bool {
        number < self.next_number && !self.open.contains(&number)
    }
}

/// A consumer group whose members share partitions.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct GroupCopy {
    /// Its name.
    pub name: String,
    /// Its members read nothing.
    pub paused: bool,
    /// Where it is in the topics of the run.
    pub offsets: Vec<OffsetCopy>,
}

/// A committed offset.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct OffsetCopy {
    /// The topic.
    pub topic: String,
    /// The partition.
    pub partition: u32,
    /// The next record to read.
    pub offset: u64,
    /// The consumer's own text.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub metadata: String,
    /// When it was committed, in Unix milliseconds; 0 in older backups.
    pub committed_ms: i64,
}

/// A queue, without its secrets.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct QueueCopy {
    /// Its name.
    pub name: String,
    /// It hands out nothing.
    pub paused: bool,
    /// What its owner says.
    pub settings: QueueSettingsCopy,
    /// What is done in the topics of the run.
    pub progress: Vec<ProgressCopy>,
}

/// Settings of a queue, as in `QueueSettings` of the protocol.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct QueueSettingsCopy {
    /// Topics by name or pattern.
    pub topics: Vec<String>,
    /// `queue` or `keyed-queue`.
    pub mode: Option<String>,
    /// How long a worker has for a record.
    pub lease_ms: Option<u32>,
    /// A record that failed this often is given up.
    pub max_attempts: Option<u32>,
    /// The pause after the first failure.
    pub backoff_first_ms: Option<u64>,
    /// The longest pause.
    pub backoff_most_ms: Option<u64>,
    /// A record that is older is given up.
    pub ttl_ms: Option<u64>,
    /// Topic for records that were given up.
    pub dead_letters: Option<String>,
    /// Only records that pass are handed out.
    pub filter: Option<String>,
    /// The HTTP endpoint that the records go to.
    pub push: Option<PushCopy>,
}

/// An HTTP endpoint, without its secrets.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PushCopy {
    /// Where requests go.
    pub url: String,
    /// Names of the headers that they carried.
    pub headers: Vec<String>,
    /// Records in one request.
    pub batch: Option<u32>,
    /// Requests a second.
    pub rate: Option<u32>,
    /// Time for an answer.
    pub timeout_ms: Option<u32>,
    /// Requests that wait for an answer at a time.
    pub max_in_flight: Option<u32>,
    /// Time for a connection.
    pub connect_timeout_ms: Option<u32>,
    /// How often the endpoint was connected to while it got no records.
    pub probe_every_ms: Option<u32>,
}

/// What is done of a partition for a queue.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ProgressCopy {
    /// The topic.
    pub topic: String,
    /// The partition.
    pub partition: u32,
    /// All records below are done.
    pub floor: u64,
    /// Records above the floor that are done, as ranges.
    pub done: Vec<(u64, u64)>,
}

/// A topic at that moment.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TopicCopy {
    /// Its name.
    pub name: String,
    /// Its id: another topic of the name has another one.
    pub id: String,
    /// Replicas of each partition.
    pub replication_factor: u32,
    /// The value of every setting.
    pub config: BTreeMap<String, String>,
    /// Settings that were no defaults.
    pub overridden: Vec<String>,
    /// What people say of it.
    pub labels: BTreeMap<String, String>,
    /// It could not be deleted.
    pub protected: bool,
    /// Its partitions, by number.
    pub partitions: Vec<PartitionCopy>,
}

impl TopicCopy {
    /// Records in it.
    #[must_use]
    pub fn records(&self) -> u64 {
        self.partitions.iter().map(|partition| partition.end.saturating_sub(partition.start)).sum()
    }

    /// Bytes of the files that it needs.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.partitions.iter().flat_map(|partition| &partition.files).map(|file| file.bytes).sum()
    }
}

/// A partition at that moment.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PartitionCopy {
    /// Offset of its first record.
    pub start: u64,
    /// Offset behind its last record.
    pub end: u64,
    /// Where its records stand; each file goes on where the one before ends.
    pub files: Vec<FileCopy>,
    /// True if a transaction has ever used the partition.
    pub transactional: bool,
    /// How far it was compacted when the copy finished; `None` if the cluster could not report it.
    pub compaction: Option<Compaction>,
}

impl PartitionCopy {
    /// The offset below which the files contain every committed transaction.
    pub(crate) fn stable(&self) -> u64 {
        self.files.iter().find(|file| file.is_provisional()).map_or(self.end, |file| file.first)
    }
}

/// How far a partition is compacted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Compaction {
    /// Superseded records below this offset may be gone.
    pub offset: u64,
    /// Tombstones below this offset may be gone.
    pub tombstones: u64,
    /// True if a round was running, so that a copy may still contain records which the round removes.
    pub running: bool,
}

/// True if these topic settings turn compaction on.
pub(crate) fn is_compacted(config: &BTreeMap<String, String>) -> bool {
    config.get("cleanup_policy").is_some_and(|policy| policy.contains("compact"))
}

/// A file of record batches as the brokers store them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileCopy {
    /// Offset of its first record.
    pub first: u64,
    /// Offset behind its last record.
    pub end: u64,
    /// Its size.
    pub bytes: u64,
    /// CRC-32C of it.
    pub crc: u32,
    /// Checksum in the header of its last batch: tells whether a partition still has these records.
    pub tail: u32,
}

impl FileCopy {
    /// The `tail` of a provisional file. It matches no batch, so older programs do not reuse the file either.
    pub(crate) const PROVISIONAL: u32 = 0;

    /// True if the file may lack transactions that committed after its run. Later runs must not reuse it.
    pub(crate) fn is_provisional(&self) -> bool {
        self.tail == Self::PROVISIONAL
    }
}
