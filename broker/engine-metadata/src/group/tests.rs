//! Goal: every command behaves as documented and rejects invalid requests, and a rejection changes nothing.
//! Method: scripted cases on one group, and random histories with simple clients that act on stale
//! information.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;
use raft_store::envelope_codec;
use uuid::Uuid;
use wire::error_code::ErrorCode;
use wire::ids::{GroupId, MemberEpoch, MemberId, Offset, PartitionIndex, TopicId, TopicIdPartition};
use wire::topic_pattern::TopicPattern;

use super::*;

mod member_changes;

/// An in-memory topic catalog, keyed by topic name.
#[derive(Debug, Clone, Default)]
struct TestCatalog(BTreeMap<String, CatalogTopic>);

impl TopicCatalog for TestCatalog {
    fn by_name(&self, name: &str) -> Option<CatalogTopic> {
        self.0.get(name).copied()
    }

    fn by_id(&self, id: TopicId) -> Option<CatalogTopic> {
        self.0.values().find(|topic| topic.id == id).copied()
    }

    fn for_each_topic(&self, visit: &mut dyn FnMut(&str, CatalogTopic)) {
        self.0.iter().for_each(|(name, topic)| visit(name, *topic));
    }
}

fn member(n: u128) -> MemberId {
    MemberId(Uuid::from_u128(n))
}

fn tp(topic: u128, partition: u32) -> TopicIdPartition {
    TopicIdPartition { topic: TopicId(Uuid::from_u128(1_000 + topic)), partition: PartitionIndex(partition) }
}

fn join(n: u128, topics: &[&str]) -> JoinCommand {
    let (patterns, topics): (Vec<&str>, Vec<&str>) =
        topics.iter().partition(|text| TopicPattern::is_pattern(text));
    JoinCommand {
        member: member(n),
        instance: None,
        client_id: format!("c{n}"),
        host: "127.0.0.1".into(),
        subscription: Subscription {
            topics: topics.into_iter().map(str::to_owned).collect(),
            patterns: patterns.into_iter().map(|text| TopicPattern::parse(text).unwrap()).collect(),
        },
        assignor: None,
        session_timeout_ms: 10_000,
        take_over: false,
        time_ms: 1,
    }
}

fn encode(group: &Group) -> Vec<u8> {
    envelope_codec::encode(1, 1, group).unwrap()
}

/// Stores and loads a group, which rebuilds its indexes and totals.
fn reload(group: &Group) -> Group {
    envelope_codec::open(&encode(group), 1).unwrap().decode().unwrap()
}

fn commit(committer: Option<(u128, u64)>, offsets: &[(TopicIdPartition, u64)]) -> GroupCommand {
    let offsets = offsets.iter().map(|(tp, offset)| PartitionOffsetCommit {
        topic_partition: *tp,
        offset: Offset(*offset),
        leader_epoch: None,
        metadata: String::new(),
    });
    let committer = committer.map(|(n, epoch)| (member(n), MemberEpoch(epoch)));
    GroupCommand::Commit(OffsetCommitCommand { committer, offsets: offsets.collect(), time_ms: 5 })
}

/// A registry with one group under test, and a few topics.
#[derive(Clone)]
struct GroupRegistryFixture {
    topics: TestCatalog,
    groups: ConsumerGroupRegistry,
    id: GroupId,
}

impl GroupRegistryFixture {
    fn new(topics: &[(&str, u128, u32)]) -> Self {
        let mut fixture = Self {
            topics: TestCatalog::default(),
            groups: ConsumerGroupRegistry::default(),
            id: GroupId("g".into()),
        };
        for (name, id, partitions) in topics {
            fixture.set_topic(name, *id, Some(*partitions));
        }
        fixture
    }

    fn set_topic(&mut self, name: &str, id: u128, partitions: Option<u32>) {
        let id = tp(id, 0).topic;
        match partitions {
            Some(partitions) => self.topics.0.insert(name.into(), CatalogTopic { id, partitions }),
            None => self.topics.0.remove(name),
        };
        self.groups.topic_changed(name, id, Some(9), &self.topics);
    }

    fn apply(&mut self, command: &GroupCommand) -> Result<(GroupReply, RebalanceStatus), GroupError> {
        self.groups.apply(&self.id, command, &self.topics, RebalanceTiming::Immediate)
    }

    fn apply_ok(&mut self, command: &GroupCommand) -> GroupReply {
        self.apply(command).unwrap().0
    }

    fn apply_err(&mut self, command: &GroupCommand) -> ErrorCode {
        let before = self.groups.clone();
        let error = self.apply(command).unwrap_err();
        assert_eq!(self.groups, before, "{error}: a rejected command must not change the state");
        error.code()
    }

    /// Applies a commit and returns the index and error code of each rejected offset.
    fn rejected_offsets(&mut self, command: &GroupCommand) -> Vec<(u32, ErrorCode)> {
        let GroupReply::Committed { rejected } = self.apply_ok(command) else {
            panic!("expected a commit reply")
        };
        rejected.iter().map(|rejected| (rejected.index, rejected.error.code())).collect()
    }

    fn join(&mut self, join: JoinCommand) -> u64 {
        let GroupReply::Joined { epoch, .. } = self.apply_ok(&GroupCommand::Join(join)) else {
            panic!("expected a join reply")
        };
        epoch.0
    }

    fn group(&self) -> &Group {
        &self.groups.get(&self.id).unwrap().group
    }

    fn epoch(&self, n: u128) -> u64 {
        self.group().members[&member(n)].epoch.0
    }

    /// Returns the partitions that the coordinator would currently tell member `n` to read.
    fn assigned(&self, n: u128) -> Vec<TopicIdPartition> {
        let owned = self.group().assignment.owned_by(member(n));
        owned.filter(|(_, owner)| owner.revoke_epoch.is_none()).map(|(tp, _)| tp).collect()
    }

    fn to_release(&self, n: u128) -> Vec<TopicIdPartition> {
        let owned = self.group().assignment.owned_by(member(n));
        owned.filter(|(_, owner)| owner.revoke_epoch.is_some()).map(|(tp, _)| tp).collect()
    }

    fn release_all(&mut self, n: u128) {
        let (epoch, partitions) = (MemberEpoch(self.epoch(n)), self.to_release(n));
        self.apply_ok(&GroupCommand::Release { member: member(n), epoch, partitions });
    }

    fn committed(&self, tp: TopicIdPartition) -> Option<u64> {
        self.groups.get(&self.id)?.committed(tp).map(|committed| committed.offset.0)
    }
}

#[test]
fn partition_moves_to_new_member_only_after_release() {
    let mut fixture = GroupRegistryFixture::new(&[("t", 1, 4)]);
    fixture.join(join(1, &["t"]));
    assert_eq!(fixture.assigned(1), [tp(1, 0), tp(1, 1), tp(1, 2), tp(1, 3)]);
    assert_eq!(fixture.group().phase(), GroupPhase::Stable);
    fixture.join(join(2, &["t"]));
    assert_eq!((fixture.assigned(2), fixture.to_release(1)), (vec![], vec![tp(1, 2), tp(1, 3)]));
    assert_eq!(
        fixture.assigned(1),
        [tp(1, 0), tp(1, 1)],
        "the first member continues to read its remaining partitions"
    );
    assert_eq!(fixture.group().phase(), GroupPhase::Rebalancing);
    fixture.release_all(1);
    assert_eq!(fixture.assigned(2), [tp(1, 2), tp(1, 3)]);
    assert_eq!((fixture.group().phase(), fixture.group().generation.0), (GroupPhase::Stable, 2));
    let last = fixture.group().last_rebalance.clone().unwrap();
    assert_eq!((last.reason.to_string().as_str(), last.moved), ("member \"c2\" joined", 2));
}

#[test]
fn expired_or_leaving_member_frees_partitions_immediately() {
    for expire in [true, false] {
        let mut fixture = GroupRegistryFixture::new(&[("t", 1, 2)]);
        fixture.join(join(1, &["t"]));
        fixture.join(join(2, &["t"]));
        let removal = if expire {
            GroupCommand::Expire { member: member(1), time_ms: 7 }
        } else {
            GroupCommand::Leave { member: member(1), keep_assignment: true, time_ms: 7 }
        };
        fixture.apply_ok(&removal);
        assert_eq!(fixture.assigned(2), [tp(1, 0), tp(1, 1)]);
        assert_eq!(fixture.apply_ok(&removal), GroupReply::Done, "a retry succeeds without effect");
        fixture.apply_ok(&GroupCommand::Expire { member: member(2), time_ms: 8 });
        assert_eq!(fixture.groups.get(&fixture.id).unwrap().idle_since_ms(), Some(8));
    }
}

#[test]
fn commits_are_fenced_by_epoch_and_ownership_and_cannot_rewind() {
    let mut fixture = GroupRegistryFixture::new(&[("t", 1, 2)]);
    let first = fixture.join(join(1, &["t"]));
    let (p0, p1) = (tp(1, 0), tp(1, 1));
    assert_eq!(fixture.rejected_offsets(&commit(Some((1, first)), &[(p0, 10), (p1, 20)])), []);
    assert_eq!(
        fixture.rejected_offsets(&commit(Some((1, first)), &[(p0, 9), (p1, 20)])),
        [(0, ErrorCode::CommitGoesBack)]
    );
    assert_eq!(fixture.apply_err(&commit(Some((9, 1)), &[(p0, 11)])), ErrorCode::UnknownMember);
    assert_eq!(fixture.apply_err(&commit(Some((1, first + 1)), &[(p0, 11)])), ErrorCode::FencedMemberEpoch);
    assert_eq!(fixture.apply_err(&commit(Some((1, 0)), &[(p0, 11)])), ErrorCode::FencedMemberEpoch);
    assert_eq!(fixture.apply_err(&commit(None, &[(p0, 11)])), ErrorCode::NotOwner);
    let second = fixture.join(join(2, &["t"]));
    assert_eq!(
        fixture.rejected_offsets(&commit(Some((1, first)), &[(p1, 21)])),
        [],
        "a member can commit a partition that is being revoked"
    );
    assert_eq!(fixture.rejected_offsets(&commit(Some((2, second)), &[(p1, 22)])), [(0, ErrorCode::NotOwner)]);
    fixture.release_all(1);
    assert_eq!(fixture.rejected_offsets(&commit(Some((1, first)), &[(p1, 22)])), [(0, ErrorCode::NotOwner)]);
    assert_eq!(
        fixture.rejected_offsets(&commit(Some((2, second)), &[(p1, 22)])),
        [(0, ErrorCode::StaleGeneration)]
    );
    let epoch = fixture.epoch(2);
    assert_eq!(
        fixture.rejected_offsets(&commit(Some((2, epoch)), &[(p1, 22), (tp(1, 7), 1)])),
        [(1, ErrorCode::UnknownPartition)]
    );
    assert_eq!((fixture.committed(p0), fixture.committed(p1)), (Some(10), Some(22)));
}

#[test]
fn commit_delayed_across_two_reassignments_is_fenced() {
    let mut fixture = GroupRegistryFixture::new(&[("t", 1, 1)]);
    let first = fixture.join(join(1, &["t"]));
    fixture.join(join(2, &["t"]));
    // The partition moves to the second member, and returns to the first member after it rejoins.
    fixture.apply_ok(&GroupCommand::Expire { member: member(1), time_ms: 2 });
    fixture.join(join(1, &["t"]));
    fixture.apply_ok(&GroupCommand::Expire { member: member(2), time_ms: 3 });
    assert_eq!(fixture.assigned(1), [tp(1, 0)]);
    assert_eq!(fixture.apply_err(&commit(Some((1, first)), &[(tp(1, 0), 5)])), ErrorCode::FencedMemberEpoch);
}

#[test]
fn delayed_release_of_earlier_assignment_is_ignored() {
    let mut fixture = GroupRegistryFixture::new(&[("t", 1, 2)]);
    fixture.join(join(1, &["t"]));
    fixture.join(join(2, &["t"]));
    let late = GroupCommand::Release {
        member: member(1),
        epoch: MemberEpoch(fixture.epoch(1)),
        partitions: fixture.to_release(1),
    };
    // Before the release arrives, the second member leaves, which cancels the revocation. A third member then
    // causes the partition to be revoked again.
    fixture.apply_ok(&GroupCommand::Expire { member: member(2), time_ms: 2 });
    assert_eq!(fixture.to_release(1), []);
    fixture.join(join(3, &["t"]));
    let revoked = fixture.to_release(1);
    assert_eq!(revoked.len(), 1);
    fixture.apply_ok(&late);
    assert_eq!(
        (fixture.to_release(1), fixture.assigned(3)),
        (revoked, vec![]),
        "the first member may still be reading the partition"
    );
    fixture.release_all(1);
    assert_eq!(fixture.assigned(3).len(), 1);
}

#[test]
fn subscription_follows_topic_creation_growth_and_deletion() {
    let mut fixture = GroupRegistryFixture::new(&[("orders.eu", 1, 1), ("other", 2, 1)]);
    fixture.join(join(1, &["orders.*", "later"]));
    assert_eq!(fixture.assigned(1), [tp(1, 0)]);
    fixture.set_topic("orders.us", 3, Some(2));
    fixture.set_topic("later", 4, Some(1));
    fixture.set_topic("orders.eu.de", 5, Some(1));
    assert_eq!(fixture.assigned(1), [tp(1, 0), tp(3, 0), tp(3, 1), tp(4, 0)]);
    fixture.set_topic("orders.us", 3, Some(3));
    assert_eq!(fixture.assigned(1).len(), 5);
    fixture.apply_ok(&commit(Some((1, fixture.epoch(1))), &[(tp(3, 0), 4)]));
    let epoch = fixture.epoch(1);
    fixture.set_topic("orders.us", 3, None);
    assert_eq!(fixture.assigned(1), [tp(1, 0), tp(4, 0)]);
    assert!(fixture.epoch(1) > epoch, "the member is notified");
    assert_eq!(fixture.committed(tp(3, 0)), Some(4), "kept until the data is purged");
    fixture.groups.topic_purged(tp(3, 0).topic);
    assert_eq!(fixture.committed(tp(3, 0)), None);
}

#[test]
fn unsubscribed_partition_stays_owned_until_released() {
    let mut fixture = GroupRegistryFixture::new(&[("a", 1, 1), ("b", 2, 1)]);
    fixture.join(join(1, &["a", "b"]));
    fixture.join(join(1, &["a"]));
    assert_eq!((fixture.assigned(1), fixture.to_release(1)), (vec![tp(1, 0)], vec![tp(2, 0)]));
    fixture.join(join(2, &["b"]));
    assert_eq!(fixture.assigned(2), []);
    fixture.release_all(1);
    assert_eq!(fixture.assigned(2), [tp(2, 0)]);
}

#[test]
fn static_member_rejoins_without_rebalance() {
    let mut fixture = GroupRegistryFixture::new(&[("t", 1, 4)]);
    let static_join =
        |n, take_over| JoinCommand { instance: Some("pod-1".into()), take_over, ..join(n, &["t"]) };
    let old_epoch = fixture.join(static_join(1, false));
    fixture.join(join(2, &["t"]));
    fixture.release_all(1);
    let (generation, kept) = (fixture.group().generation, fixture.assigned(1));
    assert_eq!(fixture.apply_err(&GroupCommand::Join(static_join(3, false))), ErrorCode::InstanceIdInUse);
    fixture.apply_ok(&GroupCommand::Leave { member: member(1), keep_assignment: true, time_ms: 4 });
    assert_eq!(
        (fixture.group().generation, fixture.assigned(2).len()),
        (generation, 2),
        "the static member's partitions are not reassigned"
    );
    let rejoin_epoch = fixture.join(static_join(3, false));
    assert_eq!((fixture.group().generation, fixture.assigned(3)), (generation, kept.clone()));
    assert_eq!(fixture.apply_err(&commit(Some((1, old_epoch)), &[(kept[0], 1)])), ErrorCode::UnknownMember);
    assert_eq!(fixture.rejected_offsets(&commit(Some((3, rejoin_epoch)), &[(kept[0], 1)])), []);
    // After a crash, the coordinator detects that the holder of the instance ID has stopped sending
    // heartbeats.
    fixture.join(static_join(4, true));
    assert_eq!((fixture.group().generation, fixture.assigned(4)), (generation, kept));
}

#[test]
fn reset_rewinds_offsets_and_fences_in_flight_commits() {
    let mut fixture = GroupRegistryFixture::new(&[("t", 1, 2)]);
    let epoch = fixture.join(join(1, &["t"]));
    fixture.apply_ok(&commit(Some((1, epoch)), &[(tp(1, 0), 50), (tp(1, 1), 60)]));
    fixture.apply_ok(&GroupCommand::Reset { offsets: vec![(tp(1, 0), Offset(5))], time_ms: 6 });
    assert_eq!((fixture.committed(tp(1, 0)), fixture.committed(tp(1, 1))), (Some(5), Some(60)));
    let late = commit(Some((1, epoch)), &[(tp(1, 0), 51), (tp(1, 1), 61)]);
    assert_eq!(fixture.rejected_offsets(&late), [(0, ErrorCode::StaleGeneration)]);
    assert_eq!(fixture.rejected_offsets(&commit(Some((1, fixture.epoch(1))), &[(tp(1, 0), 6)])), []);
    let invalid_reset =
        GroupCommand::Reset { offsets: vec![(tp(1, 0), Offset(1)), (tp(9, 0), Offset(1))], time_ms: 6 };
    assert_eq!(fixture.apply_err(&invalid_reset), ErrorCode::UnknownPartition);
}

#[test]
fn groups_and_offsets_can_be_deleted_only_when_unused() {
    let mut fixture = GroupRegistryFixture::new(&[("t", 1, 2)]);
    let (delete, p0) = (GroupCommand::Delete, tp(1, 0));
    let offsets = GroupCommand::DeleteOffsets { partitions: vec![p0] };
    assert_eq!(fixture.apply_err(&delete), ErrorCode::UnknownGroup);
    assert_eq!(fixture.apply_err(&offsets), ErrorCode::UnknownGroup);
    assert_eq!(
        fixture.rejected_offsets(&commit(None, &[(p0, 3), (tp(1, 1), 4)])),
        [],
        "a non-member commit creates the group"
    );
    fixture.join(join(1, &["t"]));
    assert_eq!(fixture.apply_err(&delete), ErrorCode::GroupNotEmpty);
    assert_eq!(fixture.apply_err(&offsets), ErrorCode::GroupNotEmpty);
    fixture.apply_ok(&GroupCommand::Leave { member: member(1), keep_assignment: false, time_ms: 8 });
    fixture.apply_ok(&offsets);
    assert_eq!((fixture.committed(p0), fixture.committed(tp(1, 1))), (None, Some(4)));
    assert_eq!(fixture.apply_err(&GroupCommand::DeleteIfIdle { idle_since_ms: 7 }), ErrorCode::Conflict);
    fixture.apply_ok(&GroupCommand::DeleteIfIdle { idle_since_ms: 8 });
    assert_eq!(fixture.apply_err(&delete), ErrorCode::UnknownGroup);
}

#[test]
fn pause_notifies_all_members_without_rebalance() {
    let mut fixture = GroupRegistryFixture::new(&[("t", 1, 2)]);
    assert_eq!(fixture.apply_err(&GroupCommand::SetPaused { paused: true }), ErrorCode::UnknownGroup);
    fixture.join(join(1, &["t"]));
    fixture.join(join(2, &["t"]));
    fixture.release_all(1);
    let before = (fixture.epoch(1), fixture.epoch(2), fixture.assigned(1), fixture.group().generation);
    fixture.apply_ok(&GroupCommand::SetPaused { paused: true });
    assert!(fixture.group().paused && fixture.epoch(1) > before.0 && fixture.epoch(2) > before.1);
    assert_eq!((fixture.assigned(1), fixture.group().generation), (before.2, before.3));
    let epoch = fixture.epoch(1);
    fixture.apply_ok(&GroupCommand::SetPaused { paused: true });
    assert_eq!(fixture.epoch(1), epoch, "pausing again does not bump the epoch");
}

#[test]
fn group_limits_are_enforced() {
    let mut fixture = GroupRegistryFixture::new(&[("t", 1, 1)]);
    let names: Vec<String> = (0..=SUBSCRIPTIONS_MAX).map(|n| format!("t{n}")).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    assert_eq!(fixture.apply_err(&GroupCommand::Join(join(1, &names))), ErrorCode::GroupLimit);
    let epoch = fixture.join(join(1, &["t"]));
    let GroupCommand::Commit(mut long) = commit(Some((1, epoch)), &[(tp(1, 0), 1)]) else { panic!() };
    long.offsets[0].metadata = "x".repeat(COMMIT_METADATA_BYTES_MAX + 1);
    assert_eq!(
        fixture.rejected_offsets(&GroupCommand::Commit(long)),
        [(0, ErrorCode::CommitMetadataTooLarge)]
    );
    let max_members = (1..=GroupLimits::default().members as u128)
        .map(|n| (member(n), fixture.group().members[&member(1)].clone()));
    let group = Group { members: max_members.collect(), ..Group::default() };
    let entry = GroupWithOffsets::new(group, BTreeMap::new());
    fixture.groups = ConsumerGroupRegistry::from_stored(BTreeMap::from([(fixture.id.clone(), entry)]));
    assert_eq!(fixture.apply_err(&GroupCommand::Join(join(5_000, &["t"]))), ErrorCode::GroupLimit);
    let max_groups =
        (0..GroupLimits::default().groups).map(|n| (GroupId(n.to_string()), GroupWithOffsets::default()));
    fixture.groups = ConsumerGroupRegistry::from_stored(max_groups.collect());
    assert_eq!(fixture.apply_err(&GroupCommand::Join(join(1, &["t"]))), ErrorCode::GroupLimit);
    assert_eq!(fixture.apply_err(&commit(None, &[(tp(1, 0), 1)])), ErrorCode::GroupLimit);
}

#[test]
fn size_limits_are_enforced_per_subscription_group_and_cluster() {
    let mut fixture = GroupRegistryFixture::new(&[("t", 1, 100_000)]);
    let long = "x".repeat(wire::limits::TOPIC_NAME_LEN_MAX);
    let names: Vec<String> = (0..300).map(|n| format!("{n}{}", &long[4..])).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    assert_eq!(
        fixture.apply_err(&GroupCommand::Join(join(1, &names))),
        ErrorCode::GroupLimit,
        "subscription size limit"
    );
    for n in 0.. {
        let joined = fixture.apply(&GroupCommand::Join(join(n, &names[..200])));
        let Err(error) = joined else { continue };
        assert_eq!(error.code(), ErrorCode::GroupLimit, "group size limit");
        break;
    }
    assert!(fixture.group().bytes() <= GROUP_BYTES_MAX);
    fixture.id = GroupId("other".into());
    let text = "x".repeat(COMMIT_METADATA_BYTES_MAX);
    let mut accepted = 0;
    let rejected = (0..100_000).step_by(1_000).find_map(|first| {
        let offsets = (first..first + 1_000).map(|n| PartitionOffsetCommit {
            topic_partition: tp(1, n),
            offset: Offset(1),
            leader_epoch: None,
            metadata: text.clone(),
        });
        let rejected = fixture.rejected_offsets(&GroupCommand::Commit(OffsetCommitCommand {
            committer: None,
            offsets: offsets.collect(),
            time_ms: 1,
        }));
        accepted += 1_000 - rejected.len();
        rejected.first().copied()
    });
    assert_eq!(rejected.map(|(_, code)| code), Some(ErrorCode::GroupLimit));
    assert!(accepted > 10_000 && fixture.groups.bytes() <= GroupLimits::default().bytes);
    assert_eq!(
        fixture.rejected_offsets(&commit(None, &[(tp(1, 0), 2)])),
        [],
        "a commit that shrinks the state is always accepted"
    );
    fixture.id = GroupId("third".into());
    assert_eq!(fixture.apply_err(&GroupCommand::Join(join(1, &names[..200]))), ErrorCode::GroupLimit);
}

#[test]
fn fully_rejected_commit_does_not_create_group() {
    let mut fixture = GroupRegistryFixture::new(&[("t", 1, 1)]);
    assert_eq!(fixture.rejected_offsets(&commit(None, &[(tp(9, 0), 1)])), [(0, ErrorCode::UnknownPartition)]);
    assert!(fixture.groups.all().is_empty());
    assert_eq!(fixture.groups, ConsumerGroupRegistry::default());
}

#[test]
fn group_uses_assignor_preferred_by_most_members() {
    let mut fixture = GroupRegistryFixture::new(&[("t", 1, 4)]);
    let join_with = |n, assignor| JoinCommand { assignor, ..join(n, &["t"]) };
    fixture.join(join_with(1, Some(Assignor::Range)));
    assert_eq!(fixture.group().assignor, Assignor::Range);
    fixture.join(join_with(2, Some(Assignor::RoundRobin)));
    fixture.join(join_with(3, Some(Assignor::RoundRobin)));
    assert_eq!(fixture.group().assignor, Assignor::RoundRobin);
    fixture.apply_ok(&GroupCommand::Expire { member: member(2), time_ms: 2 });
    fixture.apply_ok(&GroupCommand::Expire { member: member(3), time_ms: 2 });
    fixture.join(join_with(4, None));
    assert_eq!(fixture.group().assignor, Assignor::Range);
}

/// A client's view of its state: the last epoch that it received, the partitions that it reads, and those
/// that it has stopped reading but not yet released.
#[derive(Debug, Clone, Default)]
struct SimulatedMember {
    member_epoch: u64,
    reading: BTreeSet<TopicIdPartition>,
    unreleased: BTreeSet<TopicIdPartition>,
}

#[derive(Debug, Clone)]
enum GroupHistoryStep {
    Join(u128, usize, Option<Assignor>),
    Heartbeat(u128),
    Release(u128),
    Expire(u128),
    Commit(u128, u32, u64, bool),
    AddPartitions(u32),
    Reset(u32, u64),
    /// An earlier command is delivered a second time.
    Replay(usize),
}

fn step() -> impl Strategy<Value = GroupHistoryStep> {
    let member_number = 1..5_u128;
    let assignor = prop::sample::select(vec![None, Some(Assignor::Range), Some(Assignor::RoundRobin)]);
    prop_oneof![
        3 => (member_number.clone(), 0..3_usize, assignor).prop_map(|(n, topics, a)| GroupHistoryStep::Join(n, topics, a)),
        6 => member_number.clone().prop_map(GroupHistoryStep::Heartbeat),
        6 => member_number.clone().prop_map(GroupHistoryStep::Release),
        1 => member_number.clone().prop_map(GroupHistoryStep::Expire),
        6 => (member_number, 0..6_u32, 0..100_u64, any::<bool>()).prop_map(|(n, p, o, old)| GroupHistoryStep::Commit(n, p, o, old)),
        1 => (1..6_u32).prop_map(GroupHistoryStep::AddPartitions),
        1 => (0..6_u32, 0..100_u64).prop_map(|(p, o)| GroupHistoryStep::Reset(p, o)),
        2 => (0..1_000_usize).prop_map(GroupHistoryStep::Replay),
    ]
}

/// A group, its simulated clients, and the committed offsets that an observer expects.
struct GroupHistoryModel {
    fixture: GroupRegistryFixture,
    clients: BTreeMap<u128, SimulatedMember>,
    committed: BTreeMap<TopicIdPartition, u64>,
    sent: Vec<GroupCommand>,
}

const SUBSCRIPTIONS: [&[&str]; 3] = [&["t"], &["t", "u"], &["*"]];

impl GroupHistoryModel {
    fn new() -> Self {
        let fixture = GroupRegistryFixture::new(&[("t", 1, 4), ("u", 2, 2)]);
        Self { fixture, clients: BTreeMap::new(), committed: BTreeMap::new(), sent: Vec::new() }
    }

    fn is_member(&self, n: u128) -> bool {
        self.fixture.groups.member(&self.fixture.id, member(n)).is_some()
    }

    /// Processes a heartbeat response: stops reading revoked partitions and starts reading assigned ones.
    fn heartbeat(&mut self, n: u128) {
        if !self.is_member(n) {
            self.clients.remove(&n);
            return;
        }
        let (member_epoch, assigned, revoked) =
            (self.fixture.epoch(n), self.fixture.assigned(n), self.fixture.to_release(n));
        let client = self.clients.entry(n).or_default();
        client.member_epoch = member_epoch;
        // The client also releases partitions that it never started to read, because only the coordinator
        // knows what was assigned in the meantime.
        client.unreleased = revoked.into_iter().collect();
        client.reading = assigned.into_iter().collect();
    }

    fn send(&mut self, command: GroupCommand) {
        self.deliver(&command);
        self.sent.push(command);
    }

    /// Applies a command and, if it is a successful commit, checks that no offset moved backwards.
    fn deliver(&mut self, command: &GroupCommand) {
        let Ok((GroupReply::Committed { rejected }, _)) = self.fixture.apply(command) else { return };
        let GroupCommand::Commit(commit) = command else { panic!("{command:?}") };
        for (index, offset) in (0..).zip(&commit.offsets) {
            if rejected.iter().all(|rejected| rejected.index != index) {
                let before = self.committed.insert(offset.topic_partition, offset.offset.0);
                assert!(
                    before.is_none_or(|before| before <= offset.offset.0),
                    "a committed offset moved backwards"
                );
            }
        }
    }

    fn run_step(&mut self, step: GroupHistoryStep) {
        match step {
            GroupHistoryStep::Join(n, subscription, assignor) => {
                self.send(GroupCommand::Join(JoinCommand {
                    assignor,
                    ..join(n, SUBSCRIPTIONS[subscription])
                }));
                self.heartbeat(n);
            }
            GroupHistoryStep::Heartbeat(n) => self.heartbeat(n),
            GroupHistoryStep::Release(n) => {
                let Some(client) = self.clients.get_mut(&n) else { return };
                let partitions = std::mem::take(&mut client.unreleased).into_iter().collect();
                let epoch = MemberEpoch(client.member_epoch);
                self.send(GroupCommand::Release { member: member(n), epoch, partitions });
            }
            GroupHistoryStep::Expire(n) => {
                self.fixture.apply_ignoring_errors(&GroupCommand::Expire { member: member(n), time_ms: 1 });
                // The client finds out later, but its local session timeout has already made it stop reading.
                self.clients.remove(&n);
            }
            GroupHistoryStep::Commit(n, partition, offset, other_topic) => {
                let member_epoch = self.clients.get(&n).map_or(1, |client| client.member_epoch);
                let target = tp(1 + u128::from(other_topic), partition);
                self.send(commit(Some((n, member_epoch)), &[(target, offset)]));
            }
            GroupHistoryStep::AddPartitions(partitions) => {
                let current = self.fixture.topics.0["u"].partitions;
                self.fixture.set_topic("u", 2, Some(partitions.max(current)));
            }
            GroupHistoryStep::Reset(partition, offset) => {
                let reset =
                    GroupCommand::Reset { offsets: vec![(tp(1, partition), Offset(offset))], time_ms: 1 };
                if self.fixture.apply(&reset).is_ok() {
                    self.committed.insert(tp(1, partition), offset);
                }
            }
            GroupHistoryStep::Replay(index) => {
                let Some(old) = self.sent.get(index.checked_rem(self.sent.len()).unwrap_or(0)).cloned()
                else {
                    return;
                };
                if !matches!(old, GroupCommand::Join(_)) {
                    self.deliver(&old);
                }
            }
        }
    }

    /// Asserts that no partition has two readers and that the committed offsets match the acknowledged
    /// commits.
    fn check(&self) {
        let mut readers: BTreeMap<TopicIdPartition, u128> = BTreeMap::new();
        for (n, client) in self.clients.iter().filter(|(n, _)| self.is_member(**n)) {
            for tp in &client.reading {
                if let Some(other) = readers.insert(*tp, *n) {
                    panic!("{tp:?} is read by {other} and {n}");
                }
            }
        }
        for (tp, offset) in &self.committed {
            assert_eq!(self.fixture.committed(*tp), Some(*offset));
        }
        let stored = self.fixture.groups.all().iter().map(|(id, entry)| {
            (id.clone(), GroupWithOffsets::new(reload(&entry.group), entry.offsets.clone()))
        });
        assert_eq!(
            ConsumerGroupRegistry::from_stored(stored.collect()),
            self.fixture.groups,
            "tracked sizes must match recomputed sizes"
        );
    }

    /// Lets all members send heartbeats and release partitions until the group is stable, then asserts that
    /// every partition has a reader.
    fn converge(&mut self) {
        for _ in 0..20 {
            for n in 1..5 {
                self.run_step(GroupHistoryStep::Heartbeat(n));
                self.check();
                self.run_step(GroupHistoryStep::Release(n));
                self.run_step(GroupHistoryStep::Heartbeat(n));
                self.check();
            }
        }
        let Some(entry) = self.fixture.groups.get(&self.fixture.id) else { return };
        let subscribed: BTreeSet<TopicId> = entry
            .group
            .members
            .values()
            .flat_map(|member| member.subscription.resolve(&self.fixture.topics))
            .collect();
        let read: BTreeSet<TopicIdPartition> =
            self.clients.values().flat_map(|client| client.reading.iter().copied()).collect();
        for topic in self.fixture.topics.0.values().filter(|topic| subscribed.contains(&topic.id)) {
            for partition in 0..topic.partitions {
                let tp = TopicIdPartition { topic: topic.id, partition: PartitionIndex(partition) };
                assert!(read.contains(&tp), "{tp:?} has no reader");
            }
        }
    }
}

impl GroupRegistryFixture {
    fn apply_ignoring_errors(&mut self, command: &GroupCommand) {
        // The group may not exist yet.
        let _ = self.apply(command);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(400))]
    #[test]
    fn random_histories_keep_single_ownership_and_monotonic_commits(
        steps in proptest::collection::vec(step(), 1..80)
    ) {
        let mut model = GroupHistoryModel::new();
        let mut generation = 0;
        for step in steps {
            model.run_step(step);
            model.check();
            let current = model.fixture.groups.get(&model.fixture.id).map_or(0, |entry| entry.group.generation.0);
            prop_assert!(current >= generation, "the generation must not decrease");
            generation = current;
        }
        model.converge();
    }
}
