//! Goal: stored state round-trips, is byte-identical on every replica, and invalid input is rejected.

use proptest::prelude::*;
use uuid::Uuid;
use wire::ids::{GroupId, LeaderEpoch, RaftGroupId, TopicId};

use super::*;
use crate::group::GroupCommand;
use crate::metadata::command::{
    ChangeTopic, Command, CommandReply, SerializedQueue, decode_commands, encode_commands,
};
use crate::metadata::image::{LEVEL_TAG, LISTENERS_TAG};
use crate::metadata::job::{JobEndRecord, JobOutcome, JobSpec, StartJob};
use crate::metadata::secret_text::SecretText;
use crate::metadata::state::tests::{MetadataFixture, new_topic, registration};
use crate::metadata::topic::attributes::{TopicAttributes, TopicAttributesChange};
use crate::metadata::topic::config::TopicSetting;
use crate::queue::QueueId;
use crate::raft::{AdvertisedListeners, FencedReplicas, GRPC_LISTENER, HTTP_LISTENER};

fn sample_commands() -> Vec<Command> {
    let id = TopicId(Uuid::from_u128(2));
    vec![
        Command::CreateTopic(new_topic(1, "orders", 3, 3)),
        Command::CreateTopic(new_topic(2, "old", 2, 1)),
        Command::DeleteTopic { id, time_ms: 7 },
        Command::CreateTopic(new_topic(3, "gone", 1, 1)),
        Command::DeleteTopic { id: TopicId(Uuid::from_u128(3)), time_ms: 8 },
        Command::PurgeTopic { id: TopicId(Uuid::from_u128(3)) },
        Command::AlterTopic {
            id: TopicId(Uuid::from_u128(1)),
            set: vec![TopicSetting::RetentionBytes(Some(9))],
            reset: vec![],
        },
        Command::AllocateProducerIds { count: 5 },
    ]
}

fn sample_state() -> AppliedMetadataState {
    let mut cluster = MetadataFixture::with_brokers(3);
    for command in sample_commands() {
        cluster.apply_ok(command);
    }
    let mut applied = AppliedMetadataState { state: cluster.state, ..AppliedMetadataState::default() };
    let voters = BTreeSet::from([1000, 2000]);
    let nodes = [1, 2, 3].map(|n: u32| (u64::from(n) * 1000, raft_store::ReplicaHostBroker { broker: n }));
    let membership = Membership::new_with_defaults(vec![voters], []);
    assert_eq!(membership.non_write_voter_ids().count(), 0);
    let membership = Membership::new(vec![BTreeSet::from([1000, 2000])], BTreeMap::from(nodes)).unwrap();
    let position = LogPosition { term: 2, index: 3 };
    applied.set_membership(StoredMembership::new(Some(position.log_id()), membership));
    let index = applied.state.image().version;
    applied.last = Some(LogPosition { term: 4, index });
    applied
}

fn assert_same_state(a: &AppliedMetadataState, b: &AppliedMetadataState) {
    assert_eq!(a.state.image(), b.state.image());
    assert_eq!(a.state.counters(), b.state.counters());
    assert_eq!((a.last, &a.membership), (b.last, &b.membership));
}

#[test]
fn snapshot_round_trips_and_is_deterministic() {
    let (first, second) = (sample_state(), sample_state());
    let bytes = first.encode_snapshot().unwrap();
    assert_eq!(bytes, second.encode_snapshot().unwrap());
    assert_same_state(&AppliedMetadataState::decode_snapshot(&bytes).unwrap(), &first);
    let members: Vec<u32> = first.state.image().metadata_voters.iter().map(|m| m.broker.0).collect();
    assert_eq!(members, [1, 2]);
    assert_eq!(first.state.image().metadata_learners.len(), 1);
}

#[test]
fn restored_state_behaves_like_the_original() {
    let mut original = sample_state();
    let mut restored = AppliedMetadataState::decode_snapshot(&original.encode_snapshot().unwrap()).unwrap();
    for (position, command) in sample_commands().iter().enumerate() {
        let index = 100 + position as u64;
        assert_eq!(original.state.apply(index, command), restored.state.apply(index, command));
    }
    let create_topic = Command::CreateTopic(new_topic(9, "more", 5, 3));
    assert!(matches!(original.state.apply(200, &create_topic), Ok(CommandReply::TopicCreated { .. })));
    restored.state.apply(200, &create_topic).unwrap();
    assert_eq!(original.encode_snapshot().unwrap(), restored.encode_snapshot().unwrap());
}

#[test]
fn command_entry_matches_golden_bytes() {
    let commands = vec![
        Command::RegisterBroker { broker: registration(1, 1), time_ms: 1 },
        Command::AllocateProducerIds { count: 300 },
    ];
    let bytes = encode_commands(&commands).unwrap();
    assert_eq!(hex(&bytes), GOLDEN_COMMANDS);
    assert_eq!(decode_commands(&bytes).unwrap(), commands);
}

#[test]
fn snapshot_matches_golden_bytes() {
    let bytes = sample_state().encode_snapshot().unwrap();
    assert_eq!((bytes.len(), crc32c::crc32c(&bytes)), GOLDEN_SNAPSHOT);
    let empty = AppliedMetadataState::default().encode_snapshot().unwrap();
    assert_eq!(hex(&empty), GOLDEN_EMPTY_SNAPSHOT);
}

/// The order of the variants is part of the format, so a variant's index must never change.
#[test]
fn command_variant_indexes_are_stable() {
    let id = TopicId(Uuid::nil());
    let (group, old, new) = (RaftGroupId(1), ReplicaId(1), ReplicaId(2));
    let (broker, incarnation) = (BrokerId(1), Uuid::nil());
    let queue_id = QueueId(Uuid::nil());
    let queue = SerializedQueue {
        name: GroupId(String::new()),
        id: queue_id,
        version: 1,
        created_ms: 0,
        settings: SecretText(String::new()),
    };
    let all = [
        Command::FormCluster { cluster_id: Uuid::nil(), name: String::new() },
        Command::RegisterBroker { broker: registration(1, 1), time_ms: 0 },
        Command::FenceBroker { broker, incarnation, time_ms: 0 },
        Command::UnfenceBroker { broker, incarnation, time_ms: 0 },
        Command::SetDraining { broker, draining: true, time_ms: 0 },
        Command::CreateTopic(new_topic(1, "t", 1, 1)),
        Command::DeleteTopic { id, time_ms: 0 },
        Command::PurgeTopic { id },
        Command::AlterTopic { id, set: vec![], reset: vec![] },
        Command::AddPartitions { id, total: 1 },
        Command::ReportLeaders(vec![]),
        Command::ReportIsr(vec![]),
        Command::ReplaceReplica { group, old, to: broker },
        Command::CompleteReplace { group, new },
        Command::CancelReplace { group, new },
        Command::SetInitializer { group, replica: old },
        Command::AllocateProducerIds { count: 1 },
        Command::Group { id: GroupId(String::new()), command: GroupCommand::Delete },
        Command::RaiseLevel { level: 1 },
        Command::RegisterStart { broker, incarnation, first: 1, tokens: vec![1] },
        Command::RegisterBrokerWithFields {
            broker: registration(1, 1),
            tagged_fields: TaggedFields::default(),
            time_ms: 0,
        },
        Command::PutQueue(queue),
        Command::DropQueue { name: GroupId(String::new()), id: queue_id },
        Command::UpdateSecurity(vec![]),
        Command::UndeleteTopic { id, time_ms: 0 },
        Command::RecoverReplica { group, survivor: old, known: vec![] },
        Command::AddReplica { group, to: broker },
        Command::DropReplica { group, replica: old },
        Command::CompleteDrop { group, replica: old },
        Command::SetPreferredLeader { group, replica: old },
        Command::StartJob(StartJob {
            id: Uuid::nil(),
            spec: JobSpec::Rebalance,
            started_by: String::new(),
            time_ms: 0,
        }),
        Command::EndJob { number: 1, end: JobEndRecord { time_ms: 0, outcome: JobOutcome::Done } },
        Command::RemoveBroker { broker, incarnation, time_ms: 0 },
        Command::SkipIds { count: 1 },
        Command::CreateTopicWithAttributes {
            topic: new_topic(1, "t", 1, 1),
            tagged_fields: TaggedFields::default(),
        },
        Command::ChangeTopic(ChangeTopic {
            id,
            set: vec![],
            reset: vec![],
            attributes: TopicAttributesChange::default(),
        }),
        Command::UndeleteTopicAs { id, name: String::new(), time_ms: 0 },
        Command::CancelAddReplica { group, new, epoch: LeaderEpoch(1) },
    ];
    for (variant_index, command) in all.iter().enumerate() {
        let bytes = encode_commands(std::slice::from_ref(command)).unwrap();
        // The variant index follows the 12-byte envelope header and the command count (1).
        assert_eq!(usize::from(bytes[13]), variant_index, "{command:?}");
        assert_eq!(decode_commands(&bytes).unwrap(), std::slice::from_ref(command));
    }
}

#[test]
fn registered_starts_round_trip_in_a_separate_part() {
    let mut applied = sample_state();
    let baseline = applied.encode_snapshot().unwrap();
    let incarnation = Uuid::from_u128(2);
    let register =
        Command::RegisterStart { broker: BrokerId(2), incarnation, first: 7, tokens: vec![10, 11] };
    let entry = encode_commands(std::slice::from_ref(&register)).unwrap();
    assert_eq!(hex(&entry[12..]), "011302100000000000000000000000000000000207020a0b");
    applied.state.apply(900, &register).unwrap();
    applied.last = Some(LogPosition { term: 4, index: 900 });
    let bytes = applied.encode_snapshot().unwrap();
    // The first part differs only in its last index, which takes two more bytes.
    let part = &bytes[baseline.len() + 2..];
    assert_eq!(hex(&part[12..]), "01021000000000000000000000000000000002080b");
    assert_same_state(&AppliedMetadataState::decode_snapshot(&bytes).unwrap(), &applied);
}

#[test]
fn fenced_replicas_round_trip_in_a_separate_part() {
    let mut applied = sample_state();
    let (group, survivor) = (RaftGroupId(1), ReplicaId(2));
    let replica_ids = [1, 2, 3].map(ReplicaId).to_vec();
    let recover = Command::RecoverReplica { group, survivor, known: replica_ids };
    let entry = encode_commands(std::slice::from_ref(&recover)).unwrap();
    assert_eq!(hex(&entry[12..]), "0119010203010203");
    assert_eq!(decode_commands(&entry).unwrap(), std::slice::from_ref(&recover));
    let index = applied.state.image().version;
    applied.state.apply(index, &recover).unwrap();
    let next = applied.state.image().next_replica;
    assert_eq!(
        applied.state.image().fenced_replicas(group),
        FencedReplicas { below: next, except: survivor }
    );

    let bytes = applied.encode_snapshot().unwrap();
    let (_, part) = raft_store::envelope_codec::split_first(&bytes).unwrap();
    assert_eq!(hex(&part[12..]), format!("0101{:02x}02", next.0));
    assert_same_state(&AppliedMetadataState::decode_snapshot(&bytes).unwrap(), &applied);
    // Purging the topic removes its fenced replicas.
    let id = TopicId(Uuid::from_u128(1));
    applied.state.apply(index, &Command::DeleteTopic { id, time_ms: 1 }).unwrap();
    applied.state.apply(index, &Command::PurgeTopic { id }).unwrap();
    assert_eq!(applied.state.image().fenced_replicas(group), FencedReplicas::default());
}

#[test]
fn broker_tagged_fields_are_stored_separately_and_keep_unknown_tags() {
    let mut applied = sample_state();
    let baseline = applied.encode_snapshot().unwrap();
    let listeners: AdvertisedListeners =
        [(GRPC_LISTENER, "a:1"), (HTTP_LISTENER, "a:2"), ("amqp", "a:3")].into_iter().collect();
    let tagged_fields =
        TaggedFields::default().with(LISTENERS_TAG, &listeners).unwrap().with(LEVEL_TAG, &4_u32).unwrap();
    let tagged_fields = tagged_fields.with(900, &("not known", 7_u8)).unwrap();
    let register = Command::RegisterBrokerWithFields {
        broker: registration(2, 2),
        tagged_fields: tagged_fields.clone(),
        time_ms: 1,
    };
    let entry = encode_commands(std::slice::from_ref(&register)).unwrap();
    assert_eq!(decode_commands(&entry).unwrap(), std::slice::from_ref(&register));
    let index = applied.state.image().version;
    applied.state.apply(index, &register).unwrap();
    let broker = applied.state.image().broker(BrokerId(2)).unwrap().clone();
    let hint = |listener| broker.leader_hint(listener, LeaderEpoch(3)).address;
    assert_eq!(
        (hint(GRPC_LISTENER), hint("amqp"), hint("mqtt")),
        ("a:1".into(), "a:3".into(), String::new())
    );

    let bytes = applied.encode_snapshot().unwrap();
    let (first, part) = raft_store::envelope_codec::split_first(&bytes).unwrap();
    assert_eq!(
        first.len(),
        raft_store::envelope_codec::split_first(&baseline).unwrap().0.len() - "b2:7400b2:8080".len() + 6
    );
    assert_eq!(
        codec::decode::<Vec<(Vec<u8>, TaggedFields)>>(codec::TAGGED_FIELDS, part).unwrap(),
        [(b"b\0\0\0\x02".to_vec(), tagged_fields)]
    );
    let restored = AppliedMetadataState::decode_snapshot(&bytes).unwrap();
    assert_same_state(&restored, &applied);
    assert_eq!(restored.encode_snapshot().unwrap(), bytes);

    // Registering again without tagged fields removes them.
    let register_without_fields = Command::RegisterBroker { broker: registration(2, 2), time_ms: 1 };
    applied.state.apply(index, &register_without_fields).unwrap();
    assert_eq!(applied.encode_snapshot().unwrap(), baseline);
}

#[test]
fn topic_attributes_are_stored_separately_and_keep_unknown_tags() {
    let mut applied = sample_state();
    let baseline = applied.encode_snapshot().unwrap();
    let (topic_uuid, index) = (Uuid::from_u128(1), applied.state.image().version);
    let labels = BTreeMap::from([("team".to_owned(), Some("shop".to_owned()))]);
    let attributes = TopicAttributesChange { labels, protected: Some(true) };
    let change =
        Command::ChangeTopic(ChangeTopic { id: TopicId(topic_uuid), set: vec![], reset: vec![], attributes });
    let entry = encode_commands(std::slice::from_ref(&change)).unwrap();
    assert_eq!(
        hex(&entry[12..]),
        "0123100000000000000000000000000000000100000104\
        7465616d010473686f700101"
    );
    assert_eq!(decode_commands(&entry).unwrap(), std::slice::from_ref(&change));
    applied.state.apply(index, &change).unwrap();
    let bytes = applied.encode_snapshot().unwrap();
    let (first, part) = raft_store::envelope_codec::split_first(&bytes).unwrap();
    assert_eq!(first, baseline, "the part that older versions read must not change");
    let key = [b"t", topic_uuid.as_bytes().as_slice()].concat();
    let stored = codec::decode::<Vec<(Vec<u8>, TaggedFields)>>(codec::TAGGED_FIELDS, part).unwrap();
    assert_eq!(
        stored,
        [(key, TopicAttributes::new([("team".into(), "shop".into())].into(), true).to_fields().unwrap())]
    );

    let tagged_fields = stored[0].1.clone().with(900, &("not known", 7_u8)).unwrap();
    let newer = Command::CreateTopicWithAttributes { topic: new_topic(9, "newer", 1, 1), tagged_fields };
    applied.state.apply(index, &newer).unwrap();
    let bytes = applied.encode_snapshot().unwrap();
    let restored = AppliedMetadataState::decode_snapshot(&bytes).unwrap();
    assert_same_state(&restored, &applied);
    assert_eq!(restored.encode_snapshot().unwrap(), bytes);
}

mod claims;
mod cluster_limits;
mod crons;
mod full_collections;
mod group_configs;
mod groups;
mod indexed_names;
mod maximum_sizes;
mod mirrors;
mod remote_storage;
mod schemas;
mod transactions;

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

const GOLDEN_COMMANDS: &str = "414301013b00000076048e000201011000000000000000000000000000000001fbe803\
    0762313a373430300762313a383038300762313a373530300005302e312e300210fb2c01";
const GOLDEN_EMPTY_SNAPSHOT: &str =
    "4143010225000000633284b600001000000000000000000000000000000000000001010100070100000000000000000000";
const GOLDEN_SNAPSHOT: (usize, u32) = (605, 2_002_455_485);

proptest! {
    #[test]
    fn random_bytes_are_rejected_without_panicking(bytes: Vec<u8>) {
        prop_assert!(AppliedMetadataState::decode_snapshot(&bytes).is_err());
        prop_assert!(decode_commands(&bytes).is_err());
    }

    #[test]
    fn random_payload_in_a_valid_envelope_never_panics(bytes: Vec<u8>) {
        // The payload is encoded as a length followed by raw bytes, which is the wrong type for every
        // envelope kind.
        for kind in [codec::COMMANDS, codec::SNAPSHOT, codec::GROUPS, codec::STARTS, codec::TAGGED_FIELDS, codec::FENCED_REPLICAS] {
            let wrapped = codec::encode(kind, &bytes).unwrap();
            let _ = AppliedMetadataState::decode_snapshot(&wrapped);
            let appended = [AppliedMetadataState::default().encode_snapshot().unwrap(), wrapped.clone()].concat();
            let _ = AppliedMetadataState::decode_snapshot(&appended);
            let _ = decode_commands(&wrapped);
        }
    }
}
