//! Generates the configuration of the recorded workload ([`verify::workload`]) from the seed.

use std::time::Duration;

use client::{Acks, ProducerConfig};
use engine::runtime::Random;
use verify::workload::{
    ClientConfigFactory, GroupMemberSpec, ObserverSpec, PartitioningStrategy, QueueSpec, QueueWorkerSpec,
    RawWriterSpec, ReaderSpec, WorkloadSpec, WorkloadTopic, WriterSpec,
};
use wire::record::Compression;

use super::random::pick;

/// Topic of the workload.
pub(super) const TOPIC: &str = "t";
/// Replication factor of every topic.
pub(super) const REPLICATION_FACTOR: u32 = 3;
/// Number of client machines. Network faults may separate them.
pub(super) const CLIENT_MACHINES: u32 = 2;
/// Number of worker IDs reserved for each machine.
const WORKERS_PER_MACHINE: u32 = 100;
/// Consumer group of the workload.
pub(super) const GROUP: &str = "g";
/// One in this many seeds uses large records.
const LARGE_RECORDS_ONE_IN: u64 = 5;
/// Value size of a large record, in bytes.
const LARGE_VALUE_BYTES: u32 = 30_000;
/// Name of the workload's queue.
const QUEUE: &str = "q";
const DEAD_LETTER_TOPIC: &str = "q.dlq";
/// One in this many seeds has a queue, unless `--queues` enables it for all seeds.
const QUEUE_ONE_IN: u64 = 4;
/// Maximum delay of delayed records, in simulated time.
const MAX_DELAY: Duration = Duration::from_secs(3);
/// How long to wait for the outcomes of pending sends when the workload stops, in simulated time.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(30);

/// The client workload of one run.
#[derive(Debug, Clone)]
pub(super) struct WorkloadPlan {
    /// Number of partitions of the workload topic.
    pub(super) partitions: u32,
    /// Minimum number of in-sync replicas for an acks=all write to be accepted.
    pub(super) min_insync: u32,
    /// The workers of each client machine.
    pub(super) machines: Vec<ClientMachineWorkers>,
    /// The queue configuration, if this run has a queue.
    pub(super) queue: Option<QueueSpec>,
    /// True if the workload produces delayed records.
    pub(super) has_delayed_records: bool,
}

/// The workers that run on one client machine.
#[derive(Debug, Clone, Default)]
pub(super) struct ClientMachineWorkers {
    writers: Vec<WriterSpec>,
    readers: Vec<ReaderSpec>,
    observers: Vec<ObserverSpec>,
    members: Vec<GroupMemberSpec>,
    raw_writers: Vec<RawWriterSpec>,
    queue_workers: Vec<QueueWorkerSpec>,
}

impl WorkloadPlan {
    pub(super) fn generate(random: &Random) -> Self {
        let reader = |seek_every| ReaderSpec { poll_timeout: Duration::from_millis(200), seek_every };
        // Always include one acks=all writer, whose acknowledgements prove that every partition accepts
        // writes.
        let first = ClientMachineWorkers {
            writers: vec![steady_writer(random)],
            readers: vec![reader(Duration::ZERO)],
            observers: vec![ObserverSpec { interval: Duration::from_millis(pick(random, &[50, 100, 300])) }],
            members: vec![member_spec(Duration::ZERO)],
            ..ClientMachineWorkers::default()
        };
        let second = ClientMachineWorkers {
            writers: vec![random_writer(random)],
            readers: vec![reader(Duration::from_millis(pick(random, &[500, 1_000, 3_000])))],
            observers: Vec::new(),
            members: vec![
                member_spec(Duration::ZERO),
                member_spec(Duration::from_millis(pick(random, &[3_000, 6_000, 12_000]))),
            ],
            raw_writers: vec![RawWriterSpec { reuse_sequence_after: Some(10), ..RawWriterSpec::default() }],
            ..ClientMachineWorkers::default()
        };
        let mut machines = vec![first, second];
        if random.range(0..LARGE_RECORDS_ONE_IN) == 0 {
            machines.iter_mut().flat_map(|workers| &mut workers.writers).for_each(use_large_values);
        }
        let (partitions, min_insync) = (pick(random, &[1, 3, 3, 6]), pick(random, &[1, 1, 2]));
        Self { partitions, min_insync, machines, queue: None, has_delayed_records: false }
    }

    /// Adds a queue with its workers, and possibly delayed records, to some seeds, or unconditionally if
    /// `always` is set. Uses a separate random generator so that the seed's other choices are unaffected.
    pub(super) fn maybe_add_queue(&mut self, seed: u64, always: bool) {
        let random = Random::from_seed(seed ^ 0x00EE_0E00);
        if random.range(0..QUEUE_ONE_IN) != 0 && !always {
            return;
        }
        let queue = QueueSpec {
            keyed: random.range(0..2) == 0,
            dead_letter_topic: (random.range(0..3) > 0).then(|| DEAD_LETTER_TOPIC.to_owned()),
            max_attempts: pick(&random, &[2, 4]),
            lease_ms: pick(&random, &[1_000, 2_000]),
            ..QueueSpec::new(QUEUE)
        };
        let worker = || QueueWorkerSpec {
            batch: pick(&random, &[1, 5, 50]),
            processing_time: Duration::from_millis(pick(&random, &[5, 30, 200])),
            ..QueueWorkerSpec::new(queue.clone())
        };
        self.has_delayed_records = random.range(0..2) == 0;
        for (index, workers) in self.machines.iter_mut().enumerate() {
            workers.queue_workers = vec![worker(), worker()];
            // Use few keys, so that records with the same key block each other.
            let keyed = WriterSpec { partitioning: PartitioningStrategy::Keyed(6), ..steady_writer(&random) };
            let delayed =
                WriterSpec { delay: MAX_DELAY, interval: Duration::from_millis(200), ..keyed.clone() };
            workers.writers.extend(queue.keyed.then_some(keyed));
            workers.writers.extend((self.has_delayed_records && index == 0).then_some(delayed));
        }
        self.queue = Some(queue);
    }

    /// Creates one partition per broker. The first writer proves that every partition accepts writes, so it
    /// must visit all of them well within the liveness timeout.
    pub(super) fn spread_over(&mut self, brokers: u32) {
        self.partitions = brokers;
        if let Some(writer) = self.machines.first_mut().and_then(|workers| workers.writers.first_mut()) {
            writer.interval = Duration::from_millis(10);
            writer.max_in_flight = writer.max_in_flight.max(brokers);
        }
    }

    /// Returns the largest value size of any writer.
    pub(super) fn max_value_bytes(&self) -> u32 {
        self.machines
            .iter()
            .flat_map(|workers| &workers.writers)
            .map(|writer| writer.value_bytes)
            .max()
            .unwrap_or(0)
    }

    /// Returns the workload topic with its partition count.
    pub(super) fn topics(&self) -> Vec<WorkloadTopic> {
        vec![WorkloadTopic::new(TOPIC, self.partitions)]
    }

    /// Builds the workload spec for one client machine.
    pub(super) fn spec(&self, machine: u32, seed: u64, clients: ClientConfigFactory) -> WorkloadSpec {
        let index = usize::try_from(machine).unwrap_or(usize::MAX);
        let workers = self.machines.get(index).cloned();
        let ClientMachineWorkers { writers, readers, observers, members, raw_writers, queue_workers } =
            workers.unwrap_or_default();
        WorkloadSpec {
            first_worker: 1 + machine * WORKERS_PER_MACHINE,
            writers,
            readers,
            observers,
            members,
            raw_writers,
            queue_workers,
            shutdown_timeout: SETTLE_TIMEOUT,
            ..WorkloadSpec::new(seed, clients, self.topics())
        }
    }
}

/// Builds the spec of a consumer group member. Its session timeout is short, so that faults cause sessions to
/// expire.
fn member_spec(restart_every: Duration) -> GroupMemberSpec {
    GroupMemberSpec {
        group: GROUP.to_owned(),
        session_timeout_ms: 2_000,
        restart_every,
        ..GroupMemberSpec::default()
    }
}

/// Makes a writer produce large uncompressed values that fill WAL files quickly. Segments then still depend
/// on WAL files that the Raft log no longer needs.
fn use_large_values(writer: &mut WriterSpec) {
    writer.value_bytes = LARGE_VALUE_BYTES;
    writer.producer.compression = Compression::None;
}

/// Builds an acks=all writer that writes to all partitions round-robin and never restarts.
fn steady_writer(random: &Random) -> WriterSpec {
    WriterSpec {
        producer: producer_config(random, Acks::All),
        partitioning: PartitioningStrategy::RoundRobin,
        max_in_flight: pick(random, &[6, 12, 32]),
        restart_after: None,
        ..random_rate_and_size(random)
    }
}

fn random_writer(random: &Random) -> WriterSpec {
    let acks = pick(random, &[Acks::All, Acks::All, Acks::All, Acks::Leader, Acks::None]);
    WriterSpec {
        producer: producer_config(random, acks),
        partitioning: pick(
            random,
            &[PartitioningStrategy::RoundRobin, PartitioningStrategy::Random, PartitioningStrategy::Keyed(5)],
        ),
        max_in_flight: pick(random, &[1, 8, 32]),
        restart_after: pick(random, &[None, None, Some(50), Some(400)]),
        ..random_rate_and_size(random)
    }
}

fn random_rate_and_size(random: &Random) -> WriterSpec {
    WriterSpec {
        interval: Duration::from_millis(pick(random, &[10, 20, 50])),
        value_bytes: pick(random, &[16, 64, 400, 2_000]),
        ..WriterSpec::default()
    }
}

fn producer_config(random: &Random, acks: Acks) -> ProducerConfig {
    let delivery_timeout_ms = pick(random, &[3_000, 8_000, 20_000]);
    ProducerConfig {
        acks,
        // Without idempotence, acks=all may write a record twice. The checker allows duplicates in that case.
        idempotent: (acks == Acks::All && random.range(0..5) == 0).then_some(false),
        linger_ms: pick(random, &[0, 5, 20]),
        batch_size: pick(random, &[1_024, 16_384]),
        compression: pick(
            random,
            &[Compression::None, Compression::None, Compression::Lz4, Compression::Zstd],
        ),
        max_in_flight: pick(random, &[1, 5, 16]),
        delivery_timeout_ms,
        max_block_ms: delivery_timeout_ms,
        request_timeout_ms: 2_000,
        ..ProducerConfig::default()
    }
}
