//! Goal: after a recovery, an operator has time to repeat an undelete that the survivor has missed. Method: a single
//! broker is recovered with a deleted topic whose retention has ended.

use disk::faulty::{FaultAction, FaultyDisk, OpKind};
use wire::ids::TopicId;

use super::*;
use crate::metadata::bootstrap::recovery_epoch::start_recovery_epoch;
use crate::metadata::controller::MAX_RECONCILE_INTERVAL;
use crate::metadata::feature_level;

const HOUR: Duration = Duration::from_secs(3600);
const TOPIC: TopicId = TopicId(Uuid::from_u128(1));

async fn start_on(disk: &FaultyDisk, level: u32, delete_retention: Duration) -> TestBroker {
    let (root, disk) = (Path::new("/data"), Arc::new(disk.clone()));
    disk::Disk::create_dir_all(disk.as_ref(), root).unwrap();
    let options = TestBrokerOptions { disk, level, delete_retention, ..TestBrokerOptions::new(1, &[], 1) };
    let broker = start_broker(root, options).await;
    // Purges need the cluster time, which the harness does not persist.
    broker.metadata.core.groups.peers().time().trust_local_clock();
    broker
}

/// Returns the disk of a broker whose next start completes a recovery. Its topic was deleted two hours ago.
async fn disk_with_pending_recovery(level: u32) -> FaultyDisk {
    let disk = FaultyDisk::without_crashes();
    let broker = start_on(&disk, level, 24 * HOUR).await;
    broker.wait_joined().await;
    broker.create_topic(1, "orders", 1).await.unwrap();
    let delete = Command::DeleteTopic { id: TOPIC, time_ms: broker.metadata.core.now_ms() - 2 * 3_600_000 };
    broker.metadata.propose(delete, TEST_TIMEOUT).await.unwrap();
    // This entry also makes the deletion's commit index durable.
    broker.create_topic(2, "later", 1).await.unwrap();
    assert_eq!(broker.metadata.image().feature_level, level);
    start_recovery_epoch(&broker.metadata.core).await.unwrap();
    broker.kill().await;
    disk
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn controller_purges_nothing_before_it_has_applied_the_recovery() {
    let disk = disk_with_pending_recovery(feature_level::NEWEST).await;
    // The controller runs at least once between the election and the first commit.
    disk.set_hook(|op| {
        if op.kind == OpKind::Sync && op.path.extension().is_some_and(|extension| extension == "wal") {
            std::thread::sleep(MAX_RECONCILE_INTERVAL + Duration::from_millis(100));
        }
        FaultAction::Proceed
    });
    let broker = start_on(&disk, feature_level::NEWEST, HOUR).await;
    wait_until("the recovery is applied", || broker.metadata.image().is_recovered()).await;
    disk.clear_hook();
    wait_until("the retention restarts", || {
        let image = broker.metadata.image();
        let deleted_ms = image.topic_by_id(TOPIC).expect("the topic was purged").deleted_ms.unwrap();
        deleted_ms.abs_diff(broker.metadata.core.now_ms()) < 600_000
    })
    .await;
    let undelete = Command::UndeleteTopic { id: TOPIC, time_ms: broker.metadata.core.now_ms() };
    broker.metadata.propose(undelete, TEST_TIMEOUT).await.unwrap();
    assert!(broker.metadata.image().topic("orders").is_some());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn low_disk_purges_only_topics_that_were_deleted_after_the_recovery() {
    for level in [feature_level::OFFSET_GAPS - 1, feature_level::NEWEST] {
        let disk = disk_with_pending_recovery(level).await;
        let broker = start_on(&disk, level, HOUR).await;
        wait_until("the recovery is applied", || broker.metadata.image().is_recovered()).await;
        broker.metadata.report_low_disk(true);
        let delete_and_await_purge = async |id| {
            let delete = Command::DeleteTopic { id, time_ms: broker.metadata.core.now_ms() };
            broker.metadata.propose(delete, TEST_TIMEOUT).await.unwrap();
            wait_until("the topic is purged", || broker.metadata.image().purged.contains_key(&id)).await;
        };
        broker.wait_joined().await;
        broker.create_topic(3, "new", 1).await.unwrap();
        // The first purge shows that the controller has run. The second topic predates the recovery.
        for id in [3, 2] {
            delete_and_await_purge(TopicId(Uuid::from_u128(id))).await;
        }
        let image = broker.metadata.image();
        assert!(image.may_have_lost_undelete(image.topic_by_id(TOPIC).expect("the topic was purged")));

        let undelete = Command::UndeleteTopic { id: TOPIC, time_ms: broker.metadata.core.now_ms() };
        broker.metadata.propose(undelete, TEST_TIMEOUT).await.unwrap();
        delete_and_await_purge(TOPIC).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn recovery_postpones_the_purge_by_the_retention_even_on_a_low_disk() {
    let retention = Duration::from_secs(3);
    for level in [feature_level::OFFSET_GAPS - 1, feature_level::NEWEST] {
        let disk = disk_with_pending_recovery(level).await;
        let started_at = Instant::now();
        let broker = start_on(&disk, level, retention).await;
        broker.metadata.report_low_disk(true);
        wait_until("the topic is purged", || broker.metadata.image().purged.contains_key(&TOPIC)).await;
        assert!(started_at.elapsed() >= retention, "the topic was purged too early at level {level}");
    }
}
