//! Tests that planning terminates for any cluster, places every partition correctly and never puts a
//! partition at risk.
//!
//! The planner's commands are applied to the real state machine, and the tests simulate the partition leaders
//! that carry out the moves.

use std::collections::{BTreeMap, BTreeSet};

use uuid::Uuid;
use wire::ids::{BrokerId, RaftGroupId, ReplicaId, TopicId};

use super::{PlannerInput, broker_removal_commands, finished_job_commands, plan_moves};
use crate::metadata::command::{BrokerRegistration, Command, CommandReply, LeaderReport};
use crate::metadata::command_error::MetadataCommandError;
use crate::metadata::controller::broker_load::{ClusterLoad, PartitionLoad};
use crate::metadata::controller::job_dry_run::dry_run;
use crate::metadata::feature_level;
use crate::metadata::image::{MetadataImage, Partition};
use crate::metadata::job::{JobOutcome, JobSpec, StartJob};
use crate::metadata::state::tests::{MetadataFixture, new_topic, registration};

/// A plan that still produces commands after this many rounds is considered not to terminate.
const MAX_ROUNDS: usize = 2_000;

struct BalancerSim {
    cluster: MetadataFixture,
    loads: ClusterLoad,
    failed_brokers: BTreeSet<BrokerId>,
    moves: usize,
}

impl BalancerSim {
    fn new(brokers: u32) -> Self {
        let mut cluster = MetadataFixture::with_brokers(brokers);
        cluster.apply_ok(Command::RaiseLevel { level: feature_level::NEWEST });
        Self { cluster, loads: ClusterLoad::default(), failed_brokers: BTreeSet::new(), moves: 0 }
    }

    fn create_topic(&mut self, number: u128, partitions: u32, factor: u32) {
        let name = format!("t{number}");
        self.cluster.apply_ok(Command::CreateTopic(new_topic(number, &name, partitions, factor)));
        self.elect_leaders();
    }

    fn start_job(&mut self, spec: JobSpec) -> Result<u64, MetadataCommandError> {
        let id = Uuid::from_u128(u128::from(self.image().version) + 900);
        match self.cluster.apply(Command::StartJob(StartJob {
            id,
            spec,
            started_by: String::new(),
            time_ms: 5,
        }))? {
            CommandReply::JobStarted { number } => Ok(number),
            other => panic!("{other:?}"),
        }
    }

    fn image(&self) -> &MetadataImage {
        self.cluster.state.image()
    }

    fn job_outcome(&self, job: u64) -> Option<JobOutcome> {
        self.image().jobs[&job].end.as_ref().map(|end| end.outcome.clone())
    }

    /// Reports a leader on a live broker for each partition (the preferred replica if possible), and reports
    /// all live replicas as in sync.
    fn elect_leaders(&mut self) {
        let image = self.image().clone();
        for partition in image.live_topics().flat_map(|topic| &topic.partitions) {
            let alive = |id: ReplicaId| {
                let broker = partition.replica(id).map(|replica| replica.broker);
                broker.is_some_and(|broker| image.broker(broker).is_some_and(|broker| !broker.fenced))
            };
            let live_replicas = partition.replicas.iter().map(|replica| replica.id).filter(|id| alive(*id));
            let isr: Vec<ReplicaId> = live_replicas.collect();
            let Some(leader) = isr.iter().find(|id| **id == partition.preferred).or(isr.first()) else {
                continue;
            };
            let (group, epoch) = (partition.group, wire::ids::LeaderEpoch(partition.leader_epoch.0 + 1));
            self.cluster.apply_ok(Command::ReportLeaders(vec![LeaderReport {
                group,
                replica: *leader,
                epoch,
            }]));
            let report = crate::metadata::command::IsrReport { group, leader: *leader, epoch, isr };
            self.cluster.apply_ok(Command::ReportIsr(vec![report]));
        }
    }

    /// Simulates the partition leaders: completes the moves in flight, and cancels those whose destination is
    /// dead.
    fn complete_moves(&mut self) {
        let image = self.image().clone();
        for partition in image.live_topics().flat_map(|topic| &topic.partitions) {
            let group = partition.group;
            let is_alive = |broker| image.broker(broker).is_some_and(|broker| !broker.fenced);
            match (partition.adding, partition.removing) {
                (Some(adding), _) if is_alive(adding.broker) => {
                    self.cluster.apply_ok(Command::CompleteReplace { group, new: adding.id });
                    self.moves += 1;
                }
                (Some(adding), _) => {
                    let epoch = partition.leader_epoch;
                    self.cluster.apply_ok(Command::CancelAddReplica { group, new: adding.id, epoch });
                }
                (None, Some(replica)) => {
                    self.cluster.apply_ok(Command::CompleteDrop { group, replica });
                }
                _ => {}
            }
        }
    }

    /// Runs the planner until it produces no more commands.
    fn run_until_stable(&mut self) {
        for _ in 0..MAX_ROUNDS {
            let full = BTreeSet::new();
            let image = self.image().clone();
            let mut commands = finished_job_commands(&image, 7);
            commands.extend(broker_removal_commands(&image, 7));
            commands.extend(plan_moves(&PlannerInput {
                image: &image,
                loads: &self.loads,
                full_brokers: &full,
                failed_brokers: &self.failed_brokers,
                auto_rebalance: true,
                limit_concurrency: true,
                now_ms: 7,
            }));
            let moving = image.live_topics().flat_map(|topic| &topic.partitions).filter(|p| p.is_moving());
            assert!(moving.count() <= super::plan_builder::MAX_CONCURRENT_MOVES);
            if commands.is_empty() {
                return;
            }
            for command in commands {
                self.cluster.apply_ok(command);
            }
            self.complete_moves();
            self.elect_leaders();
        }
        panic!("the plan does not terminate");
    }

    fn replica_counts(&self) -> BTreeMap<BrokerId, usize> {
        self.count_per_broker(|partition| partition.replicas.iter().map(|replica| replica.broker).collect())
    }

    fn leader_counts(&self) -> BTreeMap<BrokerId, usize> {
        self.count_per_broker(|partition| {
            super::load_model::preferred_leader_broker(partition).into_iter().collect()
        })
    }

    fn count_per_broker(
        &self,
        brokers_of: impl Fn(&Partition) -> Vec<BrokerId>,
    ) -> BTreeMap<BrokerId, usize> {
        let mut counts: BTreeMap<BrokerId, usize> = self.image().brokers.keys().map(|id| (*id, 0)).collect();
        for partition in self.image().live_topics().flat_map(|topic| &topic.partitions) {
            brokers_of(partition).into_iter().for_each(|broker| *counts.entry(broker).or_default() += 1);
        }
        counts
    }

    /// Asserts that every partition has `factor` replicas on distinct brokers and no move in flight.
    fn assert_fully_replicated(&self, factor: usize) {
        for partition in self.image().live_topics().flat_map(|topic| &topic.partitions) {
            assert!(!partition.is_moving(), "{partition:?}");
            assert_eq!((partition.replicas.len(), super::replica_brokers(partition).len()), (factor, factor));
        }
    }

    fn add_broker(&mut self, id: u32, rack: &str) {
        let broker = BrokerRegistration { rack: rack.to_owned(), ..registration(id, u128::from(id)) };
        self.cluster.apply_ok(Command::RegisterBroker { broker, time_ms: 6 });
    }

    fn kill_broker(&mut self, id: u32) {
        let (broker, incarnation) = (BrokerId(id), Uuid::from_u128(u128::from(id)));
        self.cluster.apply_ok(Command::FenceBroker { broker, incarnation, time_ms: 6 });
        self.failed_brokers.insert(broker);
        self.elect_leaders();
    }
}

fn imbalance(counts: &BTreeMap<BrokerId, usize>) -> usize {
    counts.values().max().unwrap() - counts.values().min().unwrap()
}

#[test]
fn new_broker_receives_its_share_with_minimal_moves() {
    let mut sim = BalancerSim::new(3);
    sim.create_topic(1, 12, 3);
    sim.create_topic(2, 6, 1);
    sim.run_until_stable();
    assert_eq!(sim.moves, 0, "a balanced cluster needs no moves");
    sim.add_broker(4, "");
    sim.run_until_stable();
    assert!(imbalance(&sim.replica_counts()) <= 2, "{:?}", sim.replica_counts());
    assert!(imbalance(&sim.leader_counts()) <= 2, "{:?}", sim.leader_counts());
    assert!(sim.moves <= 11, "{} moves for a share of 10 or 11", sim.moves);
    let job = sim.start_job(JobSpec::Rebalance).unwrap();
    sim.run_until_stable();
    assert_eq!((imbalance(&sim.replica_counts()), sim.job_outcome(job)), (1, Some(JobOutcome::Done)));
    assert!(imbalance(&sim.leader_counts()) <= 1, "{:?}", sim.leader_counts());
}

#[test]
fn balancing_is_weighted_by_disk_size_and_partition_size() {
    let mut sim = BalancerSim::new(3);
    sim.loads.disk_sizes = (1..=3).map(|id| (BrokerId(id), if id == 3 { 2_000 } else { 1_000 })).collect();
    sim.create_topic(1, 40, 1);
    sim.run_until_stable();
    let counts = sim.replica_counts();
    assert!(
        (18..=22).contains(&counts[&BrokerId(3)]),
        "broker 3 has half of the total disk capacity: {counts:?}"
    );

    let mut sim = BalancerSim::new(2);
    sim.create_topic(1, 10, 1);
    let is_on_broker_1 = |partition: &&std::sync::Arc<Partition>| partition.replicas[0].broker == BrokerId(1);
    let groups: Vec<RaftGroupId> =
        sim.image().topic("t1").unwrap().partitions.iter().filter(is_on_broker_1).map(|p| p.group).collect();
    sim.loads.partitions = (1..=10)
        .map(|id| {
            (
                RaftGroupId(id),
                PartitionLoad {
                    bytes: if groups.contains(&RaftGroupId(id)) { 10 << 30 } else { 1 },
                    rate: 0,
                },
            )
        })
        .collect();
    sim.run_until_stable();
    let large_on_broker_1 = sim
        .image()
        .topic("t1")
        .unwrap()
        .partitions
        .iter()
        .filter(is_on_broker_1)
        .filter(|p| groups.contains(&p.group));
    assert!(
        (2..=3).contains(&large_on_broker_1.count()),
        "the five large partitions should be split between the two brokers"
    );
}

#[test]
fn broker_without_free_space_receives_no_replicas() {
    let mut sim = BalancerSim::new(3);
    sim.create_topic(1, 12, 1);
    sim.loads.partitions =
        (1..=12).map(|id| (RaftGroupId(id), PartitionLoad { bytes: 10 << 20, rate: 0 })).collect();
    let before = sim.replica_counts()[&BrokerId(2)];
    sim.loads.free_bytes = BTreeMap::from([(BrokerId(2), 5 << 20), (BrokerId(3), 10 << 30)]);
    sim.start_job(JobSpec::Drain { broker: BrokerId(1) }).unwrap();
    sim.run_until_stable();
    assert_eq!((sim.replica_counts()[&BrokerId(1)], sim.replica_counts()[&BrokerId(2)]), (0, before));
}

#[test]
fn balancer_and_reassignments_respect_the_replica_limit() {
    let mut sim = BalancerSim::new(3);
    sim.create_topic(1, 12, 1);
    sim.cluster.apply_ok(crate::metadata::replica_limit::tests::register_with_limit(2, 5));
    sim.start_job(JobSpec::Drain { broker: BrokerId(1) }).unwrap();
    sim.run_until_stable();
    assert_eq!(sim.replica_counts().into_values().collect::<Vec<_>>(), [0, 5, 7]);
    let mut partitions = sim.image().live_topics().flat_map(|topic| &topic.partitions);
    let group = partitions.find(|partition| partition.replica_on(BrokerId(3)).is_some()).unwrap().group;
    drop(partitions);
    let rejected = sim.start_job(JobSpec::Reassign { group, to: vec![BrokerId(2)] });
    assert!(
        matches!(rejected, Err(MetadataCommandError::ReplicaLimit { hosted: 5, limit: 5, .. })),
        "{rejected:?}"
    );
}

#[test]
fn deleted_topics_do_not_hold_up_a_drain() {
    let mut sim = BalancerSim::new(2);
    sim.create_topic(1, 4, 1);
    sim.create_topic(2, 4, 2);
    sim.cluster
        .apply_ok(Command::DeleteTopic { id: wire::ids::TopicId(uuid::Uuid::from_u128(2)), time_ms: 1 });
    sim.cluster.apply_ok(crate::metadata::replica_limit::tests::register_with_limit(2, 6));
    sim.start_job(JobSpec::Drain { broker: BrokerId(1) }).unwrap();
    sim.run_until_stable();
    assert_eq!(sim.image().replica_usage(BrokerId(2)).live, 4);
}

#[test]
fn small_rebuilds_overtake_large_ones_waiting_for_disk_space() {
    let (mut sim, broker) = (BalancerSim::new(3), BrokerId(2));
    sim.create_topic(1, 20, 3);
    sim.kill_broker(2);
    sim.failed_brokers.clear();
    let fresh = BrokerRegistration { metadata_replica: ReplicaId(2222), ..registration(2, 222) };
    sim.cluster.apply_ok(Command::RegisterBroker { broker: fresh, time_ms: 7 });
    let image = sim.image().clone();
    let replace = |partition: &std::sync::Arc<Partition>| Command::ReplaceReplica {
        group: partition.group,
        old: partition.replica_on(broker).unwrap().id,
        to: broker,
    };
    let partitions = Vec::from_iter(image.topic("t1").unwrap().partitions.iter().cloned());
    let (large, small) = partitions.split_at(16);
    large.iter().for_each(|partition| drop(sim.cluster.apply_ok(replace(partition))));
    let sizes = large
        .iter()
        .map(|partition| (partition.group, 100))
        .chain(small.iter().map(|partition| (partition.group, 10)));
    sim.loads.partitions = sizes.map(|(group, bytes)| (group, PartitionLoad { bytes, rate: 0 })).collect();
    sim.loads.free_bytes = BTreeMap::from([(broker, 30)]);
    let (image, full) = (sim.image(), BTreeSet::new());
    let (loads, failed_brokers) = (&sim.loads, &sim.failed_brokers);
    let input = PlannerInput {
        image,
        loads,
        full_brokers: &full,
        failed_brokers,
        auto_rebalance: true,
        limit_concurrency: true,
        now_ms: 7,
    };
    assert_eq!(plan_moves(&input), small[..3].iter().map(replace).collect::<Vec<_>>());
}

#[test]
fn only_replicas_known_to_be_small_are_rebuilt_in_large_rounds() {
    use super::plan_builder::{MAX_SMALL_REBUILDS_PER_BROKER, SMALL_PARTITION_BYTES};
    let cases = [
        (Some(SMALL_PARTITION_BYTES), MAX_SMALL_REBUILDS_PER_BROKER),
        (Some(SMALL_PARTITION_BYTES + 1), 16),
        (None, 16),
    ];
    for (bytes, expected) in cases {
        let mut sim = BalancerSim::new(3);
        sim.create_topic(1, 200, 3);
        sim.kill_broker(2);
        let fresh = BrokerRegistration { metadata_replica: ReplicaId(2222), ..registration(2, 222) };
        sim.cluster.apply_ok(Command::RegisterBroker { broker: fresh, time_ms: 7 });
        let image = sim.image().clone();
        let groups = image.topic("t1").unwrap().partitions.iter().map(|partition| partition.group);
        sim.loads.partitions =
            groups.filter_map(|group| Some((group, PartitionLoad { bytes: bytes?, rate: 0 }))).collect();
        // The second round finds the rebuilds of the first in flight.
        for expected in [expected, 0] {
            let commands = plan_moves(&PlannerInput {
                image: sim.image(),
                loads: &sim.loads,
                full_brokers: &BTreeSet::new(),
                failed_brokers: &BTreeSet::new(),
                auto_rebalance: false,
                limit_concurrency: true,
                now_ms: 7,
            });
            assert_eq!(commands.len(), expected, "{bytes:?}");
            commands.into_iter().for_each(|command| drop(sim.cluster.apply_ok(command)));
        }
    }
}

#[test]
fn drained_broker_stays_empty_until_draining_is_cleared() {
    let mut sim = BalancerSim::new(4);
    sim.create_topic(1, 12, 3);
    let job = sim.start_job(JobSpec::Drain { broker: BrokerId(2) }).unwrap();
    assert_eq!(
        sim.start_job(JobSpec::Drain { broker: BrokerId(2) }),
        Ok(job),
        "a repeated request returns the same job"
    );
    sim.run_until_stable();
    sim.assert_fully_replicated(3);
    assert_eq!((sim.replica_counts()[&BrokerId(2)], sim.job_outcome(job)), (0, Some(JobOutcome::Done)));
    sim.cluster.apply_ok(Command::SetDraining { broker: BrokerId(2), draining: false, time_ms: 8 });
    sim.run_until_stable();
    assert!(imbalance(&sim.replica_counts()) <= 1, "{:?}", sim.replica_counts());
}

#[test]
fn drain_moves_follower_replicas_first() {
    let mut sim = BalancerSim::new(4);
    sim.create_topic(1, 200, 3);
    let broker = BrokerId(1);
    sim.start_job(JobSpec::Drain { broker }).unwrap();
    let image = sim.image().clone();
    let full = BTreeSet::new();
    let (loads, failed_brokers) = (&sim.loads, &sim.failed_brokers);
    let input = PlannerInput {
        image: &image,
        loads,
        full_brokers: &full,
        failed_brokers,
        auto_rebalance: true,
        limit_concurrency: true,
        now_ms: 7,
    };
    let is_leader = |group| image.group(group).unwrap().1.leader_broker() == Some(broker);
    let moved: Vec<bool> = plan_moves(&input)
        .iter()
        .filter_map(|command| match command {
            Command::ReplaceReplica { group, .. } => Some(is_leader(*group)),
            _ => None,
        })
        .collect();
    assert!(moved.len() > 40 && !moved.contains(&true), "{moved:?}");
}

#[test]
fn removed_broker_cannot_rejoin_with_its_old_data_directory() {
    let mut sim = BalancerSim::new(5);
    sim.create_topic(1, 10, 3);
    sim.create_topic(2, 3, 1);
    sim.cluster.apply_ok(Command::DeleteTopic { id: TopicId(Uuid::from_u128(2)), time_ms: 5 });
    let jobs = [4, 5].map(|id| sim.start_job(JobSpec::Remove { broker: BrokerId(id) }).unwrap());
    sim.run_until_stable();
    sim.assert_fully_replicated(3);
    assert_eq!(sim.image().brokers.len(), 3);
    assert!(jobs.iter().all(|job| sim.job_outcome(*job) == Some(JobOutcome::Done)));
    let reregister = Command::RegisterBroker { broker: registration(4, 4), time_ms: 9 };
    assert_eq!(sim.cluster.apply_err(reregister), MetadataCommandError::Removed { broker: BrokerId(4) });
    sim.cluster.apply_ok(Command::RegisterBroker { broker: registration(4, 44), time_ms: 9 });
    sim.run_until_stable();
    assert!(
        imbalance(&sim.replica_counts()) <= 1,
        "a new broker with the same id receives its share: {:?}",
        sim.replica_counts()
    );
}

#[test]
fn failed_broker_replicas_are_rebuilt_even_if_a_destination_fails() {
    let mut sim = BalancerSim::new(5);
    sim.create_topic(1, 20, 3);
    sim.kill_broker(1);
    let image = sim.image().clone();
    let (full, loads) = (BTreeSet::new(), ClusterLoad::default());
    let input = PlannerInput {
        image: &image,
        loads: &loads,
        full_brokers: &full,
        failed_brokers: &sim.failed_brokers,
        auto_rebalance: true,
        limit_concurrency: true,
        now_ms: 7,
    };
    let first = plan_moves(&input);
    assert!(!first.is_empty());
    first.into_iter().for_each(|command| drop(sim.cluster.apply_ok(command)));
    sim.kill_broker(2);
    sim.run_until_stable();
    sim.assert_fully_replicated(3);
    assert_eq!((sim.replica_counts()[&BrokerId(1)], sim.replica_counts()[&BrokerId(2)]), (0, 0));
}

#[test]
fn replication_factor_changes_and_reassignments_complete() {
    let mut sim = BalancerSim::new(5);
    sim.create_topic(1, 6, 3);
    let topic = TopicId(Uuid::from_u128(1));
    for factor in [5, 1, 3] {
        let job = sim.start_job(JobSpec::SetReplication { topic, factor }).unwrap();
        sim.run_until_stable();
        sim.assert_fully_replicated(usize::try_from(factor).unwrap());
        assert_eq!(sim.job_outcome(job), Some(JobOutcome::Done));
    }
    let group = sim.image().topic("t1").unwrap().partitions[3].group;
    let to: Vec<BrokerId> = [5, 1, 2].map(BrokerId).into();
    let job = sim.start_job(JobSpec::Reassign { group, to: to.clone() }).unwrap();
    sim.run_until_stable();
    let partition = sim.image().group(group).unwrap().1.clone();
    assert_eq!(
        (super::replica_brokers(&partition), sim.job_outcome(job)),
        (to.into_iter().collect(), Some(JobOutcome::Done))
    );
    assert_eq!(
        super::load_model::preferred_leader_broker(&partition),
        Some(BrokerId(5)),
        "the first broker is the preferred leader"
    );
    assert!(matches!(
        sim.start_job(JobSpec::Reassign { group, to: vec![BrokerId(1)] }),
        Err(MetadataCommandError::ReplaceConflict { .. })
    ));
    assert!(matches!(
        sim.start_job(JobSpec::SetReplication { topic, factor: 7 }),
        Err(MetadataCommandError::NotEnoughBrokers { .. })
    ));
}

#[test]
fn new_rack_receives_a_replica_of_each_partition() {
    let mut sim = BalancerSim::new(0);
    [(1, "a"), (2, "a"), (3, "b")].into_iter().for_each(|(id, rack)| sim.add_broker(id, rack));
    sim.create_topic(1, 9, 3);
    [(4, "c"), (5, "c")].into_iter().for_each(|(id, rack)| sim.add_broker(id, rack));
    sim.run_until_stable();
    for partition in &sim.image().topic("t1").unwrap().partitions {
        let racks: BTreeSet<_> = partition
            .replicas
            .iter()
            .map(|replica| sim.image().broker(replica.broker).unwrap().rack.clone())
            .collect();
        assert_eq!(racks.len(), 3, "{partition:?}");
    }
}

#[test]
fn five_replicas_spread_until_no_rack_has_a_majority() {
    let mut sim = BalancerSim::new(0);
    (1..).zip(["a", "a", "a", "b", "c"]).for_each(|(id, rack)| sim.add_broker(id, rack));
    sim.create_topic(1, 6, 5);
    sim.add_broker(6, "b");
    sim.run_until_stable();
    assert_eq!([4, 5, 6].map(|id| sim.replica_counts()[&BrokerId(id)]), [6; 3]);
}

#[test]
fn rack_without_free_space_causes_no_moves() {
    let mut sim = BalancerSim::new(0);
    [(1, "a"), (2, "a"), (3, "b"), (4, "b")].into_iter().for_each(|(id, rack)| sim.add_broker(id, rack));
    sim.create_topic(1, 8, 3);
    sim.run_until_stable();
    let before = sim.moves;
    sim.loads.partitions =
        (1..=8).map(|id| (RaftGroupId(id), PartitionLoad { bytes: 10 << 20, rate: 0 })).collect();
    sim.loads.free_bytes = BTreeMap::from([(BrokerId(5), 5 << 20)]);
    sim.add_broker(5, "c");
    sim.run_until_stable();
    assert_eq!((sim.moves, sim.replica_counts()[&BrokerId(5)]), (before, 0));
}

#[test]
fn moves_require_the_feature_level_and_drain_waits_for_a_full_isr() {
    let mut cluster = MetadataFixture::with_brokers(4);
    let (full, failed_brokers, loads) =
        (BTreeSet::new(), BTreeSet::from([BrokerId(1)]), ClusterLoad::default());
    let plan = |image: &MetadataImage, failed_brokers: &BTreeSet<BrokerId>| {
        plan_moves(&PlannerInput {
            image,
            loads: &loads,
            full_brokers: &full,
            failed_brokers,
            auto_rebalance: true,
            limit_concurrency: true,
            now_ms: 7,
        })
    };
    cluster.apply_ok(Command::CreateTopic(new_topic(1, "t", 6, 3)));
    assert_eq!(plan(cluster.state.image(), &failed_brokers), []);

    let mut sim = BalancerSim::new(3);
    sim.create_topic(1, 1, 3);
    sim.add_broker(4, "");
    let partition = sim.image().topic("t1").unwrap().partitions[0].clone();
    let (leader, epoch) = (partition.leader.unwrap(), partition.leader_epoch);
    let report =
        crate::metadata::command::IsrReport { group: partition.group, leader, epoch, isr: vec![leader] };
    sim.cluster.apply_ok(Command::ReportIsr(vec![report]));
    sim.start_job(JobSpec::Drain { broker: partition.replicas[0].broker }).unwrap();
    assert_eq!(plan(sim.image(), &BTreeSet::new()), []);
}

#[test]
fn dry_run_completes_moves_in_flight() {
    let mut sim = BalancerSim::new(4);
    sim.create_topic(1, 4, 3);
    let image = sim.image().clone();
    for partition in &image.topic("t1").unwrap().partitions {
        if let Some(old) = partition.replicas.iter().find(|_| partition.replica_on(BrokerId(4)).is_none()) {
            let (group, to) = (partition.group, BrokerId(4));
            sim.cluster.apply_ok(Command::ReplaceReplica { group, old: old.id, to });
        }
    }
    assert!(
        sim.image().live_topics().flat_map(|topic| &topic.partitions).any(|partition| partition.is_moving())
    );
    let none = BTreeSet::new();
    for order in [JobSpec::Remove { broker: BrokerId(4) }, JobSpec::Drain { broker: BrokerId(1) }] {
        let result = dry_run(sim.image(), &sim.loads, &none, &none, Some(&order)).unwrap();
        assert!(result.completes, "{order:?}: {:?}", result.moves);
    }
}

#[test]
fn drain_cancels_reassignments_to_the_drained_broker() {
    let mut sim = BalancerSim::new(4);
    sim.create_topic(1, 1, 3);
    let partition = sim.image().topic("t1").unwrap().partitions[0].clone();
    let target = (1..=4).map(BrokerId).find(|broker| partition.replica_on(*broker).is_none()).unwrap();
    let to = vec![target, partition.replicas[0].broker, partition.replicas[1].broker];
    let moved = sim.start_job(JobSpec::Reassign { group: partition.group, to }).unwrap();
    let drained = sim.start_job(JobSpec::Drain { broker: target }).unwrap();
    assert_eq!(sim.job_outcome(moved), Some(JobOutcome::Cancelled));
    sim.run_until_stable();
    assert_eq!(sim.job_outcome(drained), Some(JobOutcome::Done));
}

#[test]
fn undeleted_topic_excludes_replicas_on_removed_brokers() {
    let mut sim = BalancerSim::new(3);
    let id = |number: u128| TopicId(Uuid::from_u128(number));
    // The first topic has two replicas, one of them on the broker that is removed. The second has a single
    // replica that was moving to that broker.
    sim.create_topic(1, 1, 2);
    let [kept, removed] = sim.image().topic("t1").unwrap().partitions[0].replicas[..] else { panic!() };
    let is_on_other_broker = |number: &u128| {
        sim.create_topic(*number, 1, 1);
        sim.image().topic(&format!("t{number}")).unwrap().partitions[0].replicas[0].broker != removed.broker
    };
    let number = (2..9).find(is_on_other_broker).unwrap();
    let single_replica = sim.image().topic(&format!("t{number}")).unwrap().partitions[0].clone();
    let (group, old) = (single_replica.group, single_replica.replicas[0].id);
    sim.cluster.apply_ok(Command::ReplaceReplica { group, old, to: removed.broker });
    for number in 1..=number {
        sim.cluster.apply_ok(Command::DeleteTopic { id: id(number), time_ms: 7 });
    }
    sim.start_job(JobSpec::Remove { broker: removed.broker }).unwrap();
    sim.run_until_stable();
    assert!(!sim.image().brokers.contains_key(&removed.broker));

    sim.cluster.apply_ok(Command::UndeleteTopic { id: id(1), time_ms: 8 });
    let restored = sim.image().topic("t1").unwrap().partitions[0].clone();
    assert_eq!(restored.replicas, [kept]);
    assert!(
        sim.image().fenced_replicas(restored.group).contains(removed.id),
        "one of two voters could not elect a leader"
    );
    sim.cluster.apply_ok(Command::UndeleteTopic { id: id(number), time_ms: 8 });
    let restored = sim.image().topic(&format!("t{number}")).unwrap().partitions[0].clone();
    assert!(!restored.is_moving());
    assert_eq!(restored.replicas, single_replica.replicas);
}

#[test]
fn manual_assignment_lasts_until_an_operator_rebalances() {
    for (is_requested, expected) in [(false, vec![2]), (true, vec![1, 2, 3])] {
        let mut sim = BalancerSim::new(3);
        let create = Box::new(Command::CreateTopic(new_topic(1, "t", 3, 1)));
        let on_broker = |broker, partitions| vec![vec![BrokerId(broker)]; partitions];
        sim.cluster.apply_err(Command::WithReplicaAssignment(on_broker(9, 3), create.clone()));
        sim.cluster.apply_err(Command::WithReplicaAssignment(on_broker(2, 2), create.clone()));
        sim.cluster.apply_ok(Command::WithReplicaAssignment(on_broker(2, 3), create));
        let grow = Command::AddPartitions { id: TopicId(Uuid::from_u128(1)), total: 6 };
        sim.cluster.apply_ok(Command::WithReplicaAssignment(on_broker(2, 3), Box::new(grow)));
        sim.elect_leaders();
        if is_requested {
            sim.start_job(JobSpec::Rebalance).unwrap();
        }
        sim.run_until_stable();
        let partitions = &sim.image().topic("t").unwrap().partitions;
        let brokers: BTreeSet<u32> =
            partitions.iter().map(|partition| partition.replicas[0].broker.0).collect();
        assert_eq!(Vec::from_iter(brokers), expected);
    }
}

#[test]
fn loads_that_were_reset_stay_unknown() {
    let previous = ClusterLoad { disk_sizes: [(BrokerId(1), 100)].into(), ..ClusterLoad::default() };
    assert!(!ClusterLoad::default().merged_with(&previous).is_known());
}
