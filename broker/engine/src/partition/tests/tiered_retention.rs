//! Tests of the replicated state of tiered partitions. The brokers have no remote storage, so the tests commit
//! the uploads themselves, and no step can depend on a bucket.

use partition_log::{AppendTimeRange, LogConfig, RemoteSegment};

use super::*;
use crate::metadata::command::ChangeTopic;
use crate::metadata::remote_storage::{RemoteLocation, RemoteStorageCommand};
use crate::metadata::topic::attributes::TopicAttributesChange;
use crate::metadata::topic::config::TopicSetting;
use crate::partition::Replica;
use crate::partition::storage::retention::enforce_retention;

async fn change_topic(broker: &TestBroker, setting: TopicSetting, labels: &[(&str, &str)]) {
    let labels = labels.iter().map(|(name, value)| (format!("kafka/{name}"), Some((*value).to_owned())));
    let attributes = TopicAttributesChange { labels: labels.collect(), protected: None };
    let change = ChangeTopic { id: TOPIC, set: vec![setting], reset: Vec::new(), attributes };
    broker.metadata.propose(Command::ChangeTopic(change), TEST_TIMEOUT).await.unwrap();
}

async fn set_tiered(broker: &TestBroker, is_tiered: bool, local_retention_ms: &str) {
    let location = RemoteLocation { url: "file:///unused".to_owned(), marker: 1 };
    let register = Command::RemoteStorage(RemoteStorageCommand::SetLocation(location));
    broker.metadata.propose(register, TEST_TIMEOUT).await.unwrap();
    let setting = TopicSetting::KeyValue("remote_storage_enable".to_owned(), is_tiered.to_string());
    let labels = [("local.retention.ms", local_retention_ms), ("remote.log.delete.on.disable", "true")];
    change_topic(broker, setting, &labels).await;
}

/// Writes ten records from `base` on, and lists them as a remote segment from 1970.
async fn write_and_upload(brokers: &[TestBroker], base: u32) {
    produce_to_leader(&Vec::from_iter(brokers), batch(base.into(), 10, Some((7, base)))).await;
    let segment = RemoteSegment {
        base: Offset(base.into()),
        next: Offset(u64::from(base) + 10),
        size_bytes: 1,
        max_timestamp: 1,
        append_times: AppendTimeRange::at(1),
        upload_id: 1,
        index_crc: 1,
    };
    let deadline = test_deadline();
    loop {
        let leader = wait_for_leader(brokers).await.replica().unwrap();
        match leader.add_remote_segment(leader.remote_segments().revision(), segment, deadline).await {
            Ok(true) => return,
            // The leader may have changed.
            other => assert!(Instant::now() < deadline, "{other:?}"),
        }
    }
}

/// Returns the log start, the local start and the number of remote segments.
fn layout(replica: &Replica) -> (u64, u64, usize) {
    (replica.log_start().0, replica.local_start().0, replica.remote_segments().len())
}

async fn enforce_until(brokers: &[TestBroker], expected: (u64, u64, usize)) {
    let (deadline, mut ticks) = (test_deadline(), tokio::time::interval(Duration::from_millis(10)));
    while !brokers.iter().all(|broker| broker.replica().is_some_and(|replica| layout(&replica) == expected)) {
        let leader = wait_for_leader(brokers).await.replica().unwrap();
        assert!(Instant::now() < deadline, "expected {expected:?}, the leader has {:?}", layout(&leader));
        enforce_retention(&leader).await;
        ticks.tick().await;
    }
}

fn set_stale_retention(replica: &Replica, retention_ms: Option<u64>) {
    let mut inner = replica.core().log.lock();
    let config = LogConfig { retention_ms, ..inner.log.config().clone() };
    inner.log.configure(config);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn remote_segments_are_deleted_only_by_current_explicit_settings() {
    let brokers = [start_with_topic(&FaultyDisk::without_crashes()).await];
    let replica = brokers[0].replica().unwrap();
    write_and_upload(&brokers, 0).await;
    // The metadata has never seen tiering on, and the log has an outdated retention.
    set_stale_retention(&replica, Some(1));
    enforce_retention(&replica).await;
    assert_eq!(layout(&replica), (0, 0, 1));
    set_stale_retention(&replica, None);
    assert_eq!(
        replica.request_compaction(true, Default::default()).await.unwrap_err().code,
        ErrorCode::NotReady
    );

    set_tiered(&brokers[0], true, "0").await;
    enforce_until(&brokers, (0, 10, 1)).await;
    change_topic(&brokers[0], TopicSetting::RetentionMs(Some(3_600_000)), &[]).await;
    enforce_until(&brokers, (10, 10, 0)).await;
    change_topic(&brokers[0], TopicSetting::RetentionMs(None), &[]).await;

    write_and_upload(&brokers, 10).await;
    enforce_until(&brokers, (10, 20, 1)).await;
    set_tiered(&brokers[0], true, "3600000").await;
    wait_until("the replica has the new local retention", || {
        replica.local_retention().unwrap().age_ms > Some(0)
    })
    .await;
    write_and_upload(&brokers, 20).await;
    assert_eq!(replica.delete_before(Some(Offset(13)), test_deadline()).await.unwrap(), Offset(13));
    enforce_until(&brokers, (13, 20, 2)).await;
    set_tiered(&brokers[0], false, "0").await;
    enforce_until(&brokers, (20, 20, 0)).await;
    assert_eq!(values(&read_all(&replica).await), expected_values(20..30));
    futures::future::join_all(brokers.map(TestBroker::kill)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn low_follower_disk_frees_all_replicas_and_a_rebuilt_replica_copies_no_history() {
    let mut specs = cluster_specs(|| Arc::new(FaultyDisk::without_crashes()));
    let disks: Vec<FaultyDisk> = (0..3).map(|_| FaultyDisk::without_crashes()).collect();
    for (spec, disk) in specs.iter_mut().zip(&disks) {
        spec.disk = Arc::new(disk.clone());
        spec.reserve = 32 << 20;
    }
    let mut brokers = start_all(&specs).await;
    brokers[0].create_topic(1, 3, TopicConfig::default()).await;
    set_tiered(&brokers[0], true, "3600000").await;
    write_and_upload(&brokers, 0).await;
    enforce_until(&brokers, (0, 0, 1)).await;
    let follower = brokers.iter().position(|broker| !broker.is_leader()).unwrap();
    disks[follower].set_capacity(48 << 20);
    enforce_until(&brokers, (0, 10, 1)).await;
    for (broker, disk) in brokers.iter().zip(&disks) {
        let file = broker.replica().unwrap().core().log.env.identity.dir.join(format!("{:020}.log", 0));
        wait_until("the idle replica deletes its segment", || !disk.exists(&file)).await;
    }

    brokers.remove(follower).kill().await;
    let receipt = produce_to_leader(&Vec::from_iter(&brokers), batch(10, 10, Some((7, 10)))).await;
    for broker in &brokers {
        let (replica, deadline) = (broker.replica().unwrap(), test_deadline());
        let purged = || broker.groups.status(replica.group()).and_then(|status| status.purged);
        while purged() < receipt.raft_index.map(|index| index.0) {
            assert!(Instant::now() < deadline, "the entries were not purged");
            broker.partitions.flush_now(true).await.unwrap();
        }
    }
    specs[follower].disk = Arc::new(FaultyDisk::without_crashes());
    brokers.push(start(&specs[follower]).await);
    wait_until("the replica is rebuilt", || {
        brokers[2].replica().is_some_and(|replica| replica.last_stable_offset() == Offset(20))
    })
    .await;
    let rebuilt = brokers[2].replica().unwrap();
    assert_eq!((layout(&rebuilt), rebuilt.status().segments), ((0, 10, 1), 1));
    assert!(rebuilt.core().log.reader().epochs().epoch_at(Offset(0)).is_some());
    futures::future::join_all(brokers.into_iter().map(TestBroker::kill)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn uncertain_cluster_time_does_not_fill_the_disk() {
    const HOUR_MS: i64 = 3_600_000;
    let disk = FaultyDisk::without_crashes();
    let mut spec = cluster_specs(|| Arc::new(FaultyDisk::without_crashes())).remove(0);
    spec.seeds.clear();
    spec.disk = Arc::new(disk.clone());
    spec.reserve = 32 << 20;
    let brokers = start_all(&[spec]).await;
    brokers[0].create_topic(1, 1, TopicConfig::default()).await;
    set_tiered(&brokers[0], true, "0").await;
    // The cluster was shut down for an hour.
    let time = brokers[0].groups.peers().time();
    time.restore(time.now_ms() - HOUR_MS);
    assert!(time.for_removal().is_err());
    write_and_upload(&brokers, 0).await;
    enforce_until(&brokers, (0, 10, 1)).await;

    let replica = brokers[0].replica().unwrap();
    produce_to_leader(&Vec::from_iter(&brokers), batch(10, 10, Some((7, 10)))).await;
    wait_until("the segment has aged", || replica.upload_lag_bytes() > 0).await;
    assert_eq!(replica.next_upload(), None);
    disk.set_capacity(48 << 20);
    wait_until("the low disk starts the upload", || replica.next_upload().is_some()).await;
    disk.set_capacity(1 << 40);
    wait_until("the upload waits again", || replica.next_upload().is_none()).await;

    // Two peers confirm a time, and only the leader's own clock is wrong.
    let heartbeat = [&(time.now_ms() + HOUR_MS).to_le_bytes()[..], &[1]].concat();
    time.observe(BrokerId(2), &heartbeat);
    time.observe(BrokerId(3), &heartbeat);
    assert!(time.for_removal().is_err() && replica.next_upload().is_some());
    futures::future::join_all(brokers.into_iter().map(TestBroker::kill)).await;
}
