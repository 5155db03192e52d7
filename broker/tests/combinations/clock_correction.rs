//! Deadlines after the clocks of all brokers have jumped or were corrected backwards.

use std::sync::Arc;

use disk::faulty::FaultyDisk;
use engine::runtime::Clock;
use futures::future::join_all;
use serde_json::json;

use super::mirror_cluster::{TestCluster, context};
use crate::support::{config, poll_until, rest, start_with_clock};

const HOUR_MS: i64 = 3_600_000;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn locks_and_queue_ttls_follow_the_corrected_time() {
    let peers = local_cluster::supervise::free_addresses(3).unwrap();
    let disks = [(); 3].map(|()| Arc::new(FaultyDisk::without_crashes()));
    let start = async |clock: Clock| {
        let brokers = (1..).zip(&peers).zip(&disks).map(|((id, peer), disk)| {
            let mut config = config();
            (config.node.id, config.peer.addr, config.cluster.bootstrap_expect) = (id, *peer, Some(3));
            config.cluster.seeds = peers.iter().map(ToString::to_string).collect();
            start_with_clock(config, disk.clone(), clock.clone())
        });
        TestCluster(join_all(brokers).await.into_iter().map(Result::unwrap).collect())
    };
    let cluster = start(Clock::simulated(|| Clock::system().now_ms() + 2 * HOUR_MS)).await;
    let settings = json!({ "cleanup_policy": "compact", "key_index": "true" });
    cluster.send("POST topics", json!({ "name": "locks", "partitions": 1, "config": settings })).await;
    cluster.stop().await;

    let cluster = start(Clock::system()).await;
    for broker in &cluster.0 {
        poll_until(async || broker.node.api().access.now_ms() - Clock::system().now_ms(), |ms| *ms < HOUR_MS)
            .await;
    }
    let call = async |method: &str, key: &str, headers: &str| {
        let request = format!("{method} /api/v1/topics/locks/keys/{key}");
        rest::call(rest::http(&cluster.0[0]), &request, headers, if method == "PUT" { "w" } else { "" })
            .await
            .0
    };
    poll_until(async || call("GET", "held", "").await, |status| *status == 404).await;
    let acquire = "if-none-match: *\r\naltair-ttl: 30m\r\n";
    assert!(call("PUT", "held", acquire).await < 300);
    assert_eq!((call("PUT", "held", acquire).await, call("GET", "held", "").await), (412, 200));
    assert!(call("PUT", "brief", "altair-ttl: 100ms\r\n").await < 300);
    poll_until(async || call("GET", "brief", "").await, |status| *status == 404).await;

    for (name, ttl, expired_end) in [("short", "1s", 2), ("long", "30m", 0)] {
        cluster.send("POST queues", json!({ "name": name, "topics": ["locks"], "ttl": ttl })).await;
        let progress = async || cluster.api().queues.queue_progress(&context(), name.to_owned()).await.ok();
        poll_until(progress, |all| {
            all.as_ref().is_some_and(|all| all[0].unfinished.expired_end == expired_end)
        })
        .await;
    }
    cluster.stop().await;
}

/// A broker cannot tell a long outage from a wrong clock. A lock must not outlast the outage, and a wrong clock
/// must not delete a key.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keys_expire_but_are_not_deleted_while_the_time_is_uncertain() {
    let disk = Arc::new(FaultyDisk::without_crashes());
    let start =
        async |clock| TestCluster(vec![start_with_clock(config(), disk.clone(), clock).await.unwrap()]);
    let lookup = async |cluster: &TestCluster, key: &str| {
        let path = format!("/api/v1/topics/locks/keys/{key}");
        poll_until(async || rest::get(rest::http(&cluster.0[0]), &path).await.0, |status| *status < 500).await
    };
    let cluster = start(Clock::system()).await;
    let settings = json!({ "cleanup_policy": "compact", "key_index": "true" });
    cluster.send("POST topics", json!({ "name": "locks", "partitions": 1, "config": settings })).await;
    for (key, ttl) in [("short", "1h"), ("long", "3h")] {
        cluster
            .send("POST messages", json!({ "topic": "locks", "key": key, "value": "w", "ttl": ttl }))
            .await;
    }
    cluster.stop().await;

    let cluster = start(Clock::simulated(|| Clock::system().now_ms() + 2 * HOUR_MS)).await;
    let health = rest::get(rest::http(&cluster.0[0]), "/health").await.1;
    assert!(health["components"]["clock"]["details"]["removal_waits_seconds"].as_u64() > Some(0));
    assert_eq!((lookup(&cluster, "long").await, lookup(&cluster, "short").await), (200, 404));
    cluster.stop().await;

    let cluster = start(Clock::system()).await;
    assert_eq!(lookup(&cluster, "short").await, 200);
    cluster.stop().await;
}
