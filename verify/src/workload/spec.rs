//! Options of a workload: writers, readers, topics, rates.

use std::fmt;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use client::{ClientConfig, ProducerConfig};

use super::value;

/// Client configuration by worker number. Each worker has its own client, and so its own connections.
pub type Clients = Arc<dyn Fn(u32) -> ClientConfig + Send + Sync>;

/// Worker numbers must be below this: a value has 24 bits for its worker, and the last number is reserved for
/// the foreign value.
const WORKERS_END: u32 = (1 << 24) - 1;

/// An existing topic.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct TopicTarget {
    /// Its name.
    pub name: String,
    /// Its number of partitions, at least 1.
    pub partitions: u32,
}

impl TopicTarget {
    /// A topic by name and number of partitions.
    pub fn new(name: impl Into<String>, partitions: u32) -> Self {
        Self { name: name.into(), partitions }
    }
}

/// Who chooses the partition of a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Placement {
    /// The writer, in turn.
    RoundRobin,
    /// The writer, at random.
    Random,
    /// The SDK, by the hash of one of this many random keys. At least 1.
    Keyed(u32),
    /// The writer, always this partition of the first topic. Its window only has records of this partition,
    /// so its acks show when the partition accepts writes.
    Pinned(u32),
}

/// One writer.
#[derive(Debug, Clone)]
pub struct WriterSpec {
    /// Settings of its producer: acks, batching, timeouts. The partitioner must be the default one.
    pub producer: ProducerConfig,
    /// Who chooses partitions.
    pub placement: Placement,
    /// Records in flight. Range 1..=10_000.
    pub window: u32,
    /// Time between two sends; zero: as fast as the window allows.
    pub pace: Duration,
    /// Size of a value: the 16 digits of its number, and padding. Unit: bytes. Range 16..=1 MiB.
    pub value_bytes: u32,
    /// Number of records after which the writer drops its client and continues with a new one, as an
    /// application that restarts does; records in flight then have an unknown outcome. `None`: never.
    pub restart_after: Option<u32>,
    /// Longest time after which a record appears in its topic; each has a time of its own. Zero: at once.
    pub delay: Duration,
}

impl Default for WriterSpec {
    /// An idempotent producer with acks=all, eight records in flight, 100 per second, round robin.
    fn default() -> Self {
        Self {
            // Short, so that even a run of a few seconds has records with an unknown outcome.
            producer: ProducerConfig {
                delivery_timeout_ms: 20_000,
                max_block_ms: 20_000,
                ..ProducerConfig::default()
            },
            placement: Placement::RoundRobin,
            window: 8,
            pace: Duration::from_millis(10),
            value_bytes: 64,
            restart_after: None,
            delay: Duration::ZERO,
        }
    }
}

/// One reader: a consumer of all partitions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReaderSpec {
    /// Longest wait of one poll.
    pub poll: Duration,
    /// Mean time between two seeks; zero: no seeks, it reads from the start.
    pub seek_every: Duration,
}

impl Default for ReaderSpec {
    fn default() -> Self {
        Self { poll: Duration::from_millis(500), seek_every: Duration::ZERO }
    }
}

/// One observer: it queries the ends of partitions and metadata.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ObserverSpec {
    /// Time between two queries.
    pub pace: Duration,
}

impl Default for ObserverSpec {
    fn default() -> Self {
        Self { pace: Duration::from_millis(100) }
    }
}

/// One member of a consumer group that reads all topics. It commits its records after each poll.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberSpec {
    /// The group.
    pub group: String,
    /// Longest wait of one poll.
    pub poll: Duration,
    /// Time without heartbeats after which the group gives its partitions to others. Range 1_000..=1_800_000.
    pub session_timeout_ms: u32,
    /// Mean time after which it ends and is replaced; every other time it does not leave the group properly.
    /// Zero: never.
    pub restart_every: Duration,
}

impl Default for MemberSpec {
    fn default() -> Self {
        Self {
            group: "verify".to_owned(),
            poll: Duration::from_millis(200),
            session_timeout_ms: 3_000,
            restart_every: Duration::ZERO,
        }
    }
}

/// One writer without the SDK's producer: each batch is one request to one broker, sent once, with a short
/// timeout. It has an idempotent producer for each partition, and now and then sends two batches in the wrong
/// order, as a network may: the later one must be refused until the earlier one has arrived.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BareSpec {
    /// Time between two batches.
    pub pace: Duration,
    /// Timeout of a batch; after that its outcome is unknown. Unit: ms. At least 1.
    pub timeout_ms: u32,
    /// Sends two batches in the wrong order once in this many times. At least 1.
    pub overtake_every: u32,
}

impl Default for BareSpec {
    fn default() -> Self {
        Self { pace: Duration::from_millis(50), timeout_ms: 300, overtake_every: 4 }
    }
}

/// A queue over all topics of the workload.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QueueSpec {
    /// The group.
    pub name: String,
    /// True if records of one key come one after the other.
    pub keyed: bool,
    /// Topic for records that are given up; `None`: none are.
    pub letters: Option<String>,
    /// A record that failed this often is given up, if there is a topic for it.
    pub max_attempts: u32,
    /// Replicas of that topic.
    pub replicas: u32,
    /// How long a worker has for a record. Range 1_000..=43_200_000.
    pub lease_ms: u32,
    /// The pause after the first failure of a record, and the longest.
    pub backoff: RangeInclusive<Duration>,
}

impl QueueSpec {
    /// A queue with short leases and pauses, so that records come again within a run of a few seconds.
    pub fn new(name: impl Into<String>) -> Self {
        Self {
            name: name.into(),
            keyed: false,
            letters: None,
            max_attempts: 4,
            replicas: 3,
            lease_ms: 2_000,
            backoff: Duration::from_millis(50)..=Duration::from_millis(500),
        }
    }
}

/// One worker of a queue. Some of its records it forgets, gives back or fails; now and then it is slower than
/// its leases.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QueueWorkerSpec {
    /// The queue, which exists.
    pub queue: QueueSpec,
    /// Most records at a time. Range 1..=10_000.
    pub batch: u32,
    /// Mean time that it works on them.
    pub work: Duration,
    /// Longest wait for records.
    pub wait: Duration,
}

impl QueueWorkerSpec {
    /// Up to 20 records at a time, for some 30 ms.
    #[must_use]
    pub const fn new(queue: QueueSpec) -> Self {
        Self { queue, batch: 20, work: Duration::from_millis(30), wait: Duration::from_millis(300) }
    }
}

/// Options of the last worker of a queue, see [`empty`](super::empty).
#[derive(Debug, Clone)]
pub struct EmptySpec {
    /// Client configuration.
    pub client: ClientConfig,
    /// Worker number, which must be unique in the history.
    pub worker: u32,
    /// The queue; `None`: there are only delayed records to wait for.
    pub queue: Option<QueueSpec>,
    /// Time for everything, including the end of leases of workers that are gone.
    pub patience: Duration,
}

/// Options of the last member of a group, see [`drain`](super::drain).
#[derive(Debug, Clone)]
pub struct DrainSpec {
    /// Client configuration.
    pub client: ClientConfig,
    /// Worker number, which must be unique in the history.
    pub worker: u32,
    /// The group.
    pub group: String,
    /// Its topics.
    pub topics: Vec<TopicTarget>,
    /// Time for everything, including the end of sessions of failed members.
    pub patience: Duration,
}

/// A workload. Workers are numbered from `first_worker`: writers, then readers, observers, members, bare
/// writers, and workers of queues.
#[derive(Clone)]
pub struct WorkloadSpec {
    /// Seed of all choices of the workload. The clients have their own seeds in their configuration.
    pub seed: u64,
    /// Number of the first worker. Two workloads in one history, or on one topic, need different numbers.
    pub first_worker: u32,
    /// Client configuration of each worker.
    pub clients: Clients,
    /// Topics that are written and read; at least one.
    pub topics: Vec<TopicTarget>,
    /// The writers.
    pub writers: Vec<WriterSpec>,
    /// The readers.
    pub readers: Vec<ReaderSpec>,
    /// The observers.
    pub observers: Vec<ObserverSpec>,
    /// The members of consumer groups.
    pub members: Vec<MemberSpec>,
    /// The writers without the SDK's producer.
    pub bare: Vec<BareSpec>,
    /// The workers of queues.
    pub queue_workers: Vec<QueueWorkerSpec>,
    /// Time after the stop to wait for the outcomes of earlier sends; the rest is unknown.
    pub settle: Duration,
}

impl fmt::Debug for WorkloadSpec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WorkloadSpec")
            .field("seed", &self.seed)
            .field("first_worker", &self.first_worker)
            .field("topics", &self.topics)
            .field("writers", &self.writers)
            .field("readers", &self.readers)
            .field("observers", &self.observers)
            .field("members", &self.members)
            .field("raw_writers", &self.bare)
            .field("queue_workers", &self.queue_workers)
            .field("shutdown_timeout", &self.settle)
            .finish_non_exhaustive()
    }
}

impl WorkloadSpec {
    /// Two writers, one reader from the start, one that seeks, one observer.
    pub fn new(seed: u64, clients: Clients, topics: Vec<TopicTarget>) -> Self {
        Self {
            seed,
            first_worker: 0,
            clients,
            topics,
            writers: vec![WriterSpec::default(); 2],
            readers: vec![
                ReaderSpec::default(),
                ReaderSpec { seek_every: Duration::from_secs(2), ..ReaderSpec::default() },
            ],
            observers: vec![ObserverSpec::default()],
            members: Vec::new(),
            bare: Vec::new(),
            queue_workers: Vec::new(),
            settle: Duration::from_secs(30),
        }
    }

    /// Number of workers.
    #[must_use]
    pub fn workers(&self) -> u32 {
        let writers = self.writers.len() + self.bare.len();
        let groups = self.members.len() + self.queue_workers.len();
        u32::try_from(writers + self.readers.len() + self.observers.len() + groups).unwrap_or(u32::MAX)
    }

    /// Finds all invalid options.
    ///
    /// # Errors
    /// All problems in one sentence.
    pub fn validate(&self) -> Result<(), SpecError> {
        let mut wrong = Vec::new();
        let mut check = |holds: bool, what: &str| {
            if !holds {
                wrong.push(what.to_owned());
            }
        };
        check(!self.topics.is_empty(), "a workload needs at least one topic");
        check(self.topics.iter().all(|topic| topic.partitions > 0), "a topic needs at least one partition");
        check(
            u64::from(self.first_worker) + u64::from(self.workers()) <= u64::from(WORKERS_END),
            "worker numbers must be less than 2^24 - 1",
        );
        for writer in &self.writers {
            check(
                (1..=10_000).contains(&writer.window),
                "a writer's in-flight limit must be between 1 and 10,000 records",
            );
            check(
                (value::DIGITS..=1 << 20).contains(&writer.value_bytes),
                "the value size must be between 16 bytes and 1 MiB",
            );
            check(writer.placement != Placement::Keyed(0), "keyed partitioning needs at least one key");
            let partitions = self.topics.first().map_or(0, |topic| topic.partitions);
            let pinned = |part| part < partitions;
            check(
                !matches!(writer.placement, Placement::Pinned(part) if !pinned(part)),
                "a pinned writer must use a partition that exists in the first topic",
            );
            check(
                writer.restart_after != Some(0),
                "a writer must send at least one record before it restarts",
            );
            if let Err(problems) = writer.producer.validate() {
                check(false, &problems.to_string());
            }
        }
        for member in &self.members {
            check(!member.group.is_empty(), "a group member needs a group name");
            let range = 1_000..=1_800_000;
            check(
                range.contains(&member.session_timeout_ms),
                "the session timeout must be between 1,000 and 1,800,000 ms",
            );
        }
        for bare in &self.bare {
            check(
                bare.timeout_ms > 0 && bare.overtake_every > 0,
                "a raw writer's timeout and reordering frequency must be at least 1",
            );
        }
        for worker in &self.queue_workers {
            check(!worker.queue.name.is_empty(), "a queue worker needs a queue name");
            check(
                (1..=10_000).contains(&worker.batch),
                "a queue worker's batch size must be between 1 and 10,000 records",
            );
            check(
                (1_000..=43_200_000).contains(&worker.queue.lease_ms),
                "the lease duration must be between 1,000 and 43,200,000 ms",
            );
        }
        for worker in (self.first_worker..).take(self.workers() as usize) {
            if let Err(problems) = (self.clients)(worker).validate() {
                check(false, &problems.to_string());
            }
        }
        wrong.dedup();
        if wrong.is_empty() { Ok(()) } else { Err(SpecError(wrong.join("; "))) }
    }
}

/// An invalid workload.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct SpecError(String);
