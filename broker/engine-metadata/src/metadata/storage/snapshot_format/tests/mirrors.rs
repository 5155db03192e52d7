//! Goal: mirrors round-trip through snapshots, and their stored and replicated formats are stable.

use wire::ids::{PartitionIndex, TopicIdPartition};

use super::*;
use crate::metadata::command_error::MetadataCommandError;
use crate::metadata::mirror::{
    ClientCertificate, CopyCheckpoint, Mirror, MirrorChange, MirrorCommand, MirrorError, MirrorId,
    MirrorSource, MirrorSpec, NewCopy, SaslMechanism, SealToken, SourceCredentials, SourceKind, TopicOrigin,
    TopicRole,
};

const MIRROR: MirrorId = MirrorId(Uuid::from_u128(90));
const COPY: TopicId = TopicId(Uuid::from_u128(91));
const SEALED: TopicId = TopicId(Uuid::from_u128(92));
const TOKEN: SealToken = SealToken { mirror: MirrorId(Uuid::from_u128(93)), attempt: 300 };

fn spec(credentials: SourceCredentials) -> MirrorSpec {
    let (addresses, ca_pem) = (vec!["a:1".to_owned()], Some("ca".to_owned()));
    let source = MirrorSource { kind: SourceKind::Kafka, addresses, credentials, tls: true, ca_pem };
    MirrorSpec { source, topics: vec!["copy".to_owned()], schemas: true, replication_factor: 3 }
}

fn origin() -> TopicOrigin {
    TopicOrigin { cluster: "c".into(), topic: Uuid::from_u128(94), upstream: vec!["u".into()] }
}

fn applied_commands() -> Vec<Command> {
    let password = SecretText("planted".into());
    let login = SourceCredentials::Password { user: "u".into(), password, mechanism: SaslMechanism::Plain };
    let mirror = Box::new(Mirror::new(MIRROR, "m".into(), spec(login), "c".into(), 7));
    let topic = new_topic(91, "copy", 1, 1);
    let copy = NewCopy { topic, tagged_fields: TaggedFields::default(), origin: origin(), replace: false };
    let partition = TopicIdPartition { topic: COPY, partition: PartitionIndex(0) };
    let changes = [
        MirrorChange::AddTopic(Box::new(copy)),
        MirrorChange::Checkpoint(vec![(partition, CopyCheckpoint { caught_up_ms: 8, tombstone_end: 9 })]),
        MirrorChange::SetQueues([("q".to_owned(), true)].into()),
        MirrorChange::BeginSwitchover { force: true },
    ];
    let commands =
        [MirrorCommand::Create { mirror, failback: Vec::new() }, MirrorCommand::Seal(TOKEN, vec![SEALED])];
    let commands = commands.into_iter().chain(changes.map(|change| MirrorCommand::Change(MIRROR, change)));
    commands.map(|command| Command::Mirror { command, time_ms: 6 }).collect()
}

fn digest(bytes: &[u8]) -> (usize, u32) {
    (bytes.len(), crc32c::crc32c(bytes))
}

#[test]
fn mirrors_round_trip_and_hide_their_secrets() {
    let mut applied = sample_state();
    assert!(
        applied.state.image().mirrors.to_parts().is_empty(),
        "older brokers must be able to read the snapshot"
    );
    let index = applied.state.image().version;
    applied.state.apply(index, &Command::CreateTopic(new_topic(92, "sealed", 1, 1))).unwrap();
    applied.state.apply_all(index, &applied_commands()).into_iter().for_each(|reply| drop(reply.unwrap()));
    let bytes = applied.encode_snapshot().unwrap();
    assert_same_state(&AppliedMetadataState::decode_snapshot(&bytes).unwrap(), &applied);
    let mirrors = &applied.state.image().mirrors;
    assert!(!format!("{mirrors:?} {:?}", applied_commands()).contains("planted"));
    let parts = codec::encode(codec::MIRRORS, &mirrors.to_parts()).unwrap();
    assert_eq!(digest(&parts), GOLDEN_PARTS);
}

#[test]
fn mirror_command_and_error_encodings_are_stable() {
    let changes = [
        MirrorChange::StopTopic { name: "copy".into(), local: Some(COPY), reason: "r".into() },
        MirrorChange::AdoptTopic { name: "copy".into(), origin: origin() },
        MirrorChange::Update(Box::new(spec(SourceCredentials::Token(SecretText("t".into()))))),
        MirrorChange::SetPaused(true),
        MirrorChange::Resync(vec!["copy".into()]),
        MirrorChange::CancelSwitchover { attempt: 1, reason: "r".into() },
        MirrorChange::FinishUnseal { attempt: 2 },
        MirrorChange::Promote { attempt: 3, topics: vec![COPY] },
        MirrorChange::Failover,
        MirrorChange::Delete { delete_topics: true },
    ];
    let others = [MirrorCommand::Unseal(TOKEN, vec![SEALED]), MirrorCommand::Release(vec![SEALED])];
    let others = others.into_iter().chain(changes.map(|change| MirrorCommand::Change(MIRROR, change)));
    let mut commands = applied_commands();
    commands.extend(others.map(|command| Command::Mirror { command, time_ms: 6 }));
    let bytes = encode_commands(&commands).unwrap();
    assert_eq!(decode_commands(&bytes).unwrap(), commands);
    let errors = [
        MirrorError::Unknown,
        MirrorError::Conflict { message: "m".into(), hint: "h".into() },
        MirrorError::ReadOnly { topic: "t".into(), role: TopicRole::Detached },
    ];
    let errors = codec::encode(codec::RESPONSE, &errors.map(MetadataCommandError::Mirror)).unwrap();
    assert_eq!([digest(&bytes), digest(&errors)], GOLDEN_MESSAGES);
}

#[test]
fn topic_removal_encoding_is_stable() {
    let bytes = codec::encode(codec::MIRRORS, &MirrorChange::RemoveTopic("c".into())).unwrap();
    assert!(bytes.ends_with(&[14, 1, b'c']), "{bytes:?}");
}

#[test]
fn excluded_groups_round_trip_with_a_stable_encoding() {
    let change = MirrorChange::ExcludeGroups(["g".to_owned()].into());
    assert!(codec::encode(codec::MIRRORS, &change).unwrap().ends_with(&[15, 1, 1, b'g']));
    let mut applied = sample_state();
    let exclude = Command::Mirror { command: MirrorCommand::Change(MIRROR, change), time_ms: 6 };
    for command in [applied_commands().remove(0), exclude] {
        applied.state.apply(applied.state.image().version, &command).unwrap();
    }
    let mirrors = &applied.state.image().mirrors;
    let decoded = AppliedMetadataState::decode_snapshot(&applied.encode_snapshot().unwrap()).unwrap();
    assert_eq!(&decoded.state.image().mirrors, mirrors);
    assert!(codec::encode(codec::MIRRORS, &mirrors.to_parts()).unwrap().ends_with(&[3, 1, b'm', 1, 1, b'g']));
}

#[test]
fn copying_of_users_round_trips_with_a_stable_encoding() {
    assert!(codec::encode(codec::MIRRORS, &MirrorChange::CopyUsers(true)).unwrap().ends_with(&[16, 1]));
    let Command::Mirror { command: MirrorCommand::Create { mirror, failback }, time_ms } =
        applied_commands().remove(0)
    else {
        panic!("the first command should create the mirror");
    };
    let expected = codec::encode(codec::MIRRORS, &(5_u32, &mirror, &failback)).unwrap();
    let command = MirrorCommand::CreateWithUsers(mirror, failback);
    assert_eq!(codec::encode(codec::MIRRORS, &command).unwrap(), expected);
    let mut applied = sample_state();
    applied.state.apply(applied.state.image().version, &Command::Mirror { command, time_ms }).unwrap();
    let decoded = AppliedMetadataState::decode_snapshot(&applied.encode_snapshot().unwrap()).unwrap();
    let parts = decoded.state.image().mirrors.to_parts();
    assert!(codec::encode(codec::MIRRORS, &parts).unwrap().ends_with(&[4, 1, b'm']));
}

#[test]
fn client_certificate_round_trips_with_a_stable_encoding() {
    let [chain, key, token] = ["c", "k", "t"].map(|text| SecretText(text.into()));
    let login = SourceCredentials::Token(token).with_certificate(Some(ClientCertificate { chain, key }));
    assert!(codec::encode(codec::MIRRORS, &login).unwrap().ends_with(&[3, 1, b'c', 1, b'k', 2, 1, b't']));
    let mirror = Box::new(Mirror::new(MIRROR, "m".into(), spec(login), "c".into(), 7));
    let (mut applied, command) = (sample_state(), MirrorCommand::Create { mirror, failback: Vec::new() });
    applied.state.apply(applied.state.image().version, &Command::Mirror { command, time_ms: 6 }).unwrap();
    let decoded = AppliedMetadataState::decode_snapshot(&applied.encode_snapshot().unwrap()).unwrap();
    assert_eq!(decoded.state.image().mirrors, applied.state.image().mirrors);
}

const GOLDEN_PARTS: (usize, u32) = (204, 3_948_492_297);
const GOLDEN_MESSAGES: [(usize, u32); 2] = [(672, 2_296_580_462), (25, 1_894_430_239)];
