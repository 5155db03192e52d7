//! The configurable limits, and the indexes that a snapshot does not store.

use uuid::Uuid;
use wire::ids::{BrokerId, GroupId, Offset, PartitionIndex, TopicId, TopicIdPartition};

use crate::config::LimitsConfig;
use crate::group::GroupCommand;
use crate::metadata::cluster_limits::ClusterLimits;
use crate::metadata::command::Command;
use crate::metadata::feature_level::CLUSTER_LIMITS;
use crate::metadata::image::CLUSTER_LIMITS_TAG;
use crate::metadata::limits::check_command;
use crate::metadata::state::test_fixture::{MetadataFixture, new_topic, registration};
use crate::metadata::storage::snapshot_format::AppliedMetadataState;
use crate::metadata::storage::tagged_fields::TaggedFields;
use crate::transaction::TransactionCommand;

const TOPIC: TopicId = TopicId(Uuid::from_u128(1));

fn cluster_at(level: u32) -> MetadataFixture {
    let mut cluster = MetadataFixture::with_brokers(1);
    cluster.apply_ok(Command::RaiseLevel { level });
    cluster.apply_ok(Command::CreateTopic(new_topic(1, "t", 1, 1)));
    cluster
}

fn register(broker: u32, limit: u64) -> Command {
    let limits = ClusterLimits { groups: limit, transactional_ids: limit, ..ClusterLimits::default() };
    let tagged_fields = TaggedFields::default().with(CLUSTER_LIMITS_TAG, &limits).unwrap();
    Command::RegisterBrokerWithFields {
        broker: registration(broker, broker.into()),
        tagged_fields,
        time_ms: 1,
    }
}

fn seek(group: i64, time_ms: i64) -> Command {
    let offsets = vec![(TopicIdPartition { topic: TOPIC, partition: PartitionIndex(0) }, Offset(0))];
    Command::Group { id: GroupId(group.to_string()), command: GroupCommand::Reset { offsets, time_ms } }
}

fn init(id: i64) -> Command {
    let command = TransactionCommand::InitProducerWithOwner {
        owner: None,
        previous: None,
        timeout_ms: 1,
        time_ms: id,
        request_checksum: None,
    };
    Command::Transaction { id: id.to_string(), command }
}

fn restart(cluster: &mut MetadataFixture) {
    let applied = AppliedMetadataState { state: cluster.state.clone(), ..AppliedMetadataState::default() };
    cluster.state = AppliedMetadataState::decode_snapshot(&applied.encode_snapshot().unwrap()).unwrap().state;
    let (before, after) = (applied.state.image(), cluster.state.image());
    assert!(before.consumer_groups == after.consumer_groups && before.transactions == after.transactions);
}

#[test]
fn defaults_follow_the_memory_of_a_small_broker() {
    let limits = [64, 1024, 65_536].map(|mib| ClusterLimits::new(&LimitsConfig::default(), mib << 20));
    assert_eq!(
        limits.map(|limits| (limits.groups, limits.group_bytes >> 20, limits.transactional_ids)),
        [(25_000, 64, 100_000), (125_000, 128, 500_000), (250_000, 512, 1_000_000)]
    );
}

#[test]
fn group_limit_of_older_brokers_applies_until_the_upgrade_is_finalized() {
    let mut cluster = cluster_at(CLUSTER_LIMITS - 1);
    (0..10_000).for_each(|group| _ = cluster.apply_ok(seek(group, 1)));
    cluster.apply(seek(10_000, 1)).unwrap_err();
    cluster.apply_ok(Command::RaiseLevel { level: CLUSTER_LIMITS });
    cluster.apply_ok(seek(10_000, 1));
}

#[test]
fn highest_limit_of_any_broker_applies_and_existing_groups_keep_committing() {
    let mut cluster = cluster_at(CLUSTER_LIMITS);
    for command in [register(1, 1), register(2, 3), seek(1, 1), seek(2, 1)] {
        cluster.apply_ok(command);
    }
    cluster.apply_ok(Command::RemoveBroker {
        broker: BrokerId(2),
        incarnation: Uuid::from_u128(2),
        time_ms: 2,
    });
    restart(&mut cluster);
    cluster.apply(seek(3, 1)).unwrap_err();
    cluster.apply_ok(seek(2, 2));
}

#[test]
fn indexes_follow_commits_and_deletions() {
    let mut cluster = cluster_at(CLUSTER_LIMITS);
    for (group, time_ms) in [(1, 0), (2, 60_000), (3, 60_001), (4, 0), (1, 120_000)] {
        cluster.apply_ok(seek(group, time_ms));
    }
    cluster.apply_ok(Command::Group { id: GroupId("4".into()), command: GroupCommand::Delete });
    restart(&mut cluster);
    let groups = &cluster.state.image().consumer_groups;
    assert_eq!(Vec::from_iter(groups.idle_since(60_000)), [(&GroupId("2".into()), 60_000)]);
    assert_eq!(Vec::from_iter(groups.recently_active(1).iter().map(|(id, _)| &id.0)), ["1"]);
    assert_eq!(groups.with_offsets_in(TOPIC).count(), 3);
    cluster.apply_ok(Command::DeleteTopic { id: TOPIC, time_ms: 5 });
    cluster.apply_ok(Command::PurgeTopic { id: TOPIC });
    assert_eq!(cluster.state.image().consumer_groups.with_offsets_in(TOPIC).count(), 0);
}

#[test]
fn eviction_spares_an_id_that_was_used_after_it_was_chosen_and_ends_the_refusal_of_new_ids() {
    let mut cluster = cluster_at(CLUSTER_LIMITS);
    cluster.apply_ok(register(1, 8));
    (0..100_009).for_each(|id| _ = cluster.apply_ok(init(id)));
    assert!(check_command(cluster.state.image(), &init(-1)).unwrap_err().retriable());
    check_command(cluster.state.image(), &init(0)).unwrap();
    let victims = cluster.state.image().transactions.select_excess_ids(200_000);
    cluster.apply_ok(init(0));
    cluster.apply_ok(Command::EvictTransactionalIds(victims));
    restart(&mut cluster);
    let kept = cluster.state.image().transactions.iter().map(|(id, _)| id.parse::<i64>().unwrap());
    assert!(kept.eq([0].into_iter().chain(100_001..100_009)));
    check_command(cluster.state.image(), &init(-1)).unwrap();
}

#[test]
fn broker_that_registers_before_it_knows_the_feature_level_keeps_its_limits() {
    let mut cluster = cluster_at(CLUSTER_LIMITS);
    cluster.apply_ok(register(1, 3_000_000));
    cluster.replace_disk(BrokerId(1));
    assert_eq!(cluster.state.image().transactions.configured_limit, Some(3_000_000));
}
