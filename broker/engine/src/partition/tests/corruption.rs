//! Tests that corrupt replica files are detected on read and repaired from other replicas without losing
//! acknowledged records.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use disk::faulty::{FaultAction, FaultyDisk, OpKind};
use disk::{Disk, OpenOptions};
use wire::error_code::ErrorCode;
use wire::ids::{BrokerId, Offset, PartitionIndex};

use super::harness::{
    TEST_TIMEOUT, TOPIC, TestBroker, TestBrokerSpec, batch, cluster_specs, expected_values, produce,
    produce_to_leader, read_all, start, start_all, values, wait_for_leader, wait_until,
};
use super::{start_single_broker, start_with_topic};
use crate::metadata::command::Command;
use crate::metadata::topic::config::TopicConfig;
use crate::partition::lifecycle::open_replica::{ReplicaOpenError, open};
use crate::partition::replication::snapshot_install::install;
use crate::partition::{Acks, Replica};

/// Returns specs for three brokers, each with a simulated disk that the test can corrupt.
/// Their feature level has no repair of single segments.
async fn specs_with_disks() -> (Vec<TestBrokerSpec>, Vec<Arc<FaultyDisk>>) {
    let mut specs = cluster_specs(|| Arc::new(FaultyDisk::without_crashes()));
    let disks: Vec<Arc<FaultyDisk>> = specs.iter().map(|_| Arc::new(FaultyDisk::without_crashes())).collect();
    specs.iter_mut().zip(&disks).for_each(|(spec, disk)| spec.disk = disk.clone());
    specs.iter_mut().for_each(|spec| spec.feature_level = crate::metadata::feature_level::SCRUB - 1);
    (specs, disks)
}

/// Directory of a replica.
fn replica_dir(spec: &TestBrokerSpec, replica: &Replica) -> PathBuf {
    raft_store::data_dir_layout::group_dir(&spec.root, replica.group().0, replica.id().0)
}

/// Files in `dir` whose names end in `suffix`.
fn files_in(spec: &TestBrokerSpec, dir: &Path, suffix: &str) -> Vec<PathBuf> {
    let entries = spec.disk.list(dir).unwrap();
    entries.iter().filter(|entry| entry.name.ends_with(suffix)).map(|entry| dir.join(&entry.name)).collect()
}

async fn produce_all(brokers: &[TestBroker], records: std::ops::Range<u32>) {
    for n in records {
        produce_to_leader(&brokers.iter().collect::<Vec<_>>(), batch(u64::from(n), 1, Some((7, n)))).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_with_corrupt_segment_is_replaced_without_data_loss() {
    let (specs, disks) = specs_with_disks().await;
    let mut brokers = start_all(&specs).await;
    brokers[0].create_topic(1, 3, TopicConfig::default()).await;
    produce_all(&brokers, 0..20).await;
    let image = brokers[0].metadata.image();
    let partition = image.partition(TOPIC, PartitionIndex(0)).unwrap();
    let preferred = partition.replica(partition.preferred).unwrap().broker;
    let corrupt = brokers.iter().position(|broker| broker.metadata.broker_id() == preferred).unwrap();
    let old = brokers[corrupt].replica().unwrap();
    let (old_id, logs) = (old.id(), files_in(&specs[corrupt], &replica_dir(&specs[corrupt], &old), ".log"));
    drop(old);
    brokers.remove(corrupt).stop().await;
    // Flip a bit in the middle of the only segment. The broker is stopped, so the data is not cached.
    let (log, disk) = (&logs[0], &disks[corrupt]);
    let middle = disk.open(log, OpenOptions::default()).unwrap().len().unwrap() / 2;
    assert!(disk.flip_bit(log, middle, 3));

    let restarted = start(&specs[corrupt]).await;
    restarted.wait_joined().await;
    wait_until("the preferred replica leads again", || restarted.is_leader()).await;
    assert_eq!(restarted.replica().unwrap().id(), old_id, "the corruption is not detected yet");
    let good = values(&read_until_corruption(&restarted.replica().unwrap()).await);
    assert!(
        !good.is_empty() && good.len() < 20,
        "records before the corruption should still be served: {good:?}"
    );
    wait_until("the replacement replica is in sync", || {
        let image = restarted.metadata.image();
        let partition = image.partition(TOPIC, PartitionIndex(0)).unwrap();
        let local_id = partition.replicas.iter().find(|replica| replica.broker == preferred).unwrap().id;
        local_id != old_id && partition.adding.is_none() && partition.isr.contains(&local_id)
    })
    .await;
    brokers.push(restarted);
    produce_all(&brokers, 20..25).await;
    wait_until("every replica has caught up", || {
        brokers.iter().all(|b| b.replica().is_some_and(|replica| replica.last_stable_offset() == Offset(25)))
    })
    .await;
    for broker in &brokers {
        assert_eq!(values(&read_all(&broker.replica().unwrap()).await), expected_values(0..25));
        assert!(broker.fatal.reason().is_none());
    }
    wait_until("the corrupt replica's files are deleted", || !disks[corrupt].exists(log)).await;
    for broker in brokers {
        broker.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn corrupt_leader_steps_down_while_a_replica_is_being_added() {
    let (specs, disks) = specs_with_disks().await;
    let mut brokers = start_all(&specs).await;
    brokers[0].create_topic(1, 2, TopicConfig::default()).await;
    produce_all(&brokers, 0..20).await;
    let image = brokers[0].metadata.image();
    let partition = image.partition(TOPIC, PartitionIndex(0)).unwrap();
    let preferred = partition.replica(partition.preferred).unwrap().broker;
    let index = brokers.iter().position(|broker| broker.metadata.broker_id() == preferred).unwrap();
    let replica = brokers[index].replica().unwrap();
    let logs = files_in(&specs[index], &replica_dir(&specs[index], &replica), ".log");
    let (group, old) = (replica.group(), replica.id());
    drop(replica);
    brokers.remove(index).stop().await;
    let middle = disks[index].open(&logs[0], OpenOptions::default()).unwrap().len().unwrap() / 2;
    assert!(disks[index].flip_bit(&logs[0], middle, 3));
    let corrupt = start(&specs[index]).await;
    wait_until("the preferred replica leads again", || corrupt.is_leader()).await;

    // Stop the target, so that the reassignment stays in progress.
    let target = brokers.remove(brokers.iter().position(|broker| broker.replica().is_none()).unwrap());
    let (healthy, to) = (brokers.remove(0), target.metadata.broker_id());
    target.stop().await;
    corrupt.metadata.propose(Command::ReplaceReplica { group, old, to }, TEST_TIMEOUT).await.unwrap();
    read_until_corruption(&corrupt.replica().unwrap()).await;
    wait_until("the healthy replica leads", || healthy.is_leader()).await;
    assert!(corrupt.metadata.image().group(group).unwrap().1.adding.is_some());
    corrupt.stop().await;
    healthy.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn corrupt_leader_steps_down_before_it_can_be_replaced() {
    let (specs, disks) = specs_with_disks().await;
    let mut brokers = start_all(&specs).await;
    brokers[0].create_topic(1, 3, TopicConfig::default()).await;
    produce_all(&brokers, 0..20).await;
    let image = brokers[0].metadata.image();
    let partition = image.partition(TOPIC, PartitionIndex(0)).unwrap();
    let preferred = partition.replica(partition.preferred).unwrap().broker;
    let index_of = |brokers: &[TestBroker], id: BrokerId| {
        brokers.iter().position(|b| b.metadata.broker_id() == id).unwrap()
    };
    let corrupt = index_of(&brokers, preferred);
    let (absent, intact) = ((corrupt + 1) % 3, (corrupt + 2) % 3);
    let (absent_id, intact_id) = (brokers[absent].metadata.broker_id(), brokers[intact].metadata.broker_id());
    let old = brokers[corrupt].replica().unwrap();
    let (old_id, logs) = (old.id(), files_in(&specs[corrupt], &replica_dir(&specs[corrupt], &old), ".log"));
    drop(old);

    // With one broker offline, only the corrupt replica and one other are in sync, so neither may be retired.
    brokers.remove(index_of(&brokers, absent_id)).stop().await;
    wait_until("two replicas are in sync", || {
        let image = brokers[0].metadata.image();
        image.partition(TOPIC, PartitionIndex(0)).unwrap().isr.len() == 2
    })
    .await;
    brokers.remove(index_of(&brokers, preferred)).stop().await;
    let middle = disks[corrupt].open(&logs[0], OpenOptions::default()).unwrap().len().unwrap() / 2;
    assert!(disks[corrupt].flip_bit(&logs[0], middle, 3));
    brokers.push(start(&specs[corrupt]).await);
    let restarted = index_of(&brokers, preferred);
    wait_until("the preferred replica leads again", || brokers[restarted].is_leader()).await;
    read_until_corruption(&brokers[restarted].replica().unwrap()).await;
    let intact_index = index_of(&brokers, intact_id);
    wait_until("the intact replica is the leader", || brokers[intact_index].is_leader()).await;
    assert_eq!(
        brokers[restarted].replica().unwrap().id(),
        old_id,
        "the corrupt replica is still needed for a majority"
    );

    brokers.push(start(&specs[absent]).await);
    wait_until("the corrupt replica is replaced and all replicas are in sync", || {
        let image = brokers[intact_index].metadata.image();
        let partition = image.partition(TOPIC, PartitionIndex(0)).unwrap();
        partition.replica(old_id).is_none() && partition.adding.is_none() && partition.isr.len() == 3
    })
    .await;
    for broker in &brokers {
        wait_until("the replica has caught up", || {
            broker.replica().is_some_and(|replica| replica.last_stable_offset() == Offset(20))
        })
        .await;
        assert_eq!(values(&read_all(&broker.replica().unwrap()).await), expected_values(0..20));
    }
    for broker in brokers {
        broker.stop().await;
    }
}

/// Reads the records before the corruption, and asserts that the next read fails.
async fn read_until_corruption(replica: &Replica) -> Vec<wire::record::OwnedRecord> {
    let fetched = replica.fetch(Offset(0), 1 << 20).await.unwrap();
    let decoded: Vec<_> = fetched
        .batches
        .iter()
        .flat_map(|batch| wire::record::decode_records(batch, 16 << 20).unwrap())
        .collect();
    let next = Offset(decoded.last().unwrap().offset.0 + 1);
    let error = replica.fetch(next, 1 << 20).await.unwrap_err();
    assert_eq!(error.code, ErrorCode::StorageFault, "{error}");
    decoded
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn corrupt_sole_replica_is_kept_and_reported_until_its_topic_is_purged() {
    let (specs, disks) = specs_with_disks().await;
    let mut brokers = start_all(&specs).await;
    brokers[0].create_topic(1, 1, TopicConfig::default()).await;
    let leader_id: BrokerId = wait_for_leader(&brokers).await.metadata.broker_id();
    produce_all(&brokers, 0..20).await;
    let index = brokers.iter().position(|broker| broker.metadata.broker_id() == leader_id).unwrap();
    let replica = brokers[index].replica().unwrap();
    let (group, id, dir) = (replica.group(), replica.id(), replica_dir(&specs[index], &replica));
    drop(replica);
    brokers.remove(index).stop().await;
    let states = files_in(&specs[index], &dir, ".snap");
    assert!(!states.is_empty() && states.iter().all(|state| disks[index].flip_bit(state, 20, 1)));

    let restarted = start(&specs[index]).await;
    restarted.wait_joined().await;
    wait_until("the failure is reported", || {
        restarted.partitions.failures().get(&group).is_some_and(|reason| reason.contains("only replica"))
    })
    .await;
    let image = restarted.metadata.image();
    let partition = image.partition(TOPIC, PartitionIndex(0)).unwrap();
    assert!(partition.adding.is_none() && partition.replicas[0].id == id);
    assert!(!files_in(&specs[index], &dir, ".log").is_empty());

    // The failure's message advises deleting the topic.
    for command in [Command::DeleteTopic { id: TOPIC, time_ms: 0 }, Command::PurgeTopic { id: TOPIC }] {
        restarted.metadata.propose(command, TEST_TIMEOUT).await.unwrap();
    }
    wait_until("the failure has cleared", || restarted.partitions.failures().is_empty()).await;
    brokers.push(restarted);
    for broker in brokers {
        broker.stop().await;
    }
}

// After a failed sync, a second sync of the same file succeeds although its data is not durable. So a broker
// that is stopping must not install a snapshot that is offered again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshot_is_not_installed_after_fatal_error() {
    let broker = start_with_topic(&FaultyDisk::without_crashes()).await;
    let replica = broker.replica().unwrap();
    produce(&replica, batch(0, 2, None), Acks::All).await.unwrap();
    let core = replica.core();
    let manifest = Arc::new(core.log.lock().manifest());
    let wal = broker.groups.wal();
    install(&core.log, wal, &core.io, &core.disk_wait, manifest.clone()).await.unwrap();
    core.log.stop_broker("a sync failed");
    let error = install(&core.log, wal, &core.io, &core.disk_wait, manifest).await.unwrap_err();
    assert!(error.to_string().contains("a sync failed"), "{error}");
    broker.kill().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshot_behind_committed_offset_is_rejected() {
    let broker = start_with_topic(&FaultyDisk::without_crashes()).await;
    let replica = broker.replica().unwrap();
    produce(&replica, batch(0, 2, None), Acks::All).await.unwrap();
    let core = replica.core();
    let manifest = Arc::new(core.log.lock().manifest());
    produce(&replica, batch(2, 2, None), Acks::All).await.unwrap();
    let result = install(&core.log, broker.groups.wal(), &core.io, &core.disk_wait, manifest).await;
    assert!(result.unwrap_err().to_string().contains("committed locally"));
    assert_eq!(values(&read_all(&replica).await), expected_values(0..4));
    broker.stop().await;
}

// The commit index is not synced, so a restarted broker can begin with an image from before the purge.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn half_removed_replica_in_a_stale_image_is_not_corrupt() {
    let disk = FaultyDisk::without_crashes();
    let broker = start_with_topic(&disk).await;
    let replica = broker.replica().unwrap();
    produce(&replica, batch(0, 1, None), Acks::All).await.unwrap();
    broker.partitions.flush_now(true).await.unwrap();
    let stale = broker.metadata.image().local_replicas(broker.metadata.broker_id()).remove(0);
    let (dir, was_tried) = (replica.core().log.env.identity.dir.clone(), Arc::new(AtomicBool::new(false)));
    let tried = was_tried.clone();
    disk.set_hook(move |op| {
        let is_removal = op.kind == OpKind::Remove && op.path == dir;
        tried.fetch_or(is_removal, Ordering::Relaxed);
        if is_removal { FaultAction::Fail } else { FaultAction::Proceed }
    });
    for command in [
        Command::DeleteTopic { id: TOPIC, time_ms: replica.core().now_ms() },
        Command::PurgeTopic { id: TOPIC },
    ] {
        broker.metadata.propose(command, TEST_TIMEOUT).await.unwrap();
    }
    wait_until("the removal is interrupted", || was_tried.load(Ordering::Relaxed)).await;
    broker.kill().await;

    let broker = start_single_broker(&disk).await;
    let error = Box::pin(open(&broker.partitions.0, &stale)).await.err();
    assert!(
        matches!(&error, Some(ReplicaOpenError::Failed(reason)) if reason.contains("files exist")),
        "{error:?}"
    );
    broker.stop().await;
}
