//! Tests that brokers that run out of disk space or file descriptors keep running, report the problem and
//! recover automatically.

use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use wire::ids::PartitionIndex;
use wire::record::{BatchHeader, Compression, RecordBatchBuilder};

use super::*;

const MIB: u64 = 1 << 20;
/// More than a broker writes between two queries of the free space.
const RESERVE: u64 = 40 * MIB;

pub(super) fn large(n: u8) -> (BatchHeader, bytes::Bytes) {
    let mut builder = RecordBatchBuilder::new(Compression::None);
    builder.push(1_000, None, Some(&vec![n; 256 << 10]), &[]);
    let bytes = builder.build().unwrap();
    (BatchHeader::parse(&bytes).unwrap(), bytes)
}

/// Three brokers, and the disk of each.
async fn plans_with_disks() -> (Vec<Plan>, Vec<FaultyDisk>) {
    let disks = std::cell::RefCell::new(Vec::new());
    let plans = plans(|| {
        let disk = FaultyDisk::quiet();
        disks.borrow_mut().push(disk.clone());
        Arc::new(disk)
    })
    .await;
    (plans, disks.into_inner())
}

/// Fills the disk of one of three brokers, restarts that follower while the disk is full, and then frees
/// space.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_without_room_keeps_its_reserve_and_catches_up_once_there_is_more() {
    let (mut plans, disks) = plans_with_disks().await;
    plans.iter_mut().for_each(|plan| plan.reserve = RESERVE);
    let mut brokers = start_all(&plans).await;
    brokers[0].create(1, 3, TopicConfig::default()).await;
    let leads = leader(&brokers).await.replica().unwrap();
    let small = brokers.iter().position(|broker| !broker.leads()).unwrap();
    let disk = disks[small].clone();
    let free = || disk.space(Path::new("/")).unwrap().free;
    disk.set_capacity(disk.bytes_used() + RESERVE + 8 * MIB);
    for n in 0..100 {
        produce(&leads, large(n), Acks::All).await.unwrap();
        assert!(free() >= MIB, "after {n} batches");
    }
    until("the broker reports the full disk", || brokers[small].partitions.gate().trouble().is_some()).await;
    assert_eq!(brokers[small].fatal.reason(), None);
    brokers.remove(small).kill().await;
    disk.kill();
    let again = start(&plans[small]).await;
    again.joined().await;
    until("the replica is open", || again.replica().is_some()).await;
    produce(&leads, large(100), Acks::All).await.unwrap();
    assert!(again.fatal.reason().is_none() && free() >= MIB);
    assert!(again.replica().unwrap().high_watermark() < leads.high_watermark());
    disk.set_capacity(1 << 30);
    until("the follower has caught up", || {
        again.replica().unwrap().high_watermark() == leads.high_watermark()
    })
    .await;
    until("the disk problem clears", || again.partitions.gate().trouble().is_none()).await;
    again.stop().await;
    for broker in brokers {
        broker.stop().await;
    }
}

/// The leader's free space falls below its reserve while the followers have space. Writes resume as soon as a
/// follower takes over.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_refuses_records_gives_way_to_one_that_takes_them() {
    let (mut plans, disks) = plans_with_disks().await;
    plans.iter_mut().for_each(|plan| plan.reserve = RESERVE);
    let brokers = start_all(&plans).await;
    brokers[0].create(1, 3, TopicConfig::default()).await;
    let leads = leader(&brokers).await.replica().unwrap();
    for n in 0..100 {
        produce(&leads, large(n), Acks::All).await.unwrap();
    }
    let full = brokers.iter().position(Broker::leads).unwrap();
    let disk = disks[full].clone();
    until("another broker is the leader", || {
        // Keep the free space constant even if the broker frees some: too little to accept produce requests,
        // but enough to follow.
        disk.set_capacity(disk.bytes_used() + 12 * MIB);
        !brokers[full].leads()
            && brokers.iter().any(|broker| broker.leads() && !broker.partitions.gate().refuses())
    })
    .await;
    let next = leader(&brokers).await.replica().unwrap();
    produce(&next, batch(0, 1, None), Acks::All).await.unwrap();
    for broker in brokers {
        broker.stop().await;
    }
}

/// The follower's disk is full of its own expired records, and the entries that would remove them come after
/// the ones that do not fit.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_without_room_gives_up_what_its_leader_has() {
    let (mut plans, disks) = plans_with_disks().await;
    plans.iter_mut().for_each(|plan| plan.reserve = RESERVE);
    let brokers = start_all(&plans).await;
    brokers[0].create(1, 3, TopicConfig { segment_bytes: MIB, ..TopicConfig::default() }).await;
    let first = leader(&brokers).await;
    let leads = first.replica().unwrap();
    let small = brokers.iter().position(|broker| !broker.leads()).unwrap();
    let disk = disks[small].clone();
    disk.set_capacity(disk.bytes_used() + RESERVE + 8 * MIB);
    for n in 0..100 {
        produce(&leads, large(n), Acks::All).await.unwrap();
    }
    let log_start = Offset(96);
    let body = crate::partition::command::Command::SetLogStart { time_ms: 0, log_start }.encode();
    leads.core().group.client_write(raft_store::EntryData::new(body)).await.unwrap();
    first.partitions.flush_now(true).await.unwrap();
    let follower = brokers[small].replica().unwrap();
    until("the follower's offsets match the leader's", || {
        (follower.log_start(), follower.high_watermark()) == (log_start, leads.high_watermark())
    })
    .await;
    assert_eq!(brokers[small].fatal.reason(), None);
    for broker in brokers {
        broker.stop().await;
    }
}

/// Resource exhaustion interrupts an entry with two batches at different points.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_entry_that_a_shortage_stopped_half_way_is_applied_once() {
    for (verdict, passed) in [(Verdict::Full, 0), (Verdict::Full, 1), (Verdict::TooManyOpen, 0)] {
        let disk = FaultyDisk::new(1);
        let broker = single_with_topic(&disk).await;
        let replica = broker.replica().unwrap();
        let (count, refused) = (AtomicU64::new(0), Arc::new(AtomicU64::new(0)));
        let seen = refused.clone();
        disk.set_hook(move |op| {
            let is_segment =
                op.path.extension().is_some_and(|end| end == "log") && op.path.starts_with("/data/groups");
            if !is_segment || !matches!(op.kind, OpKind::Write | OpKind::Open) {
                return Verdict::Proceed;
            }
            if op.kind == OpKind::Write && count.fetch_add(1, Ordering::SeqCst) < passed {
                return Verdict::Proceed;
            }
            seen.fetch_add(1, Ordering::SeqCst);
            if verdict == Verdict::Full && op.kind == OpKind::Open { Verdict::Proceed } else { verdict }
        });
        let batches = vec![batch(0, 3, None), batch(3, 2, None)];
        let produce_both = replica.produce(ProduceBatches { batches, acks: Acks::All, deadline: soon() });
        let waits = async {
            until("several writes have failed", || refused.load(Ordering::SeqCst) > 3).await;
            until("the broker reports the problem", || broker.partitions.gate().trouble().is_some()).await;
            let error = produce(&replica, batch(5, 1, None), Acks::All).await.unwrap_err();
            assert!(error.code == ErrorCode::StorageFull && error.definite(), "{error}");
            broker.partitions.flush_now(false).await.unwrap();
            disk.clear_hook();
        };
        let (receipt, ()) = tokio::join!(produce_both, waits);
        assert_eq!(receipt.unwrap().base_offset, Some(Offset(0)), "{verdict:?} after {passed} writes");
        produce(&replica, batch(5, 1, None), Acks::All).await.unwrap();
        assert_eq!(values(&read_all(&replica).await), expected(0..6));
        assert_eq!(broker.fatal.reason(), None);
        broker.kill().await;
        disk.crash();
        let broker = single(&disk).await;
        until("the partition has a leader again", || broker.leads()).await;
        until("all records are recovered", || broker.replica().unwrap().high_watermark() == Offset(6)).await;
        assert_eq!(values(&read_all(&broker.replica().unwrap()).await), expected(0..6));
        broker.stop().await;
    }
}

/// A replica lags so far behind that it is sent segments, but the disk is too full to move them into place.
/// It is also restarted while it waits.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pulled_segments_wait_for_the_room_to_take_their_places() {
    let (plans, disks) = plans_with_disks().await;
    let mut brokers = start_all(&plans).await;
    brokers[0].create(1, 3, TopicConfig { segment_bytes: MIB, ..TopicConfig::default() }).await;
    let leads = leader(&brokers).await.replica().unwrap();
    produce(&leads, large(0), Acks::All).await.unwrap();
    let away = brokers.iter().position(|broker| !broker.leads()).unwrap();
    brokers.remove(away).kill().await;
    for n in 1..20 {
        produce(&leads, large(n), Acks::All).await.unwrap();
    }
    let led = leader(&brokers).await;
    led.partitions.flush_now(true).await.unwrap();
    let purged = || led.groups.status(leads.group()).and_then(|status| status.purged);
    until("the entries are purged", || purged() > Some(10)).await;

    let (disk, refused) = (disks[away].clone(), Arc::new(AtomicU64::new(0)));
    let seen = refused.clone();
    disk.set_hook(move |op| {
        let moves = op.kind == OpKind::Rename && op.path.iter().any(|part| part == "incoming");
        // One segment has already been moved.
        if moves && seen.fetch_add(1, Ordering::SeqCst) > 4 { Verdict::Full } else { Verdict::Proceed }
    });
    for is_resumed in [false, true] {
        let back = start(&plans[away]).await;
        back.joined().await;
        let before = refused.load(Ordering::SeqCst);
        until("the installation is stalled", || refused.load(Ordering::SeqCst) > before + 3).await;
        // After a restart, the installation is resumed from its journal while the replica is opened.
        until("the broker reports the problem", || match is_resumed {
            true => !back.partitions.failures().is_empty(),
            false => back.partitions.gate().trouble().is_some(),
        })
        .await;
        assert_eq!(back.fatal.reason(), None);
        let fatal = back.fatal.clone();
        back.stop().await;
        assert_eq!(fatal.reason(), None);
    }
    let back = start(&plans[away]).await;
    back.joined().await;
    let before = refused.load(Ordering::SeqCst);
    until("the installation is stalled again", || refused.load(Ordering::SeqCst) > before + 3).await;
    disk.clear_hook();
    until("the replica has caught up", || {
        back.replica().is_some_and(|replica| replica.high_watermark() == leads.high_watermark())
    })
    .await;
    until("all problems have cleared", || {
        back.partitions.gate().trouble().is_none() && back.partitions.failures().is_empty()
    })
    .await;
    assert_eq!(values(&read_all(&back.replica().unwrap()).await), values(&read_all(&leads).await));
    back.stop().await;
    for broker in brokers {
        broker.stop().await;
    }
}

/// A partition's only replica is reassigned to a broker with a full disk, which could never become leader.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_move_to_a_broker_without_room_is_taken_back() {
    let (mut plans, disks) = plans_with_disks().await;
    plans.iter_mut().for_each(|plan| plan.reserve = RESERVE);
    let brokers = start_all(&plans).await;
    brokers[0].create(1, 1, TopicConfig::default()).await;
    let leads = leader(&brokers).await;
    let small = brokers.iter().position(|broker| !broker.leads()).unwrap();
    let disk = disks[small].clone();
    // The reserve is capped at half of the disk.
    disk.set_capacity(disk.bytes_used() / 4 * 5);
    let to = brokers[small].metadata.me();
    let hello = || leads.groups.peers().hello(to);
    until("the leader knows that the target is full", || {
        hello().is_some_and(|of| of.refuses_records && of.short_of_room)
    })
    .await;
    let replica = leads.replica().unwrap();
    let (group, old) = (replica.group(), replica.id());
    leads.metadata.propose(Command::ReplaceReplica { group, old, to }, PATIENCE).await.unwrap();
    until("the reassignment is cancelled", || !leads.metadata.image().group(group).unwrap().1.is_moving())
        .await;
    let members = leads.groups.status(group).unwrap().members;
    assert_eq!(members.iter().map(|member| member.replica).collect::<Vec<_>>(), [old]);
    produce(&replica, batch(0, 1, None), Acks::All).await.unwrap();
    for broker in brokers {
        broker.stop().await;
    }
}

/// The target broker accepts records throughout and has space for smaller replicas, but not for this one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_move_to_a_broker_that_is_too_small_for_it_is_taken_back() {
    let (plans, disks) = plans_with_disks().await;
    let brokers = start_all(&plans).await;
    brokers[0].create(1, 1, TopicConfig { segment_bytes: MIB, ..TopicConfig::default() }).await;
    let leads = leader(&brokers).await;
    let replica = leads.replica().unwrap();
    for n in 0..80 {
        produce(&replica, large(n), Acks::All).await.unwrap();
    }
    leads.partitions.flush_now(true).await.unwrap();
    let (group, old) = (replica.group(), replica.id());
    let purged = || leads.groups.status(group).and_then(|status| status.purged);
    until("the entries are purged", || purged() > Some(10)).await;
    let small = brokers.iter().position(|broker| !broker.leads()).unwrap();
    let disk = disks[small].clone();
    disk.set_capacity(disk.bytes_used() + 10 * MIB);
    let to = brokers[small].metadata.me();
    leads.metadata.propose(Command::ReplaceReplica { group, old, to }, PATIENCE).await.unwrap();
    until("the reassignment is cancelled", || !leads.metadata.image().group(group).unwrap().1.is_moving())
        .await;
    assert!(!brokers[small].partitions.gate().refuses());
    let members = leads.groups.status(group).unwrap().members;
    assert_eq!(members.iter().map(|member| member.replica).collect::<Vec<_>>(), [old]);
    for broker in brokers {
        broker.stop().await;
    }
}

/// A broker that lost its disk rejoins with a smaller one that fits only some of its replicas.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replicas_that_exceed_a_disk_together_wait_for_room_and_are_copied_once() {
    const RESERVE: u64 = 24 * MIB;
    let partitions = || (0..4).map(PartitionIndex);
    let mut plans = plans(|| Arc::new(FaultyDisk::quiet())).await;
    let mut brokers = start_all(&plans).await;
    brokers[0].create(4, 3, TopicConfig { segment_bytes: MIB, ..TopicConfig::default() }).await;
    let away = brokers.remove(2);
    let lost = away.metadata.me();
    away.kill().await;
    let leader_of = |at| {
        let here = brokers.iter().filter_map(|broker| broker.partitions.get(TOPIC, at));
        here.into_iter().find(|replica| replica.is_leader())
    };
    until("all partitions have a leader", || partitions().all(|at| leader_of(at).is_some())).await;
    for (at, n) in partitions().flat_map(|at| (0..40).map(move |n| (at, n))) {
        produce(&leader_of(at).unwrap(), large(n), Acks::All).await.unwrap();
    }
    for broker in &brokers {
        broker.partitions.flush_now(true).await.unwrap();
    }

    let small = FaultyDisk::quiet();
    small.set_capacity(64 * MIB);
    (plans[2].disk, plans[2].reserve) = (Arc::new(small.clone()), RESERVE);
    let back = start(&plans[2]).await;
    back.joined().await;
    let there = |at| {
        let image = back.metadata.image();
        let partition = image.partition(TOPIC, at).unwrap();
        let replica = partition.replica_on(lost).filter(|replica| !image.is_lost(*replica));
        (replica.map(|replica| replica.id), partition.adding.is_none())
    };
    let keeps_reserve = || assert!(small.space(Path::new("/")).unwrap().free >= RESERVE);
    until("all replacements have started", || partitions().all(|at| there(at).0.is_some())).await;
    let begun: Vec<_> = partitions().map(|at| there(at).0).collect();
    until("the remaining replicas do not fit", || {
        keeps_reserve();
        let arrived = partitions().filter(|at| there(*at).1).count();
        (1..4).contains(&arrived) && back.partitions.gate().room_for_newcomers() < Some(10 * MIB)
    })
    .await;
    for waiting in partitions().filter(|at| !there(*at).1) {
        let log_start = Offset(36);
        let body = crate::partition::command::Command::SetLogStart { time_ms: 0, log_start }.encode();
        let leads = leader_of(waiting).unwrap();
        leads.core().group.client_write(raft_store::EntryData::new(body)).await.unwrap();
    }
    for broker in &brokers {
        broker.partitions.flush_now(true).await.unwrap();
    }
    until("the remaining replicas are copied", || {
        keeps_reserve();
        partitions().all(|at| there(at).1)
    })
    .await;
    assert_eq!(
        partitions().map(|at| there(at).0).collect::<Vec<_>>(),
        begun,
        "no reassignment should be cancelled"
    );
    back.stop().await;
    for broker in brokers {
        broker.stop().await;
    }
}
