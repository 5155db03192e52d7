//! Defines the workload of a round, which uses real SDK clients with their default timeouts.

use std::sync::Arc;
use std::time::Duration;

use client::{Acks, ClientConfig, ProducerConfig};
use verify::workload::{
    GroupDrainSpec, GroupMemberSpec, PartitioningStrategy, QueueDrainSpec, QueueSpec, QueueWorkerSpec,
    WorkloadSpec, WorkloadTopic, WriterSpec,
};

use crate::chaos::plan::RoundPlan;

/// The workload's topic.
pub(super) const TOPIC: &str = "orders";
/// Number of records after which one of the writers restarts, to simulate an application being redeployed.
const RESTART_AFTER_RECORDS: u32 = 400;

/// The workload's consumer group.
const GROUP: &str = "billing";
/// ID of the worker that consumes the group's remaining records at the end of a round.
const GROUP_DRAIN_WORKER: u32 = 9_000;
/// Timeout for draining the group. The sessions of dead members must expire first.
const GROUP_DRAIN_TIMEOUT: Duration = Duration::from_secs(45);

/// The workload's queue and its dead-letter topic.
const QUEUE: &str = "shipping";
const DEAD_LETTER_TOPIC: &str = "shipping.dlq";
/// Number of workers that consume the queue.
const QUEUE_WORKERS: usize = 3;
/// ID of the worker that processes the queue's remaining records at the end of a round.
const QUEUE_DRAIN_WORKER: u32 = 9_001;
/// Timeout for draining the queue. The leases of dead workers must expire first.
const QUEUE_DRAIN_TIMEOUT: Duration = Duration::from_secs(45);
/// Maximum delay of delayed records.
const MAX_RECORD_DELAY: Duration = Duration::from_secs(4);

/// Returns the topic that the workload writes to.
pub(super) fn topic_target(plan: &RoundPlan) -> WorkloadTopic {
    WorkloadTopic::new(TOPIC, plan.partitions)
}

/// Builds the workload of a round. It has one writer per partition, whose acks show when that partition
/// accepts writes, plus a writer that restarts, one that uses keys, one that writes delayed records, and one
/// for each weaker acks level. It also has readers, an observer, a consumer group in which one member
/// repeatedly leaves and rejoins, and queue workers.
pub(super) fn main_workload(plan: &RoundPlan, client: ClientConfig) -> WorkloadSpec {
    let seed = plan.seed;
    let clients = Arc::new(move |worker: u32| ClientConfig {
        random_seed: Some(seed ^ u64::from(worker)),
        ..client.clone()
    });
    let base_writer = WriterSpec { value_bytes: plan.value_bytes, ..WriterSpec::default() };
    let pinned = (0..plan.partitions).map(|partition| WriterSpec {
        partitioning: PartitioningStrategy::Pinned(partition),
        interval: Duration::from_millis(25),
        ..base_writer.clone()
    });
    let writer_with_acks = |acks| WriterSpec {
        producer: ProducerConfig { acks, ..base_writer.producer.clone() },
        partitioning: PartitioningStrategy::Random,
        interval: Duration::from_millis(40),
        ..base_writer.clone()
    };
    let other_writers = [
        WriterSpec { restart_after: Some(RESTART_AFTER_RECORDS), ..base_writer.clone() },
        WriterSpec {
            partitioning: PartitioningStrategy::Keyed(20),
            interval: Duration::from_millis(20),
            ..base_writer.clone()
        },
        WriterSpec { delay: MAX_RECORD_DELAY, interval: Duration::from_millis(100), ..base_writer.clone() },
        writer_with_acks(Acks::Leader),
        writer_with_acks(Acks::None),
    ];
    let mut spec = WorkloadSpec::new(seed, clients, vec![topic_target(plan)]);
    spec.writers = pinned.chain(other_writers).collect();
    let member = GroupMemberSpec { group: GROUP.to_owned(), ..GroupMemberSpec::default() };
    let restarting_member = GroupMemberSpec { restart_every: Duration::from_secs(8), ..member.clone() };
    spec.members = vec![member.clone(), member, restarting_member];
    spec.queue_workers = vec![QueueWorkerSpec::new(queue_spec(plan)); QUEUE_WORKERS];
    spec
}

/// Returns the spec of the queue. In odd-numbered rounds it is a keyed (FIFO per key) queue.
pub(super) fn queue_spec(plan: &RoundPlan) -> QueueSpec {
    QueueSpec {
        keyed: plan.number % 2 == 1,
        dead_letter_topic: Some(DEAD_LETTER_TOPIC.to_owned()),
        replicas: plan.replicas,
        ..QueueSpec::new(QUEUE)
    }
}

/// Returns the spec for draining the queue at the end of a round.
pub(super) fn queue_drain(plan: &RoundPlan, client: ClientConfig) -> QueueDrainSpec {
    QueueDrainSpec {
        client,
        worker: QUEUE_DRAIN_WORKER,
        queue: Some(queue_spec(plan)),
        timeout: QUEUE_DRAIN_TIMEOUT,
    }
}

/// Returns the spec for draining the consumer group at the end of a round.
pub(super) fn group_drain(plan: &RoundPlan, client: ClientConfig) -> GroupDrainSpec {
    let (group, topics) = (GROUP.to_owned(), vec![topic_target(plan)]);
    GroupDrainSpec { client, worker: GROUP_DRAIN_WORKER, group, topics, timeout: GROUP_DRAIN_TIMEOUT }
}
