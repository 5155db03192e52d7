//! A topic that replaces one with a key index must not reuse its offsets.

use std::sync::Arc;

use disk::faulty::FaultyDisk;
use serde_json::json;

use super::mirror_cluster::{TestCluster, context};
use crate::support::cli::{run, run_ok};
use crate::support::rest::{call, http};
use crate::support::{TestBroker, config, poll_until, start_on};

const CREATE: &str = "topic create t --partitions 1 --cleanup compact --config key_index=true";

/// Sends a request for one key. Returns the status and the offset in the `ETag`.
async fn request(broker: &TestBroker, method: &str, headers: &str) -> (u16, Option<u64>) {
    let (line, body) = (format!("{method} /api/v1/topics/t/keys/k"), if method == "PUT" { "v" } else { "" });
    let send = async || call(http(broker), &line, headers, body).await;
    let (status, head, _) = poll_until(send, |response| response.0 != 503).await;
    (status, head.lines().find_map(|line| line.strip_prefix("etag: ")?.trim_matches('"').parse().ok()))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_etag_matches_no_record_of_a_recreated_topic() {
    let disk = Arc::new(FaultyDisk::without_crashes());
    let mut broker = start_on(config(), disk.clone()).await.unwrap();
    run_ok(&broker, CREATE).await;
    let mut old = 0;
    assert_eq!(request(&broker, "PUT", "").await, (200, Some(old)));
    for _ in 0..2 {
        run_ok(&broker, "topic delete t --yes").await;
        run_ok(&broker, CREATE).await;
        let new = request(&broker, "PUT", "").await.1.unwrap();
        assert_eq!(request(&broker, "PUT", &format!("if-match: \"{old}\"\r\n")).await.0, 412);
        assert!(old < new && new < 1 << 53, "{old}, {new}");
        broker.stop().await;
        broker = start_on(config(), disk.clone()).await.unwrap();
        assert_eq!(request(&broker, "GET", &format!("if-none-match: \"{old}\"\r\n")).await, (200, Some(new)));
        old = new;
    }

    // A restored topic and a mirror's copy keep the offsets, although their name has had a key index.
    let dir = tempfile::tempdir().unwrap();
    run_ok(&broker, &format!("backup create b --to {}", dir.path().display())).await;
    run_ok(&broker, "topic delete t --yes").await;
    let output = run(&broker, &format!("backup restore b --from {}", dir.path().display()), "").await;
    assert!(String::from_utf8_lossy(&output.stderr).contains("discard their ETags"), "{output:?}");
    let (source, target) = (TestCluster(vec![broker]), TestCluster::start(1).await);
    run_ok(&target.0[0], CREATE).await;
    run_ok(&target.0[0], "topic delete t --yes").await;
    target.mirror(&source, &["t"]).await;
    target.expect_values("t", old, "v").await;
    tokio::join!(source.stop(), target.stop());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn queue_counts_only_removed_records_as_lost() {
    let cluster = TestCluster::start(1).await;
    let broker = &cluster.0[0];
    for command in [CREATE, "topic delete t --yes", "topic create t --partitions 1"] {
        run_ok(broker, command).await;
    }
    cluster.send("POST queues", json!({ "name": "work", "topics": ["t"] })).await;
    cluster.write("t", "abc").await;
    poll_until(async || super::mirror_checks::receive(&cluster, "work").await, |jobs| !jobs.is_empty()).await;
    run_ok(broker, "topic update t --retention 1s --yes").await;
    let metrics = async || broker.get("/metrics").await.1;
    poll_until(metrics, |text| text.contains("altair_queue_lost{group=\"work\"} 3\n")).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_replicas_start_at_the_same_offset() {
    let cluster = TestCluster::start(3).await;
    let create = format!("{CREATE} --rf 1");
    for command in
        [create.as_str(), "topic update t --config key_index=false", "topic delete t --yes", &create]
    {
        run_ok(&cluster.0[0], command).await;
    }
    let offset = request(&cluster.0[0], "PUT", "").await.1.unwrap();
    assert!(offset > 0);
    run_ok(&cluster.0[0], "topic update t --rf 3").await;
    let ends = async || {
        let request = api::DescribePartitionsRequest {
            topic: Some("t".to_owned()),
            partitions: Vec::new(),
            local_only: false,
        };
        let replicas = cluster.api().describe_partitions(&context(), request).await.unwrap();
        Vec::from_iter(replicas.iter().map(|replica| replica.last_stable_offset.0))
    };
    poll_until(ends, |ends| *ends == [offset + 1; 3]).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mirror_copy_reports_no_lost_records() {
    let (source, target) = tokio::join!(TestCluster::start(1), TestCluster::start(1));
    for command in [CREATE, "topic delete t --yes", CREATE] {
        run_ok(&source.0[0], command).await;
    }
    let first = request(&source.0[0], "PUT", "").await.1.unwrap();
    run_ok(&source.0[0], "topic update t --config key_index=false --cleanup delete --yes").await;
    target.mirror(&source, &["t"]).await;
    target.expect_values("t", first, "v").await;
    let offsets = json!({ "offsets": [{ "topic": "t", "partition": 0, "offset": first }] });
    target.send("POST groups/g/offsets", offsets).await;
    for command in ["topic update t --partitions 2 --yes", "produce t --partition 1 added"] {
        run_ok(&source.0[0], command).await;
    }
    let metrics = async || target.0[0].get("/metrics").await.1;
    let text =
        poll_until(metrics, |text| text.contains("altair_group_lag_messages{group=\"g\",topic=\"t\"} 2\n"))
            .await;
    assert!(text.contains("altair_group_lost_messages{group=\"g\",topic=\"t\"} 0\n"), "{text}");
    assert_eq!(target.status().await.topics[0].lost_records, 0);
    tokio::join!(source.stop(), target.stop());
}
