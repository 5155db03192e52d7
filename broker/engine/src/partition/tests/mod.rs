//! Integration tests of replicas with a real WAL, Raft, metadata group and sockets. Only the disk is
//! simulated, so that tests can crash it.

mod conditional_writes;
mod corruption;
mod delayed_apply;
mod first_election;
mod harness;
mod initial_offset;
mod key_index_lag;
mod key_index_recovery;
mod leader_transfers;
mod lost_disk;
mod lost_majority;
mod removed_records;
mod resource_exhaustion;
mod rolled_back_disk;
mod scripted_store;
mod scrub;
mod size_retention;
mod snapshot_faults;
mod stale_data_dir;
mod stale_read_index_responses;
mod state_limits;
mod tiered_retention;
mod transaction_model_check;
mod unreadable_disk;
mod uploads;
mod write_back;
mod write_mode;

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use disk::Disk;
use disk::faulty::{FaultAction, FaultyDisk, OpKind};
use harness::{
    TEST_TIMEOUT, TOPIC, TestBroker, TestBrokerSpec, batch, cluster_specs, expected_values, produce,
    produce_to_leader, read_all, start, start_all, test_deadline, values, wait_for_leader, wait_until,
};
use tokio::time::Instant;
use wire::error_code::ErrorCode;
use wire::ids::{BrokerId, Offset};

use super::{Acks, DiskSpaceState, Isolation, OffsetSpec, PartitionProduceRequest};
use crate::metadata::command::Command;
use crate::metadata::topic::config::TopicConfig;
use crate::runtime::TcpNet;

async fn start_single_broker(disk: &FaultyDisk) -> TestBroker {
    let spec = TestBrokerSpec {
        id: 1,
        seeds: Vec::new(),
        addr: test_support::free_address().to_string(),
        disk: Arc::new(disk.clone()),
        root: PathBuf::from("/data"),
        net: Arc::new(TcpNet),
        reserve: 0,
        feature_level: crate::metadata::feature_level::NEWEST,
        replication: crate::config::ReplicationConfig::default(),
    };
    let broker = start(&spec).await;
    broker.wait_joined().await;
    broker
}

async fn start_with_topic(disk: &FaultyDisk) -> TestBroker {
    let broker = start_single_broker(disk).await;
    broker.create_topic(1, 1, TopicConfig::default()).await;
    wait_until("the partition has a leader", || broker.is_leader()).await;
    broker
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn receipt_reflects_acks_level() {
    let broker = start_with_topic(&FaultyDisk::without_crashes()).await;
    let replica = broker.replica().unwrap();
    let all = produce(&replica, batch(0, 3, None), Acks::All).await.unwrap();
    assert_eq!((all.base_offset, all.provisional, all.record_count), (Some(Offset(0)), false, 3));
    assert_eq!(all.on_disk, [BrokerId(1)]);
    let leader = produce(&replica, batch(3, 2, None), Acks::Leader).await.unwrap();
    assert_eq!((leader.base_offset, leader.provisional), (None, true));
    assert_eq!(leader.on_disk, [BrokerId(1)]);
    assert!(leader.raft_index > all.raft_index && leader.leader_epoch == all.leader_epoch);
    let none = produce(&replica, batch(5, 1, None), Acks::None).await.unwrap();
    assert_eq!((none.base_offset, none.raft_index, none.provisional), (None, None, true));
    let last = produce(&replica, batch(6, 1, None), Acks::All).await.unwrap();
    assert_eq!(last.base_offset, Some(Offset(6)));
    assert_eq!(values(&read_all(&replica).await), expected_values(0..7));
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retry_returns_original_offset_and_sequence_gap_is_rejected() {
    let broker = start_with_topic(&FaultyDisk::without_crashes()).await;
    let replica = broker.replica().unwrap();
    let first = produce(&replica, batch(0, 2, Some((7, 0))), Acks::All).await.unwrap();
    let second = produce(&replica, batch(2, 2, Some((7, 2))), Acks::All).await.unwrap();
    assert_eq!((first.base_offset, second.base_offset), (Some(Offset(0)), Some(Offset(2))));
    let retry = produce(&replica, batch(0, 2, Some((7, 0))), Acks::All).await.unwrap();
    assert_eq!((retry.base_offset, retry.duplicate), (Some(Offset(0)), true));
    let gap = produce(&replica, batch(9, 1, Some((7, 9))), Acks::All).await.unwrap_err();
    assert_eq!(gap.code, ErrorCode::OutOfOrderSequence);
    let unknown_producer = produce(&replica, batch(9, 1, Some((8, 5))), Acks::All).await.unwrap_err();
    assert_eq!(unknown_producer.code, ErrorCode::UnknownProducer);
    assert_eq!(values(&read_all(&replica).await), expected_values(0..4));
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fetch_waits_for_records_and_rejects_offsets_beyond_watermark() {
    let broker = start_with_topic(&FaultyDisk::without_crashes()).await;
    let replica = broker.replica().unwrap();
    let fetch = |offset, max_bytes| replica.fetch(Offset(offset), max_bytes);
    assert!(fetch(0, 1).await.unwrap().batches.is_empty());
    tokio::join!(replica.wait_readable(Offset(0)), async {
        produce(&replica, batch(0, 1, None), Acks::All).await.unwrap();
    });
    assert_eq!(fetch(0, 1).await.unwrap().batches.len(), 1);
    let state = fetch(0, 0).await.unwrap();
    assert_eq!((state.batches.len(), state.readable_end), (0, Offset(1)));
    let beyond = fetch(2, 1).await.unwrap_err();
    assert_eq!(beyond.code, ErrorCode::OffsetOutOfRange);
    let latest = replica.list_offset(OffsetSpec::Latest, test_deadline()).await.unwrap();
    assert_eq!(latest.offset, Some(Offset(1)));
    let by_time = replica.list_offset(OffsetSpec::Timestamp(500), test_deadline()).await.unwrap();
    assert_eq!((by_time.offset, by_time.timestamp_ms), (Some(Offset(0)), Some(1_000)));
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn killed_broker_recovers_records_and_producer_state() {
    let disk = FaultyDisk::without_crashes();
    let broker = start_with_topic(&disk).await;
    let replica = broker.replica().unwrap();
    for n in 0..50u32 {
        produce(&replica, batch(u64::from(n) * 2, 2, Some((7, n * 2))), Acks::All).await.unwrap();
        if n == 25 {
            let before = replica.core().log.durable();
            wait_until("a flush completes", || {
                replica.core().log.durable().is_some_and(|now| {
                    before.as_ref().is_none_or(|then| then.last_applied != now.last_applied)
                })
            })
            .await;
        }
    }
    let before = read_all(&replica).await;
    drop(replica);
    broker.kill().await;
    let broker = start_single_broker(&disk).await;
    wait_until("the partition has a leader again", || broker.is_leader()).await;
    let replica = broker.replica().unwrap();
    wait_until("all entries are replayed", || replica.last_stable_offset() == Offset(100)).await;
    assert_eq!(read_all(&replica).await, before);
    let retry = produce(&replica, batch(98, 2, Some((7, 98))), Acks::All).await.unwrap();
    assert!(retry.duplicate, "producer state should be recovered");
    assert_eq!(retry.base_offset, Some(Offset(98)));
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn power_failure_loses_no_acknowledged_records() {
    for seed in 0..4 {
        let disk = FaultyDisk::new(seed);
        let broker = start_with_topic(&disk).await;
        let replica = broker.replica().unwrap();
        for n in 0..40 {
            produce(&replica, batch(n, 1, None), Acks::All).await.unwrap();
        }
        drop(replica);
        broker.kill().await;
        disk.crash();
        let broker = start_single_broker(&disk).await;
        wait_until("the partition has a leader again", || {
            assert_eq!(broker.partitions.failures(), Default::default(), "seed {seed}");
            broker.is_leader()
        })
        .await;
        let replica = broker.replica().unwrap();
        wait_until("all entries are replayed", || replica.last_stable_offset() >= Offset(40)).await;
        assert_eq!(values(&read_all(&replica).await), expected_values(0..40), "seed {seed}");
        broker.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn directories_survive_power_failure_after_first_flush() {
    for seed in 0..8 {
        let disk = FaultyDisk::new(seed);
        let broker = start_with_topic(&disk).await;
        let replica = broker.replica().unwrap();
        produce(&replica, batch(0, 1, None), Acks::All).await.unwrap();
        drop(replica);
        broker.partitions.flush_now(false).await.unwrap();
        broker.kill().await;
        disk.crash();
        let broker = start_single_broker(&disk).await;
        wait_until("the partition has a leader again", || {
            assert_eq!(broker.partitions.failures(), Default::default(), "seed {seed}");
            broker.is_leader()
        })
        .await;
        broker.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nearly_full_disk_rejects_produce_but_serves_reads() {
    let broker = start_with_topic(&FaultyDisk::without_crashes()).await;
    let replica = broker.replica().unwrap();
    produce(&replica, batch(0, 1, None), Acks::All).await.unwrap();
    broker.partitions.disk_guard().set(DiskSpaceState::Refusing);
    let error = produce(&replica, batch(1, 1, None), Acks::All).await.unwrap_err();
    assert_eq!(error.code, ErrorCode::StorageFull);
    assert!(error.retriable() && error.definite());
    assert_eq!(replica.fetch(Offset(0), 1).await.unwrap().batches.len(), 1);
    broker.partitions.disk_guard().set(DiskSpaceState::Ample);
    produce(&replica, batch(1, 1, None), Acks::All).await.unwrap();
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn closing_a_replica_wakes_its_waiting_fetches() {
    let broker = start_with_topic(&FaultyDisk::without_crashes()).await;
    let replica = broker.replica().unwrap();
    let mut readable = replica.watch_readable(Offset(0), Isolation::Committed);
    assert!(futures::poll!(&mut readable).is_pending());
    let time_ms = replica.core().now_ms();
    for command in [Command::DeleteTopic { id: TOPIC, time_ms }, Command::PurgeTopic { id: TOPIC }] {
        broker.metadata.propose(command, TEST_TIMEOUT).await.unwrap();
    }
    tokio::time::timeout(TEST_TIMEOUT, readable).await.unwrap();
    drop(replica);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn purged_topic_leaves_no_files() {
    let disk = FaultyDisk::without_crashes();
    let broker = start_with_topic(&disk).await;
    let replica = broker.replica().unwrap();
    let dir = replica.core().log.env.identity.dir.clone();
    produce(&replica, batch(0, 1, None), Acks::All).await.unwrap();
    // Use the current time, because the controller would purge a topic that was deleted long ago.
    let time_ms = replica.core().now_ms();
    broker
        .metadata
        .propose(Command::DeleteTopic { id: TOPIC, time_ms }, Duration::from_secs(5))
        .await
        .unwrap();
    wait_until("the replica is marked as deleted", || replica.core().deleted.load(Ordering::Relaxed)).await;
    let error = produce(&replica, batch(1, 1, None), Acks::All).await.unwrap_err();
    assert_eq!(error.code, ErrorCode::UnknownTopic);
    assert!(disk.exists(&dir), "data should be kept until the topic is purged");
    assert!(replica.is_leader());
    assert_eq!(
        broker.partitions.transfer_leaderships(Instant::now()).await,
        0,
        "a deleted topic needs no leadership transfer"
    );
    broker.metadata.propose(Command::PurgeTopic { id: TOPIC }, Duration::from_secs(5)).await.unwrap();
    wait_until("the files are deleted", || !disk.exists(&dir)).await;
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_file_removal_is_retried_after_restart() {
    let disk = FaultyDisk::without_crashes();
    let broker = start_with_topic(&disk).await;
    let replica = broker.replica().unwrap();
    let dir = replica.core().log.env.identity.dir.clone();
    drop(replica);
    let (watched, was_tried) = (dir.clone(), Arc::new(AtomicBool::new(false)));
    let tried = was_tried.clone();
    disk.set_hook(move |op| {
        if op.kind == OpKind::Remove && op.path == watched {
            tried.store(true, Ordering::Relaxed);
            return FaultAction::Fail;
        }
        FaultAction::Proceed
    });
    for command in [Command::DeleteTopic { id: TOPIC, time_ms: 1 }, Command::PurgeTopic { id: TOPIC }] {
        broker.metadata.propose(command, Duration::from_secs(5)).await.unwrap();
    }
    wait_until("the broker has tried to remove the files", || was_tried.load(Ordering::Relaxed)).await;
    broker.stop().await;
    disk.clear_hook();
    assert!(disk.exists(&dir));
    let broker = start_single_broker(&disk).await;
    wait_until("the files are deleted", || disk.list(dir.parent().unwrap()).unwrap().is_empty()).await;
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_failover_causes_no_loss_or_duplicates() {
    let specs = cluster_specs(|| Arc::new(FaultyDisk::without_crashes()));
    let mut brokers = start_all(&specs).await;
    brokers[0].create_topic(1, 3, TopicConfig::default()).await;
    for n in 0..20u32 {
        let all: Vec<&TestBroker> = brokers.iter().collect();
        let receipt = produce_to_leader(&all, batch(u64::from(n), 1, Some((7, n)))).await;
        assert!(receipt.on_disk.len() >= 2, "entry should be on a majority: {:?}", receipt.on_disk);
    }
    let dead = brokers.iter().position(TestBroker::is_leader).unwrap();
    brokers.remove(dead).kill().await;
    let started = Instant::now();
    for n in 20..40u32 {
        let all: Vec<&TestBroker> = brokers.iter().collect();
        produce_to_leader(&all, batch(u64::from(n), 1, Some((7, n)))).await;
        if n == 20 {
            println!("writes resumed after {:?}", started.elapsed());
        }
    }
    let restarted = start(&specs[dead]).await;
    restarted.wait_joined().await;
    brokers.push(restarted);
    for broker in &brokers {
        wait_until("every replica has caught up", || {
            broker.replica().is_some_and(|replica| replica.last_stable_offset() == Offset(40))
        })
        .await;
        assert_eq!(values(&read_all(&broker.replica().unwrap()).await), expected_values(0..40));
    }
    for broker in brokers {
        broker.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replica_behind_purged_log_catches_up_from_snapshot() {
    let specs = cluster_specs(|| Arc::new(FaultyDisk::without_crashes()));
    let mut brokers = start_all(&specs).await;
    let config = TopicConfig { segment_bytes: 64 << 10, ..TopicConfig::default() };
    brokers[0].create_topic(1, 3, config).await;
    produce_to_leader(&brokers.iter().collect::<Vec<_>>(), batch(0, 10, Some((7, 0)))).await;
    wait_for_leader(&brokers).await;
    let offline = brokers.iter().position(|broker| !broker.is_leader()).unwrap();
    brokers.remove(offline).kill().await;
    for n in 1..60u32 {
        let all: Vec<&TestBroker> = brokers.iter().collect();
        produce_to_leader(&all, batch(u64::from(n) * 500 - 490, 500, Some((7, n * 500 - 490)))).await;
    }
    let total = 59 * 500 + 10;
    let leader_broker = wait_for_leader(&brokers).await;
    leader_broker.partitions.flush_now(true).await.unwrap();
    let group = leader_broker.replica().unwrap().group();
    wait_until("the entries are purged", || {
        leader_broker.groups.status(group).is_some_and(|status| status.purged > Some(10))
    })
    .await;
    let restarted = start(&specs[offline]).await;
    restarted.wait_joined().await;
    wait_until("the replica has caught up", || {
        restarted.replica().is_some_and(|replica| replica.last_stable_offset() == Offset(total))
    })
    .await;
    assert_eq!(values(&read_all(&restarted.replica().unwrap()).await), expected_values(0..total));
    restarted.kill().await;
    let restarted = start(&specs[offline]).await;
    wait_until("the pulled segments are recovered after a restart", || {
        restarted.replica().is_some_and(|replica| replica.last_stable_offset() == Offset(total))
    })
    .await;
    restarted.stop().await;
    for broker in brokers {
        broker.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn produce_below_min_isr_is_rejected_before_append() {
    let specs = cluster_specs(|| Arc::new(FaultyDisk::without_crashes()));
    let mut brokers = start_all(&specs).await;
    let config = TopicConfig { min_insync_replicas: 3, ..TopicConfig::default() };
    brokers[0].create_topic(1, 3, config).await;
    produce_to_leader(&brokers.iter().collect::<Vec<_>>(), batch(0, 1, Some((7, 0)))).await;
    wait_for_leader(&brokers).await;
    let offline = brokers.iter().position(|broker| !broker.is_leader()).unwrap();
    brokers.remove(offline).kill().await;
    let leader_broker = wait_for_leader(&brokers).await;
    let replica = leader_broker.replica().unwrap();
    wait_until("the ISR shrinks", || replica.status().in_sync == 2).await;
    let error = produce(&replica, batch(1, 1, Some((7, 1))), Acks::All).await.unwrap_err();
    assert_eq!(error.code, ErrorCode::NotEnoughReplicas);
    assert!(error.definite());
    wait_until("the image shows the smaller ISR", || {
        leader_broker
            .metadata
            .image()
            .group(replica.group())
            .is_some_and(|(_, partition)| partition.isr.len() == 2)
    })
    .await;
    drop(replica);
    for broker in brokers {
        broker.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reassignment_moves_replica_and_deletes_old_files() {
    let specs = cluster_specs(|| Arc::new(FaultyDisk::without_crashes()));
    let brokers = start_all(&specs).await;
    brokers[0].create_topic(1, 2, TopicConfig::default()).await;
    for n in 0..30u32 {
        produce_to_leader(&brokers.iter().collect::<Vec<_>>(), batch(u64::from(n), 1, Some((7, n)))).await;
    }
    let group = wait_for_leader(&brokers).await.replica().unwrap().group();
    let from = brokers.iter().find(|broker| broker.replica().is_some() && !broker.is_leader()).unwrap();
    let to = brokers.iter().find(|broker| broker.replica().is_none()).unwrap();
    let dir = from.replica().unwrap().core().log.env.identity.dir.clone();
    let (old, target) = (from.replica().unwrap().id(), to.metadata.broker_id());
    let replace = Command::ReplaceReplica { group, old, to: target };
    brokers[0].metadata.propose(replace, Duration::from_secs(10)).await.unwrap();
    wait_until("the new replica has caught up", || {
        to.replica().is_some_and(|replica| replica.last_stable_offset() == Offset(30))
    })
    .await;
    assert_eq!(values(&read_all(&to.replica().unwrap()).await), expected_values(0..30));
    wait_until("the replacement is complete", || {
        let image = to.metadata.image();
        let (_, partition) = image.group(group).unwrap();
        partition.adding.is_none() && partition.replica(old).is_none()
    })
    .await;
    let disk = &specs[usize::try_from(from.metadata.broker_id().0).unwrap() - 1].disk;
    wait_until("the old replica's files are gone", || from.replica().is_none() && !disk.exists(&dir)).await;
    produce_to_leader(&brokers.iter().collect::<Vec<_>>(), batch(30, 1, Some((7, 30)))).await;
    for broker in brokers {
        broker.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_batches_are_combined_into_entries_in_order() {
    let broker = start_with_topic(&FaultyDisk::without_crashes()).await;
    let replica = broker.replica().unwrap();
    let first = produce(&replica, batch(0, 1, None), Acks::All).await.unwrap();
    let started = Instant::now();
    let all = (1..1001).map(|n| produce(&replica, batch(n, 1, None), Acks::All));
    let receipts = futures::future::join_all(all).await;
    println!("1000 batches in {:?}", started.elapsed());
    for (n, receipt) in (1u64..).zip(receipts) {
        assert_eq!(receipt.unwrap().base_offset, Some(Offset(n)));
    }
    let last = produce(&replica, batch(1001, 1, None), Acks::All).await.unwrap();
    let entries = last.raft_index.unwrap().0 - first.raft_index.unwrap().0;
    assert!(entries < 500, "{entries} entries for 1000 batches");
    assert_eq!(values(&read_all(&replica).await), expected_values(0..1002));
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_wide_power_failure_loses_no_acknowledged_records() {
    let disks = [FaultyDisk::new(11), FaultyDisk::new(12), FaultyDisk::new(13)];
    let next = std::sync::atomic::AtomicUsize::new(0);
    let specs = cluster_specs(|| Arc::new(disks[next.fetch_add(1, Ordering::Relaxed)].clone()));
    let brokers = start_all(&specs).await;
    brokers[0].create_topic(1, 3, TopicConfig::default()).await;
    for n in 0..50u32 {
        produce_to_leader(&brokers.iter().collect::<Vec<_>>(), batch(u64::from(n), 1, Some((7, n)))).await;
    }
    for broker in brokers {
        broker.kill().await;
    }
    disks.iter().for_each(FaultyDisk::crash);
    let mut brokers = Vec::new();
    for spec in &specs {
        brokers.push(start(spec).await);
    }
    for broker in &brokers {
        wait_until("every replica has caught up", || {
            broker.replica().is_some_and(|replica| replica.last_stable_offset() == Offset(50))
        })
        .await;
        assert_eq!(values(&read_all(&broker.replica().unwrap()).await), expected_values(0..50));
    }
    produce_to_leader(&brokers.iter().collect::<Vec<_>>(), batch(50, 1, Some((7, 50)))).await;
    for broker in brokers {
        broker.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replica_with_corrupt_state_file_is_replaced() {
    let disks = [FaultyDisk::without_crashes(), FaultyDisk::without_crashes(), FaultyDisk::without_crashes()];
    let next = std::sync::atomic::AtomicUsize::new(0);
    let specs = cluster_specs(|| Arc::new(disks[next.fetch_add(1, Ordering::Relaxed)].clone()));
    let mut brokers = start_all(&specs).await;
    brokers[0].create_topic(1, 3, TopicConfig::default()).await;
    for n in 0..20u32 {
        produce_to_leader(&brokers.iter().collect::<Vec<_>>(), batch(u64::from(n), 1, Some((7, n)))).await;
    }
    wait_for_leader(&brokers).await;
    let offline = brokers.iter().position(|broker| !broker.is_leader()).unwrap();
    let replica = brokers[offline].replica().unwrap();
    wait_until("the replica's state is flushed", || replica.core().log.durable().is_some()).await;
    let (old, dir) = (replica.id(), replica.core().log.env.identity.dir.clone());
    drop(replica);
    brokers.remove(offline).kill().await;
    for entry in disk::Disk::list(&disks[offline], &dir).unwrap() {
        if entry.name.ends_with(".snap") {
            assert!(disks[offline].flip_bit(&dir.join(&entry.name), 30, 1));
        }
    }
    let restarted = start(&specs[offline]).await;
    restarted.wait_joined().await;
    wait_until("the replacement replica has caught up", || {
        restarted
            .replica()
            .is_some_and(|replica| replica.id() != old && replica.last_stable_offset() == Offset(20))
    })
    .await;
    assert_eq!(values(&read_all(&restarted.replica().unwrap()).await), expected_values(0..20));
    brokers.push(restarted);
    produce_to_leader(&brokers.iter().collect::<Vec<_>>(), batch(20, 1, Some((7, 20)))).await;
    for broker in brokers {
        broker.stop().await;
    }
}
