//! Workload configuration: writers, readers, topics and rates.

use std::fmt;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use client::{ClientConfig, ProducerConfig};

use super::value_encoding;

/// Returns the client configuration for a worker number. Each worker has its own client and therefore its own
/// connections.
pub type ClientConfigFactory = Arc<dyn Fn(u32) -> ClientConfig + Send + Sync>;

/// Exclusive upper bound on worker numbers. A value has 24 bits for the worker, and the highest number is
/// reserved for the foreign value.
const WORKER_NUMBER_LIMIT: u32 = (1 << 24) - 1;

/// An existing topic that the workload uses.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct WorkloadTopic {
    /// The topic name.
    pub name: String,
    /// The number of partitions, at least 1.
    pub partitions: u32,
}

impl WorkloadTopic {
    /// Creates a target from a topic name and its partition count.
    pub fn new(name: impl Into<String>, partitions: u32) -> Self {
        Self { name: name.into(), partitions }
    }
}

/// How a writer chooses the partition of each record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PartitioningStrategy {
    /// The writer cycles through the partitions.
    RoundRobin,
    /// The writer picks a random partition.
    Random,
    /// The SDK hashes a key, chosen at random from this many keys. Must be at least 1.
    Keyed(u32),
    /// The writer always uses this partition of the first topic. All its in-flight records belong to that
    /// partition, so its acknowledgements show when the partition accepts writes.
    Pinned(u32),
}

/// Configuration of one writer.
#[derive(Debug, Clone)]
pub struct WriterSpec {
    /// Producer settings such as acks, batching and timeouts. The partitioner must be the default one.
    pub producer: ProducerConfig,
    /// How partitions are chosen.
    pub partitioning: PartitioningStrategy,
    /// Maximum number of records in flight. Range 1..=10_000.
    pub max_in_flight: u32,
    /// Interval between sends. Zero sends as fast as `max_in_flight` allows.
    pub interval: Duration,
    /// Size of each record value in bytes: 16 hex digits plus padding. Range 16..=1 MiB.
    pub value_bytes: u32,
    /// Number of records after which the writer replaces its client, simulating an application restart.
    /// Records in flight at that point may have an unknown outcome. `None` disables restarts.
    pub restart_after: Option<u32>,
    /// Maximum delivery delay. Each record gets its own random delay. Zero sends records without a delay.
    pub delay: Duration,
}

impl Default for WriterSpec {
    /// An idempotent producer with acks=all, eight records in flight, 100 records per second and round-robin
    /// partitioning.
    fn default() -> Self {
        Self {
            // Short timeouts, so that even a brief run has records with an unknown outcome.
            producer: ProducerConfig {
                delivery_timeout_ms: 20_000,
                max_block_ms: 20_000,
                ..ProducerConfig::default()
            },
            partitioning: PartitioningStrategy::RoundRobin,
            max_in_flight: 8,
            interval: Duration::from_millis(10),
            value_bytes: 64,
            restart_after: None,
            delay: Duration::ZERO,
        }
    }
}

/// Configuration of one reader, which consumes all partitions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReaderSpec {
    /// Maximum time that one poll waits.
    pub poll_timeout: Duration,
    /// Mean interval between seeks. Zero disables seeks, so the reader reads sequentially from the start.
    pub seek_every: Duration,
}

impl Default for ReaderSpec {
    fn default() -> Self {
        Self { poll_timeout: Duration::from_millis(500), seek_every: Duration::ZERO }
    }
}

/// Configuration of one observer, which queries partition offsets and metadata.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ObserverSpec {
    /// Interval between queries.
    pub interval: Duration,
}

impl Default for ObserverSpec {
    fn default() -> Self {
        Self { interval: Duration::from_millis(100) }
    }
}

/// Configuration of one consumer group member. It consumes all topics and commits after each poll.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupMemberSpec {
    /// The group.
    pub group: String,
    /// Maximum time that one poll waits.
    pub poll_timeout: Duration,
    /// Time without heartbeats after which the group reassigns the member's partitions. Range
    /// 1_000..=1_800_000.
    pub session_timeout_ms: u32,
    /// Mean time after which the member exits and is replaced. Half of the time it exits without leaving the
    /// group. Zero disables restarts.
    pub restart_every: Duration,
}

impl Default for GroupMemberSpec {
    fn default() -> Self {
        Self {
            group: "verify".to_owned(),
            poll_timeout: Duration::from_millis(200),
            session_timeout_ms: 3_000,
            restart_every: Duration::ZERO,
        }
    }
}

/// Configuration of one raw writer, which bypasses the SDK's producer and sends each batch once, as one
/// request to one broker, with a short timeout.
///
/// It uses one idempotent producer per partition and occasionally sends two batches out of order, as a
/// network might. The broker must reject the later batch until the earlier one has arrived.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RawWriterSpec {
    /// Interval between batches.
    pub interval: Duration,
    /// Request timeout in milliseconds, after which the batch's outcome is unknown. At least 1.
    pub timeout_ms: u32,
    /// One in this many sends is a pair of batches sent out of order. At least 1.
    pub reorder_one_in: u32,
    /// If set, a producer that has written this many batches sends a different batch under its last sequence
    /// number. The broker must not acknowledge it as a duplicate. Requires feature level 14.
    pub reuse_sequence_after: Option<u32>,
}

impl Default for RawWriterSpec {
    fn default() -> Self {
        Self {
            interval: Duration::from_millis(50),
            timeout_ms: 300,
            reorder_one_in: 4,
            reuse_sequence_after: None,
        }
    }
}

/// Configuration of a queue that consumes all topics of the workload.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QueueSpec {
    /// The queue name.
    pub name: String,
    /// True if records with the same key are delivered in order (FIFO per key).
    pub keyed: bool,
    /// The dead letter topic, or `None` to disable dead-lettering.
    pub dead_letter_topic: Option<String>,
    /// Number of failed attempts after which a record is dead-lettered, if there is a dead letter topic.
    pub max_attempts: u32,
    /// Replication factor of the dead letter topic.
    pub replicas: u32,
    /// Lease duration (visibility timeout) in milliseconds. Range 1_000..=43_200_000.
    pub lease_ms: u32,
    /// The retry backoff, from the initial delay after a record's first failure to the maximum delay.
    pub backoff: RangeInclusive<Duration>,
}

impl QueueSpec {
    /// Creates a spec with a short lease and backoff, so that records are redelivered even in a run of a few
    /// seconds.
    pub fn new(name: impl Into<String>) -> Self {
        Self {
            name: name.into(),
            keyed: false,
            dead_letter_topic: None,
            max_attempts: 4,
            replicas: 3,
            lease_ms: 2_000,
            backoff: Duration::from_millis(50)..=Duration::from_millis(500),
        }
    }
}

/// Configuration of one queue worker. It abandons, releases or nacks some of its records, and occasionally
/// outlasts its leases.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QueueWorkerSpec {
    /// The queue, which must already exist.
    pub queue: QueueSpec,
    /// Maximum number of records per receive. Range 1..=10_000.
    pub batch: u32,
    /// Mean time spent processing a batch.
    pub processing_time: Duration,
    /// Maximum time that one receive waits for records.
    pub wait: Duration,
}

impl QueueWorkerSpec {
    /// Creates a spec that receives up to 20 records at a time and processes them for about 30 ms.
    #[must_use]
    pub const fn new(queue: QueueSpec) -> Self {
        Self {
            queue,
            batch: 20,
            processing_time: Duration::from_millis(30),
            wait: Duration::from_millis(300),
        }
    }
}

/// Options for draining a queue after the workload. See [`drain_queue`](super::drain_queue).
#[derive(Debug, Clone)]
pub struct QueueDrainSpec {
    /// Client configuration.
    pub client: ClientConfig,
    /// Worker number, which must be unique in the history.
    pub worker: u32,
    /// The queue, or `None` to only wait for delayed records.
    pub queue: Option<QueueSpec>,
    /// Overall timeout, including the time for the leases of stopped workers to expire.
    pub timeout: Duration,
}

/// Options for draining a consumer group after the workload. See [`drain_group`](super::drain_group).
#[derive(Debug, Clone)]
pub struct GroupDrainSpec {
    /// Client configuration.
    pub client: ClientConfig,
    /// Worker number, which must be unique in the history.
    pub worker: u32,
    /// The group.
    pub group: String,
    /// The topics that the group consumes.
    pub topics: Vec<WorkloadTopic>,
    /// Overall timeout, including the time for the sessions of crashed members to expire.
    pub timeout: Duration,
}

/// Configuration of a workload. Workers are numbered from `first_worker` in this order: writers, readers,
/// observers, group members, raw writers, queue workers.
#[derive(Clone)]
pub struct WorkloadSpec {
    /// Seed for all random choices of the workload. The clients have separate seeds in their configuration.
    pub seed: u64,
    /// Number of the first worker. Workloads that share a history or a topic must use disjoint worker
    /// numbers.
    pub first_worker: u32,
    /// Client configuration of each worker.
    pub clients: ClientConfigFactory,
    /// Topics that are written and read; at least one.
    pub topics: Vec<WorkloadTopic>,
    /// The writers.
    pub writers: Vec<WriterSpec>,
    /// The readers.
    pub readers: Vec<ReaderSpec>,
    /// The observers.
    pub observers: Vec<ObserverSpec>,
    /// The consumer group members.
    pub members: Vec<GroupMemberSpec>,
    /// The raw writers, which bypass the SDK's producer.
    pub raw_writers: Vec<RawWriterSpec>,
    /// The queue workers.
    pub queue_workers: Vec<QueueWorkerSpec>,
    /// How long to wait for in-flight sends after the workload is stopped. Sends still pending after that
    /// have an unknown outcome.
    pub shutdown_timeout: Duration,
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
            .field("raw_writers", &self.raw_writers)
            .field("queue_workers", &self.queue_workers)
            .field("shutdown_timeout", &self.shutdown_timeout)
            .finish_non_exhaustive()
    }
}

impl WorkloadSpec {
    /// Creates a workload with two writers, one sequential reader, one seeking reader and one observer.
    pub fn new(seed: u64, clients: ClientConfigFactory, topics: Vec<WorkloadTopic>) -> Self {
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
            raw_writers: Vec::new(),
            queue_workers: Vec::new(),
            shutdown_timeout: Duration::from_secs(30),
        }
    }

    /// Number of workers.
    #[must_use]
    pub fn workers(&self) -> u32 {
        let writers = self.writers.len() + self.raw_writers.len();
        let groups = self.members.len() + self.queue_workers.len();
        u32::try_from(writers + self.readers.len() + self.observers.len() + groups).unwrap_or(u32::MAX)
    }

    /// Validates all options.
    ///
    /// # Errors
    /// Returns one error that lists every problem.
    pub fn validate(&self) -> Result<(), SpecError> {
        let mut errors = Vec::new();
        let mut check = |is_valid: bool, message: &str| {
            if !is_valid {
                errors.push(message.to_owned());
            }
        };
        check(!self.topics.is_empty(), "a workload needs at least one topic");
        check(self.topics.iter().all(|topic| topic.partitions > 0), "a topic needs at least one partition");
        check(
            u64::from(self.first_worker) + u64::from(self.workers()) <= u64::from(WORKER_NUMBER_LIMIT),
            "worker numbers must be less than 2^24 - 1",
        );
        for writer in &self.writers {
            check(
                (1..=10_000).contains(&writer.max_in_flight),
                "a writer's in-flight limit must be between 1 and 10,000 records",
            );
            check(
                (value_encoding::DIGITS..=1 << 20).contains(&writer.value_bytes),
                "the value size must be between 16 bytes and 1 MiB",
            );
            check(
                writer.partitioning != PartitioningStrategy::Keyed(0),
                "keyed partitioning needs at least one key",
            );
            let partitions = self.topics.first().map_or(0, |topic| topic.partitions);
            let partition_exists = |part| part < partitions;
            check(
                !matches!(writer.partitioning, PartitioningStrategy::Pinned(part) if !partition_exists(part)),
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
        for raw_writer in &self.raw_writers {
            check(
                raw_writer.timeout_ms > 0 && raw_writer.reorder_one_in > 0,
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
        errors.dedup();
        if errors.is_empty() { Ok(()) } else { Err(SpecError(errors.join("; "))) }
    }
}

/// An invalid workload configuration.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct SpecError(String);
