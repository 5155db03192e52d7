//! Goal: a cluster uses new features only after every broker supports them and the operator raises the
//! feature level. A broker that does not support the cluster's level is rejected. Method: brokers that report
//! the feature level of an older build.

use super::*;
use crate::metadata::level::{FIRST, NEWEST};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_a_registration_gained_is_told_once_the_cluster_has_risen() {
    let (_dir, roots) = roots(1);
    let broker = start(&roots[0], Plan { level: FIRST, ..Plan::new(1, &[], 1) }).await;
    broker.joined().await;
    broker.create(1, "orders", 1).await.unwrap();
    broker.kill().await;

    let broker = start(&roots[0], Plan::new(1, &[], 1)).await;
    broker.joined().await;
    let has_told_all =
        || broker.metadata.image().broker(BrokerId(1)).is_some_and(|broker| !broker.gained.is_empty());
    assert_eq!(
        broker.metadata.image().feature_level,
        FIRST,
        "the level must not rise automatically, so that a downgrade stays possible"
    );
    assert!(!has_told_all());
    broker.metadata.propose(Command::RaiseLevel { level: NEWEST }, PATIENCE).await.unwrap();
    until("the broker has registered its tagged fields", has_told_all).await;
    let above = Command::RaiseLevel { level: NEWEST + 1 };
    assert_eq!(broker.metadata.propose(above, PATIENCE).await.unwrap_err().code, ErrorCode::Conflict);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn broker_that_is_too_old_for_the_cluster_is_refused_and_hears_why() {
    let (_dir, roots) = roots(2);
    let home = start(&roots[0], Plan::new(1, &[], 1)).await;
    home.joined().await;
    assert_eq!(home.metadata.image().feature_level, NEWEST, "a new cluster starts at the newest level");
    let plan = Plan { level: NEWEST - 1, ..Plan::new(2, std::slice::from_ref(&home.addr), 2) };
    let old = start(&roots[1], plan).await;
    let reason = tokio::time::timeout(PATIENCE, old.fatal.stopped()).await.unwrap();
    assert!(reason.contains("broker 2 knows") && reason.contains("a newer version"), "{reason}");
    assert_eq!(home.metadata.image().brokers.len(), 1);
}
