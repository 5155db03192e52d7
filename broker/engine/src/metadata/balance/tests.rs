//! Tests that planning terminates for any cluster, places every partition correctly and never puts a
//! partition at risk.
//!
//! The planner's commands are applied to the real state machine, and the tests simulate the partition leaders
//! that carry out the moves.

use std::collections::{BTreeMap, BTreeSet};

use uuid::Uuid;
use wire::ids::{BrokerId, RaftGroupId, ReplicaId, TopicId};

use super::{Ground, ended, leavers, next};
use crate::metadata::command::{BrokerRegistration, Command, CommandReply, LeaderReport};
use crate::metadata::error::MetaError;
use crate::metadata::forecast::forecast;
use crate::metadata::image::{MetadataImage, Partition};
use crate::metadata::job::{Order, Outcome, StartJob};
use crate::metadata::level;
use crate::metadata::loads::{Loads, PartitionLoad};
use crate::metadata::state::tests::{Cluster, create, registration};

/// A plan that still produces commands after this many rounds is considered not to terminate.
const ROUNDS_MAX: usize = 2_000;

struct World {
    cluster: Cluster,
    loads: Loads,
    gone: BTreeSet<BrokerId>,
    moves: usize,
}

impl World {
    fn of(brokers: u32) -> Self {
        let mut cluster = Cluster::of(brokers);
        cluster.fine(Command::RaiseLevel { level: level::NEWEST });
        Self { cluster, loads: Loads::default(), gone: BTreeSet::new(), moves: 0 }
    }

    fn topic(&mut self, number: u128, partitions: u32, factor: u32) {
        let name = format!("t{number}");
        self.cluster.fine(Command::CreateTopic(create(number, &name, partitions, factor)));
        self.lead();
    }

    fn order(&mut self, spec: Order) -> Result<u64, MetaError> {
        let id = Uuid::from_u128(u128::from(self.image().version) + 900);
        match self.cluster.apply(Command::StartJob(StartJob { id, spec, by: String::new(), time_ms: 5 }))? {
            CommandReply::JobStarted { number } => Ok(number),
            other => panic!("{other:?}"),
        }
    }

    fn image(&self) -> &MetadataImage {
        self.cluster.state.image()
    }

    fn outcome(&self, job: u64) -> Option<Outcome> {
        self.image().jobs[&job].end.as_ref().map(|end| end.outcome.clone())
    }

    /// Reports a leader on a live broker for each partition (the preferred replica if possible), and reports
    /// all live replicas as in sync.
    fn lead(&mut self) {
        let image = self.image().clone();
        for partition in image.live_topics().flat_map(|topic| &topic.partitions) {
            let alive = |id: ReplicaId| {
                let broker = partition.replica(id).map(|replica| replica.broker);
                broker.is_some_and(|broker| image.broker(broker).is_some_and(|broker| !broker.fenced))
            };
            let living = partition.replicas.iter().map(|replica| replica.id).filter(|id| alive(*id));
            let isr: Vec<ReplicaId> = living.collect();
            let Some(leader) = isr.iter().find(|id| **id == partition.preferred).or(isr.first()) else {
                continue;
            };
            let (group, epoch) = (partition.group, wire::ids::LeaderEpoch(partition.leader_epoch.0 + 1));
            self.cluster.fine(Command::ReportLeaders(vec![LeaderReport { group, replica: *leader, epoch }]));
            let report = crate::metadata::command::IsrReport { group, leader: *leader, epoch, isr };
            self.cluster.fine(Command::ReportIsr(vec![report]));
        }
    }

    /// Simulates the partition leaders: completes the moves in flight, and cancels those whose destination is
    /// dead.
    fn settle_moves(&mut self) {
        let image = self.image().clone();
        for partition in image.live_topics().flat_map(|topic| &topic.partitions) {
            let group = partition.group;
            let lives = |broker| image.broker(broker).is_some_and(|broker| !broker.fenced);
            match (partition.adding, partition.removing) {
                (Some(adding), _) if lives(adding.broker) => {
                    self.cluster.fine(Command::CompleteReplace { group, new: adding.id });
                    self.moves += 1;
                }
                (Some(adding), _) => {
                    let epoch = partition.leader_epoch;
                    self.cluster.fine(Command::CancelArrival { group, new: adding.id, epoch });
                }
                (None, Some(replica)) => {
                    self.cluster.fine(Command::CompleteDrop { group, replica });
                }
                _ => {}
            }
        }
    }

    /// Runs the planner until it produces no more commands.
    fn settle(&mut self) {
        for _ in 0..ROUNDS_MAX {
            let full = BTreeSet::new();
            let image = self.image().clone();
            let mut commands = ended(&image, 7);
            commands.extend(leavers(&image, 7));
            commands.extend(next(&Ground {
                image: &image,
                loads: &self.loads,
                full: &full,
                gone: &self.gone,
                evens: true,
                bounded: true,
                now_ms: 7,
            }));
            let arriving = image.live_topics().flat_map(|topic| &topic.partitions).filter(|p| p.is_moving());
            assert!(arriving.count() <= super::planner::MOVING_MAX);
            if commands.is_empty() {
                return;
            }
            for command in commands {
                self.cluster.fine(command);
            }
            self.settle_moves();
            self.lead();
        }
        panic!("the plan does not terminate");
    }

    fn replicas(&self) -> BTreeMap<BrokerId, usize> {
        self.count(|partition| partition.replicas.iter().map(|replica| replica.broker).collect())
    }

    fn leaders(&self) -> BTreeMap<BrokerId, usize> {
        self.count(|partition| super::weights::leads(partition).into_iter().collect())
    }

    fn count(&self, of: impl Fn(&Partition) -> Vec<BrokerId>) -> BTreeMap<BrokerId, usize> {
        let mut counts: BTreeMap<BrokerId, usize> = self.image().brokers.keys().map(|id| (*id, 0)).collect();
        for partition in self.image().live_topics().flat_map(|topic| &topic.partitions) {
            of(partition).into_iter().for_each(|broker| *counts.entry(broker).or_default() += 1);
        }
        counts
    }

    /// Asserts that every partition has `factor` replicas on distinct brokers and no move in flight.
    fn assert_whole(&self, factor: usize) {
        for partition in self.image().live_topics().flat_map(|topic| &topic.partitions) {
            assert!(!partition.is_moving(), "{partition:?}");
            assert_eq!((partition.replicas.len(), super::brokers_of(partition).len()), (factor, factor));
        }
    }

    fn join(&mut self, id: u32, rack: &str) {
        let broker = BrokerRegistration { rack: rack.to_owned(), ..registration(id, u128::from(id)) };
        self.cluster.fine(Command::RegisterBroker { broker, time_ms: 6 });
    }

    fn die(&mut self, id: u32) {
        let (broker, incarnation) = (BrokerId(id), Uuid::from_u128(u128::from(id)));
        self.cluster.fine(Command::FenceBroker { broker, incarnation, time_ms: 6 });
        self.gone.insert(broker);
        self.lead();
    }
}

fn gap(counts: &BTreeMap<BrokerId, usize>) -> usize {
    counts.values().max().unwrap() - counts.values().min().unwrap()
}

#[test]
fn a_new_broker_takes_its_share_and_no_more_than_that_moves() {
    let mut world = World::of(3);
    world.topic(1, 12, 3);
    world.topic(2, 6, 1);
    world.settle();
    assert_eq!(world.moves, 0, "a balanced cluster needs no moves");
    world.join(4, "");
    world.settle();
    assert!(gap(&world.replicas()) <= 2, "{:?}", world.replicas());
    assert!(gap(&world.leaders()) <= 2, "{:?}", world.leaders());
    assert!(world.moves <= 11, "{} moves for a share of 10 or 11", world.moves);
    let job = world.order(Order::Rebalance).unwrap();
    world.settle();
    assert_eq!((gap(&world.replicas()), world.outcome(job)), (1, Some(Outcome::Done)));
    assert!(gap(&world.leaders()) <= 1, "{:?}", world.leaders());
}

#[test]
fn a_larger_disk_bears_more_and_large_partitions_count_as_such() {
    let mut world = World::of(3);
    world.loads.disks = (1..=3).map(|id| (BrokerId(id), if id == 3 { 2_000 } else { 1_000 })).collect();
    world.topic(1, 40, 1);
    world.settle();
    let carried = world.replicas();
    assert!(
        (18..=22).contains(&carried[&BrokerId(3)]),
        "broker 3 has half of the total disk capacity: {carried:?}"
    );

    let mut world = World::of(2);
    world.topic(1, 10, 1);
    let heavy = |partition: &&std::sync::Arc<Partition>| partition.replicas[0].broker == BrokerId(1);
    let groups: Vec<RaftGroupId> =
        world.image().topic("t1").unwrap().partitions.iter().filter(heavy).map(|p| p.group).collect();
    world.loads.partitions = (1..=10)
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
    world.settle();
    let here = world
        .image()
        .topic("t1")
        .unwrap()
        .partitions
        .iter()
        .filter(heavy)
        .filter(|p| groups.contains(&p.group));
    assert!(
        (2..=3).contains(&here.count()),
        "the five large partitions should be split between the two brokers"
    );
}

#[test]
fn a_broker_gets_no_more_than_it_has_room_for() {
    let mut world = World::of(3);
    world.topic(1, 12, 1);
    world.loads.partitions =
        (1..=12).map(|id| (RaftGroupId(id), PartitionLoad { bytes: 10 << 20, rate: 0 })).collect();
    let before = world.replicas()[&BrokerId(2)];
    world.loads.room = BTreeMap::from([(BrokerId(2), 5 << 20), (BrokerId(3), 10 << 30)]);
    world.order(Order::Drain { broker: BrokerId(1) }).unwrap();
    world.settle();
    assert_eq!((world.replicas()[&BrokerId(1)], world.replicas()[&BrokerId(2)]), (0, before));
}

#[test]
fn balancer_and_reassignments_respect_the_replica_limit() {
    let mut world = World::of(3);
    world.topic(1, 12, 1);
    world.cluster.fine(crate::metadata::replica_limit::tests::register_with_limit(2, 5));
    world.order(Order::Drain { broker: BrokerId(1) }).unwrap();
    world.settle();
    assert_eq!(world.replicas().into_values().collect::<Vec<_>>(), [0, 5, 7]);
    let mut partitions = world.image().live_topics().flat_map(|topic| &topic.partitions);
    let group = partitions.find(|partition| partition.replica_on(BrokerId(3)).is_some()).unwrap().group;
    drop(partitions);
    let rejected = world.order(Order::Move { group, to: vec![BrokerId(2)] });
    assert!(matches!(rejected, Err(MetaError::ReplicaLimit { hosted: 5, limit: 5, .. })), "{rejected:?}");
}

#[test]
fn small_replicas_of_a_lost_disk_go_past_large_ones_that_wait_for_room() {
    let (mut world, broker) = (World::of(3), BrokerId(2));
    world.topic(1, 20, 3);
    world.die(2);
    world.gone.clear();
    let fresh = BrokerRegistration { metadata_replica: ReplicaId(2222), ..registration(2, 222) };
    world.cluster.fine(Command::RegisterBroker { broker: fresh, time_ms: 7 });
    let image = world.image().clone();
    let replace = |partition: &std::sync::Arc<Partition>| Command::ReplaceReplica {
        group: partition.group,
        old: partition.replica_on(broker).unwrap().id,
        to: broker,
    };
    let (large, small) = image.topic("t1").unwrap().partitions.split_at(16);
    large.iter().for_each(|partition| drop(world.cluster.fine(replace(partition))));
    let sizes = large.iter().map(|one| (one.group, 100)).chain(small.iter().map(|one| (one.group, 10)));
    world.loads.partitions = sizes.map(|(group, bytes)| (group, PartitionLoad { bytes, rate: 0 })).collect();
    world.loads.room = BTreeMap::from([(broker, 30)]);
    let (image, full) = (world.image(), BTreeSet::new());
    let (loads, gone) = (&world.loads, &world.gone);
    let ground = Ground { image, loads, full: &full, gone, evens: true, bounded: true, now_ms: 7 };
    assert_eq!(next(&ground), small[..3].iter().map(replace).collect::<Vec<_>>());
}

#[test]
fn a_drained_broker_is_empty_and_stays_so_until_it_is_taken_back() {
    let mut world = World::of(4);
    world.topic(1, 12, 3);
    let job = world.order(Order::Drain { broker: BrokerId(2) }).unwrap();
    assert_eq!(
        world.order(Order::Drain { broker: BrokerId(2) }),
        Ok(job),
        "a repeated request returns the same job"
    );
    world.settle();
    world.assert_whole(3);
    assert_eq!((world.replicas()[&BrokerId(2)], world.outcome(job)), (0, Some(Outcome::Done)));
    world.cluster.fine(Command::SetDraining { broker: BrokerId(2), draining: false, time_ms: 8 });
    world.settle();
    assert!(gap(&world.replicas()) <= 1, "{:?}", world.replicas());
}

#[test]
fn partitions_that_others_lead_leave_a_broker_first() {
    let mut world = World::of(4);
    world.topic(1, 200, 3);
    let broker = BrokerId(1);
    world.order(Order::Drain { broker }).unwrap();
    let image = world.image().clone();
    let full = BTreeSet::new();
    let (loads, gone) = (&world.loads, &world.gone);
    let ground = Ground { image: &image, loads, full: &full, gone, evens: true, bounded: true, now_ms: 7 };
    let leads = |group| image.group(group).unwrap().1.leader_broker() == Some(broker);
    let moved: Vec<bool> = next(&ground)
        .iter()
        .filter_map(|command| match command {
            Command::ReplaceReplica { group, .. } => Some(leads(*group)),
            _ => None,
        })
        .collect();
    assert!(moved.len() > 40 && !moved.contains(&true), "{moved:?}");
}

#[test]
fn removed_brokers_leave_and_their_directories_never_come_back() {
    let mut world = World::of(5);
    world.topic(1, 10, 3);
    world.topic(2, 3, 1);
    world.cluster.fine(Command::DeleteTopic { id: TopicId(Uuid::from_u128(2)), time_ms: 5 });
    let jobs = [4, 5].map(|id| world.order(Order::Remove { broker: BrokerId(id) }).unwrap());
    world.settle();
    world.assert_whole(3);
    assert_eq!(world.image().brokers.len(), 3);
    assert!(jobs.iter().all(|job| world.outcome(*job) == Some(Outcome::Done)));
    let back = Command::RegisterBroker { broker: registration(4, 4), time_ms: 9 };
    assert_eq!(world.cluster.refused(back), MetaError::Removed { broker: BrokerId(4) });
    world.cluster.fine(Command::RegisterBroker { broker: registration(4, 44), time_ms: 9 });
    world.settle();
    assert!(
        gap(&world.replicas()) <= 1,
        "a new broker with the same id receives its share: {:?}",
        world.replicas()
    );
}

#[test]
fn replicas_of_a_broker_that_is_gone_are_built_on_others_even_if_one_of_those_dies_too() {
    let mut world = World::of(5);
    world.topic(1, 20, 3);
    world.die(1);
    let image = world.image().clone();
    let (full, loads) = (BTreeSet::new(), Loads::default());
    let ground = Ground {
        image: &image,
        loads: &loads,
        full: &full,
        gone: &world.gone,
        evens: true,
        bounded: true,
        now_ms: 7,
    };
    let first = next(&ground);
    assert!(!first.is_empty());
    first.into_iter().for_each(|command| drop(world.cluster.fine(command)));
    world.die(2);
    world.settle();
    world.assert_whole(3);
    assert_eq!((world.replicas()[&BrokerId(1)], world.replicas()[&BrokerId(2)]), (0, 0));
}

#[test]
fn topics_get_more_and_fewer_replicas_and_partitions_go_where_they_are_sent() {
    let mut world = World::of(5);
    world.topic(1, 6, 3);
    let topic = TopicId(Uuid::from_u128(1));
    for factor in [5, 1, 3] {
        let job = world.order(Order::Replicas { topic, factor }).unwrap();
        world.settle();
        world.assert_whole(usize::try_from(factor).unwrap());
        assert_eq!(world.outcome(job), Some(Outcome::Done));
    }
    let group = world.image().topic("t1").unwrap().partitions[3].group;
    let to: Vec<BrokerId> = [5, 1, 2].map(BrokerId).into();
    let job = world.order(Order::Move { group, to: to.clone() }).unwrap();
    world.settle();
    let partition = world.image().group(group).unwrap().1.clone();
    assert_eq!(
        (super::brokers_of(&partition), world.outcome(job)),
        (to.into_iter().collect(), Some(Outcome::Done))
    );
    assert_eq!(
        super::weights::leads(&partition),
        Some(BrokerId(5)),
        "the first broker is the preferred leader"
    );
    assert!(matches!(
        world.order(Order::Move { group, to: vec![BrokerId(1)] }),
        Err(MetaError::ReplaceConflict { .. })
    ));
    assert!(matches!(
        world.order(Order::Replicas { topic, factor: 7 }),
        Err(MetaError::NotEnoughBrokers { .. })
    ));
}

#[test]
fn a_new_rack_gets_a_replica_of_each_partition() {
    let mut world = World::of(0);
    [(1, "a"), (2, "a"), (3, "b")].into_iter().for_each(|(id, rack)| world.join(id, rack));
    world.topic(1, 9, 3);
    [(4, "c"), (5, "c")].into_iter().for_each(|(id, rack)| world.join(id, rack));
    world.settle();
    for partition in &world.image().topic("t1").unwrap().partitions {
        let racks: BTreeSet<_> = partition
            .replicas
            .iter()
            .map(|replica| world.image().broker(replica.broker).unwrap().rack.clone())
            .collect();
        assert_eq!(racks.len(), 3, "{partition:?}");
    }
}

#[test]
fn a_rack_without_room_makes_nothing_move() {
    let mut world = World::of(0);
    [(1, "a"), (2, "a"), (3, "b"), (4, "b")].into_iter().for_each(|(id, rack)| world.join(id, rack));
    world.topic(1, 8, 3);
    world.settle();
    let before = world.moves;
    world.loads.partitions =
        (1..=8).map(|id| (RaftGroupId(id), PartitionLoad { bytes: 10 << 20, rate: 0 })).collect();
    world.loads.room = BTreeMap::from([(BrokerId(5), 5 << 20)]);
    world.join(5, "c");
    world.settle();
    assert_eq!((world.moves, world.replicas()[&BrokerId(5)]), (before, 0));
}

#[test]
fn nothing_moves_below_the_level_that_knows_of_it_and_nothing_that_can_wait_while_a_replica_lags() {
    let mut cluster = Cluster::of(4);
    let (full, gone, loads) = (BTreeSet::new(), BTreeSet::from([BrokerId(1)]), Loads::default());
    let plan = |image: &MetadataImage, gone: &BTreeSet<BrokerId>| {
        next(&Ground { image, loads: &loads, full: &full, gone, evens: true, bounded: true, now_ms: 7 })
    };
    cluster.fine(Command::CreateTopic(create(1, "t", 6, 3)));
    assert_eq!(plan(cluster.state.image(), &gone), []);

    let mut world = World::of(3);
    world.topic(1, 1, 3);
    world.join(4, "");
    let partition = world.image().topic("t1").unwrap().partitions[0].clone();
    let (leader, epoch) = (partition.leader.unwrap(), partition.leader_epoch);
    let report =
        crate::metadata::command::IsrReport { group: partition.group, leader, epoch, isr: vec![leader] };
    world.cluster.fine(Command::ReportIsr(vec![report]));
    world.order(Order::Drain { broker: partition.replicas[0].broker }).unwrap();
    assert_eq!(plan(world.image(), &BTreeSet::new()), []);
}

#[test]
fn a_forecast_lets_arrive_what_is_on_its_way() {
    let mut world = World::of(4);
    world.topic(1, 4, 3);
    let image = world.image().clone();
    for partition in &image.topic("t1").unwrap().partitions {
        if let Some(old) = partition.replicas.iter().find(|_| partition.replica_on(BrokerId(4)).is_none()) {
            let (group, to) = (partition.group, BrokerId(4));
            world.cluster.fine(Command::ReplaceReplica { group, old: old.id, to });
        }
    }
    assert!(world.image().live_topics().flat_map(|topic| &topic.partitions).any(|one| one.is_moving()));
    let none = BTreeSet::new();
    for order in [Order::Remove { broker: BrokerId(4) }, Order::Drain { broker: BrokerId(1) }] {
        let found = forecast(world.image(), &world.loads, &none, &none, Some(&order)).unwrap();
        assert!(found.ends, "{order:?}: {:?}", found.steps);
    }
}

#[test]
fn what_was_to_go_to_a_broker_that_is_emptied_is_called_off() {
    let mut world = World::of(4);
    world.topic(1, 1, 3);
    let partition = world.image().topic("t1").unwrap().partitions[0].clone();
    let away = (1..=4).map(BrokerId).find(|broker| partition.replica_on(*broker).is_none()).unwrap();
    let to = vec![away, partition.replicas[0].broker, partition.replicas[1].broker];
    let moved = world.order(Order::Move { group: partition.group, to }).unwrap();
    let drained = world.order(Order::Drain { broker: away }).unwrap();
    assert_eq!(world.outcome(moved), Some(Outcome::Cancelled));
    world.settle();
    assert_eq!(world.outcome(drained), Some(Outcome::Done));
}

#[test]
fn deleted_topics_come_back_without_a_broker_that_was_removed_meanwhile() {
    let mut world = World::of(3);
    let id = |number: u128| TopicId(Uuid::from_u128(number));
    // The first topic has two replicas, one of them on the broker that is removed. The second has a single
    // replica that was moving to that broker.
    world.topic(1, 1, 2);
    let [stays, leaves] = world.image().topic("t1").unwrap().partitions[0].replicas[..] else { panic!() };
    let elsewhere = |number: &u128| {
        world.topic(*number, 1, 1);
        world.image().topic(&format!("t{number}")).unwrap().partitions[0].replicas[0].broker != leaves.broker
    };
    let number = (2..9).find(elsewhere).unwrap();
    let lonely = world.image().topic(&format!("t{number}")).unwrap().partitions[0].clone();
    let (group, old) = (lonely.group, lonely.replicas[0].id);
    world.cluster.fine(Command::ReplaceReplica { group, old, to: leaves.broker });
    for number in 1..=number {
        world.cluster.fine(Command::DeleteTopic { id: id(number), time_ms: 7 });
    }
    world.order(Order::Remove { broker: leaves.broker }).unwrap();
    world.settle();
    assert!(!world.image().brokers.contains_key(&leaves.broker));

    world.cluster.fine(Command::UndeleteTopic { id: id(1), time_ms: 8 });
    let back = world.image().topic("t1").unwrap().partitions[0].clone();
    assert_eq!(back.replicas, [stays]);
    assert!(world.image().barred(back.group).has(leaves.id), "one of two voters could not elect a leader");
    world.cluster.fine(Command::UndeleteTopic { id: id(number), time_ms: 8 });
    let back = world.image().topic(&format!("t{number}")).unwrap().partitions[0].clone();
    assert!(!back.is_moving());
    assert_eq!(back.replicas, lonely.replicas);
}
