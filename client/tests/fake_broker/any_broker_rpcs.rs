//! Tests of requests that any broker can serve, while some brokers are down, slow or unresponsive.

use std::time::Duration;

use altair_client::{Client, ProducerConfig, ProducerRecord};
use tokio::time::{Instant, timeout};
use wire::pb;

use crate::fake_cluster::FakeCluster;

#[tokio::test(start_paused = true)]
async fn unresponsive_broker_delays_first_calls_but_fails_none() {
    let cluster = FakeCluster::start(3, "t", 1);
    let client = Client::connect(cluster.config()).await.unwrap();
    cluster.freeze(2);
    let started = Instant::now();
    for _ in 0..30 {
        client.admin().metadata(vec!["t".into()]).await.unwrap();
        client.groups().list_groups(pb::ListGroupsRequest::default()).await.unwrap();
        // This request modifies state, so it must not be sent to a broker that may be down.
        client.groups().delete_group(pb::DeleteGroupRequest::default()).await.unwrap();
    }
    assert!(started.elapsed() < Duration::from_secs(4), "{:?}", started.elapsed());
}

#[tokio::test(start_paused = true)]
async fn change_goes_to_an_impaired_broker_only_if_all_are_impaired() {
    for (seed, impaired_count) in (0..10).zip([4, 5].into_iter().cycle()) {
        let cluster = FakeCluster::start(5, "t", 1);
        let config = altair_client::ClientConfig { random_seed: Some(seed), ..cluster.config() };
        let client = Client::connect(config).await.unwrap();
        cluster.state.lock().unwrap().impaired = (1..=impaired_count).collect();
        client.admin().finalize_upgrade(pb::FinalizeUpgradeRequest::default()).await.unwrap();
        let broker = cluster.state.lock().unwrap().finalizing_broker;
        assert!(broker == 5 || impaired_count == 5, "seed {seed}: broker {broker}");
    }
}

#[tokio::test(start_paused = true)]
async fn one_reachable_bootstrap_address_is_enough() {
    let cluster = FakeCluster::start(3, "t", 1);
    cluster.kill(1);
    cluster.kill(2);
    for seed in 0..60 {
        let config = altair_client::ClientConfig { random_seed: Some(seed), ..cluster.config() };
        let client = Client::connect(config).await.unwrap();
        let result = timeout(Duration::from_secs(2), client.admin().metadata(Vec::new())).await;
        result.unwrap_or_else(|_| panic!("seed {seed}")).unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn client_sees_its_added_partitions_immediately() {
    let cluster = FakeCluster::start(1, "t", 1);
    let client = Client::connect(cluster.config()).await.unwrap();
    assert_eq!(client.partitions("t").await.unwrap(), 1);
    let update = |partitions, dry_run| pb::UpdateTopicRequest {
        name: "t".into(),
        partitions,
        dry_run,
        ..Default::default()
    };
    client.admin().update_topic(update(9, true)).await.unwrap();
    assert_eq!(client.partitions("t").await.unwrap(), 1, "a dry run should not add partitions");
    client.admin().update_topic(update(4, false)).await.unwrap();
    assert_eq!(client.partitions("t").await.unwrap(), 4);
    let producer = client.producer(ProducerConfig::default()).unwrap();
    let sent = producer.send(ProducerRecord::new("t", "x").partition(3)).await.unwrap();
    assert_eq!(sent.await.unwrap().partition, 3);
}

/// If the request were hedged, the second broker would respond first and report that there is nothing left to
/// finalize.
#[tokio::test(start_paused = true)]
async fn slow_finalize_upgrade_is_sent_to_only_one_broker() {
    let cluster = FakeCluster::start(3, "t", 1);
    cluster.state.lock().unwrap().feature_level = 1;
    let client = Client::connect(cluster.config()).await.unwrap();
    let request = pb::FinalizeUpgradeRequest { dry_run: false };
    let finalized = client.admin().finalize_upgrade(request).await.unwrap();
    assert_eq!(finalized, pb::FinalizeUpgradeResponse { before: 1, after: 2 });
}

#[tokio::test(start_paused = true)]
async fn concurrent_lookups_succeed_on_a_broker_without_key_batches() {
    let cluster = FakeCluster::start(1, "t", 1);
    let client = Client::connect(cluster.config()).await.unwrap();
    // The first round finds out that the service is missing.
    for _ in 0..2 {
        let lookups = (0..20).map(|number| client.get("t", number.to_string()));
        for (number, found) in futures::future::join_all(lookups).await.into_iter().enumerate() {
            assert_eq!(found.unwrap().unwrap().value.unwrap(), number.to_string());
        }
    }
}
