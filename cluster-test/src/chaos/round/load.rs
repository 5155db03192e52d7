//! Defines the workload of a round, which uses real SDK clients with their default timeouts.

use std::sync::Arc;
use std::time::Duration;

use client::{Acks, ClientConfig, ProducerConfig};
use verify::workload::{
    DrainSpec, EmptySpec, MemberSpec, Placement, QueueSpec, QueueWorkerSpec, TopicTarget, WorkloadSpec,
    WriterSpec,
};

use crate::chaos::plan::RoundPlan;

/// The workload's topic.
pub(super) const TOPIC: &str = "orders";
/// Number of records after which one of the writers restarts, to simulate an application being redeployed.
const RESTARTS_AFTER: u32 = 400;

/// The workload's consumer group.
const GROUP: &str = "billing";
/// ID of the worker that consumes the group's remaining records at the end of a round.
const DRAINER: u32 = 9_000;
/// Timeout for draining the group. The sessions of dead members must expire first.
const DRAIN_WITHIN: Duration = Duration::from_secs(45);

/// The workload's queue and its dead-letter topic.
const QUEUE: &str = "shipping";
const LETTERS: &str = "shipping.dlq";
/// Number of workers that consume the queue.
const QUEUE_WORKERS: usize = 3;
/// ID of the worker that processes the queue's remaining records at the end of a round.
const LAST_WORKER: u32 = 9_001;
/// Timeout for draining the queue. The leases of dead workers must expire first.
const EMPTY_WITHIN: Duration = Duration::from_secs(45);
/// Maximum delay of delayed records.
const DELAY: Duration = Duration::from_secs(4);

/// Returns the topic that the workload writes to.
pub(super) fn topic(plan: &RoundPlan) -> TopicTarget {
    TopicTarget::new(TOPIC, plan.partitions)
}

/// Builds the workload of a round. It has one writer per partition, whose acks show when that partition
/// accepts writes, plus a writer that restarts, one that uses keys, one that writes delayed records, and one
/// for each weaker acks level. It also has readers, an observer, a consumer group in which one member
/// repeatedly leaves and rejoins, and queue workers.
pub(super) fn workload(plan: &RoundPlan, client: ClientConfig) -> WorkloadSpec {
    let seed = plan.seed;
    let clients = Arc::new(move |worker: u32| ClientConfig {
        random_seed: Some(seed ^ u64::from(worker)),
        ..client.clone()
    });
    let steady = WriterSpec { value_bytes: plan.value_bytes, ..WriterSpec::default() };
    let pinned = (0..plan.partitions).map(|part| WriterSpec {
        placement: Placement::Pinned(part),
        pace: Duration::from_millis(25),
        ..steady.clone()
    });
    let weak = |acks| WriterSpec {
        producer: ProducerConfig { acks, ..steady.producer.clone() },
        placement: Placement::Random,
        pace: Duration::from_millis(40),
        ..steady.clone()
    };
    let others = [
        WriterSpec { restart_after: Some(RESTARTS_AFTER), ..steady.clone() },
        WriterSpec { placement: Placement::Keyed(20), pace: Duration::from_millis(20), ..steady.clone() },
        WriterSpec { delay: DELAY, pace: Duration::from_millis(100), ..steady.clone() },
        weak(Acks::Leader),
        weak(Acks::None),
    ];
    let mut spec = WorkloadSpec::new(seed, clients, vec![topic(plan)]);
    spec.writers = pinned.chain(others).collect();
    let member = MemberSpec { group: GROUP.to_owned(), ..MemberSpec::default() };
    let restless = MemberSpec { restart_every: Duration::from_secs(8), ..member.clone() };
    spec.members = vec![member.clone(), member, restless];
    spec.queue_workers = vec![QueueWorkerSpec::new(queue(plan)); QUEUE_WORKERS];
    spec
}

/// Returns the spec of the queue. In odd-numbered rounds it is a keyed (FIFO per key) queue.
pub(super) fn queue(plan: &RoundPlan) -> QueueSpec {
    QueueSpec {
        keyed: plan.number % 2 == 1,
        letters: Some(LETTERS.to_owned()),
        replicas: plan.replicas,
        ..QueueSpec::new(QUEUE)
    }
}

/// Returns the spec for draining the queue at the end of a round.
pub(super) fn rest(plan: &RoundPlan, client: ClientConfig) -> EmptySpec {
    EmptySpec { client, worker: LAST_WORKER, queue: Some(queue(plan)), patience: EMPTY_WITHIN }
}

/// Returns the spec for draining the consumer group at the end of a round.
pub(super) fn drain(plan: &RoundPlan, client: ClientConfig) -> DrainSpec {
    let (group, topics) = (GROUP.to_owned(), vec![topic(plan)]);
    DrainSpec { client, worker: DRAINER, group, topics, patience: DRAIN_WITHIN }
}
