//! Goal: stored state round-trips, is byte-identical on every replica, and invalid input is rejected.

use proptest::prelude::*;
use uuid::Uuid;
use wire::ids::{GroupId, LeaderEpoch, RaftGroupId, TopicId};

use super::*;
use crate::group::GroupCommand;
use crate::metadata::command::{
    ChangeTopic, Command, CommandReply, StoredQueue, decode_commands, encode_commands,
};
use crate::metadata::image::{LEVEL, LISTENERS};
use crate::metadata::job::{JobEnd, Order, Outcome, StartJob};
use crate::metadata::marks::{Marks, MarksChange};
use crate::metadata::secret_text::SecretText;
use crate::metadata::state::tests::{Cluster, create, registration};
use crate::metadata::topic_config::TopicSetting;
use crate::queue::QueueId;
use crate::raft::{Barred, GRPC, HTTP, Listeners};

fn commands() -> Vec<Command> {
    let id = TopicId(Uuid::from_u128(2));
    vec![
        Command::CreateTopic(create(1, "orders", 3, 3)),
        Command::CreateTopic(create(2, "old", 2, 1)),
        Command::DeleteTopic { id, time_ms: 7 },
        Command::CreateTopic(create(3, "gone", 1, 1)),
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

fn applied() -> Applied {
    let mut cluster = Cluster::of(3);
    for command in commands() {
        cluster.fine(command);
    }
    let mut applied = Applied { state: cluster.state, ..Applied::default() };
    let voters = BTreeSet::from([1000, 2000]);
    let nodes = [1, 2, 3].map(|n: u32| (u64::from(n) * 1000, raft_store::BrokerRef { broker: n }));
    let membership = Membership::new_with_defaults(vec![voters], []);
    assert_eq!(membership.learner_ids().count(), 0);
    let membership = Membership::new(vec![BTreeSet::from([1000, 2000])], BTreeMap::from(nodes)).unwrap();
    let at = LogPosition { term: 2, index: 3 };
    applied.set_membership(StoredMembership::new(Some(at.log_id()), membership));
    let index = applied.state.image().version;
    applied.last = Some(LogPosition { term: 4, index });
    applied
}

fn same(a: &Applied, b: &Applied) {
    assert_eq!(a.state.image(), b.state.image());
    assert_eq!(a.state.counters(), b.state.counters());
    assert_eq!((a.last, &a.membership), (b.last, &b.membership));
}

#[test]
fn snapshot_reads_back_and_is_the_same_on_every_replica() {
    let (one, other) = (applied(), applied());
    let bytes = one.encode_snapshot().unwrap();
    assert_eq!(bytes, other.encode_snapshot().unwrap());
    same(&Applied::decode_snapshot(&bytes).unwrap(), &one);
    let members: Vec<u32> = one.state.image().metadata_voters.iter().map(|m| m.broker.0).collect();
    assert_eq!(members, [1, 2]);
    assert_eq!(one.state.image().metadata_learners.len(), 1);
}

#[test]
fn state_that_went_through_a_snapshot_goes_on_exactly_like_one_that_did_not() {
    let mut straight = applied();
    let mut restored = Applied::decode_snapshot(&straight.encode_snapshot().unwrap()).unwrap();
    for (at, command) in commands().iter().enumerate() {
        let index = 100 + at as u64;
        assert_eq!(straight.state.apply(index, command), restored.state.apply(index, command));
    }
    let more = Command::CreateTopic(create(9, "more", 5, 3));
    assert!(matches!(straight.state.apply(200, &more), Ok(CommandReply::TopicCreated { .. })));
    restored.state.apply(200, &more).unwrap();
    assert_eq!(straight.encode_snapshot().unwrap(), restored.encode_snapshot().unwrap());
}

#[test]
fn entry_of_commands_has_these_bytes() {
    let commands = vec![
        Command::RegisterBroker { broker: registration(1, 1), time_ms: 1 },
        Command::AllocateProducerIds { count: 300 },
    ];
    let bytes = encode_commands(&commands).unwrap();
    assert_eq!(hex(&bytes), GOLDEN_COMMANDS);
    assert_eq!(decode_commands(&bytes).unwrap(), commands);
}

#[test]
fn snapshot_has_these_bytes() {
    let bytes = applied().encode_snapshot().unwrap();
    assert_eq!((bytes.len(), crc32c::crc32c(&bytes)), GOLDEN_SNAPSHOT);
    let empty = Applied::default().encode_snapshot().unwrap();
    assert_eq!(hex(&empty), GOLDEN_EMPTY_SNAPSHOT);
}

/// The order of the variants is part of the format, so a variant's index must never change.
#[test]
fn every_command_keeps_its_number() {
    let id = TopicId(Uuid::nil());
    let (group, old, new) = (RaftGroupId(1), ReplicaId(1), ReplicaId(2));
    let (broker, incarnation) = (BrokerId(1), Uuid::nil());
    let queue_id = QueueId(Uuid::nil());
    let queue = StoredQueue {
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
        Command::CreateTopic(create(1, "t", 1, 1)),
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
        Command::Register { broker: registration(1, 1), gained: Fields::default(), time_ms: 0 },
        Command::PutQueue(queue),
        Command::DropQueue { name: GroupId(String::new()), id: queue_id },
        Command::Secure(vec![]),
        Command::UndeleteTopic { id, time_ms: 0 },
        Command::RecoverReplica { group, survivor: old, known: vec![] },
        Command::PlaceReplica { group, to: broker },
        Command::DropReplica { group, replica: old },
        Command::CompleteDrop { group, replica: old },
        Command::PreferReplica { group, replica: old },
        Command::StartJob(StartJob {
            id: Uuid::nil(),
            order: Order::Rebalance,
            by: String::new(),
            time_ms: 0,
        }),
        Command::EndJob { number: 1, end: JobEnd { time_ms: 0, outcome: Outcome::Done } },
        Command::RemoveBroker { broker, incarnation, time_ms: 0 },
        Command::LeaveOutIds { count: 1 },
        Command::CreateMarkedTopic { topic: create(1, "t", 1, 1), gained: Fields::default() },
        Command::ChangeTopic(ChangeTopic { id, set: vec![], reset: vec![], marks: MarksChange::default() }),
        Command::UndeleteTopicAs { id, name: String::new(), time_ms: 0 },
        Command::CancelArrival { group, new, epoch: LeaderEpoch(1) },
    ];
    for (number, command) in all.iter().enumerate() {
        let bytes = encode_commands(std::slice::from_ref(command)).unwrap();
        // The variant index follows the 12-byte envelope header and the command count (1).
        assert_eq!(usize::from(bytes[13]), number, "{command:?}");
        assert_eq!(decode_commands(&bytes).unwrap(), std::slice::from_ref(command));
    }
}

#[test]
fn registered_starts_stand_in_a_part_of_their_own_and_read_back() {
    let mut applied = applied();
    let without = applied.encode_snapshot().unwrap();
    let incarnation = Uuid::from_u128(2);
    let register =
        Command::RegisterStart { broker: BrokerId(2), incarnation, first: 7, tokens: vec![10, 11] };
    let entry = encode_commands(std::slice::from_ref(&register)).unwrap();
    assert_eq!(hex(&entry[12..]), "011302100000000000000000000000000000000207020a0b");
    applied.state.apply(900, &register).unwrap();
    applied.last = Some(LogPosition { term: 4, index: 900 });
    let bytes = applied.encode_snapshot().unwrap();
    // The first part differs only in its last index, which takes two more bytes.
    let part = &bytes[without.len() + 2..];
    assert_eq!(hex(&part[12..]), "01021000000000000000000000000000000002080b");
    same(&Applied::decode_snapshot(&bytes).unwrap(), &applied);
}

#[test]
fn replicas_that_were_given_up_stand_in_a_part_of_their_own_and_read_back() {
    let mut applied = applied();
    let (group, survivor) = (RaftGroupId(1), ReplicaId(2));
    let known = [1, 2, 3].map(ReplicaId).to_vec();
    let recover = Command::RecoverReplica { group, survivor, known };
    let entry = encode_commands(std::slice::from_ref(&recover)).unwrap();
    assert_eq!(hex(&entry[12..]), "0119010203010203");
    assert_eq!(decode_commands(&entry).unwrap(), std::slice::from_ref(&recover));
    let index = applied.state.image().version;
    applied.state.apply(index, &recover).unwrap();
    let next = applied.state.image().next_replica;
    assert_eq!(applied.state.image().barred(group), Barred { below: next, but: survivor });

    let bytes = applied.encode_snapshot().unwrap();
    let (_, part) = raft_store::codec::split_first(&bytes).unwrap();
    assert_eq!(hex(&part[12..]), format!("0101{:02x}02", next.0));
    same(&Applied::decode_snapshot(&bytes).unwrap(), &applied);
    // Purging the topic removes its fenced replicas.
    let id = TopicId(Uuid::from_u128(1));
    applied.state.apply(index, &Command::DeleteTopic { id, time_ms: 1 }).unwrap();
    applied.state.apply(index, &Command::PurgeTopic { id }).unwrap();
    assert_eq!(applied.state.image().barred(group), Barred::default());
}

#[test]
fn what_a_registration_gained_stands_apart_and_a_field_of_a_later_version_stays() {
    let mut applied = applied();
    let without = applied.encode_snapshot().unwrap();
    let listeners: Listeners = [(GRPC, "a:1"), (HTTP, "a:2"), ("amqp", "a:3")].into_iter().collect();
    let gained = Fields::default().with(LISTENERS, &listeners).unwrap().with(LEVEL, &4_u32).unwrap();
    let gained = gained.with(900, &("not known", 7_u8)).unwrap();
    let register = Command::Register { broker: registration(2, 2), gained: gained.clone(), time_ms: 1 };
    let entry = encode_commands(std::slice::from_ref(&register)).unwrap();
    assert_eq!(decode_commands(&entry).unwrap(), std::slice::from_ref(&register));
    let index = applied.state.image().version;
    applied.state.apply(index, &register).unwrap();
    let broker = applied.state.image().broker(BrokerId(2)).unwrap().clone();
    let hint = |listener| broker.hint(listener, LeaderEpoch(3)).address;
    assert_eq!((hint(GRPC), hint("amqp"), hint("mqtt")), ("a:1".into(), "a:3".into(), String::new()));

    let bytes = applied.encode_snapshot().unwrap();
    let (first, part) = raft_store::codec::split_first(&bytes).unwrap();
    assert_eq!(
        first.len(),
        raft_store::codec::split_first(&without).unwrap().0.len() - "b2:7400b2:8080".len() + 6
    );
    assert_eq!(
        codec::decode::<Vec<(Vec<u8>, Fields)>>(codec::GAINED, part).unwrap(),
        [(b"b\0\0\0\x02".to_vec(), gained)]
    );
    let read = Applied::decode_snapshot(&bytes).unwrap();
    same(&read, &applied);
    assert_eq!(read.encode_snapshot().unwrap(), bytes);

    // Registering again without tagged fields removes them.
    let again = Command::RegisterBroker { broker: registration(2, 2), time_ms: 1 };
    applied.state.apply(index, &again).unwrap();
    assert_eq!(applied.encode_snapshot().unwrap(), without);
}

#[test]
fn labels_and_protection_stand_apart_and_a_field_of_a_later_version_stays() {
    let mut applied = applied();
    let without = applied.encode_snapshot().unwrap();
    let (one, index) = (Uuid::from_u128(1), applied.state.image().version);
    let labels = BTreeMap::from([("team".to_owned(), Some("shop".to_owned()))]);
    let marks = MarksChange { labels, protected: Some(true) };
    let change = Command::ChangeTopic(ChangeTopic { id: TopicId(one), set: vec![], reset: vec![], marks });
    let entry = encode_commands(std::slice::from_ref(&change)).unwrap();
    assert_eq!(
        hex(&entry[12..]),
        "0123100000000000000000000000000000000100000104\
        7465616d010473686f700101"
    );
    assert_eq!(decode_commands(&entry).unwrap(), std::slice::from_ref(&change));
    applied.state.apply(index, &change).unwrap();
    let bytes = applied.encode_snapshot().unwrap();
    let (first, part) = raft_store::codec::split_first(&bytes).unwrap();
    assert_eq!(first, without, "the part that older versions read must not change");
    let thing = [b"t", one.as_bytes().as_slice()].concat();
    let stored = codec::decode::<Vec<(Vec<u8>, Fields)>>(codec::GAINED, part).unwrap();
    assert_eq!(
        stored,
        [(thing, Marks::new([("team".into(), "shop".into())].into(), true).fields().unwrap())]
    );

    let gained = stored[0].1.clone().with(900, &("not known", 7_u8)).unwrap();
    let newer = Command::CreateMarkedTopic { topic: create(9, "newer", 1, 1), gained };
    applied.state.apply(index, &newer).unwrap();
    let bytes = applied.encode_snapshot().unwrap();
    let read = Applied::decode_snapshot(&bytes).unwrap();
    same(&read, &applied);
    assert_eq!(read.encode_snapshot().unwrap(), bytes);
}

mod groups;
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
    fn garbage_is_refused_and_never_panics(bytes: Vec<u8>) {
        prop_assert!(Applied::decode_snapshot(&bytes).is_err());
        prop_assert!(decode_commands(&bytes).is_err());
    }

    #[test]
    fn garbage_payload_in_a_good_envelope_never_panics(bytes: Vec<u8>) {
        // The payload is encoded as a length followed by raw bytes, which is the wrong type for every
        // envelope kind.
        for kind in [codec::COMMANDS, codec::SNAPSHOT, codec::GROUPS, codec::STARTS, codec::GAINED, codec::BARRED] {
            let wrapped = codec::encode(kind, &bytes).unwrap();
            let _ = Applied::decode_snapshot(&wrapped);
            let behind = [Applied::default().encode_snapshot().unwrap(), wrapped.clone()].concat();
            let _ = Applied::decode_snapshot(&behind);
            let _ = decode_commands(&wrapped);
        }
    }
}
