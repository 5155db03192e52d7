//! Goal: every command behaves as documented, invalid commands are rejected, and a rejected command changes
//! nothing. Method: example-based tests on a small cluster, and random command sequences compared with a
//! simple model.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;
use raft_store::BrokerStart;
use uuid::Uuid;
use wire::ids::{
    BrokerId, GroupId, LeaderEpoch, Offset, PartitionIndex, RaftGroupId, ReplicaId, TopicId, TopicIdPartition,
};
use wire::topic_label::LABELS_MAX;

use super::MetadataState;
use crate::group::GroupCommand;
use crate::metadata::command::{ChangeTopic, Command, CommandReply, IsrReport, LeaderReport};
use crate::metadata::command_error::MetadataCommandError;
use crate::metadata::feature_level;
use crate::metadata::image::{BrokerState, MetadataImage, Partition, Replica};
use crate::metadata::topic::attributes::{TopicAttributes, TopicAttributesChange};
use crate::metadata::topic::config::{TopicConfig, TopicSetting};

pub(crate) use super::test_fixture::{MetadataFixture, new_topic, registration};

impl MetadataFixture {
    /// Applies a command that must be rejected, and checks that only the image version changed.
    pub(crate) fn apply_err(&mut self, command: Command) -> MetadataCommandError {
        let before = (self.state.image().clone(), self.state.counters());
        let error = self.apply(command).unwrap_err();
        let mut after = self.state.image().clone();
        after.version = before.0.version;
        assert_eq!((after, self.state.counters()), before, "{error}: a rejected command must change nothing");
        error
    }

    fn partition(&self, group: u64) -> Partition {
        Partition::clone(self.state.image().group(RaftGroupId(group)).unwrap().1)
    }

    fn report_as_leader(&mut self, group: u64, replica: ReplicaId, epoch: u32) -> CommandReply {
        let report = LeaderReport { group: RaftGroupId(group), replica, epoch: LeaderEpoch(epoch) };
        self.apply_ok(Command::ReportLeaders(vec![report]))
    }
}

use super::test_fixture::register;

fn fence(id: u32, disk: u128) -> Command {
    Command::FenceBroker { broker: BrokerId(id), incarnation: Uuid::from_u128(disk), time_ms: 9 }
}

const ACCEPTED: CommandReply = CommandReply::Reported { accepted: 1, stale: 0 };
const STALE: CommandReply = CommandReply::Reported { accepted: 0, stale: 1 };

#[test]
fn cluster_must_be_formed_first_and_keeps_its_id() {
    let mut state = MetadataState::default();
    assert_eq!(state.apply(1, &register(registration(1, 1))), Err(MetadataCommandError::NotFormed));
    let form = |id| Command::FormCluster { cluster_id: Uuid::from_u128(id), name: "a".into() };
    assert!(state.apply(2, &form(0)).is_err());
    assert_eq!(state.apply(3, &form(1)), Ok(CommandReply::Done));
    assert_eq!(state.apply(4, &form(1)), Ok(CommandReply::Done), "a retry must succeed");
    assert!(matches!(state.apply(5, &form(2)), Err(MetadataCommandError::WrongCluster { .. })));
    assert_eq!(state.image().version, 5);
}

#[test]
fn new_topic_has_distinct_brokers_in_each_partition() {
    let mut cluster = MetadataFixture::with_brokers(3);
    let reply = cluster.apply_ok(Command::CreateTopic(new_topic(1, "orders", 12, 3)));
    assert_eq!(reply, CommandReply::TopicCreated { id: TopicId(Uuid::from_u128(1)), warnings: vec![] });
    let image = cluster.state.image();
    let topic = image.topic("orders").unwrap();
    assert_eq!(topic.partitions.len(), 12);
    let mut ids = BTreeSet::new();
    for (position, partition) in topic.partitions.iter().enumerate() {
        assert_eq!(partition.index, PartitionIndex(u32::try_from(position).unwrap()));
        assert_eq!(partition.replicas, partition.initial_members);
        assert_eq!(partition.replicas.iter().map(|r| r.broker).collect::<BTreeSet<_>>().len(), 3);
        assert!(partition.replicas.iter().all(|r| ids.insert(r.id)), "replica ids must be unique");
        assert_eq!(partition.initializer, partition.preferred);
        assert_eq!(image.group(partition.group).unwrap().1, partition);
    }
    let leader_count = |id| {
        topic.partitions.iter().filter(|p| p.replica(p.preferred).unwrap().broker == BrokerId(id)).count()
    };
    assert_eq!([leader_count(1), leader_count(2), leader_count(3)], [4, 4, 4]);
    assert_eq!(image.local_replicas(BrokerId(2)).len(), 12);
}

#[test]
fn topics_are_spread_over_all_brokers_from_feature_level_10() {
    let unused = |cluster: &MetadataFixture, name: &str| {
        let image = cluster.state.image();
        let replicas =
            image.topic(name).unwrap().partitions.iter().flat_map(|partition| partition.all_replicas());
        let used: BTreeSet<BrokerId> = replicas.map(|replica| replica.broker).collect();
        5 - used.len()
    };
    let create_all = |cluster: &mut MetadataFixture| {
        let names: Vec<String> = (1..=10).map(|n| format!("t{n}")).collect();
        for (id, name) in (1..).zip(&names) {
            cluster.apply_ok(Command::CreateTopic(new_topic(id, name, 5, 1)));
        }
        names.iter().map(|name| unused(cluster, name)).sum::<usize>()
    };
    // Older brokers use hash ring placement, and all brokers must compute the same result.
    assert!(create_all(&mut MetadataFixture::with_brokers(5)) > 0);
    let mut cluster = MetadataFixture::with_brokers(5);
    cluster.apply_ok(Command::RaiseLevel { level: feature_level::SECOND_RELEASE });
    assert_eq!(create_all(&mut cluster), 0);
    cluster.apply_ok(Command::AddPartitions { id: TopicId(Uuid::from_u128(1)), total: 10 });
    let hosted = (1..=5).map(|id| {
        let local = cluster.state.image().local_replicas(BrokerId(id));
        local.iter().filter(|local| local.topic.name == "t1").count()
    });
    assert_eq!(hosted.collect::<Vec<_>>(), [2; 5]);
}

#[test]
fn create_topic_is_idempotent() {
    let mut cluster = MetadataFixture::with_brokers(3);
    let first = cluster.apply_ok(Command::CreateTopic(new_topic(1, "orders", 2, 3)));
    let counters = cluster.state.counters();
    assert_eq!(cluster.apply_ok(Command::CreateTopic(new_topic(1, "orders", 2, 3))), first);
    assert_eq!(cluster.state.counters(), counters, "the retry must not allocate new ids");
    let other = cluster.apply_err(Command::CreateTopic(new_topic(2, "orders", 2, 3)));
    assert_eq!(other, MetadataCommandError::TopicExists { name: "orders".into() });
}

#[test]
fn invalid_topics_are_rejected_with_specific_errors() {
    let mut cluster = MetadataFixture::with_brokers(3);
    let long = "x".repeat(250);
    for name in ["", ".", "..", "a b", "a/b", "ä", "a\0", long.as_str()] {
        let error = cluster.apply_err(Command::CreateTopic(new_topic(1, name, 1, 1)));
        assert!(matches!(error, MetadataCommandError::InvalidTopicName { .. }), "{name:?}: {error}");
    }
    for partitions in [0, 10_001, u32::MAX] {
        let error = cluster.apply_err(Command::CreateTopic(new_topic(1, "t", partitions, 1)));
        assert!(matches!(error, MetadataCommandError::InvalidPartitionCount { .. }), "{partitions}: {error}");
    }
    for factor in [0, 8, u32::MAX] {
        let error = cluster.apply_err(Command::CreateTopic(new_topic(1, "t", 1, factor)));
        assert_eq!(error, MetadataCommandError::InvalidReplicationFactor { factor });
    }
    let mut strict = new_topic(1, "t", 1, 1);
    strict.config.min_insync_replicas = 2;
    let error = cluster.apply_err(Command::CreateTopic(strict));
    assert!(matches!(error, MetadataCommandError::InvalidConfig { .. }), "{error}");
    assert!(cluster.apply(Command::CreateTopic(new_topic(1, &long[..249], 10_000, 1))).is_ok());
}

#[test]
fn not_enough_brokers_error_lists_ineligible_brokers() {
    let mut cluster = MetadataFixture::with_brokers(3);
    cluster.apply_ok(fence(2, 2));
    cluster.apply_ok(Command::SetDraining { broker: BrokerId(3), draining: true, time_ms: 8 });
    let error = cluster.apply_err(Command::CreateTopic(new_topic(1, "t", 1, 3)));
    let MetadataCommandError::NotEnoughBrokers { requested: 3, eligible: 1, ineligible, .. } = error else {
        panic!("{error}");
    };
    let listed: Vec<_> = ineligible.iter().map(|b| (b.broker.0, b.draining, b.since_ms)).collect();
    assert_eq!(listed, [(2, false, 9), (3, true, 8)]);
}

#[test]
fn topic_created_while_a_broker_is_down_gets_all_replicas() {
    let mut cluster = MetadataFixture::with_brokers(3);
    cluster.apply_ok(fence(2, 2));
    // Older brokers reject this command, and all brokers must compute the same result.
    cluster.apply_err(Command::CreateTopic(new_topic(1, "t", 3, 3)));
    cluster.apply_ok(Command::RaiseLevel { level: feature_level::SECOND_RELEASE });
    cluster.apply_ok(Command::CreateTopic(new_topic(1, "t", 3, 3)));
    for partition in &cluster.state.image().topic("t").unwrap().partitions {
        assert_eq!(partition.replicas.len(), 3);
        let first = partition.replica(partition.initializer).unwrap();
        assert_ne!(first.broker, BrokerId(2), "a fenced broker must not initialize a partition");
    }
    cluster.apply_ok(fence(3, 3));
    let error = cluster.apply_err(Command::CreateTopic(new_topic(2, "u", 1, 3)));
    assert!(
        matches!(error, MetadataCommandError::NotEnoughBrokers { eligible: 1, .. }),
        "no majority: {error}"
    );
}

#[test]
fn deleted_topic_keeps_its_data_until_purged_and_frees_its_name() {
    let mut cluster = MetadataFixture::with_brokers(3);
    let id = TopicId(Uuid::from_u128(1));
    cluster.apply_ok(Command::CreateTopic(new_topic(1, "orders", 1, 3)));
    let group = cluster.partition(1);
    assert!(matches!(cluster.apply_err(Command::PurgeTopic { id }), MetadataCommandError::TopicState { .. }));
    cluster.apply_ok(Command::DeleteTopic { id, time_ms: 50 });
    cluster.apply_ok(Command::DeleteTopic { id, time_ms: 60 });
    let image = cluster.state.image();
    assert!(image.topic("orders").is_none());
    assert_eq!(image.topic_by_id(id).unwrap().deleted_ms, Some(50));
    assert!(!image.may_remove(id, group.group, group.preferred));
    cluster.apply_ok(Command::CreateTopic(new_topic(2, "orders", 1, 3)));
    assert!(matches!(
        cluster.apply_err(Command::AddPartitions { id, total: 9 }),
        MetadataCommandError::TopicState { .. }
    ));
    cluster.apply_ok(Command::PurgeTopic { id });
    cluster.apply_ok(Command::PurgeTopic { id });
    let image = cluster.state.image();
    assert!(image.topic_by_id(id).is_none() && image.group(group.group).is_none());
    assert!(image.may_remove(id, group.group, group.preferred));
    assert!(image.topic("orders").is_some(), "the new topic with the same name must still exist");
    let unknown = TopicId(Uuid::from_u128(99));
    assert!(
        !image.may_remove(unknown, RaftGroupId(50), ReplicaId(50)),
        "an unknown topic must not allow data to be removed"
    );
    assert_eq!(
        cluster.apply_err(Command::PurgeTopic { id: unknown }),
        MetadataCommandError::UnknownTopic { id: unknown }
    );
}

#[test]
fn topic_settings_are_set_reset_and_validated() {
    let mut cluster = MetadataFixture::with_brokers(3);
    let id = TopicId(Uuid::from_u128(1));
    cluster.apply_ok(Command::CreateTopic(new_topic(1, "t", 1, 3)));
    let set = vec![TopicSetting::RetentionMs(None), TopicSetting::MinInsyncReplicas(2)];
    cluster.apply_ok(Command::AlterTopic { id, set, reset: vec![] });
    let topic = cluster.state.image().topic("t").unwrap().clone();
    assert_eq!((topic.config.retention_ms, topic.config.min_insync_replicas), (None, 2));
    assert_eq!(topic.overridden, BTreeSet::from(["retention_ms".to_owned(), "min_insync_replicas".into()]));
    let reset = vec![TopicSetting::RetentionMs(Some(4))];
    cluster.apply_ok(Command::AlterTopic { id, set: vec![], reset });
    let topic = cluster.state.image().topic("t").unwrap().clone();
    assert_eq!(topic.config.retention_ms, Some(4));
    assert_eq!(topic.overridden, BTreeSet::from(["min_insync_replicas".to_owned()]));
    let set = vec![TopicSetting::MinInsyncReplicas(4)];
    let error = cluster.apply_err(Command::AlterTopic { id, set, reset: vec![] });
    assert!(matches!(error, MetadataCommandError::InvalidConfig { .. }));
}

#[test]
fn topics_grow_and_never_shrink() {
    let mut cluster = MetadataFixture::with_brokers(3);
    let id = TopicId(Uuid::from_u128(1));
    cluster.apply_ok(Command::CreateTopic(new_topic(1, "t", 3, 3)));
    let before = cluster.state.image().topic("t").unwrap().partitions.clone();
    cluster.apply_ok(Command::AddPartitions { id, total: 3 });
    cluster.apply_ok(Command::AddPartitions { id, total: 7 });
    let after = cluster.state.image().topic("t").unwrap().partitions.clone();
    assert!(after.len() == 7 && after.iter().take(3).eq(&before));
    for total in [0, 6, 10_001] {
        let error = cluster.apply_err(Command::AddPartitions { id, total });
        assert!(matches!(error, MetadataCommandError::InvalidPartitionCount { .. }));
    }
}

#[test]
fn leader_reports_with_old_epochs_are_stale() {
    let mut cluster = MetadataFixture::with_brokers(3);
    cluster.apply_ok(Command::CreateTopic(new_topic(1, "t", 1, 3)));
    let [a, b, _] = cluster.partition(1).replicas[..] else { panic!("three replicas") };
    assert_eq!(cluster.report_as_leader(1, a.id, 2), ACCEPTED);
    assert_eq!(cluster.report_as_leader(1, a.id, 2), ACCEPTED);
    assert_eq!(cluster.report_as_leader(1, b.id, 2), STALE, "only one leader per epoch");
    assert_eq!(cluster.report_as_leader(1, b.id, 5), ACCEPTED);
    assert_eq!(cluster.report_as_leader(1, a.id, 4), STALE);
    assert_eq!(cluster.report_as_leader(1, ReplicaId(999), 9), STALE);
    assert_eq!(cluster.report_as_leader(7, a.id, 9), STALE, "no such group");
    let partition = cluster.partition(1);
    assert_eq!((partition.leader, partition.leader_epoch), (Some(b.id), LeaderEpoch(5)));
    assert_eq!(cluster.state.image().leader_broker(&partition).unwrap().id, b.broker);
}

#[test]
fn isr_reports_are_accepted_only_from_the_current_leader() {
    let mut cluster = MetadataFixture::with_brokers(3);
    cluster.apply_ok(Command::CreateTopic(new_topic(1, "t", 1, 3)));
    let [a, b, c] = cluster.partition(1).replicas[..] else { panic!("three replicas") };
    cluster.report_as_leader(1, a.id, 2);
    let mut report = |leader: ReplicaId, epoch, isr: &[ReplicaId]| {
        let (group, isr) = (RaftGroupId(1), isr.to_vec());
        cluster.apply_ok(Command::ReportIsr(vec![IsrReport {
            group,
            leader,
            epoch: LeaderEpoch(epoch),
            isr,
        }]))
    };
    assert_eq!(report(a.id, 2, &[b.id, a.id, b.id]), ACCEPTED);
    assert_eq!(report(a.id, 1, &[a.id]), STALE);
    assert_eq!(report(b.id, 2, &[b.id]), STALE);
    assert_eq!(report(a.id, 2, &[b.id, c.id]), STALE, "the ISR must contain the leader");
    assert_eq!(report(a.id, 2, &[a.id, ReplicaId(999)]), STALE);
    assert_eq!(report(a.id, 2, &[]), STALE);
    let mut expected = vec![a.id, b.id];
    expected.sort_unstable();
    assert_eq!(cluster.partition(1).isr, expected);
}

#[test]
fn fencing_clears_leader_and_shrinks_isr_to_its_last_member() {
    let mut cluster = MetadataFixture::with_brokers(3);
    cluster.apply_ok(Command::CreateTopic(new_topic(1, "t", 1, 3)));
    let [a, b, c] = cluster.partition(1).replicas[..] else { panic!("three replicas") };
    cluster.report_as_leader(1, a.id, 2);
    for replica in [a, b, c] {
        let id = replica.broker.0;
        assert!(matches!(cluster.apply_err(fence(id, 55)), MetadataCommandError::StaleIncarnation { .. }));
        cluster.apply_ok(fence(id, u128::from(id)));
    }
    let partition = cluster.partition(1);
    assert_eq!((partition.leader, partition.leader_epoch), (None, LeaderEpoch(2)));
    assert_eq!(partition.isr, [c.id], "the last replica to be fenced has the data");
    assert_eq!(cluster.state.image().broker(a.broker).unwrap().state(), BrokerState::Fenced);
    assert!(matches!(cluster.apply_err(fence(9, 9)), MetadataCommandError::UnknownBroker { .. }));
    let incarnation = Uuid::from_u128(u128::from(a.broker.0));
    cluster.apply_ok(Command::UnfenceBroker { broker: a.broker, incarnation, time_ms: 10 });
    assert_eq!(cluster.state.image().broker(a.broker).unwrap().state(), BrokerState::Alive);
    assert_eq!(
        cluster.report_as_leader(1, a.id, 2),
        ACCEPTED,
        "the broker may have been the leader all along"
    );
}

#[test]
fn broker_with_new_addresses_keeps_its_replicas() {
    let mut cluster = MetadataFixture::with_brokers(3);
    cluster.apply_ok(Command::CreateTopic(new_topic(1, "t", 1, 3)));
    let mut moved = registration(2, 2);
    moved.peer = "elsewhere:1".into();
    cluster.apply_ok(register(moved));
    let image = cluster.state.image();
    assert_eq!(image.broker(BrokerId(2)).unwrap().peer, "elsewhere:1");
    assert_eq!(image.local_replicas(BrokerId(2)).len(), 1);
}

#[test]
fn new_disk_is_rejected_for_live_broker_and_loses_replicas_of_fenced_broker() {
    let mut cluster = MetadataFixture::with_brokers(4);
    cluster.apply_ok(Command::CreateTopic(new_topic(1, "t", 4, 3)));
    let error = cluster.apply_err(register(registration(2, 222)));
    assert_eq!(error, MetadataCommandError::DuplicateBroker { broker: BrokerId(2), peer: "b2:7500".into() });
    cluster.apply_ok(fence(2, 2));
    cluster.apply_ok(register(registration(2, 222)));
    let image = cluster.state.image();
    let lost: Vec<_> = image
        .topics
        .values()
        .flat_map(|t| &t.partitions)
        .flat_map(|p| p.all_replicas())
        .filter(|r| image.is_lost(*r))
        .collect();
    assert!(!lost.is_empty() && lost.iter().all(|r| r.broker == BrokerId(2)));
    assert!(image.local_replicas(BrokerId(2)).is_empty(), "a replica that lost its vote must not vote again");
    cluster.apply_ok(Command::CreateTopic(new_topic(2, "u", 4, 4)));
    assert_eq!(cluster.state.image().local_replicas(BrokerId(2)).len(), 4, "new replicas are not lost");
    cluster.apply_ok(register(registration(2, 222)));
    assert_eq!(cluster.state.image().local_replicas(BrokerId(2)).len(), 4, "a restart loses nothing");
}

#[test]
fn replica_is_replaced_in_two_steps_and_its_id_is_not_reused() {
    let mut cluster = MetadataFixture::with_brokers(4);
    cluster.apply_ok(Command::CreateTopic(new_topic(1, "t", 1, 3)));
    let group = RaftGroupId(1);
    let before = cluster.partition(1);
    let old = before.replicas[0];
    let free = (1..=4).map(BrokerId).find(|b| before.replica_on(*b).is_none()).unwrap();
    cluster.report_as_leader(1, old.id, 2);
    let occupied = before.replicas[1].broker;
    let replace = |to| Command::ReplaceReplica { group, old: old.id, to };
    assert!(matches!(cluster.apply_err(replace(occupied)), MetadataCommandError::ReplaceConflict { .. }));
    assert!(matches!(cluster.apply_err(replace(BrokerId(9))), MetadataCommandError::UnknownBroker { .. }));
    let CommandReply::Replacing { new } = cluster.apply_ok(replace(free)) else { panic!("wrong reply") };
    assert_eq!(
        cluster.apply_ok(replace(free)),
        CommandReply::Replacing { new },
        "a retry must return the same reply"
    );
    assert!(matches!(cluster.apply_err(replace(old.broker)), MetadataCommandError::ReplaceConflict { .. }));
    assert_eq!(cluster.state.image().local_replicas(free).len(), 1);
    let complete = |new| Command::CompleteReplace { group, new };
    assert!(matches!(
        cluster.apply_err(complete(ReplicaId(99))),
        MetadataCommandError::UnknownReplica { .. }
    ));
    cluster.apply_ok(complete(new));
    cluster.apply_ok(complete(new));
    let after = cluster.partition(1);
    assert_eq!(after.replicas[0].id, new);
    assert_eq!((after.preferred, after.leader, after.adding, after.removing), (new, None, None, None));
    assert_eq!(after.initial_members, before.initial_members, "the initial members never change");
    let topic = TopicId(Uuid::from_u128(1));
    assert!(cluster.state.image().may_remove(topic, group, old.id));
    assert!(!cluster.state.image().may_remove(topic, group, new));
}

#[test]
fn replica_corrupted_while_being_added_is_replaced() {
    let mut cluster = MetadataFixture::with_brokers(3);
    cluster.apply_ok(Command::CreateTopic(new_topic(1, "t", 1, 3)));
    let group = RaftGroupId(1);
    let Replica { id: old, broker } = cluster.partition(1).replicas[0];
    let replace = |old| Command::ReplaceReplica { group, old, to: broker };
    let CommandReply::Replacing { new: first } = cluster.apply_ok(replace(old)) else {
        panic!("wrong reply")
    };
    let CommandReply::Replacing { new: second } = cluster.apply_ok(replace(first)) else {
        panic!("wrong reply")
    };
    assert!(
        matches!(cluster.apply_err(replace(first)), MetadataCommandError::ReplaceConflict { .. }),
        "the replica was already replaced"
    );
    let partition = cluster.partition(1);
    assert_eq!((partition.adding.unwrap().id, partition.removing), (second, Some(old)));
    assert!(cluster.state.image().may_remove(TopicId(Uuid::from_u128(1)), group, first));
    cluster.apply_ok(Command::CompleteReplace { group, new: second });
    assert_eq!(cluster.partition(1).replicas[0].id, second);
}

#[test]
fn replacement_can_be_cancelled() {
    let mut cluster = MetadataFixture::with_brokers(3);
    cluster.apply_ok(Command::CreateTopic(new_topic(1, "t", 1, 3)));
    let group = RaftGroupId(1);
    let before = cluster.partition(1);
    let old = before.replicas[0];
    let replace = Command::ReplaceReplica { group, old: old.id, to: old.broker };
    let CommandReply::Replacing { new } = cluster.apply_ok(replace) else { panic!("wrong reply") };
    cluster.apply_ok(Command::CancelReplace { group, new });
    assert_eq!(cluster.partition(1), before);
    assert!(cluster.apply(Command::CancelReplace { group, new }).is_err());
}

#[test]
fn initializer_must_be_an_initial_member() {
    let mut cluster = MetadataFixture::with_brokers(3);
    cluster.apply_ok(Command::CreateTopic(new_topic(1, "t", 1, 3)));
    let (group, second) = (RaftGroupId(1), cluster.partition(1).replicas[1].id);
    cluster.apply_ok(Command::SetInitializer { group, replica: second });
    assert_eq!(cluster.partition(1).initializer, second);
    let non_member = Command::SetInitializer { group, replica: ReplicaId(99) };
    assert!(matches!(cluster.apply_err(non_member), MetadataCommandError::UnknownReplica { .. }));
}

#[test]
fn producer_ids_are_not_reused() {
    let mut cluster = MetadataFixture::with_brokers(1);
    let mut next = 1;
    for count in [1, 1000, 10_000] {
        let reply = cluster.apply_ok(Command::AllocateProducerIds { count });
        assert_eq!(reply, CommandReply::ProducerIds { first: next.into(), count });
        next += u64::from(count);
    }
    for count in [0, 10_001] {
        let error = cluster.apply_err(Command::AllocateProducerIds { count });
        assert!(matches!(error, MetadataCommandError::OutOfBounds { .. }));
    }
}

#[test]
fn broker_start_is_registered_only_if_it_follows_the_previous_start() {
    let mut cluster = MetadataFixture::with_brokers(2);
    let start = |incarnation, first, tokens: &[u64]| Command::RegisterStart {
        broker: BrokerId(2),
        incarnation: Uuid::from_u128(incarnation),
        first,
        tokens: tokens.to_vec(),
    };
    let last = |cluster: &MetadataFixture| cluster.state.image().starts[&BrokerId(2)].start();
    cluster.apply_ok(start(2, 1, &[10]));
    cluster.apply_ok(start(2, 1, &[10, 11, 12]));
    assert_eq!(last(&cluster), BrokerStart { number: 3, token: 12 });
    cluster.apply_ok(start(2, 1, &[10, 11, 12]));
    assert_eq!(
        last(&cluster),
        BrokerStart { number: 3, token: 12 },
        "a repeated registration changes nothing"
    );
    for old in [start(2, 1, &[10, 99]), start(2, 1, &[10, 99, 98, 97]), start(2, 1, &[]), start(7, 1, &[1])] {
        assert!(matches!(cluster.apply_err(old), MetadataCommandError::StaleIncarnation { .. }));
    }
    assert_eq!(last(&cluster), BrokerStart { number: 3, token: 12 });
    // Start numbers restart at 1 on an empty disk.
    let (broker, incarnation) = (BrokerId(2), Uuid::from_u128(2));
    cluster.apply_ok(Command::FenceBroker { broker, incarnation, time_ms: 1 });
    cluster.apply_ok(register(registration(2, 22)));
    cluster.apply_ok(start(22, 1, &[50]));
    assert_eq!(last(&cluster), BrokerStart { number: 1, token: 50 });
}

#[test]
fn unclean_recovery_keeps_one_replica_and_rejects_a_second_survivor() {
    let mut cluster = MetadataFixture::with_brokers(3);
    cluster.apply_ok(Command::CreateTopic(new_topic(1, "t", 1, 3)));
    let group = RaftGroupId(1);
    let before = cluster.partition(1);
    let ids: Vec<ReplicaId> = before.replicas.iter().map(|replica| replica.id).collect();
    cluster.report_as_leader(1, ids[0], 4);
    let recover =
        |survivor, known: &[ReplicaId]| Command::RecoverReplica { group, survivor, known: known.to_vec() };
    assert!(matches!(
        cluster.apply_err(recover(ReplicaId(99), &ids)),
        MetadataCommandError::UnknownReplica { .. }
    ));
    assert!(matches!(
        cluster.apply_err(recover(ids[1], &ids[1..])),
        MetadataCommandError::ReplaceConflict { .. }
    ));
    cluster.apply_ok(recover(ids[1], &ids));
    cluster.apply_ok(recover(ids[1], &ids));
    assert!(matches!(cluster.apply_err(recover(ids[2], &ids)), MetadataCommandError::UnknownReplica { .. }));

    let after = cluster.partition(1);
    assert_eq!(after.replicas, [before.replicas[1]]);
    assert_eq!((after.leader, after.leader_epoch, after.isr), (None, LeaderEpoch(4), vec![ids[1]]));
    let image = cluster.state.image();
    let fenced = image.fenced_replicas(group);
    assert_eq!([0, 1, 2].map(|position| fenced.contains(ids[position])), [true, false, true]);
    assert!(!fenced.contains(image.next_replica), "a replica that is added later is not fenced");
    assert!(image.may_remove(TopicId(Uuid::from_u128(1)), group, ids[0]));
}
fn attributes_change(id: u128, labels: &[(&str, Option<&str>)], protected: Option<bool>) -> ChangeTopic {
    let labels = labels.iter().map(|(key, value)| ((*key).to_owned(), value.map(str::to_owned))).collect();
    let attributes = TopicAttributesChange { labels, protected };
    ChangeTopic { id: TopicId(Uuid::from_u128(id)), set: vec![], reset: vec![], attributes }
}

#[test]
fn protected_topic_rejects_deletion_and_lower_retention() {
    let mut cluster = MetadataFixture::with_brokers(1);
    let tagged_fields = TopicAttributes::new(BTreeMap::new(), true).to_fields().unwrap();
    cluster
        .apply_ok(Command::CreateTopicWithAttributes { topic: new_topic(1, "orders", 2, 1), tagged_fields });
    let id = TopicId(Uuid::from_u128(1));
    let protected_error = |keeps_less| MetadataCommandError::TopicProtected {
        name: "orders".into(),
        reduces_retention: keeps_less,
    };
    assert_eq!(cluster.apply_err(Command::DeleteTopic { id, time_ms: 9 }), protected_error(false));
    let (week, day) = (TopicConfig::default().retention_ms.unwrap(), 24 * 3_600_000);
    for lower_retention in [TopicSetting::RetentionMs(Some(day)), TopicSetting::RetentionBytes(Some(1 << 40))]
    {
        let (set, reset) = (vec![lower_retention.clone()], vec![]);
        assert_eq!(
            cluster.apply_err(Command::AlterTopic { id, set, reset }),
            protected_error(true),
            "{lower_retention:?}"
        );
        // Resetting to a default can lower the retention too.
        let (set, reset) = (vec![], vec![lower_retention]);
        assert_eq!(cluster.apply_err(Command::AlterTopic { id, set, reset }), protected_error(true));
    }
    for retention in [Some(week), Some(2 * week), None] {
        let set = vec![TopicSetting::RetentionMs(retention), TopicSetting::SegmentBytes(1 << 20)];
        cluster.apply_ok(Command::AlterTopic { id, set, reset: vec![] });
    }
    cluster.apply_ok(Command::AddPartitions { id, total: 3 });

    // Lowering the retention is allowed in the same command that removes the protection.
    let set = vec![TopicSetting::RetentionMs(Some(day))];
    cluster.apply_ok(Command::ChangeTopic(ChangeTopic { set, ..attributes_change(1, &[], Some(false)) }));
    cluster.apply_ok(Command::DeleteTopic { id, time_ms: 9 });
    assert!(matches!(
        cluster.apply_err(Command::ChangeTopic(attributes_change(1, &[], Some(true)))),
        MetadataCommandError::TopicState { .. }
    ));
}

#[test]
fn labels_are_set_removed_and_limited_in_number() {
    let mut cluster = MetadataFixture::with_brokers(1);
    cluster.apply_ok(Command::CreateTopic(new_topic(1, "orders", 1, 1)));
    cluster.apply_ok(Command::ChangeTopic(attributes_change(
        1,
        &[("team", Some("shop")), ("old", Some(""))],
        None,
    )));
    cluster.apply_ok(Command::ChangeTopic(attributes_change(
        1,
        &[("team", Some("billing")), ("old", None), ("no", None)],
        None,
    )));
    let labels =
        |cluster: &MetadataFixture| cluster.state.image().topic("orders").unwrap().attributes.labels.clone();
    assert_eq!(labels(&cluster), BTreeMap::from([("team".to_owned(), "billing".to_owned())]));

    let names: Vec<String> = (0..LABELS_MAX).map(|n| format!("n{n}")).collect();
    let many: Vec<(&str, Option<&str>)> = names.iter().map(|name| (name.as_str(), Some("x"))).collect();
    let error = cluster.apply_err(Command::ChangeTopic(attributes_change(1, &many, None)));
    assert!(matches!(error, MetadataCommandError::InvalidConfig { .. }), "{error}");
    let mut swapped = many;
    swapped.push(("team", None));
    cluster.apply_ok(Command::ChangeTopic(attributes_change(1, &swapped, None)));
    assert_eq!(labels(&cluster).len(), LABELS_MAX);
}

#[test]
fn undeleted_topic_needs_a_free_name_and_keeps_its_state() {
    let mut cluster = MetadataFixture::with_brokers(1);
    let id = |n: u128| TopicId(Uuid::from_u128(n));
    cluster.apply_ok(Command::CreateTopic(new_topic(1, "orders", 2, 1)));
    cluster.apply_ok(Command::ChangeTopic(attributes_change(1, &[("team", Some("shop"))], None)));
    let group = GroupId("billing".into());
    let partition = TopicIdPartition { topic: id(1), partition: PartitionIndex(1) };
    let reset = GroupCommand::Reset { offsets: vec![(partition, Offset(7))], time_ms: 3 };
    cluster.apply_ok(Command::Group { id: group.clone(), command: reset });
    cluster.apply_ok(Command::DeleteTopic { id: id(1), time_ms: 9 });
    cluster.apply_ok(Command::CreateTopic(new_topic(2, "orders", 1, 1)));

    let undelete = Command::UndeleteTopic { id: id(1), time_ms: 10 };
    assert_eq!(
        cluster.apply_err(undelete.clone()),
        MetadataCommandError::TopicExists { name: "orders".into() }
    );
    let undelete_as = |name: &str| Command::UndeleteTopicAs { id: id(1), name: name.into(), time_ms: 10 };
    assert!(matches!(
        cluster.apply_err(undelete_as("no name")),
        MetadataCommandError::InvalidTopicName { .. }
    ));
    cluster.apply_ok(undelete_as("orders-old"));
    cluster.apply_ok(undelete_as("orders-old"));
    assert!(
        matches!(cluster.apply_err(undelete_as("other")), MetadataCommandError::TopicState { .. }),
        "the topic was already undeleted"
    );

    let image = cluster.state.image();
    let restored = image.topic("orders-old").unwrap();
    assert_eq!(
        (restored.id, restored.partitions.len(), restored.attributes.labels["team"].as_str()),
        (id(1), 2, "shop")
    );
    assert_eq!(image.topic("orders").unwrap().id, id(2));
    let offsets = &image.consumer_groups.get(&group).unwrap().offsets;
    assert_eq!(offsets[&id(1)][&PartitionIndex(1)].offset, Offset(7));
}

/// A simple reference model of the topics, indexed by name and by id.
#[derive(Default)]
struct TopicReferenceModel {
    ids_by_name: BTreeMap<String, u128>,
    sizes: BTreeMap<u128, (String, u32)>,
    protected: BTreeSet<u128>,
}

#[derive(Debug, Clone)]
enum TopicTestOperation {
    Create(u128, String, u32),
    Delete(u128),
    Grow(u128, u32),
    Describe(u128, String),
    Protect(u128, bool),
    Undelete(u128, Option<String>),
}

fn step() -> impl Strategy<Value = TopicTestOperation> {
    let name = prop::sample::select(vec!["a", "b", "c", "bad name"]).prop_map(str::to_owned);
    prop_oneof![
        (1..6_u128, name.clone(), 0..5_u32).prop_map(|(id, name, n)| TopicTestOperation::Create(id, name, n)),
        (1..6_u128).prop_map(TopicTestOperation::Delete),
        (1..6_u128, 0..8_u32).prop_map(|(id, n)| TopicTestOperation::Grow(id, n)),
        (1..6_u128, name.clone()).prop_map(|(id, text)| TopicTestOperation::Describe(id, text)),
        (1..6_u128, any::<bool>()).prop_map(|(id, protected)| TopicTestOperation::Protect(id, protected)),
        (1..6_u128, prop::option::of(name)).prop_map(|(id, name)| TopicTestOperation::Undelete(id, name)),
    ]
}

impl TopicReferenceModel {
    /// Applies a step to the model and returns whether it is accepted.
    fn apply(&mut self, step: &TopicTestOperation) -> bool {
        match step {
            TopicTestOperation::Create(id, name, n) => {
                let is_retry = self.ids_by_name.get(name) == Some(id);
                let free = !self.ids_by_name.contains_key(name) && !self.sizes.contains_key(id);
                let is_valid = free && *n > 0 && name != "bad name";
                if is_valid {
                    self.ids_by_name.insert(name.clone(), *id);
                    self.sizes.insert(*id, (name.clone(), *n));
                }
                is_valid || is_retry
            }
            TopicTestOperation::Delete(id) => {
                let Some((name, _)) = self.sizes.get(id) else { return false };
                if self.ids_by_name.get(name) == Some(id) {
                    if self.protected.contains(id) {
                        return false;
                    }
                    self.ids_by_name.remove(name);
                }
                true
            }
            TopicTestOperation::Grow(id, n) => {
                let live = self.ids_by_name.values().any(|live| live == id);
                let Some((_, size)) = self.sizes.get_mut(id).filter(|(_, size)| live && n >= size) else {
                    return false;
                };
                *size = *n;
                true
            }
            TopicTestOperation::Describe(id, _) => self.ids_by_name.values().any(|live| live == id),
            TopicTestOperation::Protect(id, protected) => {
                let live = self.ids_by_name.values().any(|live| live == id);
                if live && *protected {
                    self.protected.insert(*id);
                } else if live {
                    self.protected.remove(id);
                }
                live
            }
            TopicTestOperation::Undelete(id, new_name) => {
                let Some((name, _)) = self.sizes.get_mut(id) else { return false };
                let new_name = new_name.clone().unwrap_or_else(|| name.clone());
                if self.ids_by_name.get(name) == Some(id) {
                    return new_name == *name;
                }
                if self.ids_by_name.contains_key(&new_name) || new_name == "bad name" {
                    return false;
                }
                name.clone_from(&new_name);
                self.ids_by_name.insert(new_name, *id);
                true
            }
        }
    }
}

fn command(step: &TopicTestOperation) -> Command {
    let id = |n: u128| TopicId(Uuid::from_u128(n));
    match step {
        TopicTestOperation::Create(n, name, partitions) => {
            Command::CreateTopic(new_topic(*n, name, *partitions, 2))
        }
        TopicTestOperation::Delete(n) => Command::DeleteTopic { id: id(*n), time_ms: 3 },
        TopicTestOperation::Grow(n, total) => Command::AddPartitions { id: id(*n), total: *total },
        TopicTestOperation::Describe(n, text) => {
            let set = vec![TopicSetting::Description(text.clone())];
            Command::AlterTopic { id: id(*n), set, reset: vec![] }
        }
        TopicTestOperation::Protect(n, protected) => {
            Command::ChangeTopic(attributes_change(*n, &[], Some(*protected)))
        }
        TopicTestOperation::Undelete(n, None) => Command::UndeleteTopic { id: id(*n), time_ms: 4 },
        TopicTestOperation::Undelete(n, Some(name)) => {
            Command::UndeleteTopicAs { id: id(*n), name: name.clone(), time_ms: 4 }
        }
    }
}

/// Returns the Raft groups whose partition or topic differs between two images, by comparing every group.
fn changed_groups(before: &MetadataImage, after: &MetadataImage) -> BTreeSet<RaftGroupId> {
    let groups = before.groups.keys().chain(after.groups.keys()).copied();
    let state_of = |image: &MetadataImage, group| {
        let found = image.group(group);
        found.map(|(topic, partition)| (topic.config.clone(), topic.deleted_ms, Partition::clone(partition)))
    };
    groups.filter(|group| state_of(before, *group) != state_of(after, *group)).collect()
}

proptest! {
    #[test]
    fn topics_match_reference_model(steps in prop::collection::vec(step(), 1..40)) {
        let mut cluster = MetadataFixture::with_brokers(3);
        let mut model = TopicReferenceModel::default();
        for step in &steps {
            let before = cluster.state.image().clone();
            let accepted = cluster.apply(command(step)).is_ok();
            prop_assert_eq!(accepted, model.apply(step), "{:?}", step);
            let image = cluster.state.image();
            prop_assert_eq!(image.groups_changed_since(&before), changed_groups(&before, image), "{:?}", step);
            let ids_by_name: BTreeMap<String, u128> =
                image.names.iter().map(|(name, id)| (name.clone(), id.0.as_u128())).collect();
            prop_assert_eq!(&ids_by_name, &model.ids_by_name);
            for (id, (name, size)) in &model.sizes {
                let topic = image.topic_by_id(TopicId(Uuid::from_u128(*id))).unwrap();
                prop_assert_eq!((&topic.name, topic.attributes.protected), (name, model.protected.contains(id)));
                prop_assert_eq!(u32::try_from(topic.partitions.len()).unwrap(), *size);
            }
            let partitions: usize = image.topics.values().map(|topic| topic.partitions.len()).sum();
            prop_assert_eq!(image.groups.len(), partitions);
        }
    }
}
