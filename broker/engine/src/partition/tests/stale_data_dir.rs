//! Tests for a broker started from an old copy of its data directory, which lacks votes and records that the
//! broker has acknowledged. Copies of all directories can be started as a separate cluster.

use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use disk::{Disk, OsDisk};
use raft_store::data_dir_layout;
use wire::ids::{BrokerId, Offset};

use super::harness::{
    TEST_TIMEOUT, batch, cluster_specs, expected_values, produce_to_leader, read_all, start, start_all,
    values, wait_until,
};
use super::lost_disk::is_fully_replicated;
use crate::metadata::image::MetadataImage;
use crate::metadata::topic::config::TopicConfig;

pub(super) fn copy_dir(from: &Path, to: &Path) {
    // Keeps hard links, like a copy made by an operator.
    assert!(Command::new("cp").arg("-a").args([from, to]).status().unwrap().success());
}

fn last_incarnation(image: &MetadataImage, broker: BrokerId) -> Option<u64> {
    image.starts.get(&broker).map(|start| start.number)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stale_data_directory_never_votes_and_is_rebuilt() {
    let dir = tempfile::tempdir().unwrap();
    let mut specs = cluster_specs(|| Arc::new(OsDisk::new()));
    specs.iter_mut().for_each(|spec| spec.root = dir.path().join(spec.id.to_string()));
    let mut brokers = start_all(&specs).await;
    brokers[0].create_topic(1, 3, TopicConfig::default()).await;
    let (old, backup) = (specs[1].root.clone(), dir.path().join("copy"));
    brokers.remove(1).stop().await;
    copy_dir(&old, &backup);
    brokers.insert(1, start(&specs[1]).await);
    brokers[1].wait_joined().await;
    wait_until("broker 1 knows that broker 2 has restarted", || {
        last_incarnation(&brokers[0].metadata.image(), BrokerId(2)) == Some(2)
    })
    .await;

    // Brokers 2 and 3 acknowledge these records. Once broker 2 is rolled back, only broker 3 has them.
    brokers.remove(0).stop().await;
    for n in 0..20 {
        produce_to_leader(&brokers.iter().collect::<Vec<_>>(), batch(u64::from(n), 1, Some((7, n)))).await;
    }
    for broker in brokers {
        broker.stop().await;
    }
    OsDisk::new().remove_dir_all(&old).unwrap();
    copy_dir(&backup, &old);

    let first = start(&specs[0]).await;
    let second = start(&specs[1]).await;
    let reason = tokio::time::timeout(TEST_TIMEOUT, second.fatal.stopped()).await.unwrap();
    assert!(reason.contains("old copy") && second.fatal.should_restart(), "{reason}");
    assert!(
        first.metadata.controller().is_none() && !first.is_leader(),
        "the stale broker must not form a majority with broker 1"
    );
    second.kill().await;

    let brokers = vec![first, start(&specs[1]).await, start(&specs[2]).await];
    for broker in &brokers {
        broker.wait_joined().await;
    }
    wait_until("broker 2 is rebuilt", || {
        let image = brokers[0].metadata.image();
        image.topic("orders").is_some_and(|topic| is_fully_replicated(&brokers, &topic.partitions[0]))
            && brokers
                .iter()
                .all(|b| b.replica().is_some_and(|replica| replica.last_stable_offset() == Offset(20)))
    })
    .await;
    for broker in &brokers {
        assert_eq!(values(&read_all(&broker.replica().unwrap()).await), expected_values(0..20));
        assert!(broker.fatal.reason().is_none());
    }
    let quarantined = OsDisk::new().list(&data_dir_layout::quarantine_dir(&old)).unwrap();
    assert_eq!(quarantined.len(), 1, "the stale data should be quarantined, not deleted");
}

/// Two of three machines are lost, and backups of all three are started elsewhere.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copied_directories_form_cluster_separate_from_survivor() {
    let dir = tempfile::tempdir().unwrap();
    let disk = || Arc::new(OsDisk::new()) as Arc<dyn Disk>;
    let (mut old, mut new) = (cluster_specs(disk), cluster_specs(disk));
    old.iter_mut().for_each(|spec| spec.root = dir.path().join(spec.id.to_string()));
    new.iter_mut().for_each(|spec| spec.root = dir.path().join(format!("copy-{}", spec.id)));
    let brokers = start_all(&old).await;
    brokers[0].create_topic(1, 3, TopicConfig::default()).await;
    produce_to_leader(&brokers.iter().collect::<Vec<_>>(), batch(0, 5, Some((7, 0)))).await;
    for broker in brokers {
        broker.stop().await;
    }
    old.iter().zip(&new).for_each(|(old, new)| copy_dir(&old.root, &new.root));

    let mut brokers = start_all(&old).await;
    wait_until("broker 1 knows that all brokers have restarted", || {
        let image = brokers[0].metadata.image();
        (1..=3).all(|id| last_incarnation(&image, BrokerId(id)) == Some(2))
    })
    .await;
    let survivor = brokers.remove(0);
    for lost in brokers {
        lost.kill().await;
    }
    // For a while, the surviving original broker is the only peer of the first copy.
    let second = start(&new[1]).await;
    tokio::time::timeout(Duration::from_secs(1), second.fatal.stopped()).await.unwrap_err();
    let copies = [second, start(&new[2]).await, start(&new[0]).await];
    for broker in &copies {
        broker.wait_joined().await;
    }
    wait_until("the copies have recovered the records", || {
        copies
            .iter()
            .all(|copy| copy.replica().is_some_and(|replica| replica.last_stable_offset() == Offset(5)))
    })
    .await;
    produce_to_leader(&copies.iter().collect::<Vec<_>>(), batch(5, 1, Some((7, 5)))).await;
    assert!(copies.iter().chain([&survivor]).all(|broker| broker.fatal.reason().is_none()));
    assert_eq!(
        survivor.replica().unwrap().last_stable_offset(),
        Offset(5),
        "the survivor must not replicate from the copies"
    );
    survivor.kill().await;
    for copy in copies {
        copy.kill().await;
    }
}
