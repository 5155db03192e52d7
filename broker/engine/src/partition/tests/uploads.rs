//! Tests of uploads to remote storage, and of the deletion of objects.

mod verification;

use disk::{OpenOptions, locked};
use object_storage::ObjectStore as _;
use partition_log::{AppendTimeRange, RemoteSegment};
use remote_log::{SegmentIndex, SegmentName, SegmentWriter, decode_object};
use wire::ids::ProducerId;
use wire::record::{BatchHeader, Compression, RecordBatchBuilder};

use super::harness::start_with_store;
use super::scripted_store::{RequestFault, ScriptedStore};
use super::*;
use crate::metadata::command::ChangeTopic;
use crate::metadata::feature_level;
use crate::metadata::topic::attributes::TopicAttributesChange;
use crate::metadata::topic::config::parse_setting;
use crate::partition::{Replica, UploadStatus};
use crate::runtime::RemoteStorageTuning;

/// Each batch has one record and becomes one chunk.
const BATCHES_PER_SEGMENT: u32 = 10;
const SHORT_TIMEOUT: Duration = Duration::from_millis(600);
/// Longer than any test.
const NEVER: Duration = Duration::from_secs(300);

/// Brokers with one partition, which is not tiered at first.
struct UploadTestCluster {
    specs: Vec<TestBrokerSpec>,
    brokers: Vec<TestBroker>,
    store: Arc<ScriptedStore>,
    tuning: RemoteStorageTuning,
    dir: String,
}

impl UploadTestCluster {
    async fn start(size: u32, request_timeout: Duration, cleanup_interval: Duration) -> Self {
        Self::start_at_level(feature_level::NEWEST, size, request_timeout, cleanup_interval).await
    }

    async fn start_at_level(
        level: u32,
        size: u32,
        request_timeout: Duration,
        cleanup_interval: Duration,
    ) -> Self {
        let mut specs = cluster_specs(|| Arc::new(FaultyDisk::without_crashes()));
        specs.retain(|spec| spec.id <= size);
        specs.iter_mut().for_each(|spec| spec.feature_level = level);
        if size == 1 {
            specs[0].seeds.clear();
        }
        let upload_check_interval = Duration::from_millis(20);
        let tuning = RemoteStorageTuning {
            chunk_bytes: 1,
            request_timeout,
            download_timeout: request_timeout,
            cleanup_interval,
            upload_check_interval,
            probe_interval: Duration::from_secs(1),
            upload_grace_period: Duration::ZERO,
            ..Default::default()
        };
        let (store, mut brokers) = (Arc::new(ScriptedStore::default()), Vec::new());
        for spec in &specs {
            brokers.push(start_with_store(spec, Some(store.clone()), tuning).await);
        }
        futures::future::join_all(brokers.iter().map(TestBroker::wait_joined)).await;
        let remote = brokers[0].partitions.remote_storage();
        remote.register_location(remote.write_marker().await.unwrap()).await.unwrap();
        brokers[0]
            .create_topic(1, size, TopicConfig { segment_bytes: 64 << 10, ..TopicConfig::default() })
            .await;
        let dir = remote_log::partition_dir(brokers[0].metadata.image().cluster_id, TOPIC, 0);
        Self { specs, brokers, store, tuning, dir }
    }

    async fn set_tiered(&self, is_tiered: bool) {
        let set = vec![parse_setting("remote_storage_enable", &is_tiered.to_string()).unwrap()];
        let labels = [("kafka/remote.log.delete.on.disable".to_owned(), Some("true".to_owned()))].into();
        let attributes = TopicAttributesChange { labels, protected: None };
        let change = Command::ChangeTopic(ChangeTopic { id: TOPIC, set, reset: Vec::new(), attributes });
        self.brokers[0].metadata.propose(change, TEST_TIMEOUT).await.unwrap();
    }

    /// Writes until the log has this many closed segments, and returns the leader.
    async fn fill(&self, segments: u32) -> Arc<Replica> {
        self.write(segments * BATCHES_PER_SEGMENT + 1, &[7; 6_400]).await
    }

    async fn write(&self, batches: u32, value: &[u8]) -> Arc<Replica> {
        for sequence in 0..batches {
            let mut builder = RecordBatchBuilder::new(Compression::None).producer(ProducerId(7), 0, sequence);
            builder.push(1_000, None, Some(value), &[]);
            let (bytes, brokers) = (builder.build().unwrap(), Vec::from_iter(&self.brokers));
            produce_to_leader(&brokers, (BatchHeader::parse(&bytes).unwrap(), bytes)).await;
        }
        wait_for_leader(&self.brokers).await.replica().unwrap()
    }

    async fn wait_for_segments(&self, count: usize) -> Vec<RemoteSegment> {
        let list = || self.brokers[0].replica().unwrap().remote_segments();
        wait_until("the list has the expected length", || list().len() == count).await;
        list().segments().to_vec()
    }

    async fn wait_until_deleted(&self, name: SegmentName) {
        let dir = name.dir(&self.dir);
        let is_deleted =
            || !self.store.requests("remove", &dir).is_empty() && self.store.files(&dir).is_empty();
        wait_until("the upload is deleted", is_deleted).await;
    }

    /// Returns the first upload that reaches its index.
    async fn first_upload(&self) -> SegmentName {
        let index =
            || self.store.requests("put", &self.dir).into_iter().find(|name| name.ends_with("/index"));
        wait_until("the chunks are stored", || index().is_some()).await;
        SegmentName::parse(index().unwrap().rsplit('/').nth(1).unwrap()).unwrap()
    }

    async fn download(&self, segment: &RemoteSegment) -> Vec<bytes::Bytes> {
        let get = async |name: String, crc: u32| {
            decode_object(&name, self.store.get(name.clone()).await.unwrap(), crc, None).unwrap()
        };
        let (name, mut chunks) = (SegmentName::from(segment), Vec::new());
        let index =
            SegmentIndex::decode(&get(name.index_object(&self.dir), segment.index_crc).await).unwrap();
        for (number, chunk) in index.chunks.iter().enumerate() {
            chunks.push(get(name.chunk_object(&self.dir, number), chunk.crc).await);
        }
        chunks
    }

    async fn stop(self) {
        for broker in self.brokers {
            assert_eq!(broker.fatal.reason(), None);
            broker.kill().await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn put_that_fails_or_times_out_is_repeated_alone() {
    let cluster = UploadTestCluster::start(1, SHORT_TIMEOUT, NEVER).await;
    let replica = cluster.fill(1).await;
    let mut faults = vec![RequestFault::Fail, RequestFault::Hang];
    cluster.store.set_rule(move |_, name| faults.pop_if(|_| name.ends_with("/000003")));
    cluster.set_tiered(true).await;
    let segment = cluster.wait_for_segments(1).await[0];
    let puts = cluster.store.requests("put", &SegmentName::from(&segment).dir(&cluster.dir));
    assert_eq!(puts.len(), 13, "ten chunks, two retries and the index: {puts:?}");
    assert!(puts[12].ends_with("/index"));
    assert_eq!(
        cluster.download(&segment).await,
        replica.fetch(Offset(0), 1 << 20).await.unwrap().batches[..10]
    );
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failing_upload_is_reported_and_deleted_and_then_catches_up() {
    let cluster = UploadTestCluster::start(1, SHORT_TIMEOUT, NEVER).await;
    let replica = cluster.fill(2).await;
    cluster.store.set_rule(|_, name| name.ends_with("/index").then_some(RequestFault::Fail));
    cluster.set_tiered(true).await;
    cluster.wait_until_deleted(cluster.first_upload().await).await;
    let status = replica.upload_status();
    assert!(status.lag_bytes > 120_000 && status.stalled_for.is_some(), "{status:?}");
    assert!(status.last_error.unwrap().contains("/index: injected"));
    assert!(replica.remote_segments().is_empty());

    cluster.store.set_rule(|_, _| None);
    cluster.wait_for_segments(2).await;
    wait_until("the stall ends", || replica.upload_status() == UploadStatus::default()).await;
    wait_until("only the listed objects remain", || cluster.store.files(&cluster.dir).len() == 22).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn segment_with_a_corrupt_batch_is_not_uploaded() {
    let mut cluster = UploadTestCluster::start(1, NEVER, NEVER).await;
    // Larger batches would be stored in WAL files.
    let (replica, spec) = (cluster.write(25, &[7; 3_000]).await, &cluster.specs[0]);
    let dir = raft_store::data_dir_layout::group_dir(&spec.root, replica.group().0, replica.id().0);
    drop(replica);
    // The restart empties the tail cache.
    cluster.brokers.remove(0).stop().await;
    let options = OpenOptions { write: true, ..OpenOptions::default() };
    spec.disk.open(&dir.join("00000000000000000000.log"), options).unwrap().write_at(&[0], 4_500).unwrap();
    cluster.brokers.push(start_with_store(spec, Some(cluster.store.clone()), cluster.tuning).await);
    cluster.brokers[0].wait_joined().await;
    // Uploads need the cluster time, which the harness does not persist.
    cluster.brokers[0].groups.peers().time().trust_local_clock();
    let replica = wait_for_leader(&cluster.brokers).await.replica().unwrap();
    cluster.set_tiered(true).await;
    let has_failed =
        || replica.upload_status().last_error.is_some_and(|error| error.contains("failed to read"));
    wait_until("the upload fails", has_failed).await;
    assert!(cluster.store.requests("put", &cluster.dir).iter().all(|name| name.ends_with("/000000")));
    assert!(replica.remote_segments().is_empty());
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn late_put_is_deleted_and_its_late_proposal_has_no_effect() {
    // Found by the second listing of the term, and by a periodic one.
    for (request_timeout, cleanup_interval) in [(SHORT_TIMEOUT, NEVER), (NEVER, Duration::from_millis(50))] {
        let cluster = UploadTestCluster::start(1, request_timeout, cleanup_interval).await;
        let replica = cluster.fill(0).await;
        let name = SegmentName { base: Offset(0), next: Offset(1), upload_id: 1 };
        let (index, segment) =
            SegmentWriter::new(cluster.dir.clone(), name, None).finish(AppendTimeRange::at(1));
        *locked(&cluster.store.late_put) = Some(index.name);
        cluster.set_tiered(true).await;
        cluster.wait_until_deleted(name).await;
        assert!(!replica.add_remote_segment(0, segment, test_deadline()).await.unwrap());
        cluster.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn expiry_and_disabling_delete_only_their_objects() {
    let cluster = UploadTestCluster::start(1, NEVER, NEVER).await;
    let (replica, store, dir) = (cluster.fill(3).await, &cluster.store, &cluster.dir);
    store.insert(format!("{dir}/copy/index"));
    cluster.set_tiered(true).await;
    let segments = cluster.wait_for_segments(3).await;
    let [locked_segment, expired, partly_expired] = [0, 1, 2].map(|at| SegmentName::from(&segments[at]));
    store.insert(format!("{dir}/{partly_expired}/notes"));
    store.set_rule(move |_, name| name.contains(&locked_segment.to_string()).then_some(RequestFault::Fail));
    replica.delete_before(Some(Offset(25)), test_deadline()).await.unwrap();
    cluster.wait_until_deleted(expired).await;
    store.set_rule(|_, _| None);
    cluster.wait_until_deleted(locked_segment).await;
    assert_eq!(cluster.download(&segments[2]).await.len(), 10);

    cluster.set_tiered(false).await;
    let foreign = [format!("{partly_expired}/notes"), "copy/index".to_owned()];
    wait_until("only foreign files remain", || store.files(dir) == foreign).await;
    // The remote end has moved back.
    cluster.set_tiered(true).await;
    assert_eq!(cluster.download(&cluster.wait_for_segments(1).await[0]).await.len(), 5);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn parallel_puts_are_bounded_and_end_when_tiering_is_disabled() {
    let cluster = UploadTestCluster::start(1, NEVER, NEVER).await;
    cluster.fill(1).await;
    let dir = cluster.dir.clone();
    cluster.store.set_rule(move |operation, name| {
        (operation == "put" && name.starts_with(&dir)).then_some(RequestFault::Hang)
    });
    cluster.set_tiered(true).await;
    wait_until("chunks are stored in parallel", || cluster.store.hanging_requests() >= 8).await;
    cluster.set_tiered(false).await;
    wait_until("the upload is cancelled", || cluster.store.hanging_requests() == 0).await;
    assert_eq!(cluster.store.requests("put", &cluster.dir).len(), 8);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn upload_of_a_deposed_leader_is_cancelled_and_kept_until_every_replica_has_the_fence() {
    let mut cluster = UploadTestCluster::start(3, NEVER, NEVER).await;
    cluster.fill(1).await;
    let follower = cluster.brokers.iter().rposition(|broker| !broker.is_leader()).unwrap();
    cluster.brokers.remove(follower).stop().await;
    cluster.store.set_rule(|_, name| name.ends_with("/index").then_some(RequestFault::Hang));
    cluster.set_tiered(true).await;
    let (abandoned, expired) =
        (cluster.first_upload().await, SegmentName { base: Offset(0), next: Offset(0), upload_id: 1 });
    cluster.store.insert(expired.chunk_object(&cluster.dir, 0));
    cluster.store.set_rule(|_, _| None);
    let (leader, deadline) = (wait_for_leader(&cluster.brokers).await, test_deadline());
    while leader.partitions.transfer_leaderships(deadline).await > 0 {
        assert!(Instant::now() < deadline, "the leadership was not transferred");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    wait_until("the upload is cancelled", || cluster.store.hanging_requests() == 0).await;
    let segment = cluster.wait_for_segments(1).await[0];
    cluster.wait_until_deleted(expired).await;
    assert_eq!(cluster.store.files(&abandoned.dir(&cluster.dir)).len(), 10);

    let restarted =
        start_with_store(&cluster.specs[follower], Some(cluster.store.clone()), cluster.tuning).await;
    cluster.brokers.push(restarted);
    cluster.wait_until_deleted(abandoned).await;
    assert_eq!(cluster.download(&segment).await.len(), 10);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn upload_is_not_committed_if_the_store_drops_an_acknowledged_object() {
    for dropped in ["/000003", "/index"] {
        let cluster = UploadTestCluster::start(1, SHORT_TIMEOUT, NEVER).await;
        let replica = cluster.fill(1).await;
        cluster.store.set_rule(move |operation, name| {
            (operation == "put" && name.ends_with(dropped)).then_some(RequestFault::Misdirect)
        });
        cluster.set_tiered(true).await;
        let has_failed = || replica.upload_status().last_error.is_some_and(|error| error.contains(dropped));
        wait_until("the upload ends", || has_failed() || !replica.remote_segments().is_empty()).await;
        assert!(replica.remote_segments().is_empty());
        cluster.store.set_rule(|_, _| None);
        assert_eq!(cluster.download(&cluster.wait_for_segments(1).await[0]).await.len(), 10);
        cluster.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn recreated_marker_is_accepted_unless_every_name_has_content() {
    let cluster = UploadTestCluster::start(1, NEVER, NEVER).await;
    let (remote, store) = (cluster.brokers[0].partitions.remote_storage(), &cluster.store);
    store.insert(store.files("").remove(0));
    assert!(remote.for_writing().await.is_ok());
    store.insert("elsewhere".to_owned());
    store.set_rule(|_, _| Some(RequestFault::Misdirect));
    assert!(remote.for_writing().await.is_err_and(|error| error.message.contains("do not exist")));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unknown_upload_that_completes_before_its_deletion_is_kept_until_it_expires() {
    let cluster = UploadTestCluster::start(1, NEVER, NEVER).await;
    let (replica, store, dir) = (cluster.fill(0).await, &cluster.store, &cluster.dir);
    let batches = replica.fetch(Offset(0), 1).await.unwrap().batches;
    let [running, abandoned] =
        [1, 2].map(|upload_id| SegmentName { base: Offset(0), next: Offset(1), upload_id });
    for name in [running, abandoned] {
        store.put(name.chunk_object(dir, 0), batches[0].clone()).await.unwrap();
    }
    // The index arrives while the leader compares the chunk with its log.
    let (uploader, chunk, index) = (store.clone(), running.chunk_object(dir, 0), running.index_object(dir));
    store.set_rule(move |operation, name| {
        if operation == "get" && name == chunk {
            uploader.insert(index.clone());
        }
        None
    });
    cluster.set_tiered(true).await;
    cluster.wait_until_deleted(abandoned).await;
    wait_until("the upload is compared again", || store.requests("get", &running.dir(dir)).len() == 2).await;
    assert_eq!(store.files(&running.dir(dir)).len(), 2);
    replica.delete_before(Some(Offset(1)), test_deadline()).await.unwrap();
    cluster.wait_until_deleted(running).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn quarantine_mark_is_stored_only_after_the_upgrade_is_finalized() {
    let level = feature_level::REMOTE_COPY_DETECTION;
    let mut cluster = UploadTestCluster::start_at_level(level - 1, 1, NEVER, NEVER).await;
    let lost = SegmentName { base: Offset(50), next: Offset(60), upload_id: 1 };
    cluster.store.insert(lost.index_object(&cluster.dir));
    let objects = cluster.store.files("");
    cluster.set_tiered(true).await;
    cluster.brokers.remove(0).stop().await;
    cluster.specs[0].feature_level = level;
    cluster
        .brokers
        .push(start_with_store(&cluster.specs[0], Some(cluster.store.clone()), cluster.tuning).await);

    let remote = cluster.brokers[0].partitions.remote_storage();
    wait_until("the segment is reported", || remote.status().quarantined_partitions == 1).await;
    assert_eq!(remote.quarantined_segments().await.unwrap()[0].name, lost);
    assert_eq!(cluster.store.files(""), objects);
    cluster.brokers[0].metadata.propose(Command::RaiseLevel { level }, TEST_TIMEOUT).await.unwrap();
    let has_mark = || cluster.store.files("").iter().any(|name| name.contains("/quarantine/"));
    wait_until("the mark is stored", has_mark).await;
    cluster.stop().await;
}
