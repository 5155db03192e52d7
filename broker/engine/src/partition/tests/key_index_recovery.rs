//! Tests of the key index after a restart, and of the leadership of a replica that is building it.

use std::path::Path;

use bytes::Bytes;
use disk::OpenOptions;
use key_index::TableId;
use raft_store::data_dir_layout::key_index_dir;
use wire::record::{BatchHeader, Compression, RecordBatchBuilder};

use super::*;
use crate::metadata::command::CreateTopic;
use crate::metadata::feature_level::{KEY_INDEX_READINESS, NEWEST};
use crate::partition::keys::index_readiness::lacks_index;

type IndexFiles = Vec<(PathBuf, Vec<u8>)>;

async fn create_indexed_topic(broker: &TestBroker, replication_factor: u32) {
    let overridden = ["cleanup_policy=compact", "key_index=true", "min_compaction_lag_ms=0"];
    let topic = CreateTopic {
        id: TOPIC,
        name: "orders".into(),
        partitions: 1,
        replication_factor,
        config: TopicConfig { retention_ms: None, ..TopicConfig::default() },
        overridden: overridden.map(str::to_owned).into(),
        time_ms: 0,
    };
    broker.metadata.propose(Command::CreateTopic(topic), TEST_TIMEOUT).await.unwrap();
}

fn batch_of(keys: &[&str], value: &[u8]) -> (BatchHeader, Bytes) {
    let mut builder = RecordBatchBuilder::new(Compression::None);
    for key in keys {
        builder.push(1, Some(key.as_bytes()), Some(value), &[]);
    }
    let batch = builder.build().unwrap();
    (BatchHeader::parse(&batch).unwrap(), batch)
}

/// Waits until the replica's table covers its log.
async fn indexed_table(broker: &TestBroker) -> TableId {
    let table = || {
        let replica = broker.replica().filter(|replica| replica.last_stable_offset() > Offset(0))?;
        let prefix = replica.core().indexed.borrow().clone()?;
        (prefix.end == replica.last_stable_offset() && !prefix.index.is_buffer_full()).then_some(prefix.table)
    };
    wait_until("the log is indexed and saved", || table().is_some()).await;
    table().unwrap()
}

/// Starts a broker and writes batches. Four keys fill the write buffer of the index.
async fn start_with_keys(disk: &FaultyDisk, batches: &[&[&str]]) -> TestBroker {
    let broker = start_single_broker(disk).await;
    create_indexed_topic(&broker, 1).await;
    for keys in batches {
        produce_to_leader(&[&broker], batch_of(keys, b"value")).await;
    }
    indexed_table(&broker).await;
    broker
}

async fn offsets<const N: usize>(broker: &TestBroker, keys: [&'static str; N]) -> [Option<u64>; N] {
    wait_until("the partition has a leader", || broker.is_leader()).await;
    let (replica, mut found) = (broker.replica().unwrap(), [None; N]);
    let end = replica.confirm_log_end(test_deadline()).await.unwrap();
    for (key, found) in keys.into_iter().zip(&mut found) {
        let record = replica.lookup_key(&Bytes::from(key), end, test_deadline()).await.unwrap();
        *found = record.map(|record| record.offset.0);
    }
    found
}

fn read_index_files(disk: &FaultyDisk) -> IndexFiles {
    let dir = key_index_dir(Path::new("/data"));
    let read = |entry: disk::DirEntry| {
        let (path, mut bytes) = (dir.join(entry.name), vec![0; disk::saturating_usize(entry.len)]);
        disk.open(&path, OpenOptions::default()).unwrap().read_exact_at(&mut bytes, 0).unwrap();
        (path, bytes)
    };
    disk.list(&dir).unwrap().into_iter().map(read).collect()
}

fn restore_index_files(disk: &FaultyDisk, files: &IndexFiles) {
    let dir = key_index_dir(Path::new("/data"));
    disk.remove_dir_all(&dir).and_then(|()| disk.create_dir_all(&dir)).unwrap();
    for (path, bytes) in files {
        let options = OpenOptions { create: true, write: true, ..OpenOptions::default() };
        disk.open(path, options).unwrap().write_at(bytes, 0).unwrap();
    }
}

fn has_kept_its_index(broker: &TestBroker) -> bool {
    !broker.replica().unwrap().core().indexed.borrow().as_ref().unwrap().index.has_lost_runs()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn power_loss_keeps_the_table_and_indexes_the_newest_records_again() {
    let disk = FaultyDisk::new(1);
    let broker = start_with_keys(&disk, &[&["a", "b", "c", "d"]]).await;
    let table = indexed_table(&broker).await;
    wait_until("the manifest is stored", || disk.exists(Path::new("/data/key-index/manifest"))).await;
    produce_to_leader(&[&broker], batch_of(&["b", "e"], b"value")).await;
    broker.kill().await;
    disk.crash();
    let broker = start_single_broker(&disk).await;
    assert_eq!(offsets(&broker, ["a", "b", "e"]).await, [Some(0), Some(4), Some(5)]);
    assert!(indexed_table(&broker).await == table && has_kept_its_index(&broker));
    assert_eq!(offsets(&broker, ["a", "b", "e"]).await, [Some(0), Some(4), Some(5)]);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn older_index_continues_although_compaction_has_removed_its_anchor() {
    let disk = FaultyDisk::without_crashes();
    let broker = start_with_keys(&disk, &[&["a", "b", "c"], &["d"]]).await;
    let table = indexed_table(&broker).await;
    broker.stop().await;
    let (older, broker) = (read_index_files(&disk), start_single_broker(&disk).await);
    produce_to_leader(&[&broker], batch_of(&["d", "b"], b"value")).await;
    let replica = broker.replica().unwrap();
    assert!(replica.request_compaction(true, Default::default()).await.unwrap());
    wait_until("the log is compacted", || replica.core().log.lock().compaction.completed.end == Offset(6))
        .await;
    broker.stop().await;
    restore_index_files(&disk, &older);
    let broker = start_single_broker(&disk).await;
    assert!(indexed_table(&broker).await == table && has_kept_its_index(&broker));
    assert_eq!(offsets(&broker, ["a", "b", "d"]).await, [Some(0), Some(5), Some(4)]);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn index_of_lost_records_is_rebuilt_whether_or_not_their_offsets_are_reused() {
    let lost = FaultyDisk::without_crashes();
    start_with_keys(&lost, &[&["a", "b"], &["a", "c"]]).await.stop().await;
    let rewritten: &[&[&str]] = &[&["a", "b"], &["b", "d"], &["e"]];
    for (batches, expected) in [(rewritten, [0, 2]), (&rewritten[..1], [0, 1])] {
        let disk = FaultyDisk::without_crashes();
        let broker = start_with_keys(&disk, batches).await;
        let table = indexed_table(&broker).await;
        broker.stop().await;
        restore_index_files(&disk, &read_index_files(&lost));
        let broker = start_single_broker(&disk).await;
        assert_eq!(offsets(&broker, ["a", "b"]).await, expected.map(Some));
        assert_ne!(indexed_table(&broker).await, table);
        assert_eq!(offsets(&broker, ["a", "b"]).await, expected.map(Some));
        broker.stop().await;
    }
}

/// Returns the leader, the other follower and the preferred replica of a large partition. The last of them has
/// restarted with `feature_level`, and cannot build its index until the hook of the returned disk is cleared.
async fn start_with_blocked_preferred_replica(feature_level: u32) -> ([TestBroker; 3], FaultyDisk) {
    let disks = [(); 3].map(|()| FaultyDisk::without_crashes());
    let mut specs = cluster_specs(|| Arc::new(FaultyDisk::without_crashes()));
    for (spec, disk) in specs.iter_mut().zip(&disks) {
        (spec.disk, spec.feature_level) = (Arc::new(disk.clone()), feature_level);
    }
    let mut brokers = start_all(&specs).await;
    create_indexed_topic(&brokers[0], 3).await;
    for number in 0..72 {
        produce_to_leader(&Vec::from_iter(&brokers), batch_of(&[&number.to_string()], &vec![7; 250_000]))
            .await;
    }
    let (group, image) =
        (wait_for_leader(&brokers).await.replica().unwrap().group(), brokers[0].metadata.image());
    let (_, partition) = image.group(group).unwrap();
    let preferred = partition.replica(partition.preferred).unwrap().broker;
    let position = specs.iter().position(|spec| BrokerId(spec.id) == preferred).unwrap();
    brokers.remove(position).kill().await;
    let (disk, dir) = (disks[position].clone(), key_index_dir(&specs[position].root));
    disk.remove_dir_all(&dir).unwrap();
    disk.set_hook(move |op| if op.path.starts_with(&dir) { FaultAction::Full } else { FaultAction::Proceed });
    wait_for_leader(&brokers).await;
    for broker in &brokers {
        indexed_table(broker).await;
    }
    brokers.sort_by_key(|broker| !broker.is_leader());
    brokers.push(start(&specs[position]).await);
    wait_until("the build is reported", || brokers[2].partitions.key_index_build().is_some()).await;
    wait_until("the preferred replica is a candidate", || {
        brokers[0].metadata.image().group(group).is_some_and(|(_, partition)| partition.isr.len() == 3)
            && brokers[0].groups.peers().accepts_leadership(preferred, group)
    })
    .await;
    (brokers.try_into().ok().unwrap(), disk)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replica_gets_its_leadership_back_only_with_its_index() {
    let ([leader, follower, preferred], disk) = start_with_blocked_preferred_replica(NEWEST).await;
    let (replica, build) = (leader.replica().unwrap(), preferred.partitions.key_index_build().unwrap());
    assert_eq!((build.replicas, build.leaders, leader.partitions.key_index_build()), (1, 0, None));
    // Leader balancing is due after three seconds.
    wait_until("balancing is overdue", || replica.time_as_leader().is_none_or(|led| led.as_secs() >= 6))
        .await;
    assert!(leader.is_leader());
    let is_ready =
        |broker: &TestBroker| !lacks_index(&leader.partitions.0, &replica, broker.metadata.broker_id());
    wait_until("the follower has reported its index", || is_ready(&follower)).await;
    leader.stop().await;
    wait_until("the partition has a leader", || follower.is_leader() || preferred.is_leader()).await;
    assert!(follower.is_leader());
    disk.clear_hook();
    wait_until("the preferred replica leads", || preferred.is_leader()).await;
    wait_until("the build is not reported", || preferred.partitions.key_index_build().is_none()).await;
    tokio::join!(follower.kill(), preferred.kill());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replica_without_its_index_takes_over_if_no_other_can() {
    let ([leader, follower, preferred], _) = start_with_blocked_preferred_replica(NEWEST).await;
    let (gone, peers) = (follower.metadata.broker_id(), leader.groups.peers());
    follower.kill().await;
    wait_until("the follower is dead", || peers.liveness(gone) != crate::raft::PeerLiveness::Alive).await;
    assert_eq!(leader.partitions.transfer_leaderships(test_deadline()).await, 0);
    wait_until("the build is reported for a leader", || {
        preferred.partitions.key_index_build().is_some_and(|build| build.leaders == 1)
    })
    .await;
    tokio::join!(leader.kill(), preferred.kill());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn older_broker_gets_its_leadership_back_without_a_report() {
    let (brokers, _) = start_with_blocked_preferred_replica(KEY_INDEX_READINESS - 1).await;
    wait_until("the preferred replica leads", || brokers[2].is_leader()).await;
    for broker in brokers {
        broker.kill().await;
    }
}
