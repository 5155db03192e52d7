//! Goal: a cluster uses new features only after every broker supports them and the operator raises the
//! feature level. A broker that does not support the cluster's level is rejected. Method: brokers that report
//! the feature level of an older build.

use super::*;
use crate::metadata::bootstrap::BootstrapOrJoinProgress;
use crate::metadata::feature_level::{FIRST, NEWEST};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn broker_registers_tagged_fields_after_the_feature_level_is_raised() {
    let (_dir, roots) = data_dirs(1);
    let broker =
        start_broker(&roots[0], TestBrokerOptions { level: FIRST, ..TestBrokerOptions::new(1, &[], 1) })
            .await;
    broker.wait_joined().await;
    broker.create_topic(1, "orders", 1).await.unwrap();
    broker.kill().await;

    let broker = start_broker(&roots[0], TestBrokerOptions::new(1, &[], 1)).await;
    broker.wait_joined().await;
    let has_tagged_fields =
        || broker.metadata.image().broker(BrokerId(1)).is_some_and(|broker| !broker.tagged_fields.is_empty());
    assert_eq!(
        broker.metadata.image().feature_level,
        FIRST,
        "the level must not rise automatically, so that a downgrade stays possible"
    );
    assert!(!has_tagged_fields());
    broker.metadata.propose(Command::RaiseLevel { level: NEWEST }, TEST_TIMEOUT).await.unwrap();
    wait_until("the broker has registered its tagged fields", has_tagged_fields).await;
    let unsupported = Command::RaiseLevel { level: NEWEST + 1 };
    assert_eq!(
        broker.metadata.propose(unsupported, TEST_TIMEOUT).await.unwrap_err().code,
        ErrorCode::Conflict
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn broker_below_the_cluster_feature_level_is_rejected_with_a_reason() {
    let (_dir, roots) = data_dirs(2);
    let seed = start_broker(&roots[0], TestBrokerOptions::new(1, &[], 1)).await;
    seed.wait_joined().await;
    assert_eq!(seed.metadata.image().feature_level, NEWEST, "a new cluster starts at the newest level");
    let options = TestBrokerOptions {
        level: NEWEST - 1,
        ..TestBrokerOptions::new(2, std::slice::from_ref(&seed.addr), 2)
    };
    let old = start_broker(&roots[1], options).await;
    let reason = tokio::time::timeout(TEST_TIMEOUT, old.fatal.stopped()).await.unwrap();
    assert!(reason.contains("broker 2 supports") && reason.contains("a newer version"), "{reason}");
    assert_eq!(seed.metadata.image().brokers.len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn registration_at_a_stale_feature_level_is_completed_before_the_broker_joins() {
    let (_dir, roots) = data_dirs(1);
    let broker = start_broker(&roots[0], TestBrokerOptions::new(1, &[], 1)).await;
    broker.wait_joined().await;
    let core = &broker.metadata.core;
    for stale_level in [FIRST, crate::metadata::feature_level::SECOND_RELEASE] {
        broker.metadata.propose(core.register_command(stale_level).unwrap(), TEST_TIMEOUT).await.unwrap();
        let mut progress = BootstrapOrJoinProgress::new(core.clone(), Instant::now());
        progress.registration_index = Some(core.image().version);
        let mut images = core.image.clone();
        while !progress.step().await.unwrap() {
            tokio::time::timeout(TEST_TIMEOUT, images.changed()).await.unwrap().unwrap();
        }
        let expected = core.registration_fields(NEWEST).unwrap();
        assert_eq!(core.image().broker(BrokerId(1)).unwrap().tagged_fields, expected);
    }
}
