//! Tests that corrupt replica files are detected on read and repaired from other replicas without losing
//! acknowledged records.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use disk::faulty::FaultyDisk;
use disk::{Disk, OpenOptions};
use wire::error_code::ErrorCode;
use wire::ids::{BrokerId, Offset, PartitionIndex};

use super::harness::{
    Broker, Plan, TOPIC, batch, expected, leader, plans, produce, produce_somewhere, read_all, start,
    start_all, until, values,
};
use super::single_with_topic;
use crate::metadata::topic_config::TopicConfig;
use crate::partition::install::install;
use crate::partition::{Acks, Replica};

/// Returns specs for three brokers, each with a simulated disk that the test can corrupt.
async fn three() -> (Vec<Plan>, Vec<Arc<FaultyDisk>>) {
    let mut plans = plans(|| Arc::new(FaultyDisk::quiet())).await;
    let disks: Vec<Arc<FaultyDisk>> = plans.iter().map(|_| Arc::new(FaultyDisk::quiet())).collect();
    plans.iter_mut().zip(&disks).for_each(|(plan, disk)| plan.disk = disk.clone());
    (plans, disks)
}

/// Directory of a replica.
fn dir_of(plan: &Plan, replica: &Replica) -> PathBuf {
    raft_store::layout::group_dir(&plan.root, replica.group().0, replica.id().0)
}

/// Files in `dir` whose names end in `suffix`.
fn files_in(plan: &Plan, dir: &Path, suffix: &str) -> Vec<PathBuf> {
    let entries = plan.disk.list(dir).unwrap();
    entries.iter().filter(|entry| entry.name.ends_with(suffix)).map(|entry| dir.join(&entry.name)).collect()
}

async fn produce_all(brokers: &[Broker], records: std::ops::Range<u32>) {
    for n in records {
        produce_somewhere(&brokers.iter().collect::<Vec<_>>(), batch(u64::from(n), 1, Some((7, n)))).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_whose_records_rot_gives_way_to_a_fresh_replica_that_has_them_all() {
    let (plans, disks) = three().await;
    let mut brokers = start_all(&plans).await;
    brokers[0].create(1, 3, TopicConfig::default()).await;
    produce_all(&brokers, 0..20).await;
    let image = brokers[0].metadata.image();
    let partition = image.partition(TOPIC, PartitionIndex(0)).unwrap();
    let preferred = partition.replica(partition.preferred).unwrap().broker;
    let rotten = brokers.iter().position(|broker| broker.metadata.me() == preferred).unwrap();
    let old = brokers[rotten].replica().unwrap();
    let (old_id, logs) = (old.id(), files_in(&plans[rotten], &dir_of(&plans[rotten], &old), ".log"));
    drop(old);
    brokers.remove(rotten).stop().await;
    // Flip a bit in the middle of the only segment. The broker is stopped, so the data is not cached.
    let (log, disk) = (&logs[0], &disks[rotten]);
    let middle = disk.open(log, OpenOptions::default()).unwrap().len().unwrap() / 2;
    assert!(disk.flip_bit(log, middle, 3));

    let back = start(&plans[rotten]).await;
    back.joined().await;
    until("the preferred replica leads again", || back.leads()).await;
    assert_eq!(back.replica().unwrap().id(), old_id, "the corruption is not detected yet");
    let good = values(&read_until_damage(&back.replica().unwrap()).await);
    assert!(
        !good.is_empty() && good.len() < 20,
        "records before the corruption should still be served: {good:?}"
    );
    until("the replacement replica is in sync", || {
        let image = back.metadata.image();
        let partition = image.partition(TOPIC, PartitionIndex(0)).unwrap();
        let here = partition.replicas.iter().find(|replica| replica.broker == preferred).unwrap().id;
        here != old_id && partition.adding.is_none() && partition.isr.contains(&here)
    })
    .await;
    brokers.push(back);
    produce_all(&brokers, 20..25).await;
    until("every replica has caught up", || {
        brokers.iter().all(|b| b.replica().is_some_and(|replica| replica.high_watermark() == Offset(25)))
    })
    .await;
    for broker in &brokers {
        assert_eq!(values(&read_all(&broker.replica().unwrap()).await), expected(0..25));
        assert!(broker.fatal.reason().is_none());
    }
    until("the corrupt replica's files are deleted", || !disks[rotten].exists(log)).await;
    for broker in brokers {
        broker.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_leader_that_cannot_be_given_up_yet_lets_a_sound_one_lead() {
    let (plans, disks) = three().await;
    let mut brokers = start_all(&plans).await;
    brokers[0].create(1, 3, TopicConfig::default()).await;
    produce_all(&brokers, 0..20).await;
    let image = brokers[0].metadata.image();
    let partition = image.partition(TOPIC, PartitionIndex(0)).unwrap();
    let preferred = partition.replica(partition.preferred).unwrap().broker;
    let at = |brokers: &[Broker], id: BrokerId| brokers.iter().position(|b| b.metadata.me() == id).unwrap();
    let rotten = at(&brokers, preferred);
    let (absent, sound) = ((rotten + 1) % 3, (rotten + 2) % 3);
    let (absent_id, sound_id) = (brokers[absent].metadata.me(), brokers[sound].metadata.me());
    let old = brokers[rotten].replica().unwrap();
    let (old_id, logs) = (old.id(), files_in(&plans[rotten], &dir_of(&plans[rotten], &old), ".log"));
    drop(old);

    // With one broker offline, only the corrupt replica and one other are in sync, so neither may be retired.
    brokers.remove(at(&brokers, absent_id)).stop().await;
    until("two replicas are in sync", || {
        let image = brokers[0].metadata.image();
        image.partition(TOPIC, PartitionIndex(0)).unwrap().isr.len() == 2
    })
    .await;
    brokers.remove(at(&brokers, preferred)).stop().await;
    let middle = disks[rotten].open(&logs[0], OpenOptions::default()).unwrap().len().unwrap() / 2;
    assert!(disks[rotten].flip_bit(&logs[0], middle, 3));
    brokers.push(start(&plans[rotten]).await);
    let back = at(&brokers, preferred);
    until("the preferred replica leads again", || brokers[back].leads()).await;
    read_until_damage(&brokers[back].replica().unwrap()).await;
    let sound_at = at(&brokers, sound_id);
    until("the intact replica is the leader", || brokers[sound_at].leads()).await;
    assert_eq!(
        brokers[back].replica().unwrap().id(),
        old_id,
        "the corrupt replica is still needed for a majority"
    );

    brokers.push(start(&plans[absent]).await);
    until("the corrupt replica is replaced and all replicas are in sync", || {
        let image = brokers[sound_at].metadata.image();
        let partition = image.partition(TOPIC, PartitionIndex(0)).unwrap();
        partition.replica(old_id).is_none() && partition.adding.is_none() && partition.isr.len() == 3
    })
    .await;
    for broker in &brokers {
        until("the replica has caught up", || {
            broker.replica().is_some_and(|replica| replica.high_watermark() == Offset(20))
        })
        .await;
        assert_eq!(values(&read_all(&broker.replica().unwrap()).await), expected(0..20));
    }
    for broker in brokers {
        broker.stop().await;
    }
}

/// Reads the records before the corruption, and asserts that the next read fails.
async fn read_until_damage(replica: &Replica) -> Vec<wire::record::OwnedRecord> {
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
async fn the_only_replica_of_a_partition_is_kept_whatever_is_wrong_with_it() {
    let (plans, disks) = three().await;
    let mut brokers = start_all(&plans).await;
    brokers[0].create(1, 1, TopicConfig::default()).await;
    let lead: BrokerId = leader(&brokers).await.metadata.me();
    produce_all(&brokers, 0..20).await;
    let at = brokers.iter().position(|broker| broker.metadata.me() == lead).unwrap();
    let replica = brokers[at].replica().unwrap();
    let (group, id, dir) = (replica.group(), replica.id(), dir_of(&plans[at], &replica));
    drop(replica);
    brokers.remove(at).stop().await;
    let states = files_in(&plans[at], &dir, ".snap");
    assert!(!states.is_empty() && states.iter().all(|state| disks[at].flip_bit(state, 20, 1)));

    let back = start(&plans[at]).await;
    back.joined().await;
    until("the failure is reported", || {
        back.partitions.failures().get(&group).is_some_and(|why| why.contains("only replica"))
    })
    .await;
    let image = back.metadata.image();
    let partition = image.partition(TOPIC, PartitionIndex(0)).unwrap();
    assert!(partition.adding.is_none() && partition.replicas[0].id == id);
    assert!(!files_in(&plans[at], &dir, ".log").is_empty());
    brokers.push(back);
    for broker in brokers {
        broker.stop().await;
    }
}

// After a failed sync, a second sync of the same file succeeds although its data is not durable. So a broker
// that is stopping must not install a snapshot that is offered again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broker_that_must_stop_installs_no_snapshot() {
    let broker = single_with_topic(&FaultyDisk::quiet()).await;
    let replica = broker.replica().unwrap();
    produce(&replica, batch(0, 2, None), Acks::All).await.unwrap();
    let core = replica.core();
    let manifest = Arc::new(core.log.lock().manifest());
    let wal = broker.groups.wal();
    install(&core.log, wal, &core.io, &core.storage_wait, manifest.clone()).await.unwrap();
    core.log.stop("a sync failed");
    let refused = install(&core.log, wal, &core.io, &core.storage_wait, manifest).await.unwrap_err();
    assert!(refused.to_string().contains("a sync failed"), "{refused}");
    broker.kill().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_with_fewer_records_than_were_committed_changes_nothing() {
    let broker = single_with_topic(&FaultyDisk::quiet()).await;
    let replica = broker.replica().unwrap();
    produce(&replica, batch(0, 2, None), Acks::All).await.unwrap();
    let core = replica.core();
    let manifest = Arc::new(core.log.lock().manifest());
    produce(&replica, batch(2, 2, None), Acks::All).await.unwrap();
    let refused = install(&core.log, broker.groups.wal(), &core.io, &core.storage_wait, manifest).await;
    assert!(refused.unwrap_err().to_string().contains("committed locally"));
    assert_eq!(values(&read_all(&replica).await), expected(0..4));
    broker.stop().await;
}
