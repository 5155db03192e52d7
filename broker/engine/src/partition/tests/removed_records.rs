//! Tests that removed records free their space, and that their removal holds up nothing else.

use std::path::Path;
use std::sync::{Mutex, mpsc};

use disk::{DirEntry, DiskFile, DiskLock, FilesystemSpace, OpenOptions};
use raft_store::data_dir_layout;
use tokio_util::sync::CancellationToken;
use uuid::Uuid;
use wire::ids::{PartitionIndex, TopicId};
use wire::record::{BatchHeader, Compression, RecordBatchBuilder};

use super::*;
use crate::metadata::command::CreateTopic;
use crate::partition::Replica;
use crate::partition::apply::command::Command as PartitionCommand;
use crate::partition::storage::erasure::ErasurePass;

const OTHER_TOPIC: TopicId = TopicId(Uuid::from_u128(0x71));
const VALUE_BYTES: u64 = 200 << 10;

async fn create_other_topic(broker: &TestBroker) -> Arc<Replica> {
    let topic = CreateTopic {
        id: OTHER_TOPIC,
        name: "other".into(),
        partitions: 1,
        replication_factor: 1,
        config: TopicConfig { retention_ms: None, ..TopicConfig::default() },
        overridden: Default::default(),
        time_ms: 0,
    };
    broker.metadata.propose(Command::CreateTopic(topic), TEST_TIMEOUT).await.unwrap();
    wait_for_leaders(broker).await
}

/// Waits until the broker leads all its replicas, and returns that of the other topic.
async fn wait_for_leaders(broker: &TestBroker) -> Arc<Replica> {
    broker.partitions.ready().await;
    let replica = || broker.partitions.get(OTHER_TOPIC, PartitionIndex(0));
    let leads_all = || broker.partitions.all().iter().all(|replica| replica.is_leader());
    wait_until("the topics have leaders", || replica().is_some() && leads_all()).await;
    replica().unwrap()
}

async fn write_large_record(replica: &Replica) {
    let mut builder = RecordBatchBuilder::new(Compression::None);
    builder.push(1_000, None, Some(&vec![7; disk::saturating_usize(VALUE_BYTES)]), &[]);
    let bytes = builder.build().unwrap();
    produce(replica, (BatchHeader::parse(&bytes).unwrap(), bytes), Acks::All).await.unwrap();
}

/// Writes `count` large records to each replica in turn, after as many as it takes for a flush to find them busy.
async fn write_interleaved(replicas: [&Replica; 2], count: u64) {
    for replica in replicas {
        for _ in 0..8 {
            write_large_record(replica).await;
        }
        replica.core().log.lock().request_flush();
        wait_until("the replica is flushed", || replica.core().log.lock().unflushed.is_none()).await;
    }
    for replica in (0..count).flat_map(|_| replicas) {
        write_large_record(replica).await;
    }
}

async fn purge_topic(broker: &TestBroker) {
    let time_ms = broker.replica().unwrap().core().now_ms();
    for command in [Command::DeleteTopic { id: TOPIC, time_ms }, Command::PurgeTopic { id: TOPIC }] {
        broker.metadata.propose(command, TEST_TIMEOUT).await.unwrap();
    }
}

/// Waits until the disk holds little more than the records and the WAL, and less than twice the records.
async fn wait_for_usage(broker: &TestBroker, disk: &FaultyDisk, record_bytes: u64) {
    let wal_dir = data_dir_layout::wal_dir(&broker.partitions.0.root);
    let wal_bytes = || disk.list(&wal_dir).unwrap().iter().map(|file| file.len).sum::<u64>();
    wait_until("the space is freed", || {
        disk.bytes_used() <= record_bytes * 11 / 10 + wal_bytes().min(record_bytes * 4 / 5)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn purged_topic_frees_its_share_of_the_wal_files() {
    let disk = FaultyDisk::without_crashes();
    let broker = start_with_topic(&disk).await;
    let other = create_other_topic(&broker).await;
    write_interleaved([&broker.replica().unwrap(), &other], 150).await;
    assert!(broker.partitions.wal_bytes() > other.size_bytes() / 2, "the topics should share WAL files");
    let records = read_all(&other).await;
    purge_topic(&broker).await;
    wait_for_usage(&broker, &disk, other.size_bytes()).await;
    assert!(read_all(&other).await == records);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn records_that_are_deleted_within_a_segment_free_their_space() {
    let disk = FaultyDisk::without_crashes();
    let broker = start_with_topic(&disk).await;
    let (replica, other) = (broker.replica().unwrap(), create_other_topic(&broker).await);
    write_interleaved([&replica, &other], 150).await;
    let body = PartitionCommand::SetLogStart { time_ms: 0, log_start: Offset(148) }.encode();
    replica.propose_entry(&body, test_deadline()).await.unwrap();
    wait_until("the segment is rewritten", || replica.size_bytes() / VALUE_BYTES == 10).await;
    wait_for_usage(&broker, &disk, other.size_bytes() + 10 * VALUE_BYTES).await;
    assert_eq!(read_all(&replica).await.len(), 10);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deleted_segment_frees_its_space_on_a_disk_without_any_free_byte() {
    let disk = FaultyDisk::without_crashes();
    let spec = cluster_specs(|| Arc::new(disk.clone())).remove(0);
    let broker = start(&TestBrokerSpec { seeds: Vec::new(), reserve: 1 << 20, ..spec }).await;
    broker.wait_joined().await;
    broker.create_topic(1, 1, TopicConfig::default()).await;
    let other = create_other_topic(&broker).await;
    let replica = broker.replica().unwrap();
    write_interleaved([&replica, &other], 100).await;
    // The flush would otherwise make room by releasing WAL files.
    let stop = CancellationToken::new();
    ErasurePass::new(&broker.partitions.0, &stop, Duration::ZERO).run().await.unwrap();
    wait_for_usage(&broker, &disk, 2 * other.size_bytes()).await;
    let capacity = disk.bytes_used();
    disk.set_capacity(capacity);
    let body = PartitionCommand::SetLogStart { time_ms: 0, log_start: Offset(108) }.encode();
    replica.propose_entry(&body, test_deadline()).await.unwrap();
    wait_until("the space is freed", || disk.bytes_used() < capacity - 90 * VALUE_BYTES).await;
    broker.kill().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn file_system_without_holes_converts_its_segments_and_shares_no_further_file() {
    let disk = FaultyDisk::without_crashes();
    let broker = start_with_topic(&disk).await;
    let other = create_other_topic(&broker).await;
    write_interleaved([&broker.replica().unwrap(), &other], 30).await;
    assert!(broker.partitions.wal_bytes() > 0);
    broker.stop().await;

    disk.set_hook(|op| if op.kind == OpKind::PunchHole { FaultAction::Fail } else { FaultAction::Proceed });
    let broker = start_single_broker(&disk).await;
    let other = wait_for_leaders(&broker).await;
    write_interleaved([&broker.replica().unwrap(), &other], 30).await;
    wait_until("no segment links to a WAL file", || broker.partitions.wal_bytes() == 0).await;
    assert_eq!(read_all(&other).await.len(), 2 * 38);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn topic_is_created_while_the_files_of_another_are_being_deleted() {
    let (resume, resumed) = mpsc::channel();
    let (inner, is_waiting) = (FaultyDisk::without_crashes(), AtomicBool::new(false));
    let disk = Arc::new(SlowDeletionDisk { inner, is_waiting, resumed: Mutex::new(resumed) });
    let mut spec = cluster_specs(|| disk.clone()).remove(0);
    spec.seeds = Vec::new();
    let broker = start(&spec).await;
    broker.wait_joined().await;
    broker.create_topic(1, 1, TopicConfig::default()).await;
    wait_until("the partition has a leader", || broker.is_leader()).await;
    let dir = broker.replica().unwrap().core().log.env.identity.dir.clone();
    purge_topic(&broker).await;
    wait_until("the deletion has begun", || disk.is_waiting.load(Ordering::SeqCst)).await;
    create_other_topic(&broker).await;
    assert!(disk.exists(&dir));
    resume.send(()).unwrap();
    wait_until("the files are deleted", || !disk.exists(&dir)).await;
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn erasure_is_incomplete_while_a_follower_has_not_compacted_or_may_have_missed_a_removal() {
    let mut brokers = start_all(&cluster_specs(|| Arc::new(FaultyDisk::without_crashes()))).await;
    brokers[0].create_topic(1, 3, TopicConfig::default()).await;
    produce_to_leader(&Vec::from_iter(&brokers), batch(0, 10, Some((7, 0)))).await;
    let follower = brokers.remove(brokers.iter().position(|broker| !broker.is_leader()).unwrap());
    wait_until("the follower is open", || follower.replica().is_some()).await;
    let (stop, log) = (CancellationToken::new(), follower.replica().unwrap().core().log.clone());
    let pass = ErasurePass::new(&follower.partitions.0, &stop, Duration::ZERO);

    let no_compaction = log.rewrite.lock().await;
    let leader = wait_for_leader(&brokers).await.replica().unwrap();
    assert!(leader.request_compaction(true, Default::default()).await.unwrap());
    assert!(pass.run().await.is_err_and(|error| error.contains("compaction")));
    drop(no_compaction);
    wait_until("the follower has compacted", || log.lock().compaction.completed.end == Offset(10)).await;
    assert_eq!(pass.run().await, Ok(()));

    for broker in brokers {
        broker.kill().await;
    }
    assert!(pass.run().await.is_err());
    follower.kill().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn erasure_spares_a_quarantined_wal_file_and_fails_on_any_other_link() {
    let disk = FaultyDisk::without_crashes();
    let broker = start_with_topic(&disk).await;
    let other = create_other_topic(&broker).await;
    write_interleaved([&broker.replica().unwrap(), &other], 5).await;
    let (shared, stop) = (&broker.partitions.0, CancellationToken::new());
    let pass = ErasurePass::new(shared, &stop, Duration::ZERO);
    let entries = |dir: &Path| disk.list(dir).unwrap().into_iter();
    let log_dir = &other.core().log.env.identity.dir;
    let extents = log_dir.join(entries(log_dir).find(|entry| entry.name.ends_with(".extents")).unwrap().name);
    let link = entries(&extents).find(|entry| entry.name.parse::<u64>().is_ok()).unwrap().name;
    let (copy, quarantine) = (shared.root.join(&link), data_dir_layout::quarantine_dir(&shared.root));
    disk.hard_link(&extents.join(&link), &copy).unwrap();
    assert!(pass.run().await.is_err_and(|error| error.contains("hard-linked copy")));
    disk.create_dir_all(&quarantine).and_then(|()| disk.rename(&copy, &quarantine.join(&link))).unwrap();
    assert_eq!(pass.run().await, Ok(()));
    broker.stop().await;
}

/// A disk on which the deletion of a replica's directory waits for a message.
#[derive(Debug)]
struct SlowDeletionDisk {
    inner: FaultyDisk,
    is_waiting: AtomicBool,
    resumed: Mutex<mpsc::Receiver<()>>,
}

/// Forwards methods of [`Disk`] whose first argument is a path.
macro_rules! forward {
    ($($name:ident($($argument:ident: $type:ty),*) -> $result:ty;)*) => {
        $(fn $name(&self, path: &Path $(, $argument: $type)*) -> $result {
            self.inner.$name(path $(, $argument)*)
        })*
    };
}

impl Disk for SlowDeletionDisk {
    fn remove_dir_all(&self, path: &Path) -> disk::Result<()> {
        if self.inner.exists(&path.join("partition.name")) {
            self.is_waiting.store(true, Ordering::SeqCst);
            // If the test has failed, the sender is gone.
            let _ = disk::locked(&self.resumed).recv();
        }
        self.inner.remove_dir_all(path)
    }

    forward! {
        open(options: OpenOptions) -> disk::Result<Arc<dyn DiskFile>>;
        create_dir_all() -> disk::Result<()>;
        sync_dir() -> disk::Result<()>;
        rename(to: &Path) -> disk::Result<()>;
        hard_link(to: &Path) -> disk::Result<()>;
        link_count() -> disk::Result<u64>;
        file_id() -> disk::Result<u128>;
        remove() -> disk::Result<()>;
        list() -> disk::Result<Vec<DirEntry>>;
        space() -> disk::Result<FilesystemSpace>;
        lock() -> disk::Result<Box<dyn DiskLock>>;
        exists() -> bool;
    }
}
