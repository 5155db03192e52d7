//! Goal: a running group converts between the classic protocol and broker-side assignment without giving a
//! partition to two members (I12). Method: the metadata state machine and the coordinator's table, without Raft.

mod rolling_restart;

use std::collections::BTreeSet;

use uuid::Uuid;
use wire::error_code::ErrorCode;
use wire::ids::{GroupId, MemberEpoch, MemberId, Offset, PartitionIndex, TopicId, TopicIdPartition};

use crate::group::classic::{ClassicGroup, ClassicMember, SupportedProtocol};
use crate::group::{
    CommitterIdentity, GroupCommand, GroupReply, GroupWithOffsets, JoinCommand, Subscription,
};
use crate::metadata::command::{Command, CommandReply};
use crate::metadata::feature_level::MIXED_GROUPS;
use crate::metadata::state::tests::{MetadataFixture, new_topic};

const PARTITIONS: u32 = 6;
const NULL_USER_DATA: [u8; 4] = [0xff; 4];

fn group_id() -> GroupId {
    GroupId("g".into())
}

fn member(n: u128) -> MemberId {
    MemberId(Uuid::from_u128(n))
}

fn partition(index: u32) -> TopicIdPartition {
    TopicIdPartition { topic: TopicId(Uuid::from_u128(1)), partition: PartitionIndex(index) }
}

/// Encodes the topic `t` with these partitions.
fn partition_list(partitions: &BTreeSet<u32>) -> Vec<u8> {
    let mut bytes = b"\0\0\0\x01\0\x01t".to_vec();
    bytes.extend(u32::try_from(partitions.len()).unwrap().to_be_bytes());
    bytes.extend(partitions.iter().flat_map(|index| index.to_be_bytes()));
    bytes
}

fn assignment(partitions: &BTreeSet<u32>, user_data: &[u8]) -> Vec<u8> {
    [vec![0, 1], partition_list(partitions), user_data.to_vec()].concat()
}

fn classic_member(instance: Option<String>, owned: &BTreeSet<u32>) -> ClassicMember {
    let metadata =
        [b"\0\x01\0\0\0\x01\0\x01t".to_vec(), NULL_USER_DATA.to_vec(), partition_list(owned)].concat();
    let protocols = vec![SupportedProtocol { name: "range".into(), metadata }];
    ClassicMember {
        instance,
        protocols,
        session_timeout_ms: 10_000,
        rebalance_timeout_ms: 60_000,
        ..ClassicMember::default()
    }
}

fn consumer_join(member: MemberId, instance: Option<String>) -> GroupCommand {
    GroupCommand::Join(JoinCommand {
        member,
        instance,
        client_id: "c".into(),
        host: "h".into(),
        subscription: Subscription { topics: BTreeSet::from(["t".to_owned()]), ..Subscription::default() },
        assignor: None,
        session_timeout_ms: 10_000,
        take_over: true,
        time_ms: 1,
    })
}

/// A stable group in generation 5, whose only member has all partitions.
fn classic_group(user_data: &[u8]) -> ClassicGroup {
    let assignment = assignment(&(0..PARTITIONS).collect(), user_data);
    ClassicGroup {
        generation: 5,
        is_stable: true,
        protocol_type: "consumer".into(),
        protocol: "range".into(),
        leader: Some(member(1)),
        members: [(member(1), ClassicMember { assignment, ..classic_member(None, &BTreeSet::new()) })].into(),
    }
}

/// The replicated state of a cluster with one topic and one group.
struct ReplicatedGroup(MetadataFixture);

impl ReplicatedGroup {
    fn new(level: u32, group: ClassicGroup) -> Self {
        let mut cluster = Self(MetadataFixture::with_brokers(1));
        cluster.0.apply_ok(Command::RaiseLevel { level });
        cluster.0.apply_ok(Command::CreateTopic(new_topic(1, "t", PARTITIONS, 1)));
        cluster.apply(GroupCommand::StoreClassic { group, time_ms: 1 }).unwrap();
        cluster
    }

    fn apply(&mut self, command: GroupCommand) -> Result<GroupReply, ErrorCode> {
        match self.0.apply(Command::Group { id: group_id(), command }) {
            Ok(CommandReply::Group(reply)) => Ok(reply),
            Ok(other) => panic!("{other:?}"),
            Err(error) => Err(wire::api_error::ApiError::from(error).code),
        }
    }

    fn entry(&self) -> &GroupWithOffsets {
        self.0.state.image().consumer_groups.get(&group_id()).unwrap()
    }

    fn check_commit(&self, member: MemberId, generation: i32) -> Result<(), ErrorCode> {
        let (image, committer) = (self.0.state.image(), CommitterIdentity::Classic { member, generation });
        let checked = image.consumer_groups.check_commit(&group_id(), Some(committer), &[], image);
        checked.map(drop).map_err(|error| error.code())
    }
}

#[test]
fn group_that_cannot_be_converted_is_unchanged() {
    let standard = || classic_group(&NULL_USER_DATA);
    let mut repeated_instance = standard();
    repeated_instance.members.insert(member(3), classic_member(None, &BTreeSet::new()));
    repeated_instance.members.values_mut().for_each(|details| details.instance = Some("i".into()));
    for (level, group) in [
        (MIXED_GROUPS, repeated_instance),
        (MIXED_GROUPS - 1, standard()),
        (MIXED_GROUPS, ClassicGroup { protocol_type: "connect".into(), ..standard() }),
        (MIXED_GROUPS, classic_group(b"\0\0\0\x01x")),
    ] {
        let mut cluster = ReplicatedGroup::new(level, group);
        let before = cluster.entry().clone();
        assert_eq!(cluster.apply(consumer_join(member(2), None)), Err(ErrorCode::OtherGroupProtocol));
        assert_eq!(*cluster.entry(), before);
    }
}

#[test]
fn acknowledgement_releases_partitions_that_were_revoked_twice() {
    let mut cluster = ReplicatedGroup::new(MIXED_GROUPS, ClassicGroup::default());
    cluster.apply(consumer_join(member(1), None)).unwrap();
    cluster.apply(consumer_join(member(2), None)).unwrap();
    let known_epoch = cluster.entry().group.members[&member(1)].epoch;
    cluster.apply(GroupCommand::Expire { member: member(2), time_ms: 1 }).unwrap();
    cluster.apply(consumer_join(member(3), None)).unwrap();
    let assignment = &cluster.entry().group.assignment;
    assert_eq!(assignment.releasable(member(1), known_epoch, None), []);
    assert_eq!(assignment.releasable(member(1), known_epoch, Some(&BTreeSet::new())).len(), 3);
}

#[test]
fn mixed_group_fences_late_commits_and_late_classic_writes() {
    let mut cluster = ReplicatedGroup::new(MIXED_GROUPS, classic_group(&NULL_USER_DATA));
    cluster.apply(consumer_join(member(2), None)).unwrap();
    let reset = GroupCommand::Reset { offsets: vec![(partition(0), Offset(0))], time_ms: 1 };
    assert_eq!(cluster.apply(reset), Err(ErrorCode::GroupNotEmpty));
    assert_eq!(cluster.apply(GroupCommand::SetPaused { paused: true }), Err(ErrorCode::OtherGroupProtocol));
    for (owned, expected) in [(PARTITIONS, Ok(())), (0, Err(ErrorCode::IllegalGeneration))] {
        let details = classic_member(None, &(0..owned).collect());
        cluster.apply(GroupCommand::JoinMixed { member: member(1), is_new_id: false, details }).unwrap();
        assert_eq!(cluster.check_commit(member(1), 5), expected, "while the member owns {owned} partitions");
    }
    cluster.apply(GroupCommand::Expire { member: member(2), time_ms: 1 }).unwrap();
    assert_eq!((cluster.entry().classic_member_count(), cluster.check_commit(member(1), 6)), (1, Ok(())));
    let late = GroupCommand::StoreClassicAtEpoch {
        group: classic_group(&NULL_USER_DATA),
        epoch: MemberEpoch(0),
        time_ms: 1,
    };
    assert_eq!(cluster.apply(late), Err(ErrorCode::RebalanceInProgress));
}
