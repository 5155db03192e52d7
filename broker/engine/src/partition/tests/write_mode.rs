//! Tests for write modes and copied batches.

use bytes::{Bytes, BytesMut};
use uuid::Uuid;

use super::*;
use crate::metadata::feature_level;
use crate::metadata::mirror::{Mirror, MirrorChange, MirrorCommand, MirrorId, MirrorSpec, TopicOrigin};
use crate::partition::{BatchOutcome, Replica, WriteMode};
use crate::queue::{AckChange, AckCopy, QueueId, ack_checksum};

const MIRROR: MirrorId = MirrorId(Uuid::from_u128(9));

async fn propose(broker: &TestBroker, command: MirrorCommand, mode: WriteMode) {
    broker.metadata.propose(Command::Mirror { command, time_ms: 0 }, TEST_TIMEOUT).await.unwrap();
    let has_mode = || broker.replica().is_some_and(|replica| replica.write_mode_status().state.mode == mode);
    wait_until("the partition has the write mode", has_mode).await;
}

/// Turns the existing topic into a copy, as a failback does.
async fn start_mirroring(broker: &TestBroker) {
    broker
        .metadata
        .propose(Command::RaiseLevel { level: feature_level::MIRRORS }, TEST_TIMEOUT)
        .await
        .unwrap();
    let mirror = Box::new(Mirror::new(MIRROR, "m".into(), MirrorSpec::default(), "source".into(), 0));
    propose(broker, MirrorCommand::Create { mirror, failback: vec![TOPIC] }, WriteMode::Sealed).await;
    let adopt = MirrorChange::AdoptTopic { name: "orders".into(), origin: TopicOrigin::default() };
    propose(broker, MirrorCommand::Change(MIRROR, adopt), WriteMode::Mirroring).await;
}

fn copied(first: u64, count: u64) -> Vec<Bytes> {
    let mut bytes = BytesMut::from(batch(first, count, Some((7, 0))).1);
    bytes[..8].copy_from_slice(&first.to_be_bytes());
    vec![bytes.freeze()]
}

async fn copy(replica: &Replica, offset: u64, batches: Vec<Bytes>, log_start: u64) -> Result<u64, ErrorCode> {
    let end = replica.append_copy(Offset(offset), batches, Offset(log_start), test_deadline()).await;
    end.map(|end| end.0).map_err(|error| error.code)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copy_keeps_offsets_and_counts_lost_records_across_restarts() {
    let disk = FaultyDisk::without_crashes();
    let broker = start_with_topic(&disk).await;
    start_mirroring(&broker).await;
    let replica = broker.replica().unwrap();
    assert_eq!(
        copy(&replica, 0, Vec::new(), 100).await,
        Ok(100),
        "records before the first copy are not lost"
    );
    assert_eq!(copy(&replica, 100, copied(100, 3), 100).await, Ok(103));
    assert_eq!(copy(&replica, 100, copied(100, 3), 100).await, Err(ErrorCode::Conflict));
    assert_eq!(copy(&replica, 103, copied(104, 1), 100).await, Err(ErrorCode::Conflict));
    broker.partitions.flush_now(false).await.unwrap();
    assert_eq!(copy(&replica, 103, Vec::new(), 110).await, Ok(110));
    assert_eq!(copy(&replica, 110, copied(110, 4), 111).await, Ok(114));
    assert!(replica.producers().is_empty(), "the source's producers must not be recorded");
    let status = replica.write_mode_status();
    assert_eq!((status.log_start, status.state.lost_records), (Offset(111), 7));
    drop(replica);
    broker.kill().await;

    // The first restart replays the WAL, and the second reads the state file.
    for _ in 0..2 {
        let broker = start_single_broker(&disk).await;
        let is_restored = || broker.replica().is_some_and(|replica| replica.write_mode_status() == status);
        wait_until("the state is restored", is_restored).await;
        wait_until("the records are readable", || {
            broker.replica().unwrap().last_stable_offset() == status.end
        })
        .await;
        assert_eq!(values(&read_all(&broker.replica().unwrap()).await), expected_values(111..114));
        broker.partitions.flush_now(true).await.unwrap();
        broker.kill().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn delayed_entries_of_another_write_mode_have_no_effect() {
    use crate::partition::{Command as Entry, IdleProducerAction};

    let broker = start_with_topic(&FaultyDisk::without_crashes()).await;
    start_mirroring(&broker).await;
    let replica = broker.replica().unwrap();
    let apply =
        async |entry: Entry| replica.propose_entry(&entry.encode(), test_deadline()).await.unwrap().outcomes;
    let append = Entry::Append { time_ms: 0, idle_policy: IdleProducerAction::Keep, batches: copied(0, 1) };
    assert_eq!(apply(append).await, [BatchOutcome::ReadOnly { mode: WriteMode::Mirroring }]);
    assert_eq!(copy(&replica, 0, copied(0, 2), 0).await, Ok(2));
    let generation = replica.write_mode_status().state.generation;

    propose(&broker, MirrorCommand::Change(MIRROR, MirrorChange::Failover), WriteMode::Writable).await;
    apply(Entry::SetWriteMode { time_ms: 0, mode: WriteMode::Mirroring, generation }).await;
    let late = Entry::Copy {
        has_sdk_kinds: true,
        time_ms: 0,
        generation,
        offset: Offset(2),
        log_start: Offset(2),
        batches: copied(2, 1),
    };
    assert_eq!(apply(late).await, [BatchOutcome::ReadOnly { mode: WriteMode::Writable }]);
    assert_eq!(
        produce(&replica, batch(2, 1, Some((7, 0))), Acks::All).await.unwrap().base_offset,
        Some(Offset(2))
    );
    assert_eq!(replica.write_mode_status().state.copied_end, Offset(2));
    assert_eq!(values(&read_all(&replica).await), expected_values(0..3));
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn delayed_copy_of_queue_progress_has_no_effect() {
    let broker = start_with_topic(&FaultyDisk::without_crashes()).await;
    start_mirroring(&broker).await;
    let (replica, queue) = (broker.replica().unwrap(), QueueId(Uuid::nil()));
    let generation = replica.write_mode_status().state.generation;
    let floor_after = async |change| {
        replica.propose_ack_changes(&[(queue, change)], test_deadline()).await.unwrap();
        replica.with_ack_state(queue, |state| state.floor).unwrap()
    };
    let step = |floor, replaced_floor: Option<u64>| {
        let replaces = replaced_floor.map(|floor| ack_checksum(floor, std::iter::empty()));
        AckChange::Copy(AckCopy { generation, replaces, acked: vec![(0, floor)], retries: Vec::new() })
    };
    floor_after(AckChange::Open { metadata_version: 0, start_offset: 0 }).await;
    assert_eq!(floor_after(step(5, None)).await, 5);
    assert_eq!(floor_after(step(3, None)).await, 5);
    assert_eq!(floor_after(step(2, Some(3))).await, 5, "the reset is older than the last copy");
    assert_eq!(floor_after(step(2, Some(5))).await, 2);
    propose(&broker, MirrorCommand::Change(MIRROR, MirrorChange::Failover), WriteMode::Writable).await;
    assert_eq!(floor_after(step(0, Some(2))).await, 2, "the partition is promoted");
    let delete = MirrorChange::Delete { delete_topics: false };
    propose(&broker, MirrorCommand::Change(MIRROR, delete), WriteMode::Writable).await;
    start_mirroring(&broker).await;
    assert_eq!(floor_after(step(9, None)).await, 2, "the partition belongs to a later mirror");
}
