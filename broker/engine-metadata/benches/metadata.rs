//! Benchmarks applying a single command to the metadata state machine (`cargo bench -p broker`). All cluster
//! metadata passes through the state machine, one command at a time.
#![expect(clippy::unwrap_used, reason = "a benchmark that fails should panic with its location")]

use std::collections::BTreeSet;

use criterion::{BatchSize, Criterion, criterion_group, criterion_main};
use engine_metadata::metadata::command::{BrokerRegistration, Command, CreateTopic, LeaderReport};
use engine_metadata::metadata::state::MetadataState;
use engine_metadata::metadata::topic::config::TopicConfig;
use engine_raft::raft::{GRPC_LISTENER, HTTP_LISTENER};
use uuid::Uuid;
use wire::ids::{BrokerId, LeaderEpoch, ReplicaId, TopicId};

const BROKERS: u32 = 3;
/// Number of partitions in the cluster that the commands are applied to.
const PARTITIONS: u32 = 1_000;

fn registration(id: u32) -> BrokerRegistration {
    BrokerRegistration {
        id: BrokerId(id),
        incarnation: Uuid::from_u128(u128::from(id)),
        metadata_replica: ReplicaId(u64::from(id) * 1_000),
        listeners: [(GRPC_LISTENER, format!("b{id}:7400")), (HTTP_LISTENER, format!("b{id}:8080"))]
            .into_iter()
            .collect(),
        peer: format!("b{id}:7500"),
        rack: String::new(),
        version: "0.1.0".into(),
    }
}

fn create_topic(id: u128, partitions: u32) -> Command {
    Command::CreateTopic(CreateTopic {
        id: TopicId(Uuid::from_u128(id)),
        name: format!("topic-{id}"),
        partitions,
        replication_factor: BROKERS,
        config: TopicConfig::default(),
        overridden: BTreeSet::new(),
        time_ms: 5,
    })
}

/// Builds a cluster with one topic of 1,000 partitions. Returns its state and the index of the last applied
/// entry.
fn build_cluster() -> (MetadataState, u64) {
    let (mut state, mut index) = (MetadataState::default(), 0);
    let form_cluster = Command::FormCluster { cluster_id: Uuid::from_u128(77), name: "altair".into() };
    let brokers = (1..=BROKERS).map(|id| Command::RegisterBroker { broker: registration(id), time_ms: 1 });
    for command in std::iter::once(form_cluster).chain(brokers).chain([create_topic(1, PARTITIONS)]) {
        index += 1;
        state.apply(index, &command).unwrap();
    }
    (state, index)
}

fn bench_metadata_apply(criterion: &mut Criterion) {
    let (state, index) = build_cluster();
    let mut group = criterion.benchmark_group("metadata with 1,000 partitions, apply");
    let mut bench_command = |name: &str, command: Command| {
        group.bench_function(name, |bench| {
            bench.iter_batched_ref(
                || state.clone(),
                |state| state.apply(index + 1, &command).unwrap(),
                BatchSize::SmallInput,
            );
        });
    };
    bench_command("a topic of 12 partitions", create_topic(2, 12));
    let report_leaders = |epoch| {
        let topic = state.image().topic("topic-1").unwrap();
        let report = |partition: &std::sync::Arc<engine_metadata::metadata::image::Partition>| LeaderReport {
            group: partition.group,
            replica: partition.preferred,
            epoch: LeaderEpoch(epoch),
        };
        Command::ReportLeaders(topic.partitions.iter().map(report).collect())
    };
    bench_command("leaders of all 1,000 partitions", report_leaders(1));
    bench_command("producer ids", Command::AllocateProducerIds { count: 1 });
    group.finish();
}

criterion_group!(benches, bench_metadata_apply);
criterion_main!(benches);
