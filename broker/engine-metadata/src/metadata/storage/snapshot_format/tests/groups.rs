//! Goal: consumer groups round-trip through snapshots, without changing the format of the parts that predate
//! them.

use wire::error_code::ErrorCode;
use wire::ids::{LeaderEpoch, MemberEpoch, MemberId, Offset, PartitionIndex, TopicIdPartition};
use wire::topic_pattern::TopicPattern;

use super::*;
use crate::group::classic::{ClassicGroup, ClassicMember, SupportedProtocol};
use crate::group::{
    Assignor, CommitterIdentity, GroupError, GroupLimits, GroupReply, JoinCommand, KafkaCommitCommand,
    OffsetCommitCommand, PartitionOffsetCommit, RejectedOffset, Subscription,
};
use crate::metadata::command::CommandReplies;
use crate::metadata::command_error::MetadataCommandError;

fn member(n: u128) -> MemberId {
    MemberId(Uuid::from_u128(n))
}

fn topic_partition(topic: u128, partition: u32) -> TopicIdPartition {
    TopicIdPartition { topic: TopicId(Uuid::from_u128(topic)), partition: PartitionIndex(partition) }
}

fn join(n: u128) -> JoinCommand {
    JoinCommand {
        member: member(n),
        instance: (n == 1).then(|| "pod-1".into()),
        client_id: format!("c{n}"),
        host: "10.0.0.1".into(),
        subscription: Subscription {
            topics: BTreeSet::from(["orders".to_owned()]),
            patterns: BTreeSet::from([TopicPattern::parse("pay.>").unwrap()]),
        },
        assignor: (n == 2).then_some(Assignor::Range),
        session_timeout_ms: 10_000,
        take_over: false,
        time_ms: 3,
    }
}

fn offset(partition: TopicIdPartition, offset: u64, text: &str) -> PartitionOffsetCommit {
    let leader_epoch = offset.is_multiple_of(2).then_some(LeaderEpoch(7));
    PartitionOffsetCommit {
        topic_partition: partition,
        offset: Offset(offset),
        leader_epoch,
        metadata: text.to_owned(),
    }
}

fn commit(committer: Option<(MemberId, MemberEpoch)>, offsets: Vec<PartitionOffsetCommit>) -> GroupCommand {
    GroupCommand::Commit(OffsetCommitCommand { committer, offsets, time_ms: 5 })
}

/// Returns one command of each variant, in variant order.
fn every_command() -> Vec<GroupCommand> {
    vec![
        GroupCommand::Join(join(1)),
        GroupCommand::Release {
            member: member(1),
            epoch: MemberEpoch(2),
            partitions: vec![topic_partition(1, 300)],
        },
        GroupCommand::Leave { member: member(1), keep_assignment: true, time_ms: 9 },
        GroupCommand::Expire { member: member(1), time_ms: 9 },
        commit(Some((member(1), MemberEpoch(2))), vec![offset(topic_partition(1, 0), 300, "m")]),
        GroupCommand::Reset { offsets: vec![(topic_partition(1, 0), Offset(4))], time_ms: 9 },
        GroupCommand::DeleteOffsets { partitions: vec![topic_partition(1, 0)] },
        GroupCommand::Delete,
        GroupCommand::SetPaused { paused: true },
        GroupCommand::DeleteIfIdle { idle_since_ms: -1 },
        GroupCommand::StoreClassic { group: classic_group(3, &[1, 2]), time_ms: 9 },
        GroupCommand::RemoveClassic { members: vec![member(1)], time_ms: 9 },
        kafka_commit(CommitterIdentity::NonMember, 3),
    ]
}

/// Index of the first command variant that is specific to Kafka clients.
const FIRST_KAFKA_COMMAND: usize = 10;

fn classic_group(generation: i32, members: &[u128]) -> ClassicGroup {
    let protocol = |name: &str| SupportedProtocol { name: name.into(), metadata: vec![0, 200, 1] };
    let details = |n: &u128| ClassicMember {
        instance: (*n == 1).then(|| "pod-1".into()),
        client_id: format!("c{n}"),
        host: "10.0.0.1".into(),
        session_timeout_ms: 45_000,
        rebalance_timeout_ms: 300_000,
        joined_ms: 7,
        protocols: vec![protocol("range"), protocol("sticky")],
        assignment: vec![u8::try_from(*n).unwrap(); 3],
    };
    ClassicGroup {
        generation,
        is_stable: true,
        protocol_type: "consumer".into(),
        protocol: "range".into(),
        leader: members.first().copied().map(member),
        members: members.iter().map(|n| (member(*n), details(n))).collect(),
    }
}

fn kafka_commit(committer: CommitterIdentity, to: u64) -> GroupCommand {
    GroupCommand::CommitAsKafka(KafkaCommitCommand {
        committer,
        offsets: vec![offset(topic_partition(1, 0), to, "k")],
        time_ms: 6,
    })
}

/// Returns commands that create, expand, delete and purge topics while three groups use them.
fn history() -> Vec<Command> {
    let group_command = |id: &str, command| Command::Group { id: GroupId(id.into()), command };
    let topic = |id| TopicId(Uuid::from_u128(id));
    vec![
        group_command("billing", GroupCommand::Join(join(1))),
        Command::CreateTopic(new_topic(1, "orders", 300, 1)),
        group_command("billing", GroupCommand::Join(join(2))),
        Command::CreateTopic(new_topic(2, "pay.eu", 2, 1)),
        Command::AddPartitions { id: topic(2), total: 4 },
        group_command(
            "billing",
            commit(Some((member(1), MemberEpoch(5))), vec![offset(topic_partition(2, 3), 9, "")]),
        ),
        group_command(
            "tool",
            commit(
                None,
                vec![
                    offset(topic_partition(1, 0), 3, "x"),
                    offset(topic_partition(1, 299), 4, ""),
                    offset(topic_partition(2, 0), 5, "y"),
                ],
            ),
        ),
        group_command("tool", GroupCommand::DeleteOffsets { partitions: vec![topic_partition(1, 299)] }),
        group_command("billing", GroupCommand::SetPaused { paused: true }),
        Command::DeleteTopic { id: topic(2), time_ms: 20 },
        Command::PurgeTopic { id: topic(2) },
        group_command("gone", commit(None, vec![offset(topic_partition(1, 1), 1, "")])),
        group_command("gone", GroupCommand::Delete),
        group_command("billing", GroupCommand::Expire { member: member(2), time_ms: 30 }),
        group_command(
            "billing",
            GroupCommand::Reset { offsets: vec![(topic_partition(1, 256), Offset(4))], time_ms: 31 },
        ),
    ]
}

/// Returns the state after applying `history`. Some of its commands are expected to be rejected.
fn state_after_history() -> AppliedMetadataState {
    let mut cluster = MetadataFixture::with_brokers(1);
    history().into_iter().for_each(|command| drop(cluster.apply(command)));
    let image = cluster.state.image();
    assert_eq!(image.consumer_groups.all().len(), 2);
    let last = Some(LogPosition { term: 1, index: image.version });
    AppliedMetadataState { state: cluster.state, last, ..AppliedMetadataState::default() }
}

#[test]
fn snapshot_with_groups_round_trips_and_behaves_like_the_original() {
    let mut original = state_after_history();
    let bytes = original.encode_snapshot().unwrap();
    assert_eq!(bytes, state_after_history().encode_snapshot().unwrap());
    let mut restored = AppliedMetadataState::decode_snapshot(&bytes).unwrap();
    assert_same_state(&restored, &original);
    for (position, command) in history().iter().enumerate() {
        let index = 1_000 + position as u64;
        assert_eq!(original.state.apply(index, command), restored.state.apply(index, command));
    }
    assert_eq!(original.encode_snapshot().unwrap(), restored.encode_snapshot().unwrap());
}

#[test]
fn snapshot_that_predates_groups_decodes_without_groups() {
    let old: Vec<u8> = (0..GOLDEN_EMPTY_SNAPSHOT.len() / 2)
        .map(|position| {
            u8::from_str_radix(&GOLDEN_EMPTY_SNAPSHOT[2 * position..2 * position + 2], 16).unwrap()
        })
        .collect();
    let restored = AppliedMetadataState::decode_snapshot(&old).unwrap();
    assert!(restored.state.image().consumer_groups.all().is_empty());
    let groups = state_after_history().encode_snapshot().unwrap();
    let (first, rest) = raft_store::envelope_codec::split_first(&groups).unwrap();
    assert!(!rest.is_empty());
    let restored = AppliedMetadataState::decode_snapshot(first).unwrap();
    assert_eq!(
        restored.state.image().topics,
        state_after_history().state.image().topics,
        "the format of the first envelope must not change"
    );
}

#[test]
fn group_tagged_fields_are_stored_and_deleted_with_the_group() {
    let mut cluster = MetadataFixture::with_brokers(1);
    cluster.apply_ok(Command::RaiseLevel { level: crate::metadata::feature_level::NEWEST });
    cluster.apply_ok(Command::CreateTopic(new_topic(1, "orders", 1, 1)));
    let group_command = |command| Command::Group { id: GroupId("tool".into()), command };
    cluster.apply_ok(group_command(commit(None, vec![offset(topic_partition(1, 0), 3, "")])));
    let applied = |cluster: &MetadataFixture| {
        let last = Some(LogPosition { term: 1, index: cluster.state.image().version });
        AppliedMetadataState { state: cluster.state.clone(), last, ..AppliedMetadataState::default() }
    };
    let before = applied(&cluster);
    assert_eq!(before.state.image().group_fields.len(), 1);
    assert_same_state(
        &AppliedMetadataState::decode_snapshot(&before.encode_snapshot().unwrap()).unwrap(),
        &before,
    );

    cluster.apply_ok(group_command(GroupCommand::Delete));
    assert!(cluster.state.image().group_fields.is_empty());
}

#[test]
fn large_groups_span_several_parts_and_inconsistent_parts_are_rejected() {
    let mut cluster = MetadataFixture::with_brokers(1);
    cluster.apply_ok(Command::CreateTopic(new_topic(1, "orders", 1_000, 1)));
    let text = "x".repeat(4_000);
    for n in 0..3 {
        let offsets = (0..1_000).map(|p| offset(topic_partition(1, p), 1, &text)).collect();
        cluster.apply_ok(Command::Group { id: GroupId(format!("g{n}")), command: commit(None, offsets) });
    }
    let last = Some(LogPosition { term: 1, index: cluster.state.image().version });
    let applied = AppliedMetadataState { state: cluster.state, last, ..AppliedMetadataState::default() };
    let bytes = applied.encode_snapshot().unwrap();
    assert_same_state(&AppliedMetadataState::decode_snapshot(&bytes).unwrap(), &applied);
    let (first, mut rest) = raft_store::envelope_codec::split_first(&bytes).unwrap();
    let mut parts = Vec::new();
    while !rest.is_empty() {
        let (part, remaining) = raft_store::envelope_codec::split_first(rest).unwrap();
        parts.push(part.to_vec());
        rest = remaining;
    }
    assert!(parts.len() >= 3, "{} parts", parts.len());
    let largest = parts.iter().map(Vec::len).max().unwrap();
    assert!(largest < 6 << 20 && bytes.len() < GroupLimits::default().bytes, "{largest} of {}", bytes.len());
    let duplicated = [first, &parts[0], &parts[0]].concat();
    assert!(AppliedMetadataState::decode_snapshot(&duplicated).is_err(), "duplicate part");
    let orphaned_offsets = [first, &parts[parts.len() - 1]].concat();
    assert!(AppliedMetadataState::decode_snapshot(&orphaned_offsets).is_err(), "offsets without their group");
    assert!(AppliedMetadataState::decode_snapshot(&bytes[..bytes.len() - 1]).is_err(), "truncated snapshot");
}

/// The order of the variants is part of the format, so a variant's index must never change.
#[test]
fn group_command_encoding_is_stable() {
    let all = every_command();
    for (variant_index, command) in all.iter().enumerate() {
        let wrapped = Command::Group { id: GroupId("g".into()), command: command.clone() };
        let bytes = encode_commands(std::slice::from_ref(&wrapped)).unwrap();
        // Layout: 12-byte envelope header, command count (1), `Command` variant 17, length of the group id,
        // its one character, and the `GroupCommand` variant.
        assert_eq!((bytes[13], usize::from(bytes[16])), (17, variant_index), "{command:?}");
        assert_eq!(decode_commands(&bytes).unwrap(), [wrapped]);
    }
    let all: Vec<Command> =
        all.into_iter().map(|command| Command::Group { id: GroupId("g".into()), command }).collect();
    let bytes = encode_commands(&all[..FIRST_KAFKA_COMMAND]).unwrap();
    assert_eq!((bytes.len(), crc32c::crc32c(&bytes)), GOLDEN_GROUP_COMMANDS);
    let bytes = encode_commands(&all[FIRST_KAFKA_COMMAND..]).unwrap();
    assert_eq!((bytes.len(), crc32c::crc32c(&bytes)), GOLDEN_KAFKA_COMMANDS);
    let commit_bytes = encode_commands(&all[4..5]).unwrap();
    assert_eq!(hex(&commit_bytes[12..]), GOLDEN_COMMIT);
}

#[test]
fn snapshot_with_groups_matches_golden_bytes() {
    let bytes = state_after_history().encode_snapshot().unwrap();
    let (_, groups) = raft_store::envelope_codec::split_first(&bytes).unwrap();
    assert_eq!((groups.len(), crc32c::crc32c(groups)), GOLDEN_GROUPS);
}

/// Goal: groups that use Kafka's classic protocol coexist with other groups, both in the image and in
/// snapshots.
#[test]
fn classic_group_members_are_stored_and_share_offsets_with_native_members() {
    let group_command = |command| Command::Group { id: GroupId("kafka".into()), command };
    let classic_member = |n, generation| CommitterIdentity::Classic { member: member(n), generation };
    let mut cluster = MetadataFixture::with_brokers(1);
    cluster.apply_ok(Command::CreateTopic(new_topic(1, "orders", 2, 1)));
    cluster.apply_ok(group_command(kafka_commit(CommitterIdentity::NonMember, 9)));
    cluster
        .apply_ok(group_command(GroupCommand::StoreClassic { group: classic_group(1, &[1, 2]), time_ms: 9 }));
    let error_code = |cluster: &mut MetadataFixture, command| match cluster.apply(group_command(command)) {
        Ok(_) => None,
        Err(MetadataCommandError::Group(error)) => Some(error.code()),
        Err(other) => panic!("{other}"),
    };
    assert_eq!(error_code(&mut cluster, GroupCommand::Join(join(3))), Some(ErrorCode::OtherGroupProtocol));
    assert_eq!(error_code(&mut cluster, GroupCommand::Delete), Some(ErrorCode::GroupNotEmpty));
    let reset = GroupCommand::Reset { offsets: vec![(topic_partition(1, 0), Offset(4))], time_ms: 9 };
    assert_eq!(error_code(&mut cluster, reset.clone()), Some(ErrorCode::GroupNotEmpty));
    assert_eq!(
        error_code(&mut cluster, kafka_commit(CommitterIdentity::NonMember, 3)),
        Some(ErrorCode::NotOwner)
    );
    assert_eq!(
        error_code(&mut cluster, kafka_commit(classic_member(3, 1), 3)),
        Some(ErrorCode::UnknownMember)
    );
    assert_eq!(
        error_code(&mut cluster, kafka_commit(classic_member(2, 0), 3)),
        Some(ErrorCode::IllegalGeneration)
    );
    assert_eq!(
        error_code(&mut cluster, kafka_commit(classic_member(2, 1), 3)),
        None,
        "a Kafka client may commit a lower offset"
    );
    let entry = |cluster: &MetadataFixture| {
        cluster.state.image().consumer_groups.get(&GroupId("kafka".into())).cloned()
    };
    let before = entry(&cluster).unwrap();
    assert_eq!((before.member_count(), before.idle_since_ms()), (2, None));
    assert_eq!(before.committed(topic_partition(1, 0)).map(|committed| committed.offset), Some(Offset(3)));

    let last = LogPosition { term: 1, index: cluster.state.image().version };
    let applied = AppliedMetadataState {
        state: cluster.state.clone(),
        last: Some(last),
        ..AppliedMetadataState::default()
    };
    let bytes = applied.encode_snapshot().unwrap();
    assert_same_state(&AppliedMetadataState::decode_snapshot(&bytes).unwrap(), &applied);
    let (_, rest) = raft_store::envelope_codec::split_first(&bytes).unwrap();
    assert_eq!((rest.len(), crc32c::crc32c(rest)), GOLDEN_CLASSIC);

    cluster.apply_ok(group_command(GroupCommand::RemoveClassic { members: vec![member(1)], time_ms: 10 }));
    assert!(
        !entry(&cluster).unwrap().classic.as_ref().unwrap().is_stable,
        "the remaining members must rebalance"
    );
    cluster.apply_ok(group_command(GroupCommand::RemoveClassic { members: vec![member(2)], time_ms: 11 }));
    assert_eq!(entry(&cluster).unwrap().idle_since_ms(), Some(11));
    assert_eq!(error_code(&mut cluster, reset), None);
    assert_eq!(
        error_code(&mut cluster, GroupCommand::Join(join(3))),
        None,
        "an empty group can switch protocols"
    );
    let keep = GroupCommand::StoreClassic { group: classic_group(2, &[1]), time_ms: 12 };
    assert_eq!(error_code(&mut cluster, keep), Some(ErrorCode::OtherGroupProtocol));
}

#[test]
fn member_protocol_survives_a_snapshot() {
    let id = GroupId("g".into());
    let group_command = |command| Command::Group { id: id.clone(), command };
    let mut cluster = MetadataFixture::with_brokers(1);
    cluster.apply_ok(Command::CreateTopic(new_topic(1, "orders", 2, 1)));
    cluster.apply_ok(group_command(GroupCommand::Join(join(1))));
    cluster.apply_ok(group_command(GroupCommand::Join(join(2))));
    // A member that joined below feature level 14 joins again with its next heartbeat.
    let rejoin = group_command(GroupCommand::JoinAsKafka(join(2)));
    assert_eq!(encode_commands(std::slice::from_ref(&rejoin)).unwrap()[16], 16, "variant index");
    cluster.apply_ok(rejoin);
    let last = Some(LogPosition { term: 1, index: cluster.state.image().version });
    let applied = AppliedMetadataState { state: cluster.state, last, ..AppliedMetadataState::default() };
    let restored = AppliedMetadataState::decode_snapshot(&applied.encode_snapshot().unwrap()).unwrap();
    assert_same_state(&restored, &applied);
    let image = restored.state.image();
    let flags = [1, 2].map(|n| image.consumer_groups.member(&id, member(n)).unwrap().1.is_kafka_reader);
    assert_eq!(flags, [false, true]);
}

#[test]
fn matches_of_a_regular_expression_are_shared_and_survive_a_snapshot() {
    let id = GroupId("g".into());
    let join_with = |n, added: &[&str]| {
        let regex = crate::group::TopicRegex { expression: "logs.*".into(), permission_scope: "ann".into() };
        let added = added.iter().map(|name| (*name).to_owned()).collect();
        let change = crate::group::RegexMatchChange { regex, added, removed: Vec::new() };
        let command = GroupCommand::JoinWithRegex { join: join(n), is_kafka_reader: true, change };
        Command::Group { id: id.clone(), command }
    };
    assert_eq!(encode_commands(&[join_with(1, &[])]).unwrap()[16], 17, "variant index");
    let mut cluster = MetadataFixture::with_brokers(1);
    cluster.apply_ok(Command::CreateTopic(new_topic(1, "logs", 2, 1)));
    cluster.apply_ok(join_with(1, &["logs"]));
    cluster.apply_ok(join_with(2, &[]));
    let last = Some(LogPosition { term: 1, index: cluster.state.image().version });
    let applied =
        AppliedMetadataState { state: cluster.state.clone(), last, ..AppliedMetadataState::default() };
    let restored = AppliedMetadataState::decode_snapshot(&applied.encode_snapshot().unwrap()).unwrap();
    assert_same_state(&restored, &applied);

    cluster.state = restored.state;
    for (n, partitions) in [(1, 2), (2, 0)] {
        let command = GroupCommand::Leave { member: member(n), keep_assignment: false, time_ms: 1 };
        cluster.apply_ok(Command::Group { id: id.clone(), command });
        let image = cluster.state.image();
        let group = &image.consumer_groups.get(&id).unwrap().group;
        assert_eq!(group.assignment.owned_by(member(2)).count(), partitions);
        assert_eq!(group.members.regexes().count(), usize::from(partitions > 0));
    }
}

#[test]
fn mixed_group_encoding_is_stable() {
    fn payload<T: serde::Serialize>(value: &T) -> Vec<u8> {
        codec::encode(codec::FIELD, value).unwrap().split_off(12)
    }
    let group = classic_group(3, &[1]);
    let (details, epoch) = (group.members[&member(1)].clone(), MemberEpoch(7));
    let (id_bytes, details_bytes, group_bytes) = (payload(&member(1)), payload(&details), payload(&group));
    let join = GroupCommand::JoinMixed { member: member(1), is_new_id: true, details: details.clone() };
    assert_eq!(payload(&join), [vec![14], id_bytes, vec![1], details_bytes.clone()].concat());
    let store = GroupCommand::StoreClassicAtEpoch { group, epoch, time_ms: 9 };
    assert_eq!(payload(&store), [vec![15], group_bytes, vec![7, 18]].concat());
    let stored = crate::group::ClassicMembership { details, generation: 3, epoch, is_revoking: true };
    assert_eq!(payload(&stored), [details_bytes, vec![6, 7, 1]].concat());
}

#[test]
fn group_reply_and_error_encoding_is_stable() {
    let rejected = |error| Err(MetadataCommandError::Group(error));
    let (partition, member) = (topic_partition(1, 2), member(3));
    let limit = GroupError::LimitExceeded { resource: "w".into(), limit: 6 };
    let results = vec![
        Ok(CommandReply::Group(GroupReply::Done)),
        Ok(CommandReply::Group(GroupReply::Joined { epoch: MemberEpoch(2), generation: 3.into() })),
        Ok(CommandReply::Group(GroupReply::Committed {
            rejected: vec![RejectedOffset {
                index: 1,
                error: GroupError::NotOwner { topic_partition: partition },
            }],
        })),
        rejected(GroupError::UnknownGroup { group: GroupId("g".into()) }),
        rejected(GroupError::UnknownMember { member }),
        rejected(GroupError::FencedEpoch { requested: MemberEpoch(1), current: MemberEpoch(2) }),
        rejected(GroupError::StaleEpoch {
            topic_partition: partition,
            requested: MemberEpoch(1),
            assigned_epoch: MemberEpoch(2),
        }),
        rejected(GroupError::NotOwner { topic_partition: partition }),
        rejected(GroupError::MembersOnly { members: 4 }),
        rejected(GroupError::OffsetRegression {
            topic_partition: partition,
            requested: Offset(1),
            committed: Offset(2),
        }),
        rejected(GroupError::InstanceInUse { instance: "i".into() }),
        rejected(GroupError::NotEmpty { members: 5 }),
        rejected(GroupError::PartitionInUse { topic_partition: partition }),
        rejected(limit),
        rejected(GroupError::MetadataTooLarge { bytes: 7, limit: 8 }),
        rejected(GroupError::UnknownPartition { topic_partition: partition }),
        rejected(GroupError::NotIdle),
    ];
    let replies = CommandReplies { index: 1, results };
    let bytes = codec::encode(codec::RESPONSE, &replies).unwrap();
    assert_eq!(codec::decode::<CommandReplies>(codec::RESPONSE, &bytes).unwrap(), replies);
    assert_eq!((bytes.len(), crc32c::crc32c(&bytes)), GOLDEN_REPLIES);
    let results = vec![
        rejected(GroupError::InconsistentProtocol { protocol_type: "s".into() }),
        rejected(GroupError::IllegalGeneration { requested: 1, current: -2 }),
        rejected(GroupError::FencedInstance { instance: "i".into() }),
        rejected(GroupError::UnknownInstance { instance: "i".into() }),
        rejected(GroupError::Rebalancing),
    ];
    let bytes = codec::encode(codec::RESPONSE, &CommandReplies { index: 1, results }).unwrap();
    assert_eq!((bytes.len(), crc32c::crc32c(&bytes)), GOLDEN_KAFKA_REPLIES);
}

const GOLDEN_GROUP_COMMANDS: (usize, u32) = (274, 4_234_742_105);
const GOLDEN_KAFKA_COMMANDS: (usize, u32) = (242, 1_721_943_848);
const GOLDEN_KAFKA_REPLIES: (usize, u32) = (37, 892_182_131);
const GOLDEN_CLASSIC: (usize, u32) = (249, 2_686_517_781);
const GOLDEN_COMMIT: &str = "011101670401100000000000000000000000000000000102011000000000\
    00000000000000000000000100fb2c010107016d0a";
const GOLDEN_GROUPS: (usize, u32) = (17_071, 165_471_036);
const GOLDEN_REPLIES: (usize, u32) = (212, 975_021_799);
