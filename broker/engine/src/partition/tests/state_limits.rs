//! Tests that state at its limits survives a restart and reaches a new replica. The tests build it directly.

use partition_log::ProducerKind::{GeneratedKey, HexadecimalKey, HttpProducer, InternalKey};
use partition_log::{
    AppendTimeRange, MAX_REMOTE_SEGMENTS, MAX_TRACKED_BATCHES, PRODUCERS_MAX, PartitionLog, RemoteSegment,
    TieringChange,
};
use uuid::Uuid;
use wire::ids::ProducerId;
use wire::record::ProducerStamp;

use super::*;
use crate::metadata::command::{SecurityEntryPrecondition, SecurityEntryWrite};
use crate::metadata::secret_text::SecretText;
use crate::metadata::state::MetadataState;
use crate::metadata::storage::snapshot_store::SnapshotStore;
use crate::metadata::{feature_level, limits};
use crate::partition::limits::{ABORTED_TRANSACTIONS, SKIPPED_RANGES};
use crate::partition::{PartitionTransactions, Replica, ReplicaStateManifest};
use crate::queue::{AckChange, QueueAckStates, QueueId, RecordRetryState};
use crate::transaction::ProducerIdentity;

async fn wait_for_newest_level(brokers: &[TestBroker]) {
    wait_until("the level is raised", || {
        brokers.iter().all(|broker| broker.metadata.image().feature_level == feature_level::NEWEST)
    })
    .await;
}

/// Fills the producer table, including its parts for the broker and the SDKs.
fn fill_producers(log: &mut PartitionLog, time_ms: i64) {
    for number in 0..PRODUCERS_MAX as u64 {
        let stamp = |id, epoch, sequence| ProducerStamp {
            id: ProducerId(id),
            epoch,
            first_sequence: sequence,
            last_sequence: sequence,
        };
        let batches = (0..).take(MAX_TRACKED_BATCHES).map(|sequence| stamp(number, 0, sequence));
        let keys = [InternalKey, HexadecimalKey, GeneratedKey, HttpProducer]
            .map(|kind| stamp(ProducerStamp::FIRST_KEY_ID + 4 * number + kind as u64, kind.epoch(), 0));
        for stamp in batches.chain(keys) {
            log.producers_mut().record(&stamp, None, Offset(number), time_ms);
        }
    }
}

fn fill_remote_segments(log: &mut PartitionLog) {
    for base in 0..MAX_REMOTE_SEGMENTS as u64 {
        let segment = RemoteSegment {
            base: Offset(base),
            next: Offset(base + 1),
            size_bytes: 1,
            max_timestamp: 1,
            append_times: AppendTimeRange::at(1),
            upload_id: base,
            index_crc: 0,
        };
        log.apply_tiering_change(TieringChange::AddRemoteSegment { revision: base, segment }).unwrap();
    }
    for start in (0..).step_by(2).take(SKIPPED_RANGES.max) {
        log.apply_tiering_change(TieringChange::SkipRemoteOffsets {
            start: Offset(start),
            end: Offset(start + 1),
        })
        .unwrap();
    }
}

/// Gives each queue 100,000 unacknowledged records, with an acknowledged one after each.
fn full_ack_states(queues: u128) -> QueueAckStates {
    let (mut states, unacked) = (QueueAckStates::default(), (0..200_000).step_by(2));
    let retry = RecordRetryState { attempts: 2, failures: 1, due_ms: 1 << 41, rejected: false };
    for queue in (0..queues).map(|id| QueueId(Uuid::from_u128(id))) {
        states.apply(queue, &AckChange::Open { metadata_version: 1, start_offset: 0 });
        states
            .apply(queue, &AckChange::Done(unacked.clone().map(|offset| (offset + 1, offset + 2)).collect()));
        states.apply(queue, &AckChange::Retry(unacked.clone().map(|offset| (offset, retry)).collect()));
    }
    states
}

#[track_caller]
fn assert_same_state(actual: &ReplicaStateManifest, expected: &ReplicaStateManifest) {
    assert!(actual.state.producers == expected.state.producers, "the producers differ");
    assert!(actual.state.remote == expected.state.remote, "the remote segments differ");
    assert!(actual.transactions == expected.transactions, "the transactions differ");
    assert!(actual.ack_states == expected.ack_states, "the acknowledgements differ");
}

async fn write_records(brokers: &[TestBroker]) -> Arc<Replica> {
    let replica = wait_for_leader(brokers).await.replica().unwrap();
    for first in (0..100_000).step_by(10_000) {
        produce(&replica, batch(first, 10_000, None), Acks::All).await.unwrap();
    }
    replica
}

/// Replaces the state file of a stopped replica.
fn write_full_state(replica: &Replica, aborted: usize, queues: u128) -> ReplicaStateManifest {
    let (log, now_ms) = (&replica.core().log, replica.core().now_ms());
    fill_producers(&mut log.lock().log, now_ms);
    fill_remote_segments(&mut log.lock().log);
    let (transactions, ack_states) =
        (PartitionTransactions::filled(0, aborted, now_ms), full_ack_states(queues));
    let expected = ReplicaStateManifest { transactions, ack_states, ..log.lock().manifest() };
    crate::partition::storage::state_file::write(&*log.env.disk, &log.env.identity.dir, &expected).unwrap();

    expected
}

async fn restart_and_move_full_partition(aborted: usize, queues: u128) {
    let specs = cluster_specs(|| Arc::new(FaultyDisk::without_crashes()));
    let mut brokers = start_all(&specs).await;
    wait_for_newest_level(&brokers).await;
    brokers[0].create_topic(1, 1, TopicConfig::default()).await;
    let replica = write_records(&brokers).await;

    let source = brokers.iter().position(TestBroker::is_leader).unwrap();
    brokers[source].partitions.shutdown(TEST_TIMEOUT).await.unwrap();
    brokers.remove(source).kill().await;
    let expected = write_full_state(&replica, aborted, queues);

    brokers.push(start(&specs[source]).await);
    let restarted = wait_for_leader(&brokers).await.replica().unwrap();
    let (group, index) = (replica.group(), expected.position().unwrap().index);
    restarted.core().group.trigger().purge_log(index).await.unwrap();
    wait_until("the log is purged", || brokers[2].groups.status(group).unwrap().purged >= Some(index)).await;
    let refusal = restarted.skip_remote_offsets(Offset(50_000)..Offset(50_001)).await;
    assert!(refusal.unwrap_err().message.contains("10000 ranges of skipped offsets"));
    let replace = Command::ReplaceReplica { group, old: replica.id(), to: brokers[0].metadata.broker_id() };
    brokers[0].metadata.propose(replace, TEST_TIMEOUT).await.unwrap();
    let moved = wait_for_leader(&brokers[..1]).await.replica().unwrap();
    let actual = moved.core().log.lock().manifest();
    assert_same_state(&actual, &expected);
    let usage = moved.limit_usage().map(|usage| (usage.used, usage.needs_attention));
    assert_eq!(
        usage,
        [(65_536, true), (aborted, aborted == 4_000_000), (1, false), (100_000, true), (10_000, true)]
    );

    produce_to_leader(&[&brokers[0]], batch(0, 1, Some((1 << 30, 0)))).await;
    assert_eq!(moved.limit_usage()[0].used, 61_441);
    futures::future::join_all(brokers.into_iter().map(TestBroker::kill)).await;
}

// Limit: Remote segments per partition
// Limit: Ranges of skipped offsets in remote storage, per partition
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn full_partition_restarts_and_moves() {
    restart_and_move_full_partition(1_000, 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow; `just check tests full` runs it"]
async fn full_partition_with_the_most_aborted_transactions_restarts_and_moves() {
    restart_and_move_full_partition(ABORTED_TRANSACTIONS.max, 6).await;
}

// Limit: Aborted transactions per partition
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn partition_with_the_most_aborted_transactions_refuses_only_new_transactions() {
    let full = PartitionTransactions::filled(limits::TRANSACTIONS.max, ABORTED_TRANSACTIONS.max, 0);
    assert!(PartitionTransactions::decode(&full.encode()).unwrap() == full);
    let brokers = [start_single_broker(&FaultyDisk::without_crashes()).await];
    wait_for_newest_level(&brokers).await;
    brokers[0].create_topic(1, 1, TopicConfig::default()).await;
    let replica = wait_for_leader(&brokers).await.replica().unwrap();
    let log = &replica.core().log;
    log.lock().transactions = full;
    produce(&replica, batch(0, 1, None), Acks::All).await.unwrap();
    let open =
        || replica.open_transaction(ProducerIdentity { id: ProducerId(1), epoch: 0 }, 1, test_deadline());
    assert!(open().await.unwrap_err().message.contains("4000000 aborted transactions"));
    let oldest = *log.aborted().keys().next().unwrap();
    log.lock().transactions.prune_aborted(Offset(oldest + 1));
    produce(&replica, batch(1, 1, None), Acks::All).await.unwrap();
    open().await.unwrap();
    futures::future::join_all(brokers.map(TestBroker::kill)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn broker_joins_a_cluster_whose_metadata_exceeds_the_limits() {
    let mut specs = cluster_specs(|| Arc::new(FaultyDisk::without_crashes()));
    specs[0].seeds.clear();
    let first = start(&specs[0]).await;
    first.wait_for_metadata_checkpoint().await;
    first.kill().await;
    let store = SnapshotStore::new(specs[0].disk.clone(), crate::runtime::disk_io(), &specs[0].root);
    let mut applied = store.load().unwrap().unwrap().applied;
    let (mut image, text) = (applied.state.image().clone(), SecretText("s".repeat(63 << 10)));
    image.security_entries = Arc::new((0..2_900).map(|key| (key.to_string(), text.clone())).collect());
    let index = image.version;
    applied.state = MetadataState::from_image(image, applied.state.counters());
    store.save_blocking(index, &applied.encode_snapshot().unwrap()).unwrap();
    drop(applied);

    let mut brokers = start_all(&specs[..1]).await;
    let group = brokers[0].groups.running_group(wire::ids::RaftGroupId::METADATA).unwrap();
    group.raft.trigger().purge_log(index).await.unwrap();
    wait_until("the log is purged", || brokers[0].metadata.status().unwrap().purged >= Some(index)).await;
    brokers.extend(start_all(&specs[1..2]).await);
    let metadata = &brokers[1].metadata;
    assert!(metadata.image().security_bytes > 176 << 20);
    assert!(metadata.image().security_entries == brokers[0].metadata.image().security_entries);
    let write = |key: &str, text| {
        let write =
            SecurityEntryWrite { key: key.to_owned(), text, expected: SecurityEntryPrecondition::Any };
        metadata.propose(Command::UpdateSecurity(vec![write]), TEST_TIMEOUT)
    };
    assert!(write("new", Some(text.clone())).await.unwrap_err().message.contains("134217728 bytes of users"));
    write("0", Some(SecretText(text.0 + "longer"))).await.unwrap_err();
    for text in ["short", "still short"] {
        write("0", Some(SecretText(text.into()))).await.unwrap();
    }
    write("1", None).await.unwrap();
    futures::future::join_all(brokers.into_iter().map(TestBroker::kill)).await;
}

#[test]
fn description_of_a_full_partition_can_be_read_from_remote_storage() {
    const SAMPLE_DIVISOR: usize = 1_000;
    let offset = 1 << 50;
    let sample = remote_log::RemotePartitionDescription {
        log_start: offset,
        stable_offset: offset,
        segments: vec![(offset, offset, u64::MAX, u32::MAX); MAX_REMOTE_SEGMENTS / SAMPLE_DIVISOR],
        aborted: vec![
            (u64::MAX, offset, offset);
            (ABORTED_TRANSACTIONS.max + limits::TRANSACTIONS.max) / SAMPLE_DIVISOR
        ],
    };
    let bytes = remote_log::encode_description("name".into(), &sample, None).content.len() * SAMPLE_DIVISOR;
    assert!(bytes <= object_storage::StoreOptions::BROKER.max_object_bytes, "{bytes}");
}
