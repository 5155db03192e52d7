//! Tests for a disk that is rolled back to a snapshot from after the broker's last start, and for the last copy
//! of the records that such a rollback loses.

use std::ops::Range;

use disk::OsDisk;
use disk::faulty::{FaultAction, OpKind};
use raft_store::data_dir_layout;

use super::lost_disk::is_fully_replicated;
use super::stale_data_dir::copy_dir;
use super::*;
use crate::partition::replication::snapshot_install::find_divergence;
use crate::raft::VoteRequestBody;

/// Three brokers whose partition has record 0, and a snapshot of the second broker's disk.
struct ClusterWithSnapshot {
    dir: tempfile::TempDir,
    specs: Vec<TestBrokerSpec>,
}

impl ClusterWithSnapshot {
    /// The third broker stays down.
    async fn start() -> (Self, [TestBroker; 2]) {
        let dir = tempfile::tempdir().unwrap();
        let mut specs = cluster_specs(|| Arc::new(OsDisk::new()));
        specs.iter_mut().for_each(|spec| spec.root = dir.path().join(spec.id.to_string()));
        let mut brokers = start_all(&specs).await;
        brokers[0].create_topic(1, 3, TopicConfig::default()).await;
        write(&brokers, 0..1).await;
        wait_for_records(&brokers, 1).await;
        brokers.remove(2).stop().await;
        brokers.remove(1).stop().await;
        copy_dir(&specs[1].root, &dir.path().join("snapshot"));
        let running = [brokers.remove(0), start(&specs[1]).await];
        running[1].wait_joined().await;
        (Self { dir, specs }, running)
    }

    /// Restores the snapshot. The current start history is kept, as in a snapshot of a running broker.
    fn roll_back(&self) {
        let (disk, root, snapshot) = (OsDisk::new(), &self.specs[1].root, self.dir.path().join("snapshot"));
        disk.rename(&data_dir_layout::meta_properties(root), &data_dir_layout::meta_properties(&snapshot))
            .unwrap();
        disk.remove_dir_all(root).unwrap();
        disk.rename(&snapshot, root).unwrap();
    }
}

async fn write(brokers: &[TestBroker], records: Range<u32>) {
    for n in records {
        produce_to_leader(&brokers.iter().collect::<Vec<_>>(), batch(u64::from(n), 1, Some((7, n)))).await;
    }
}

async fn wait_for_records(brokers: &[TestBroker], end: u64) {
    for broker in brokers {
        let has_records =
            || broker.replica().is_some_and(|replica| replica.last_stable_offset() == Offset(end));
        wait_until("the replica has all records", has_records).await;
        assert_eq!(values(&read_all(&broker.replica().unwrap()).await), expected_values(0..end));
    }
}

async fn stop_reason(broker: TestBroker) -> String {
    let reason =
        tokio::time::timeout(TEST_TIMEOUT, broker.fatal.stopped()).await.expect("the broker must stop");
    broker.kill().await;
    reason
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn witness_has_a_rolled_back_broker_rebuilt() {
    let (cluster, running) = ClusterWithSnapshot::start().await;
    write(&running, 1..20).await;
    let [witness, victim] = running;
    // Without its groups, the witness is no leader that could reveal the loss through a match index.
    for group in witness.groups.ids() {
        witness.groups.close(group).await;
    }
    let (lsn, directory) =
        (victim.groups.wal().acknowledged_lsn(), witness.groups.links().directory_of(BrokerId(2)));
    wait_until("a heartbeat has announced the writes", || {
        witness.groups.links().hello_to(directory).receiver_wal_end.is_some_and(|end| end.lsn >= lsn)
    })
    .await;
    victim.kill().await;
    cluster.roll_back();

    let reason = stop_reason(start(&cluster.specs[1]).await).await;
    assert!(reason.contains("is an old copy"), "{reason}");
    witness.kill().await;
    let brokers = start_all(&cluster.specs).await;
    wait_for_records(&brokers, 20).await;
    wait_until("the partition is fully replicated", || {
        is_fully_replicated(&brokers, &brokers[0].metadata.image().topic("orders").unwrap().partitions[0])
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn intact_broker_keeps_its_records_and_reports_the_conflict() {
    let (cluster, running) = ClusterWithSnapshot::start().await;
    write(&running, 1..20).await;
    wait_for_records(&running, 20).await;
    for broker in running {
        broker.kill().await;
    }
    cluster.roll_back();
    let majority = start_all(&cluster.specs[1..]).await;
    produce_to_leader(&majority.iter().collect::<Vec<_>>(), batch(100, 50, Some((8, 0)))).await;

    let reason = stop_reason(start(&cluster.specs[0]).await).await;
    assert!(reason.contains("conflicts with entries committed on this broker"), "{reason}");
    assert!(
        majority.iter().any(|broker| broker.groups.peers().conflicting_brokers() == [BrokerId(1)].into())
    );
    for broker in majority {
        broker.kill().await;
    }
    OsDisk::new().remove(&data_dir_layout::conflict_marker(&cluster.specs[0].root)).unwrap();
    wait_for_records(&[start(&cluster.specs[0]).await], 20).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn broker_with_a_conflict_exits_only_after_it_has_stored_the_marker() {
    let (disk, marker) = (FaultyDisk::new(1), data_dir_layout::conflict_marker("/data".as_ref()));
    let (broker, path) = (start_single_broker(&disk).await, marker.clone());
    broker.groups.wal().enable_markers();
    // The first attempt cannot open the file, and none can write to it.
    let first_attempt = std::sync::OnceLock::new();
    disk.set_hook(move |op| match op.kind {
        _ if op.path != path => FaultAction::Proceed,
        _ if first_attempt.set(()).is_ok() => FaultAction::TooManyOpenFiles,
        OpKind::Write => FaultAction::Full,
        _ => FaultAction::Proceed,
    });
    broker.groups.links().conflicts.report_local(0, "entry 7 differs");
    assert_eq!(broker.groups.peers().conflicting_brokers(), [BrokerId(1)].into());
    let group = broker.groups.running_group(wire::ids::RaftGroupId::METADATA).unwrap();
    let request =
        VoteRequestBody { vote: raft_store::Vote::new(9, 9), last_log_id: None, leadership_transfer: false };
    assert!(group.handle_vote(request, true).await.is_err());
    stop_reason(broker).await;
    disk.crash();
    assert!(disk.exists(&marker));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn longer_snapshot_of_another_history_is_a_conflict() {
    use partition_log::{EpochStart, LeaderEpochs};

    let brokers = start_all(&cluster_specs(|| Arc::new(FaultyDisk::without_crashes()))).await;
    brokers[0].create_topic(1, 3, TopicConfig::default()).await;
    write(&brokers, 0..5).await;
    wait_for_records(&brokers, 5).await;
    let log = brokers[0].replica().unwrap().core().log.clone();
    let diverges = |new_epoch_start: u64, end: u64| {
        let mut snapshot = log.lock().manifest();
        let mut epochs = snapshot.state.epochs.entries().to_vec();
        epochs.retain(|epoch| epoch.start < Offset(new_epoch_start));
        epochs.push(EpochStart { epoch: wire::ids::LeaderEpoch(900), start: Offset(new_epoch_start) });
        (snapshot.state.epochs, snapshot.state.next_offset) =
            (LeaderEpochs::from_entries(epochs).unwrap(), Offset(end));
        find_divergence(&log.lock().log, &snapshot).is_some()
    };
    assert!(!diverges(5, 100), "the snapshot continues the local log");
    assert!(diverges(4, 100), "the snapshot replaces the last record");
    assert!(diverges(3, 4), "the snapshot is shorter");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn metadata_snapshot_of_another_history_is_a_conflict() {
    let brokers = start_all(&cluster_specs(|| Arc::new(FaultyDisk::without_crashes()))).await;
    brokers[0].create_topic(1, 3, TopicConfig::default()).await;
    let group = brokers[0].groups.running_group(wire::ids::RaftGroupId::METADATA).unwrap();
    let committed = group.validator.log.summary().committed.unwrap();
    wait_until("the entry is applied", || group.status().applied >= Some(committed.index)).await;
    group.raft.trigger().snapshot().await.unwrap();
    wait_until("the snapshot is built", || group.status().snapshot >= Some(committed.index)).await;
    let snapshot = group.raft.get_snapshot().await.unwrap().unwrap().snapshot;
    let diverges = |term, index| {
        group.snapshots.find_divergence(&snapshot, raft_store::LogPosition { term, index }).is_some()
    };
    assert!(!diverges(committed.term, committed.index), "the snapshot continues the local log");
    assert!(!diverges(900, 900), "the snapshot is older than the local log");
    assert!(diverges(committed.term - 1, committed.index), "the snapshot replaces the last committed entry");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replica_that_an_unclean_recovery_excluded_is_quarantined() {
    let (mut specs, faulty) =
        (cluster_specs(|| Arc::new(FaultyDisk::without_crashes())), FaultyDisk::without_crashes());
    specs[1].disk = Arc::new(faulty.clone());
    let brokers = start_all(&specs).await;
    brokers[0].create_topic(1, 3, TopicConfig::default()).await;
    write(&brokers, 0..5).await;
    wait_for_records(&brokers, 5).await;
    brokers[1].partitions.flush_now(true).await.unwrap();
    // The replica cannot flush these records, so they are durable only in the WAL.
    faulty.set_hook(|op| {
        if op.path.to_string_lossy().contains("state-") { FaultAction::Full } else { FaultAction::Proceed }
    });
    write(&brokers, 5..7).await;
    wait_for_records(&brokers, 7).await;
    let partition = brokers[0].metadata.image().topic("orders").unwrap().partitions[0].clone();
    let (survivor, excluded) = (brokers[0].replica().unwrap().id(), brokers[1].replica().unwrap().id());
    let known = partition.all_replicas().map(|replica| replica.id).collect();
    let recover = Command::RecoverReplica { group: partition.group, survivor, known };
    brokers[0].metadata.propose(recover, TEST_TIMEOUT).await.unwrap();

    let TestBrokerSpec { disk, root, .. } = &specs[1];
    let replica_dir = |root| data_dir_layout::group_dir(root, partition.group.0, excluded.0);
    wait_until("the excluded replica is gone", || !disk.exists(&replica_dir(root))).await;
    let quarantine = data_dir_layout::quarantine_dir(root).join("fenced-replicas");
    let files = disk.list(&replica_dir(&quarantine)).unwrap();
    assert!(files.iter().any(|file| file.name.ends_with(".log") && file.len > 0), "{files:?}");
    let unflushed = files.iter().find(|file| file.name == format!("{:020}.unflushed", 5));
    assert_eq!(
        unflushed.map(|file| file.len),
        Some(2 * batch(5, 1, Some((7, 5))).1.len() as u64),
        "{files:?}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replica_on_a_disk_that_returns_after_its_replacement_is_quarantined() {
    let mut specs = cluster_specs(|| Arc::new(FaultyDisk::without_crashes()));
    let mut brokers = start_all(&specs).await;
    brokers[0].create_topic(1, 3, TopicConfig::default()).await;
    write(&brokers, 0..5).await;
    wait_for_records(&brokers, 5).await;
    let (group, replica) = brokers[2].replica().map(|replica| (replica.group(), replica.id())).unwrap();
    let partition =
        |broker: &TestBroker| broker.metadata.image().topic("orders").unwrap().partitions[0].clone();
    let old_disk = std::mem::replace(&mut specs[2].disk, Arc::new(FaultyDisk::without_crashes()));
    brokers.pop().unwrap().stop().await;
    brokers.push(start(&specs[2]).await);
    wait_until("the replica is replaced", || partition(&brokers[0]).replica(replica).is_none()).await;
    let new_voter = brokers[2].groups.peers().local_hello().metadata_replica;
    let has_new_voter =
        || brokers[0].metadata.image().metadata_voters.iter().any(|voter| voter.replica == new_voter);
    wait_until("the metadata voter is replaced", has_new_voter).await;

    brokers.pop().unwrap().kill().await;
    wait_until("the broker is fenced", || brokers[0].metadata.image().brokers[&BrokerId(3)].fenced).await;
    specs[2].disk = old_disk.clone();
    brokers.push(start(&specs[2]).await);
    let has_replica =
        |root: &std::path::Path| old_disk.exists(&data_dir_layout::group_dir(root, group.0, replica.0));
    wait_until("the old replica is gone", || {
        assert_eq!(brokers[2].fatal.reason(), None);
        !has_replica(&specs[2].root)
    })
    .await;
    assert!(has_replica(&data_dir_layout::quarantine_dir(&specs[2].root).join("fenced-replicas")));
}
