//! Tests that brokers that run out of disk space or file descriptors keep running, report the problem and
//! recover automatically.

use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use wire::ids::{PartitionIndex, RaftGroupId, ReplicaId};
use wire::record::{BatchHeader, Compression, RecordBatchBuilder};

use super::*;

const MIB: u64 = 1 << 20;
/// More than a broker writes between two queries of the free space.
const RESERVE: u64 = 40 * MIB;

pub(super) fn large_batch(n: u8) -> (BatchHeader, bytes::Bytes) {
    let mut builder = RecordBatchBuilder::new(Compression::None);
    builder.push(1_000, None, Some(&vec![n; 256 << 10]), &[]);
    let bytes = builder.build().unwrap();
    (BatchHeader::parse(&bytes).unwrap(), bytes)
}

/// Three brokers, and the disk of each.
async fn specs_with_disks() -> (Vec<TestBrokerSpec>, Vec<FaultyDisk>) {
    let disks = std::cell::RefCell::new(Vec::new());
    let specs = cluster_specs(|| {
        let disk = FaultyDisk::without_crashes();
        disks.borrow_mut().push(disk.clone());
        Arc::new(disk)
    });
    (specs, disks.into_inner())
}

/// Fills the disk of one of three brokers, restarts that follower while the disk is full, and then frees
/// space.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn full_follower_keeps_reserve_and_catches_up_when_space_is_freed() {
    let (mut specs, disks) = specs_with_disks().await;
    specs.iter_mut().for_each(|spec| spec.reserve = RESERVE);
    let mut brokers = start_all(&specs).await;
    brokers[0].create_topic(1, 3, TopicConfig::default()).await;
    let leader_replica = wait_for_leader(&brokers).await.replica().unwrap();
    let small = brokers.iter().position(|broker| !broker.is_leader()).unwrap();
    let disk = disks[small].clone();
    let free = || disk.space(Path::new("/")).unwrap().free;
    disk.set_capacity(disk.bytes_used() + RESERVE + 8 * MIB);
    // These exceed the free space even if the WAL releases its copies at once.
    for n in 0..200 {
        produce(&leader_replica, large_batch(n), Acks::All).await.unwrap();
        assert!(free() >= MIB, "after {n} batches");
    }
    wait_until("the broker reports the full disk", || {
        brokers[small].partitions.disk_guard().problem().is_some()
    })
    .await;
    assert_eq!(brokers[small].fatal.reason(), None);
    brokers.remove(small).kill().await;
    disk.kill();
    let restarted = start(&specs[small]).await;
    restarted.wait_joined().await;
    wait_until("the replica is open", || restarted.replica().is_some()).await;
    produce(&leader_replica, large_batch(200), Acks::All).await.unwrap();
    assert!(restarted.fatal.reason().is_none() && free() >= MIB);
    assert!(restarted.replica().unwrap().last_stable_offset() < leader_replica.last_stable_offset());
    disk.set_capacity(1 << 30);
    wait_until("the follower has caught up", || {
        restarted.replica().unwrap().last_stable_offset() == leader_replica.last_stable_offset()
    })
    .await;
    wait_until("the disk problem clears", || restarted.partitions.disk_guard().problem().is_none()).await;
    restarted.stop().await;
    for broker in brokers {
        broker.stop().await;
    }
}

/// The leader's free space falls below its reserve while the followers have space. Writes resume as soon as a
/// follower takes over.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_with_full_disk_transfers_leadership() {
    let (mut specs, disks) = specs_with_disks().await;
    specs.iter_mut().for_each(|spec| spec.reserve = RESERVE);
    let brokers = start_all(&specs).await;
    brokers[0].create_topic(1, 3, TopicConfig::default()).await;
    let leader_replica = wait_for_leader(&brokers).await.replica().unwrap();
    for n in 0..100 {
        produce(&leader_replica, large_batch(n), Acks::All).await.unwrap();
    }
    let full = brokers.iter().position(TestBroker::is_leader).unwrap();
    let disk = disks[full].clone();
    wait_until("another broker is the leader", || {
        // Keep the free space constant even if the broker frees some: too little to accept produce requests,
        // but enough to follow.
        disk.set_capacity(disk.bytes_used() + 12 * MIB);
        !brokers[full].is_leader()
            && brokers
                .iter()
                .any(|broker| broker.is_leader() && !broker.partitions.disk_guard().rejects_produce())
    })
    .await;
    let next = wait_for_leader(&brokers).await.replica().unwrap();
    produce(&next, batch(0, 1, None), Acks::All).await.unwrap();
    for broker in brokers {
        broker.stop().await;
    }
}

/// The follower's disk is full of its own expired records, and the entries that would remove them come after
/// the ones that do not fit.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn full_follower_drops_records_already_deleted_by_leader() {
    let (mut specs, disks) = specs_with_disks().await;
    specs.iter_mut().for_each(|spec| spec.reserve = RESERVE);
    let brokers = start_all(&specs).await;
    brokers[0].create_topic(1, 3, TopicConfig { segment_bytes: MIB, ..TopicConfig::default() }).await;
    let first = wait_for_leader(&brokers).await;
    let leader_replica = first.replica().unwrap();
    let small = brokers.iter().position(|broker| !broker.is_leader()).unwrap();
    let disk = disks[small].clone();
    disk.set_capacity(disk.bytes_used() + RESERVE + 8 * MIB);
    for n in 0..100 {
        produce(&leader_replica, large_batch(n), Acks::All).await.unwrap();
    }
    let log_start = Offset(96);
    let body = crate::partition::apply::command::Command::SetLogStart { time_ms: 0, log_start }.encode();
    leader_replica.core().group.client_write(raft_store::EntryData::new(body)).await.unwrap();
    first.partitions.flush_now(true).await.unwrap();
    let follower = brokers[small].replica().unwrap();
    wait_until("the follower's offsets match the leader's", || {
        (follower.log_start(), follower.last_stable_offset())
            == (log_start, leader_replica.last_stable_offset())
    })
    .await;
    assert_eq!(brokers[small].fatal.reason(), None);
    for broker in brokers {
        broker.stop().await;
    }
}

/// Resource exhaustion interrupts an entry with two batches at different points.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn interrupted_entry_is_applied_exactly_once() {
    for (fault, allowed_writes) in
        [(FaultAction::Full, 0), (FaultAction::Full, 1), (FaultAction::TooManyOpenFiles, 0)]
    {
        let disk = FaultyDisk::new(1);
        let broker = start_with_topic(&disk).await;
        let replica = broker.replica().unwrap();
        let (count, attempts) = (AtomicU64::new(0), Arc::new(AtomicU64::new(0)));
        let seen = attempts.clone();
        disk.set_hook(move |op| {
            let is_segment =
                op.path.extension().is_some_and(|end| end == "log") && op.path.starts_with("/data/groups");
            if !is_segment || !matches!(op.kind, OpKind::Write | OpKind::Open) {
                return FaultAction::Proceed;
            }
            if op.kind == OpKind::Write && count.fetch_add(1, Ordering::SeqCst) < allowed_writes {
                return FaultAction::Proceed;
            }
            seen.fetch_add(1, Ordering::SeqCst);
            if fault == FaultAction::Full && op.kind == OpKind::Open { FaultAction::Proceed } else { fault }
        });
        let batches = vec![batch(0, 3, None), batch(3, 2, None)];
        let produce_both = replica.produce(PartitionProduceRequest {
            checksums: None,
            batches,
            key_write: None,
            acks: Acks::All,
            deadline: test_deadline(),
        });
        let check_stall = async {
            wait_until("several writes have failed", || attempts.load(Ordering::SeqCst) > 3).await;
            wait_until("the broker reports the problem", || {
                broker.partitions.disk_guard().problem().is_some()
            })
            .await;
            let error = produce(&replica, batch(5, 1, None), Acks::All).await.unwrap_err();
            assert!(error.code == ErrorCode::StorageFull && error.definite(), "{error}");
            broker.partitions.flush_now(false).await.unwrap();
            disk.clear_hook();
        };
        let (receipt, ()) = tokio::join!(produce_both, check_stall);
        assert_eq!(receipt.unwrap().base_offset, Some(Offset(0)), "{fault:?} after {allowed_writes} writes");
        produce(&replica, batch(5, 1, None), Acks::All).await.unwrap();
        assert_eq!(values(&read_all(&replica).await), expected_values(0..6));
        assert_eq!(broker.fatal.reason(), None);
        broker.kill().await;
        disk.crash();
        let broker = start_single_broker(&disk).await;
        wait_until("the partition has a leader again", || broker.is_leader()).await;
        wait_until("all records are recovered", || {
            broker.replica().unwrap().last_stable_offset() == Offset(6)
        })
        .await;
        assert_eq!(values(&read_all(&broker.replica().unwrap()).await), expected_values(0..6));
        broker.stop().await;
    }
}

/// A replica lags so far behind that it is sent segments, but the disk is too full to move them into place.
/// It is also restarted while it waits.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshot_installation_waits_for_disk_space() {
    let (specs, disks) = specs_with_disks().await;
    let mut brokers = start_all(&specs).await;
    brokers[0].create_topic(1, 3, TopicConfig { segment_bytes: MIB, ..TopicConfig::default() }).await;
    let leader_replica = wait_for_leader(&brokers).await.replica().unwrap();
    produce(&leader_replica, large_batch(0), Acks::All).await.unwrap();
    let offline = brokers.iter().position(|broker| !broker.is_leader()).unwrap();
    brokers.remove(offline).kill().await;
    for n in 1..20 {
        produce(&leader_replica, large_batch(n), Acks::All).await.unwrap();
    }
    let leader_broker = wait_for_leader(&brokers).await;
    leader_broker.partitions.flush_now(true).await.unwrap();
    let purged = || leader_broker.groups.status(leader_replica.group()).and_then(|status| status.purged);
    wait_until("the entries are purged", || purged() > Some(10)).await;

    let (disk, attempts) = (disks[offline].clone(), Arc::new(AtomicU64::new(0)));
    let seen = attempts.clone();
    disk.set_hook(move |op| {
        let is_segment_move = op.kind == OpKind::Rename && op.path.iter().any(|part| part == "incoming");
        // One segment has already been moved.
        if is_segment_move && seen.fetch_add(1, Ordering::SeqCst) > 4 {
            FaultAction::Full
        } else {
            FaultAction::Proceed
        }
    });
    for is_resumed in [false, true] {
        let restarted = start(&specs[offline]).await;
        restarted.wait_joined().await;
        let before = attempts.load(Ordering::SeqCst);
        wait_until("the installation is stalled", || attempts.load(Ordering::SeqCst) > before + 3).await;
        // After a restart, the installation is resumed from its journal while the replica is opened.
        wait_until("the broker reports the problem", || match is_resumed {
            true => !restarted.partitions.failures().is_empty(),
            false => restarted.partitions.disk_guard().problem().is_some(),
        })
        .await;
        assert_eq!(restarted.fatal.reason(), None);
        let fatal = restarted.fatal.clone();
        restarted.stop().await;
        assert_eq!(fatal.reason(), None);
    }
    let restarted = start(&specs[offline]).await;
    restarted.wait_joined().await;
    let before = attempts.load(Ordering::SeqCst);
    wait_until("the installation is stalled again", || attempts.load(Ordering::SeqCst) > before + 3).await;
    disk.clear_hook();
    wait_until("the replica has caught up", || {
        restarted
            .replica()
            .is_some_and(|replica| replica.last_stable_offset() == leader_replica.last_stable_offset())
    })
    .await;
    wait_until("all problems have cleared", || {
        restarted.partitions.disk_guard().problem().is_none() && restarted.partitions.failures().is_empty()
    })
    .await;
    assert_eq!(
        values(&read_all(&restarted.replica().unwrap()).await),
        values(&read_all(&leader_replica).await)
    );
    restarted.stop().await;
    for broker in brokers {
        broker.stop().await;
    }
}

/// Waits until a reassignment has ended, and requires that `old` remains the only replica.
async fn wait_for_cancellation(leader: &TestBroker, group: RaftGroupId, old: ReplicaId) {
    let partition = || leader.metadata.image().group(group).unwrap().1.clone();
    wait_until("the reassignment has ended", || !partition().is_moving()).await;
    assert_eq!(Vec::from_iter(partition().replicas.iter().map(|replica| replica.id)), [old]);
    // The status comes from openraft's metrics, which can be published after a membership change has returned.
    wait_until("the Raft group has no other member", || {
        leader.groups.status(group).unwrap().members.iter().map(|member| member.replica).eq([old])
    })
    .await;
}

/// A partition's only replica is reassigned to a broker with a full disk, which could never become leader.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reassignment_to_full_broker_is_cancelled() {
    let (mut specs, disks) = specs_with_disks().await;
    specs.iter_mut().for_each(|spec| spec.reserve = RESERVE);
    let brokers = start_all(&specs).await;
    brokers[0].create_topic(1, 1, TopicConfig::default()).await;
    let leader_broker = wait_for_leader(&brokers).await;
    let small = brokers.iter().position(|broker| !broker.is_leader()).unwrap();
    let disk = disks[small].clone();
    // The reserve is capped at half of the disk.
    disk.set_capacity(disk.bytes_used() / 4 * 5);
    let to = brokers[small].metadata.broker_id();
    let hello = || leader_broker.groups.peers().hello(to);
    wait_until("the leader knows that the target is full", || {
        hello().is_some_and(|peer| peer.rejects_writes && peer.low_on_disk)
    })
    .await;
    let replica = leader_broker.replica().unwrap();
    let (group, old) = (replica.group(), replica.id());
    leader_broker.metadata.propose(Command::ReplaceReplica { group, old, to }, TEST_TIMEOUT).await.unwrap();
    wait_for_cancellation(leader_broker, group, old).await;
    produce(&replica, batch(0, 1, None), Acks::All).await.unwrap();
    for broker in brokers {
        broker.stop().await;
    }
}

/// The target broker accepts records throughout and has space for smaller replicas, but not for this one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reassignment_is_cancelled_if_replica_does_not_fit() {
    let (specs, disks) = specs_with_disks().await;
    let brokers = start_all(&specs).await;
    brokers[0].create_topic(1, 1, TopicConfig { segment_bytes: MIB, ..TopicConfig::default() }).await;
    let leader_broker = wait_for_leader(&brokers).await;
    let replica = leader_broker.replica().unwrap();
    for n in 0..80 {
        produce(&replica, large_batch(n), Acks::All).await.unwrap();
    }
    leader_broker.partitions.flush_now(true).await.unwrap();
    let (group, old) = (replica.group(), replica.id());
    let purged = || leader_broker.groups.status(group).and_then(|status| status.purged);
    wait_until("the entries are purged", || purged() > Some(10)).await;
    let small = brokers.iter().position(|broker| !broker.is_leader()).unwrap();
    let disk = disks[small].clone();
    disk.set_capacity(disk.bytes_used() + 10 * MIB);
    let to = brokers[small].metadata.broker_id();
    leader_broker.metadata.propose(Command::ReplaceReplica { group, old, to }, TEST_TIMEOUT).await.unwrap();
    wait_for_cancellation(leader_broker, group, old).await;
    assert!(!brokers[small].partitions.disk_guard().rejects_produce());
    for broker in brokers {
        broker.stop().await;
    }
}

/// A broker that lost its disk rejoins with a smaller one that fits only some of its replicas.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replicas_that_do_not_fit_wait_for_space_and_are_copied_once() {
    const RESERVE: u64 = 24 * MIB;
    let partitions = || (0..4).map(PartitionIndex);
    let mut specs = cluster_specs(|| Arc::new(FaultyDisk::without_crashes()));
    let mut brokers = start_all(&specs).await;
    brokers[0].create_topic(4, 3, TopicConfig { segment_bytes: MIB, ..TopicConfig::default() }).await;
    let offline = brokers.remove(2);
    let lost = offline.metadata.broker_id();
    offline.kill().await;
    let leader_of = |index| {
        let replicas = brokers.iter().filter_map(|broker| broker.partitions.get(TOPIC, index));
        replicas.into_iter().find(|replica| replica.is_leader())
    };
    wait_until("all partitions have a leader", || partitions().all(|index| leader_of(index).is_some())).await;
    for (index, n) in partitions().flat_map(|index| (0..40).map(move |n| (index, n))) {
        produce(&leader_of(index).unwrap(), large_batch(n), Acks::All).await.unwrap();
    }
    for broker in &brokers {
        broker.partitions.flush_now(true).await.unwrap();
    }

    let small = FaultyDisk::without_crashes();
    small.set_capacity(64 * MIB);
    (specs[2].disk, specs[2].reserve) = (Arc::new(small.clone()), RESERVE);
    let restarted = start(&specs[2]).await;
    restarted.wait_joined().await;
    let progress = |index| {
        let image = restarted.metadata.image();
        let partition = image.partition(TOPIC, index).unwrap();
        let replica = partition.replica_on(lost).filter(|replica| !image.is_lost(*replica));
        (replica.map(|replica| replica.id), partition.adding.is_none())
    };
    let assert_reserve_kept = || assert!(small.space(Path::new("/")).unwrap().free >= RESERVE);
    wait_until("all replacements have started", || partitions().all(|index| progress(index).0.is_some()))
        .await;
    let initial_ids: Vec<_> = partitions().map(|index| progress(index).0).collect();
    wait_until("the remaining replicas do not fit", || {
        assert_reserve_kept();
        let completed = partitions().filter(|index| progress(*index).1).count();
        (1..4).contains(&completed)
            && restarted.partitions.disk_guard().space_for_new_replicas() < Some(10 * MIB)
    })
    .await;
    for waiting in partitions().filter(|index| !progress(*index).1) {
        let log_start = Offset(36);
        let body = crate::partition::apply::command::Command::SetLogStart { time_ms: 0, log_start }.encode();
        let leader_replica = leader_of(waiting).unwrap();
        leader_replica.core().group.client_write(raft_store::EntryData::new(body)).await.unwrap();
    }
    for broker in &brokers {
        broker.partitions.flush_now(true).await.unwrap();
    }
    wait_until("the remaining replicas are copied", || {
        assert_reserve_kept();
        partitions().all(|index| progress(index).1)
    })
    .await;
    assert_eq!(
        partitions().map(|index| progress(index).0).collect::<Vec<_>>(),
        initial_ids,
        "no reassignment should be cancelled"
    );
    restarted.stop().await;
    for broker in brokers {
        broker.stop().await;
    }
}
