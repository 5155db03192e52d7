//! Tests that `/health`, the cluster status, `explain` and the metrics report the same conditions.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use disk::Disk as _;
use disk::faulty::{FaultAction, FaultyDisk, OpKind};
use engine::metadata::claim::{ClaimBatch, ClaimKind};
use engine::metadata::command::Command;
use serde_json::json;

use crate::support::health::{wait_for, wait_for_condition, wait_until_healthy};
use crate::support::rest::{get, http, send};
use crate::support::{config, poll_until, start_on};

fn remove_files(disk: &FaultyDisk, dir: &Path) {
    for entry in disk.list(dir).unwrap() {
        if entry.is_dir {
            remove_files(disk, &dir.join(entry.name));
        } else {
            disk.remove(&dir.join(entry.name)).unwrap();
        }
    }
}

#[tokio::test]
async fn partition_whose_only_replica_has_failed_makes_the_cluster_unhealthy() {
    let disk = Arc::new(FaultyDisk::without_crashes());
    let broker = start_on(config(), disk.clone()).await.unwrap();
    broker.topic("t", 1).await;
    assert_eq!(
        send(http(&broker), "POST /api/v1/messages", json!({"topic": "t", "value": "v"})).await.0,
        200
    );
    broker.stop().await;
    remove_files(&disk, &raft_store::data_dir_layout::groups_dir(&config().storage.data_dir));

    let broker = start_on(config(), disk).await.unwrap();
    wait_for_condition(&broker, &broker, "replica-failed", "a replica has failed").await;
    let cluster = get(http(&broker), "/api/v1/cluster").await.1;
    assert_eq!((&cluster["health"], &cluster["leaderless"]), (&json!("unhealthy"), &json!(["t/0"])));
    let topic = get(http(&broker), "/api/v1/explain/topic/t").await.1;
    assert!(topic["state"] == "stopped" && topic.to_string().contains("replica-failed"), "{topic}");
}

#[tokio::test]
async fn limit_is_reported_from_80_percent_until_the_state_shrinks() {
    let broker = start_on(config(), Arc::new(FaultyDisk::without_crashes())).await.unwrap();
    let batch = |names: std::ops::Range<u32>| ClaimBatch {
        owner: "team".into(),
        resources: names.map(|name| ClaimKind::Topic.named(&format!("{name:06}"))).collect(),
    };
    let propose = async |command| {
        broker.node.metadata().propose(command, std::time::Duration::from_secs(90)).await.unwrap()
    };
    for first in (0..160_000).step_by(5_000) {
        propose(Command::ClaimResources(batch(first..first + 5_000))).await;
    }
    wait_for_condition(
        &broker,
        &broker,
        "size-limit",
        "160000 resources with an owner, and the limit is 200000",
    )
    .await;
    assert!(
        broker.get("/metrics").await.1.contains("altair_limit_used_ratio{limit=\"owned_resources\"} 0.8\n")
    );
    propose(Command::ReleaseResources(batch(0..1))).await;
    wait_until_healthy(&broker).await;
}

#[tokio::test]
async fn job_names_the_error_of_a_copy_that_keeps_failing() {
    let (peers, flushes) =
        (local_cluster::supervise::free_addresses(2).unwrap(), Arc::new(AtomicU32::new(0)));
    let start = async |(id, peer)| {
        let (mut config, disk, flushes) =
            (config(), Arc::new(FaultyDisk::without_crashes()), flushes.clone());
        (config.node.id, config.peer.addr, config.peer.dead_ms) = (id, peer, 60_000);
        config.cluster.seeds = peers.iter().map(ToString::to_string).collect();
        (config.cluster.bootstrap_expect, config.storage.flush_interval_ms) = (Some(2), 20);
        disk.set_hook(move |op| {
            let path = op.path.to_string_lossy();
            flushes
                .fetch_add((op.kind == OpKind::Rename && path.contains("/state-")).into(), Ordering::Relaxed);
            if op.kind == OpKind::Write && path.contains("/incoming/") {
                FaultAction::Full
            } else {
                FaultAction::Proceed
            }
        });
        (Box::pin(start_on(config, disk.clone())).await.unwrap(), disk)
    };
    let cluster = futures::future::join_all((1..).zip(peers.clone()).map(start)).await;
    let broker = &cluster[0].0;
    wait_until_healthy(broker).await;
    let topic = json!({ "name": "t", "partitions": 1, "replication_factor": 1 });
    assert_eq!(send(http(broker), "POST /api/v1/topics", topic).await.0, 201);
    // Flushes purge the Raft log, so that the new replica needs a snapshot.
    let produce =
        async || send(http(broker), "POST /api/v1/messages", json!({"topic": "t", "value": "v"})).await;
    poll_until(produce, |_| flushes.load(Ordering::Relaxed) > 3).await;

    let job = json!({ "order": "replicas", "topic": "t", "replication_factor": 2 });
    assert_eq!(send(http(broker), "POST /api/v1/jobs", job).await.0, 201);
    for (broker, _) in &cluster {
        wait_for(broker, "/api/v1/jobs", |body| {
            body["jobs"][0]["reason"].to_string().contains("t/0: sending a snapshot has been failing")
        })
        .await;
    }
    cluster.iter().for_each(|(_, disk)| disk.clear_hook());
    wait_for(broker, "/api/v1/jobs", |body| body["jobs"][0]["state"] == "done").await;
}
