//! Tests of the verification and repair of remote segments.

use futures::FutureExt as _;

use super::*;
use crate::partition::storage::retention::enforce_retention;
use crate::partition::{FindingState, OffsetSpan, ScrubOptions};

/// Returns a broker with three remote segments of ten chunks each, which are still local too.
async fn uploaded(cleanup_interval: Duration) -> (UploadTestCluster, Arc<Replica>, Vec<SegmentName>) {
    let cluster = UploadTestCluster::start(1, NEVER, cleanup_interval).await;
    let replica = cluster.fill(3).await;
    cluster.set_tiered(true).await;
    let names = cluster.wait_for_segments(3).await.iter().map(SegmentName::from).collect();
    (cluster, replica, names)
}

/// Returns the first offset, the end offset and the repair status of each damaged range.
async fn verify(replica: &Replica, download: bool) -> Vec<(u64, u64, bool)> {
    let damaged = replica.verify_remote_segments(download).await.unwrap().damaged;
    damaged.iter().map(|damage| (damage.offsets.start.0, damage.offsets.end.0, damage.is_repaired)).collect()
}

impl UploadTestCluster {
    async fn flip_bit(&self, name: String) {
        let mut content = self.store.get(name.clone()).await.unwrap().to_vec();
        content[100] ^= 1;
        self.store.put(name, content.into()).await.unwrap();
    }

    async fn remove_all(&self, dir: String) {
        for file in self.store.files(&dir) {
            self.store.remove(format!("{dir}/{file}")).await.unwrap();
        }
    }

    async fn delete_local_records(&self, replica: &Replica) {
        let labels = [("kafka/local.retention.bytes".to_owned(), Some("0".to_owned()))].into();
        let attributes = TopicAttributesChange { labels, protected: None };
        let change = ChangeTopic { id: TOPIC, set: Vec::new(), reset: Vec::new(), attributes };
        self.brokers[0].metadata.propose(Command::ChangeTopic(change), TEST_TIMEOUT).await.unwrap();
        wait_until("local records are deleted", || replica.local_start() > Offset(0)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damaged_objects_are_uploaded_again_from_local_records() {
    let (cluster, replica, names) = uploaded(NEVER).await;
    assert_eq!(replica.verify_remote_segments(false).await.unwrap(), Default::default());
    cluster.store.remove(names[0].chunk_object(&cluster.dir, 9)).await.unwrap();
    cluster.remove_all(names[1].dir(&cluster.dir)).await;
    cluster.store.insert(names[2].chunk_object(&cluster.dir, 1));
    cluster.flip_bit(names[2].chunk_object(&cluster.dir, 5)).await;
    assert_eq!(verify(&replica, false).await, [(9, 10, true), (10, 20, true), (21, 22, true)]);
    assert_eq!(verify(&replica, true).await, [(25, 26, true)]);
    let verified = replica.verify_remote_segments(true).await.unwrap();
    assert!(verified.damaged.is_empty() && verified.bytes_read > replica.remote_segments().size_bytes());
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn local_records_stay_until_their_remote_copy_is_repaired() {
    let (cluster, replica, names) = uploaded(NEVER).await;
    cluster.flip_bit(names[1].chunk_object(&cluster.dir, 2)).await;
    cluster.store.set_rule(|operation, _| (operation == "put").then_some(RequestFault::Misdirect));
    assert_eq!(verify(&replica, true).await, [(12, 13, false)]);
    assert_eq!(verify(&replica, false).await, [(12, 13, false)], "the right size does not clear the damage");
    cluster.delete_local_records(&replica).await;
    enforce_retention(&replica).await;
    assert_eq!(replica.local_start(), Offset(12));
    cluster.store.set_rule(|_, _| None);
    wait_until("the leader repairs the chunk", || replica.local_start() == Offset(31)).await;
    assert_eq!(verify(&replica, true).await, []);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn periodic_listing_rebuilds_an_index_and_reports_a_lost_chunk_until_it_expires() {
    let (cluster, replica, names) = uploaded(Duration::from_millis(200)).await;
    cluster.delete_local_records(&replica).await;
    cluster.store.remove(names[0].index_object(&cluster.dir)).await.unwrap();
    cluster.store.remove(names[1].chunk_object(&cluster.dir, 3)).await.unwrap();
    let is_reported = || {
        replica
            .remote_read_failure()
            .is_some_and(|failure| failure.message.ends_with("is missing (offsets 13 to 13)"))
    };
    wait_until("only the chunk is damaged", || is_reported() && replica.remote_damage().len() == 1).await;
    assert_eq!(cluster.download(&replica.remote_segments().segments()[0]).await.len(), 10);
    replica.delete_before(Some(Offset(14)), test_deadline()).await.unwrap();
    assert_eq!((replica.remote_read_failure(), verify(&replica, true).await), (None, Vec::new()));
    cluster.stop().await;
}

/// Only leaders verify objects, so a follower must find this out by itself.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn follower_reports_a_failed_read_only_until_its_object_is_restored() {
    let cluster = UploadTestCluster::start(3, NEVER, NEVER).await;
    cluster.fill(1).await;
    cluster.set_tiered(true).await;
    let name = SegmentName::from(&cluster.wait_for_segments(1).await[0]);
    let replica =
        cluster.brokers.iter().filter_map(TestBroker::replica).find(|replica| !replica.is_leader()).unwrap();
    cluster.delete_local_records(&replica).await;
    let chunk = name.chunk_object(&cluster.dir, 3);
    cluster.flip_bit(chunk.clone()).await;
    wait_until("the read fails", || replica.read_remote(Offset(3)..Offset(4), 1).is_err()).await;
    let downloads = || cluster.store.requests("get", &chunk).len();
    let before = downloads();
    wait_until("the broker repeats the read", || downloads() > before).await;
    assert!(replica.remote_read_failure().is_some_and(|failure| failure.is_damaged));
    cluster.flip_bit(chunk.clone()).await;
    wait_until("the failure is forgotten", || replica.remote_read_failure().is_none()).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refused_read_is_reported_only_until_the_store_serves_its_object() {
    let (cluster, replica, names) = uploaded(NEVER).await;
    cluster.delete_local_records(&replica).await;
    let chunk = names[0].chunk_object(&cluster.dir, 3);
    cluster.store.set_rule(move |_, name| (name == chunk).then_some(RequestFault::Fail));
    wait_until("the read fails", || replica.read_remote(Offset(3)..Offset(4), 1).is_err()).await;
    assert!(replica.remote_read_failure().is_some_and(|failure| !failure.is_damaged));
    cluster.store.set_rule(|_, _| None);
    wait_until("the failure is forgotten", || replica.remote_read_failure().is_none()).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn expiry_lagging_listings_and_outages_are_no_damage() {
    let (cluster, replica, names) = uploaded(NEVER).await;
    let store = &cluster.store;
    // This verification has read the list when the first two segments expire.
    store.remove(names[0].index_object(&cluster.dir)).await.unwrap();
    let mut overtaken = replica.verify_remote_segments(true);
    assert!((&mut overtaken).now_or_never().is_none());
    replica.delete_before(Some(Offset(20)), test_deadline()).await.unwrap();
    cluster.wait_until_deleted(names[1]).await;
    assert_eq!(overtaken.await.unwrap().damaged, []);

    store.set_rule(|operation, _| (operation == "list_files").then_some(RequestFault::Misdirect));
    assert_eq!(verify(&replica, false).await, []);
    store.set_rule(|_, name| name.ends_with("/index").then_some(RequestFault::Misdirect));
    assert!(replica.verify_remote_segments(true).await.is_err(), "the listing contradicts the download");
    store.set_rule(|_, _| Some(RequestFault::Fail));
    assert!(replica.verify_remote_segments(false).await.is_err());
    store.set_rule(|operation, _| (operation != "put").then_some(RequestFault::Misdirect));
    assert!(replica.verify_remote_segments(false).await.is_err(), "the store is empty");
    assert_eq!(replica.remote_damage(), []);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn description_that_cannot_be_stored_counts_as_a_stalled_upload() {
    let cluster = UploadTestCluster::start(1, SHORT_TIMEOUT, NEVER).await;
    let replica = cluster.fill(0).await;
    cluster.store.set_rule(|_, name| name.contains("/descriptions/").then_some(RequestFault::Fail));
    cluster.set_tiered(true).await;
    wait_until("the failure is reported", || replica.upload_status().last_error.is_some()).await;
    cluster.store.set_rule(|_, _| None);
    wait_until("the stall ends", || replica.upload_status().last_error.is_none()).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_leader_keeps_the_local_records_of_a_missing_chunk() {
    let (mut cluster, replica, names) = uploaded(NEVER).await;
    cluster.store.remove(names[1].chunk_object(&cluster.dir, 2)).await.unwrap();
    cluster.store.set_rule(|operation, _| (operation == "put").then_some(RequestFault::Misdirect));
    drop(replica);
    cluster.brokers.remove(0).kill().await;
    cluster
        .brokers
        .push(start_with_store(&cluster.specs[0], Some(cluster.store.clone()), cluster.tuning).await);
    let replica = wait_for_leader(&cluster.brokers).await.replica().unwrap();
    cluster.delete_local_records(&replica).await;
    assert_eq!(replica.local_start(), Offset(12));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn chunk_is_lost_if_the_local_records_cannot_replace_it() {
    let (cluster, replica, names) = uploaded(NEVER).await;
    let (log, partitions) = (&replica.core().log, &cluster.brokers[0].partitions);
    let mut without_records = log.reader().rebuild_segment(Offset(0)).unwrap();
    without_records.seal().unwrap();
    log.lock().log.install_rebuild(without_records);
    cluster.store.remove(names[0].chunk_object(&cluster.dir, 2)).await.unwrap();
    assert_eq!(verify(&replica, false).await, [(2, 3, false)]);
    assert_eq!(
        partitions.background_scrub_report(&ScrubOptions::default()).findings[0].state(),
        FindingState::Lost
    );

    let skip_lost = Some(OffsetSpan { first: 2, last: 2 });
    partitions.start_scrub(1, ScrubOptions { skip_lost, ..ScrubOptions::default() }).unwrap();
    cluster.delete_local_records(&replica).await;
    wait_until("local retention continues", || replica.local_start() == Offset(31)).await;
    cluster.stop().await;
}
