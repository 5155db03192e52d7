//! Goal: a collection that is one item below its limit survives a snapshot, accepts that item, and refuses the next.

use wire::ids::{Offset, ProducerId};

use super::maximum_sizes::{partition_id, state_with, topic_id};
use super::*;
use crate::group::OffsetAndMetadata;
use crate::metadata::command::{SecurityEntryPrecondition, SecurityEntryWrite};
use crate::metadata::feature_level::STATE_LIMITS;
use crate::metadata::limits::{self, LimitUsage, StateLimit};
use crate::metadata::remote_storage::RemoteStorageCommand;
use crate::queue::QueueSettings;
use crate::transaction::{ID_EXPIRY_MS, PendingOffsets, ProducerIdentity, TransactionCommand, TxnState};

fn restored(fill: impl FnOnce(&mut MetadataImage)) -> MetadataState {
    let applied = state_with(|image| {
        image.feature_level = STATE_LIMITS;
        fill(image);
    });
    let restored = AppliedMetadataState::decode_snapshot(&applied.encode_snapshot().unwrap()).unwrap().state;
    assert!(restored.image() == applied.state.image(), "the restored image differs");
    restored
}

fn propose(state: &mut MetadataState, command: &Command) -> Result<(), String> {
    limits::check_command(state.image(), command).map_err(|error| error.message)?;
    state.apply(state.image().version + 1, command).map(drop).map_err(|error| error.to_string())
}

fn usage(state: &MetadataState, limit: StateLimit, now_ms: i64) -> LimitUsage {
    limits::cluster_usage(state.image(), now_ms)
        .into_iter()
        .find(|usage| usage.limit.name == limit.name)
        .unwrap()
}

#[track_caller]
fn assert_last_fits(state: &mut MetadataState, limit: StateLimit, max: usize, [last, beyond]: [Command; 2]) {
    propose(state, &last).unwrap();
    let refusal = propose(state, &beyond).unwrap_err();
    assert!(refusal.contains(&max.to_string()), "{refusal}");
    assert_eq!(usage(state, limit, 0), LimitUsage { limit, used: max, needs_attention: true });
}

fn write_entry(key: &str, bytes: Option<usize>) -> Command {
    let text = bytes.map(|bytes| SecretText("s".repeat(bytes)));
    Command::UpdateSecurity(vec![SecurityEntryWrite {
        key: key.into(),
        text,
        expected: SecurityEntryPrecondition::Any,
    }])
}

// Limit: Users, ACLs, quotas and API tokens
#[test]
fn full_security_table_allows_only_updates_and_deletions() {
    for (limit, max, count, bytes) in
        [(limits::SECURITY_ENTRIES, 100_000, 100_000, 1), (limits::SECURITY_BYTES, 128 << 20, 2_048, 65_530)]
    {
        let entries = (1..count).map(|key| (format!("{key:06}"), SecretText("s".repeat(bytes))));
        let mut state = restored(|image| image.security_entries = Arc::new(entries.collect()));
        assert_last_fits(
            &mut state,
            limit,
            max,
            [write_entry("000000", Some(bytes)), write_entry("x", Some(0))],
        );
        for (key, bytes) in [("000001", Some(bytes - 1)), ("000002", None), ("x", Some(bytes))] {
            propose(&mut state, &write_entry(key, bytes)).unwrap();
        }
    }
}

fn largest_queue(number: u32, version: u64) -> QueueDefinition {
    let (id, name) = (QueueId(topic_id(number).0), GroupId(number.to_string()));
    let mut queue = QueueDefinition { id, name, version, created_ms: 1, settings: QueueSettings::default() };
    queue.settings.topics.topics = [String::new()].into();
    queue.settings.topics.topics = ["t".repeat((256 << 10) - limits::queue_bytes(&queue))].into();
    queue
}

// Limit: Settings of queues
#[test]
fn full_queue_settings_allow_only_updates_and_deletions() {
    let queues =
        (1..512).map(|number| largest_queue(number, 1)).map(|queue| (queue.name.clone(), Arc::new(queue)));
    let mut state = restored(|image| image.queues = Arc::new(queues.collect()));
    let put =
        |number, version| Command::PutQueue(SerializedQueue::new(&largest_queue(number, version)).unwrap());
    assert_last_fits(&mut state, limits::QUEUE_BYTES, 128 << 20, [put(0, 1), put(512, 1)]);
    let QueueDefinition { name, id, .. } = largest_queue(2, 1);
    for command in [put(1, 2), Command::DropQueue { name, id }, put(512, 1)] {
        propose(&mut state, &command).unwrap();
    }
}

fn put_transaction(image: &mut MetadataImage, number: u64, state: TxnState) {
    let producer = ProducerIdentity { id: ProducerId(number), epoch: 0 };
    let entry = TransactionMetadata {
        producer,
        previous_producer: None,
        timeout_ms: 1,
        changed_ms: 0,
        last_ended: 0,
        last_outcome: None,
        state,
        request_checksum: None,
    };
    image.transactions.put(&number.to_string(), entry);
}

// Limit: Transactions in progress
#[test]
fn transactions_beyond_the_limits_are_refused_until_others_end() {
    for (limit, max, count, bytes) in
        [(limits::TRANSACTIONS, 50_000, 49_999, 200), (limits::TRANSACTION_BYTES, 128 << 20, 32, 4 << 20)]
    {
        let mut state = restored(|image| {
            (0..2).for_each(|number| put_transaction(image, number, TxnState::Idle));
            for number in 2..2 + count {
                // A group and an offset take 113 bytes. The first transaction leaves room for one partition.
                let metadata = "m".repeat(bytes - 113 - if number == 2 { 24 } else { 0 });
                let offset =
                    OffsetAndMetadata { offset: Offset(1), leader_epoch: None, metadata, time_ms: 1 };
                let offsets = [(
                    GroupId("g".into()),
                    PendingOffsets { owner: None, offsets: [(partition_id(0), offset)].into() },
                )]
                .into();
                put_transaction(
                    image,
                    number,
                    TxnState::Open {
                        number: number << 20,
                        began_ms: 1,
                        partitions: BTreeSet::new(),
                        offsets,
                    },
                );
            }
        });
        let partition = wire::ids::TopicIdPartition {
            topic: state.image().topic("orders").unwrap().id,
            ..partition_id(0)
        };
        let open = |number: u64| {
            let producer = ProducerIdentity { id: ProducerId(number), epoch: 0 };
            let command = TransactionCommand::AddPartitions {
                producer,
                last_ended: 0,
                partitions: vec![partition],
                time_ms: 1,
            };
            Command::Transaction { id: number.to_string(), command }
        };
        assert_last_fits(&mut state, limit, max, [0, 1].map(open));
        assert!(limits::check_command(state.image(), &open(1)).unwrap_err().retriable());
        let command = TransactionCommand::Expire { number: 2 << 20, time_ms: 2 };
        propose(&mut state, &Command::Transaction { id: "2".into(), command }).unwrap();
        propose(&mut state, &open(1)).unwrap();
    }
}

#[test]
fn full_table_of_transactional_ids_needs_attention_until_they_expire() {
    let state =
        restored(|image| (0..100_000).for_each(|number| put_transaction(image, number, TxnState::Idle)));
    let usages =
        [ID_EXPIRY_MS, ID_EXPIRY_MS + 60_000].map(|now_ms| usage(&state, limits::TRANSACTIONAL_IDS, now_ms));
    assert_eq!(usages.map(|usage| (usage.used, usage.needs_attention)), [(100_000, true), (100_000, false)]);
}

// Limit: Brokers, including removed ones
// Limit: Encryption keys for remote storage
// Limit: Deleted topics that still have remote objects
#[test]
fn brokers_keys_and_pending_purges_are_limited() {
    let mut state = restored(|image| {
        let removed = (100..).take(99_999 - image.brokers.len()).map(|id| (topic_id(id).0, BrokerId(id)));
        image.removed_brokers = Arc::new(removed.collect());
        let remote = Arc::make_mut(&mut image.remote_storage);
        (remote.keys, remote.purged_topics) =
            (vec![SecretText("k".into()); 9_999], (0..1_000_000).map(topic_id).collect());
    });
    let register = |id: u32| Command::RegisterBroker { broker: registration(id, id.into()), time_ms: 1 };
    assert_last_fits(&mut state, limits::BROKERS, 100_000, [50, 51].map(register));
    propose(&mut state, &register(50)).unwrap();
    let add_key = |known_keys| {
        Command::RemoteStorage(RemoteStorageCommand::AddKey { key: SecretText("k".into()), known_keys })
    };
    assert_last_fits(&mut state, limits::REMOTE_KEYS, 10_000, [9_999, 10_000].map(add_key));
    let create = Command::CreateTopic(new_topic(500, "new", 1, 1));
    assert!(propose(&mut state, &create).unwrap_err().contains("1000000 deleted topics"));
    propose(&mut state, &Command::RemoteStorage(RemoteStorageCommand::CompletePurge(vec![topic_id(0)])))
        .unwrap();
    propose(&mut state, &create).unwrap();
}
