//! Tests for snapshot transfers with a power failure or a corrupt source, and for failed syncs outside the
//! write path.

use std::sync::atomic::AtomicU64;

use disk::faulty::DiskOp;
use raft_store::{EntryData, data_dir_layout};

use super::*;
use crate::metadata::feature_level;
use crate::partition::apply::command::Command as PartitionCommand;

const BATCHES: u32 = 40;
/// A batch is smaller than `storage.write_once_bytes`, so its bytes are always in the segment's own file.
const BATCH_RECORDS: u32 = 150;
const END: u64 = (BATCHES * BATCH_RECORDS) as u64;

/// A cluster whose third broker is down, with one flushed batch, and needs a snapshot to catch up.
struct ClusterWithLaggingBroker {
    specs: Vec<TestBrokerSpec>,
    disks: Vec<FaultyDisk>,
    running: Vec<TestBroker>,
    lagging: usize,
}

impl ClusterWithLaggingBroker {
    /// The leader's log starts at `log_start`.
    async fn new(log_start: Offset) -> Self {
        let mut specs = cluster_specs(|| Arc::new(FaultyDisk::without_crashes()));
        let disks: Vec<FaultyDisk> = (1..=3).map(FaultyDisk::new).collect();
        specs.iter_mut().zip(&disks).for_each(|(spec, disk)| spec.disk = Arc::new(disk.clone()));
        let mut running = start_all(&specs).await;
        wait_until("the feature level supports installation journals and repairs", || {
            running.iter().all(|broker| broker.metadata.image().feature_level >= feature_level::SCRUB)
        })
        .await;
        wait_until("any two brokers are a metadata quorum", || {
            running.iter().all(|broker| broker.metadata.image().metadata_voters.len() == 3)
        })
        .await;
        running[0]
            .create_topic(1, 3, TopicConfig { segment_bytes: 64 << 10, ..TopicConfig::default() })
            .await;
        produce_batch(&running, 0).await;
        wait_until("every replica has the first batch", || {
            running.iter().all(|broker| {
                broker.replica().is_some_and(|replica| replica.last_stable_offset() > Offset(0))
            })
        })
        .await;
        let lagging = running.iter().position(|broker| !broker.is_leader()).unwrap();
        running.remove(lagging).stop().await;
        for number in 1..BATCHES {
            produce_batch(&running, number).await;
        }
        let body = PartitionCommand::SetLogStart { time_ms: 0, log_start }.encode();
        let replica = wait_for_leader(&running).await.replica().unwrap();
        replica.core().group.client_write(EntryData::new(body)).await.unwrap();
        purge_raft_logs(&running, log_start..Offset(END)).await;
        Self { specs, disks, running, lagging }
    }

    /// Starts the lagging broker, and waits until it has caught up. Returns whether it has pulled segment 0 whole.
    async fn catch_up(&mut self) -> bool {
        let is_pulled_whole = Arc::new(AtomicBool::new(false));
        let flag = is_pulled_whole.clone();
        self.disks[self.lagging].set_hook(move |op| {
            let is_first_segment = has_suffix(op, &format!("incoming/{:020}.log", 0));
            flag.fetch_or(op.kind == OpKind::Write && is_first_segment, Ordering::SeqCst);
            FaultAction::Proceed
        });
        let lagging = start(&self.specs[self.lagging]).await;
        wait_until("the follower has caught up", || {
            lagging.replica().is_some_and(|replica| replica.last_stable_offset() == Offset(END))
        })
        .await;
        self.running.push(lagging);
        is_pulled_whole.load(Ordering::SeqCst)
    }

    async fn stop(self) {
        for broker in self.running {
            broker.kill().await;
        }
    }
}

/// Waits until the brokers have the records at `offsets`, and no longer have them as Raft entries.
pub(super) async fn purge_raft_logs(brokers: &[TestBroker], offsets: std::ops::Range<Offset>) {
    for broker in brokers {
        let replica = broker.replica().unwrap();
        let log = &replica.core().log;
        wait_until("all entries are applied", || {
            (replica.log_start()..replica.last_stable_offset()) == offsets
        })
        .await;
        let (deadline, applied) = (test_deadline(), log.applied_index());
        while broker.groups.status(replica.group()).and_then(|status| status.purged) < Some(applied) {
            assert!(Instant::now() < deadline, "the entries were not purged");
            broker.partitions.flush_now(true).await.unwrap();
        }
    }
}

async fn produce_batch(brokers: &[TestBroker], number: u32) {
    let first = number * BATCH_RECORDS;
    let batch = batch(first.into(), BATCH_RECORDS.into(), Some((7, first)));
    produce_to_leader(&brokers.iter().collect::<Vec<_>>(), batch).await;
}

fn has_suffix(op: &DiskOp<'_>, suffix: &str) -> bool {
    op.path.to_string_lossy().ends_with(suffix)
}

fn is_pulled_segment(op: &DiskOp<'_>) -> bool {
    has_suffix(op, ".log") && op.path.parent().is_some_and(|dir| dir.ends_with("incoming"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replica_resumes_installation_after_power_failure() {
    let log_start = Offset(END - 100);
    let mut cluster = ClusterWithLaggingBroker::new(log_start).await;
    let (spec, disk) = (&cluster.specs[cluster.lagging], &cluster.disks[cluster.lagging]);
    let image = cluster.running[0].metadata.image();
    let replicas = &image.partition(TOPIC, wire::ids::PartitionIndex(0)).unwrap().replicas;
    let id = replicas.iter().find(|replica| replica.broker == BrokerId(spec.id)).unwrap().id;
    // The power fails after segment 0 was removed, and before a state file names the pulled segments.
    let has_moved = AtomicBool::new(false);
    disk.set_hook(move |op| {
        has_moved.fetch_or(op.kind == OpKind::Rename && is_pulled_segment(op), Ordering::SeqCst);
        let is_state = has_suffix(op, ".snap.tmp") && op.path.to_string_lossy().contains("/state-");
        if is_state && has_moved.load(Ordering::SeqCst) {
            FaultAction::PowerOff
        } else {
            FaultAction::Proceed
        }
    });
    let interrupted = start(spec).await;
    wait_until("the power has failed", || interrupted.fatal.reason().is_some()).await;
    interrupted.kill().await;
    disk.clear_hook();
    disk.crash();

    // The second start shows that the completed installation is in a checkpoint.
    for is_last in [false, true] {
        let restarted = start(spec).await;
        wait_until("the replica is open", || restarted.replica().is_some()).await;
        let replica = restarted.replica().unwrap();
        assert_eq!(replica.id(), id, "the replica was not rebuilt");
        assert_eq!(values(&read_all(&replica).await), expected_values(log_start.0..END));
        if is_last {
            cluster.running.push(restarted);
        } else {
            restarted.kill().await;
            disk.crash();
        }
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn corrupt_segment_of_the_only_source_is_transferred_once() {
    let mut cluster = ClusterWithLaggingBroker::new(Offset(0)).await;
    let intact = cluster.running.remove(1);
    let intact_plan = usize::try_from(intact.metadata.broker_id().0 - 1).unwrap();
    intact.kill().await;
    let source = cluster.running.remove(0);
    let (index, replica) =
        (usize::try_from(source.metadata.broker_id().0 - 1).unwrap(), source.replica().unwrap());
    let dir = data_dir_layout::group_dir(&cluster.specs[index].root, replica.group().0, replica.id().0);
    // Without a restart, the source would repair the segment from its tail cache.
    source.kill().await;
    assert!(cluster.disks[index].flip_bit(&dir.join(format!("{:020}.log", 0)), 30_000, 1));
    let source = start(&cluster.specs[index]).await;

    // After the extension of the local segment has failed its check, each attempt opens a file for the whole segment.
    let [opens, writes] = [(); 2].map(|()| Arc::new(AtomicU64::new(0)));
    let counters = [(OpKind::Open, opens.clone()), (OpKind::Write, writes.clone())];
    cluster.disks[cluster.lagging].set_hook(move |op| {
        for (_, count) in counters.iter().filter(|(kind, _)| op.kind == *kind && is_pulled_segment(op)) {
            count.fetch_add(1, Ordering::SeqCst);
        }
        FaultAction::Proceed
    });
    let lagging = start(&cluster.specs[cluster.lagging]).await;
    wait_until("the source reports the corruption", || {
        source.partitions.local_damage().iter().any(|finding| finding.reason.contains("segment 0 is corrupt"))
    })
    .await;
    let attempts = opens.load(Ordering::SeqCst);
    wait_until("the follower has retried", || opens.load(Ordering::SeqCst) >= attempts + 3).await;
    assert_eq!(writes.load(Ordering::SeqCst), 0, "the corrupt segment was transferred again");
    assert_eq!(lagging.replica().unwrap().last_stable_offset().0, u64::from(BATCH_RECORDS));

    cluster.running.push(start(&cluster.specs[intact_plan]).await);
    wait_until("the follower has caught up from the intact copy", || {
        lagging.replica().is_some_and(|replica| replica.last_stable_offset() == Offset(END))
    })
    .await;
    assert_eq!(values(&read_all(&lagging.replica().unwrap()).await), expected_values(0..END));
    cluster.running.extend([source, lagging]);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_sync_while_a_replica_opens_stops_the_broker() {
    let disk = FaultyDisk::new(1);
    let broker = start_single_broker(&disk).await;
    // The first sync of the directory that holds all replicas is that of the first replica's creation.
    disk.set_hook(|op| {
        match op.kind == OpKind::SyncDir && op.path == data_dir_layout::groups_dir("/data".as_ref()) {
            true => FaultAction::Fail,
            false => FaultAction::Proceed,
        }
    });
    broker.create_topic(1, 1, TopicConfig::default()).await;
    wait_until("the broker stops", || {
        broker.fatal.reason().is_some_and(|reason| reason.contains("fsync directory"))
    })
    .await;
    broker.kill().await;
}

fn first_segment(replica: &crate::partition::Replica) -> PathBuf {
    replica.core().log.env.identity.dir.join(format!("{:020}.log", 0))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copy_finishes_although_retention_removes_its_segments() {
    let mut cluster = ClusterWithLaggingBroker::new(Offset(0)).await;
    let [is_copying, is_installed] = [(); 2].map(|()| Arc::new(AtomicBool::new(false)));
    let pause = Arc::new(tokio::sync::Mutex::new(()));
    let (paused, copying, installed) =
        (pause.clone().lock_owned().await, is_copying.clone(), is_installed.clone());
    cluster.disks[cluster.lagging].set_hook(move |op| {
        if is_pulled_segment(op) {
            copying.store(true, Ordering::SeqCst);
            installed.fetch_or(op.kind == OpKind::Rename, Ordering::SeqCst);
            drop(pause.blocking_lock());
        }
        FaultAction::Proceed
    });
    let lagging = start(&cluster.specs[cluster.lagging]).await;
    wait_until("the copy has begun", || is_copying.load(Ordering::SeqCst)).await;
    let leader = wait_for_leader(&cluster.running).await;
    let source = leader.replica().unwrap();
    source.delete_before(Some(Offset(END)), test_deadline()).await.unwrap();
    leader.partitions.flush_now(false).await.unwrap();
    drop(paused);

    wait_until("the replica has caught up", || {
        lagging.replica().is_some_and(|replica| replica.log_start() == Offset(END))
    })
    .await;
    assert!(is_installed.load(Ordering::SeqCst), "the copy started again");
    wait_until("the leader deletes the segments", || {
        !source.core().log.env.disk.exists(&first_segment(&source))
    })
    .await;
    cluster.running.push(lagging);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pinned_segments_are_deleted_once_they_are_copied_or_the_disk_is_low() {
    let disk = FaultyDisk::without_crashes();
    let spec = cluster_specs(|| Arc::new(disk.clone())).remove(0);
    let mut brokers = start_all(&[TestBrokerSpec { seeds: Vec::new(), reserve: 32 << 20, ..spec }]).await;
    brokers[0].create_topic(1, 1, TopicConfig::default()).await;
    for number in 0..4 {
        produce_batch(&brokers, number).await;
        brokers[0]
            .replica()
            .unwrap()
            .core()
            .log
            .lock()
            .log
            .close_segment(Offset((number * BATCH_RECORDS).into()))
            .unwrap();
    }
    let replica = brokers[0].replica().unwrap();
    let log = &replica.core().log;
    let segments = log.lock().log.state().segments;
    let stored = || {
        Vec::from_iter(segments.iter().map(|segment| disk.exists(&segment.log_file(&log.env.identity.dir))))
    };
    let _pins = log.snapshot_pins.pin(&log.reader(), &segments);
    replica.delete_before(None, test_deadline()).await.unwrap();
    log.snapshot_pins.release_below(segments[1].base);
    wait_until("the copied segment is deleted", || stored() == [false, true, true, true]).await;
    disk.set_capacity(48 << 20);
    wait_until("the last segment is deleted", || !stored()[3]).await;
    brokers.remove(0).kill().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lagging_replica_pulls_only_the_bytes_that_it_lacks() {
    let mut cluster = ClusterWithLaggingBroker::new(Offset(0)).await;
    // A transfer of the first batch would fail its check and reveal this damage.
    for source in &cluster.running {
        let disk = &cluster.disks[usize::try_from(source.metadata.broker_id().0 - 1).unwrap()];
        assert!(disk.flip_bit(&first_segment(&source.replica().unwrap()), 100, 1));
    }
    assert!(!cluster.catch_up().await, "the local segment was written again");
    assert_eq!(values(&read_all(&cluster.running[2].replica().unwrap()).await), expected_values(0..END));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn corrupt_bytes_of_an_extended_segment_are_repaired_once_they_are_read() {
    let mut cluster = ClusterWithLaggingBroker::new(Offset(0)).await;
    let (spec, disk) = (&cluster.specs[cluster.lagging], cluster.disks[cluster.lagging].clone());
    let image = cluster.running[0].metadata.image();
    let partition = image.partition(TOPIC, wire::ids::PartitionIndex(0)).unwrap();
    let id = partition.replica_on(BrokerId(spec.id)).unwrap().id;
    let segment =
        data_dir_layout::group_dir(&spec.root, partition.group.0, id.0).join(format!("{:020}.log", 0));
    assert!(disk.flip_bit(&segment, 100, 1));
    cluster.catch_up().await;
    let replica = cluster.running[2].replica().unwrap();
    let log = &replica.core().log;
    let read = || log.reader().read(Offset(0), Offset(END), usize::MAX, false);
    log.record_read_error(&read().unwrap_err());
    wait_until("the segment is repaired", || read().is_ok()).await;
    assert_eq!(values(&read_all(&replica).await), expected_values(0..END));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn records_that_arrive_during_a_copy_are_exempt_from_its_rate_limit() {
    let mut cluster = ClusterWithLaggingBroker::new(Offset(0)).await;
    // At this rate, the records below would take longer than any test waits.
    cluster.specs[cluster.lagging].replication.copy_bytes_per_second = Some(64 << 10);
    let (is_copying, pause) = (Arc::new(AtomicBool::new(false)), Arc::new(tokio::sync::Mutex::new(())));
    let (paused, copying) = (pause.clone().lock_owned().await, is_copying.clone());
    cluster.disks[cluster.lagging].set_hook(move |op| {
        if op.kind == OpKind::Write && is_pulled_segment(op) {
            copying.store(true, Ordering::SeqCst);
            drop(pause.blocking_lock());
        }
        FaultAction::Proceed
    });
    let lagging = start(&cluster.specs[cluster.lagging]).await;
    wait_until("the copy has begun", || is_copying.load(Ordering::SeqCst)).await;
    let progress = lagging.partitions.catch_up_progress().unwrap();
    assert!(
        progress.replicas == 1 && progress.remaining_bytes > 0 && progress.stall.is_none(),
        "{progress:?}"
    );
    // The installation waits for this lock.
    let replica = lagging.replica().unwrap();
    let files = replica.core().log.files.lock().await;
    drop(paused);

    let mut builder = wire::record::RecordBatchBuilder::new(wire::record::Compression::None);
    builder.push(1_000, None, Some(&vec![7; 256 << 10]), &[]);
    let bytes = builder.build().unwrap();
    let large = (wire::record::BatchHeader::parse(&bytes).unwrap(), bytes);
    for _ in 0..32 {
        produce_to_leader(&Vec::from_iter(&cluster.running), large.clone()).await;
    }
    let end = wait_for_leader(&cluster.running).await.replica().unwrap().last_stable_offset();
    purge_raft_logs(&cluster.running, Offset(0)..end).await;
    drop(files);

    wait_until("the replica has caught up", || replica.last_stable_offset() == end).await;
    assert_eq!(lagging.partitions.catch_up_progress(), None);
    cluster.running.push(lagging);
    cluster.stop().await;
}
