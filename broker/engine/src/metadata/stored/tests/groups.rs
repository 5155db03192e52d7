//! Goal: consumer groups round-trip through snapshots, without changing the format of the parts that predate
//! them.

use wire::error_code::ErrorCode;
use wire::ids::{LeaderEpoch, MemberEpoch, MemberId, Offset, PartitionIndex, TopicIdPartition};
use wire::topic_pattern::TopicPattern;

use super::*;
use crate::group::classic::{ClassicGroup, ClassicMember, ClassicProtocol};
use crate::group::{
    Assignor, Commit, CommitOffset, Committer, GROUPS_BYTES_MAX, GroupError, GroupReply, Join, KafkaCommit,
    Refused, Subscription,
};
use crate::metadata::command::Replies;
use crate::metadata::error::MetaError;

fn member(n: u128) -> MemberId {
    MemberId(Uuid::from_u128(n))
}

fn at(topic: u128, partition: u32) -> TopicIdPartition {
    TopicIdPartition { topic: TopicId(Uuid::from_u128(topic)), partition: PartitionIndex(partition) }
}

fn join(n: u128) -> Join {
    Join {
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

fn offset(at: TopicIdPartition, offset: u64, text: &str) -> CommitOffset {
    let leader_epoch = offset.is_multiple_of(2).then_some(LeaderEpoch(7));
    CommitOffset { at, offset: Offset(offset), leader_epoch, metadata: text.to_owned() }
}

fn commit(by: Option<(MemberId, MemberEpoch)>, offsets: Vec<CommitOffset>) -> GroupCommand {
    GroupCommand::Commit(Commit { by, offsets, time_ms: 5 })
}

/// Returns one command of each variant, in variant order.
fn every_command() -> Vec<GroupCommand> {
    vec![
        GroupCommand::Join(join(1)),
        GroupCommand::Release { member: member(1), epoch: MemberEpoch(2), partitions: vec![at(1, 300)] },
        GroupCommand::Leave { member: member(1), keep_place: true, time_ms: 9 },
        GroupCommand::Expire { member: member(1), time_ms: 9 },
        commit(Some((member(1), MemberEpoch(2))), vec![offset(at(1, 0), 300, "m")]),
        GroupCommand::Reset { offsets: vec![(at(1, 0), Offset(4))], time_ms: 9 },
        GroupCommand::DeleteOffsets { partitions: vec![at(1, 0)] },
        GroupCommand::Delete,
        GroupCommand::SetPaused { paused: true },
        GroupCommand::Forget { idle_since_ms: -1 },
        GroupCommand::KeepClassic { group: classic(3, &[1, 2]), time_ms: 9 },
        GroupCommand::RemoveClassic { members: vec![member(1)], time_ms: 9 },
        as_kafka(Committer::Nobody, 3),
    ]
}

/// Index of the first command variant that is specific to Kafka clients.
const KAFKA: usize = 10;

fn classic(generation: i32, members: &[u128]) -> ClassicGroup {
    let protocol = |name: &str| ClassicProtocol { name: name.into(), metadata: vec![0, 200, 1] };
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
        settled: true,
        protocol_type: "consumer".into(),
        protocol: "range".into(),
        leader: members.first().copied().map(member),
        members: members.iter().map(|n| (member(*n), details(n))).collect(),
    }
}

fn as_kafka(by: Committer, to: u64) -> GroupCommand {
    GroupCommand::CommitAsKafka(KafkaCommit { by, offsets: vec![offset(at(1, 0), to, "k")], time_ms: 6 })
}

/// Returns commands that create, expand, delete and purge topics while three groups use them.
fn history() -> Vec<Command> {
    let of = |id: &str, command| Command::Group { id: GroupId(id.into()), command };
    let topic = |id| TopicId(Uuid::from_u128(id));
    vec![
        of("billing", GroupCommand::Join(join(1))),
        Command::CreateTopic(create(1, "orders", 300, 1)),
        of("billing", GroupCommand::Join(join(2))),
        Command::CreateTopic(create(2, "pay.eu", 2, 1)),
        Command::AddPartitions { id: topic(2), total: 4 },
        of("billing", commit(Some((member(1), MemberEpoch(5))), vec![offset(at(2, 3), 9, "")])),
        of(
            "tool",
            commit(None, vec![offset(at(1, 0), 3, "x"), offset(at(1, 299), 4, ""), offset(at(2, 0), 5, "y")]),
        ),
        of("tool", GroupCommand::DeleteOffsets { partitions: vec![at(1, 299)] }),
        of("billing", GroupCommand::SetPaused { paused: true }),
        Command::DeleteTopic { id: topic(2), time_ms: 20 },
        Command::PurgeTopic { id: topic(2) },
        of("gone", commit(None, vec![offset(at(1, 1), 1, "")])),
        of("gone", GroupCommand::Delete),
        of("billing", GroupCommand::Expire { member: member(2), time_ms: 30 }),
        of("billing", GroupCommand::Reset { offsets: vec![(at(1, 256), Offset(4))], time_ms: 31 }),
    ]
}

/// Returns the state after applying `history`. Some of its commands are expected to be rejected.
fn lived() -> Applied {
    let mut cluster = Cluster::of(1);
    history().into_iter().for_each(|command| drop(cluster.apply(command)));
    let image = cluster.state.image();
    assert_eq!(image.consumer_groups.all().len(), 2);
    let last = Some(LogPosition { term: 1, index: image.version });
    Applied { state: cluster.state, last, ..Applied::default() }
}

#[test]
fn a_snapshot_with_groups_reads_back_and_goes_on_like_the_state_itself() {
    let mut straight = lived();
    let bytes = straight.encode_snapshot().unwrap();
    assert_eq!(bytes, lived().encode_snapshot().unwrap());
    let mut restored = Applied::decode_snapshot(&bytes).unwrap();
    same(&restored, &straight);
    for (at, command) in history().iter().enumerate() {
        let index = 1_000 + at as u64;
        assert_eq!(straight.state.apply(index, command), restored.state.apply(index, command));
    }
    assert_eq!(straight.encode_snapshot().unwrap(), restored.encode_snapshot().unwrap());
}

#[test]
fn a_snapshot_from_before_there_were_groups_opens_without_any() {
    let old: Vec<u8> = (0..GOLDEN_EMPTY_SNAPSHOT.len() / 2)
        .map(|at| u8::from_str_radix(&GOLDEN_EMPTY_SNAPSHOT[2 * at..2 * at + 2], 16).unwrap())
        .collect();
    let read = Applied::decode_snapshot(&old).unwrap();
    assert!(read.state.image().consumer_groups.all().is_empty());
    let groups = lived().encode_snapshot().unwrap();
    let (first, rest) = raft_store::codec::split_first(&groups).unwrap();
    assert!(!rest.is_empty());
    let read = Applied::decode_snapshot(first).unwrap();
    assert_eq!(
        read.state.image().topics,
        lived().state.image().topics,
        "the format of the first envelope must not change"
    );
}

#[test]
fn what_a_group_gained_is_stored_beside_it_and_goes_with_it() {
    let mut cluster = Cluster::of(1);
    cluster.fine(Command::RaiseLevel { level: crate::metadata::level::NEWEST });
    cluster.fine(Command::CreateTopic(create(1, "orders", 1, 1)));
    let of = |command| Command::Group { id: GroupId("tool".into()), command };
    cluster.fine(of(commit(None, vec![offset(at(1, 0), 3, "")])));
    let applied = |cluster: &Cluster| {
        let last = Some(LogPosition { term: 1, index: cluster.state.image().version });
        Applied { state: cluster.state.clone(), last, ..Applied::default() }
    };
    let before = applied(&cluster);
    assert_eq!(before.state.image().group_fields.len(), 1);
    same(&Applied::decode_snapshot(&before.encode_snapshot().unwrap()).unwrap(), &before);

    cluster.fine(of(GroupCommand::Delete));
    assert!(cluster.state.image().group_fields.is_empty());
}

#[test]
fn many_groups_become_several_parts_and_contradictions_are_refused() {
    let mut cluster = Cluster::of(1);
    cluster.fine(Command::CreateTopic(create(1, "orders", 1_000, 1)));
    let text = "x".repeat(4_000);
    for n in 0..3 {
        let offsets = (0..1_000).map(|p| offset(at(1, p), 1, &text)).collect();
        cluster.fine(Command::Group { id: GroupId(format!("g{n}")), command: commit(None, offsets) });
    }
    let last = Some(LogPosition { term: 1, index: cluster.state.image().version });
    let applied = Applied { state: cluster.state, last, ..Applied::default() };
    let bytes = applied.encode_snapshot().unwrap();
    same(&Applied::decode_snapshot(&bytes).unwrap(), &applied);
    let (first, mut rest) = raft_store::codec::split_first(&bytes).unwrap();
    let mut parts = Vec::new();
    while !rest.is_empty() {
        let (part, behind) = raft_store::codec::split_first(rest).unwrap();
        parts.push(part.to_vec());
        rest = behind;
    }
    assert!(parts.len() >= 3, "{} parts", parts.len());
    let largest = parts.iter().map(Vec::len).max().unwrap();
    assert!(largest < 6 << 20 && bytes.len() < GROUPS_BYTES_MAX, "{largest} of {}", bytes.len());
    let twice = [first, &parts[0], &parts[0]].concat();
    assert!(Applied::decode_snapshot(&twice).is_err(), "duplicate part");
    let without = [first, &parts[parts.len() - 1]].concat();
    assert!(Applied::decode_snapshot(&without).is_err(), "offsets without their group");
    assert!(Applied::decode_snapshot(&bytes[..bytes.len() - 1]).is_err(), "truncated snapshot");
}

/// The order of the variants is part of the format, so a variant's index must never change.
#[test]
fn every_group_command_keeps_its_number_and_its_bytes() {
    let all = every_command();
    for (number, command) in all.iter().enumerate() {
        let whole = Command::Group { id: GroupId("g".into()), command: command.clone() };
        let bytes = encode_commands(std::slice::from_ref(&whole)).unwrap();
        // Layout: 12-byte envelope header, command count (1), `Command` variant 17, length of the group id,
        // its one character, and the `GroupCommand` variant.
        assert_eq!((bytes[13], usize::from(bytes[16])), (17, number), "{command:?}");
        assert_eq!(decode_commands(&bytes).unwrap(), [whole]);
    }
    let all: Vec<Command> =
        all.into_iter().map(|command| Command::Group { id: GroupId("g".into()), command }).collect();
    let bytes = encode_commands(&all[..KAFKA]).unwrap();
    assert_eq!((bytes.len(), crc32c::crc32c(&bytes)), GOLDEN_GROUP_COMMANDS);
    let bytes = encode_commands(&all[KAFKA..]).unwrap();
    assert_eq!((bytes.len(), crc32c::crc32c(&bytes)), GOLDEN_KAFKA_COMMANDS);
    let one = encode_commands(&all[4..5]).unwrap();
    assert_eq!(hex(&one[12..]), GOLDEN_COMMIT);
}

#[test]
fn a_snapshot_with_groups_has_these_bytes() {
    let bytes = lived().encode_snapshot().unwrap();
    let (_, groups) = raft_store::codec::split_first(&bytes).unwrap();
    assert_eq!((groups.len(), crc32c::crc32c(groups)), GOLDEN_GROUPS);
}

/// Goal: groups that use Kafka's classic protocol coexist with other groups, both in the image and in
/// snapshots.
#[test]
fn members_of_the_classic_protocol_are_stored_and_share_the_offsets_with_all_others() {
    let of = |command| Command::Group { id: GroupId("kafka".into()), command };
    let by = |n, generation| Committer::Classic { member: member(n), generation };
    let mut cluster = Cluster::of(1);
    cluster.fine(Command::CreateTopic(create(1, "orders", 2, 1)));
    cluster.fine(of(as_kafka(Committer::Nobody, 9)));
    cluster.fine(of(GroupCommand::KeepClassic { group: classic(1, &[1, 2]), time_ms: 9 }));
    let code = |cluster: &mut Cluster, command| match cluster.apply(of(command)) {
        Ok(_) => None,
        Err(MetaError::Group(error)) => Some(error.code()),
        Err(other) => panic!("{other}"),
    };
    assert_eq!(code(&mut cluster, GroupCommand::Join(join(3))), Some(ErrorCode::OtherGroupProtocol));
    assert_eq!(code(&mut cluster, GroupCommand::Delete), Some(ErrorCode::GroupNotEmpty));
    let reset = GroupCommand::Reset { offsets: vec![(at(1, 0), Offset(4))], time_ms: 9 };
    assert_eq!(code(&mut cluster, reset.clone()), Some(ErrorCode::GroupNotEmpty));
    assert_eq!(code(&mut cluster, as_kafka(Committer::Nobody, 3)), Some(ErrorCode::NotOwner));
    assert_eq!(code(&mut cluster, as_kafka(by(3, 1), 3)), Some(ErrorCode::UnknownMember));
    assert_eq!(code(&mut cluster, as_kafka(by(2, 0), 3)), Some(ErrorCode::IllegalGeneration));
    assert_eq!(code(&mut cluster, as_kafka(by(2, 1), 3)), None, "a Kafka client may commit a lower offset");
    let entry =
        |cluster: &Cluster| cluster.state.image().consumer_groups.get(&GroupId("kafka".into())).cloned();
    let before = entry(&cluster).unwrap();
    assert_eq!((before.members(), before.idle_since_ms()), (2, None));
    assert_eq!(before.committed(at(1, 0)).map(|committed| committed.offset), Some(Offset(3)));

    let last = LogPosition { term: 1, index: cluster.state.image().version };
    let applied = Applied { state: cluster.state.clone(), last: Some(last), ..Applied::default() };
    let bytes = applied.encode_snapshot().unwrap();
    same(&Applied::decode_snapshot(&bytes).unwrap(), &applied);
    let (_, rest) = raft_store::codec::split_first(&bytes).unwrap();
    assert_eq!((rest.len(), crc32c::crc32c(rest)), GOLDEN_CLASSIC);

    cluster.fine(of(GroupCommand::RemoveClassic { members: vec![member(1)], time_ms: 10 }));
    assert!(
        !entry(&cluster).unwrap().classic.as_ref().unwrap().settled,
        "the remaining members must rebalance"
    );
    cluster.fine(of(GroupCommand::RemoveClassic { members: vec![member(2)], time_ms: 11 }));
    assert_eq!(entry(&cluster).unwrap().idle_since_ms(), Some(11));
    assert_eq!(code(&mut cluster, reset), None);
    assert_eq!(code(&mut cluster, GroupCommand::Join(join(3))), None, "an empty group can switch protocols");
    let keep = GroupCommand::KeepClassic { group: classic(2, &[1]), time_ms: 12 };
    assert_eq!(code(&mut cluster, keep), Some(ErrorCode::OtherGroupProtocol));
}

#[test]
fn replies_and_refusals_of_groups_keep_their_bytes() {
    let refused = |error| Err(MetaError::Group(error));
    let (at, member) = (at(1, 2), member(3));
    let limit = GroupError::Limit { what: "w".into(), most: 6 };
    let results = vec![
        Ok(CommandReply::Group(GroupReply::Done)),
        Ok(CommandReply::Group(GroupReply::Joined { epoch: MemberEpoch(2), generation: 3.into() })),
        Ok(CommandReply::Group(GroupReply::Committed {
            refused: vec![Refused { at: 1, error: GroupError::NotOwner { at } }],
        })),
        refused(GroupError::UnknownGroup { group: GroupId("g".into()) }),
        refused(GroupError::UnknownMember { member }),
        refused(GroupError::FencedEpoch { given: MemberEpoch(1), known: MemberEpoch(2) }),
        refused(GroupError::Stale { at, given: MemberEpoch(1), since: MemberEpoch(2) }),
        refused(GroupError::NotOwner { at }),
        refused(GroupError::MembersOnly { members: 4 }),
        refused(GroupError::GoesBack { at, given: Offset(1), committed: Offset(2) }),
        refused(GroupError::InstanceInUse { instance: "i".into() }),
        refused(GroupError::NotEmpty { members: 5 }),
        refused(GroupError::Owned { at }),
        refused(limit),
        refused(GroupError::MetadataTooLarge { bytes: 7, most: 8 }),
        refused(GroupError::UnknownPartition { at }),
        refused(GroupError::NotIdle),
    ];
    let replies = Replies { index: 1, results };
    let bytes = codec::encode(codec::ANSWER, &replies).unwrap();
    assert_eq!(codec::decode::<Replies>(codec::ANSWER, &bytes).unwrap(), replies);
    assert_eq!((bytes.len(), crc32c::crc32c(&bytes)), GOLDEN_REPLIES);
    let results = vec![
        refused(GroupError::OtherProtocol { spoken: "s".into() }),
        refused(GroupError::IllegalGeneration { given: 1, known: -2 }),
        refused(GroupError::FencedInstance { instance: "i".into() }),
        refused(GroupError::UnknownInstance { instance: "i".into() }),
        refused(GroupError::Rebalancing),
    ];
    let bytes = codec::encode(codec::ANSWER, &Replies { index: 1, results }).unwrap();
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
