//! Tests that `/health`, the cluster status, `explain` and the metrics report the same conditions.

use std::path::Path;
use std::sync::Arc;

use disk::Disk as _;
use disk::faulty::FaultyDisk;
use serde_json::{Value, json};

use crate::support::rest::{get, http, send};
use crate::support::{TestBroker, config, poll_until, start_on};

pub async fn wait_for(broker: &TestBroker, path: &str, is_expected: impl Fn(&Value) -> bool) -> Value {
    poll_until(async || get(http(broker), path).await.1, is_expected).await
}

/// Waits until `affected` has a condition that mentions `text`, and `observer` reports it for the cluster.
pub async fn wait_for_condition(affected: &TestBroker, observer: &TestBroker, kind: &str, text: &str) {
    let lists_it = |list: &Value| {
        list.as_array()
            .into_iter()
            .flatten()
            .any(|entry| entry["kind"] == kind && entry.to_string().contains(text))
    };
    assert_ne!(
        wait_for(affected, "/health", |body| lists_it(&body["conditions"])).await["status"],
        "healthy"
    );
    let metrics = affected.get("/metrics").await.1;
    assert!(metrics.contains(&format!("altair_health_conditions{{kind=\"{kind}\"}} 1")), "{metrics}");
    let cluster = wait_for(observer, "/api/v1/cluster/health", |body| lists_it(&body["conditions"])).await;
    assert!(cluster["health"] != "healthy" && cluster["reasons"].to_string().contains(text), "{cluster}");
    assert_ne!(get(http(observer), "/api/v1/explain/cluster").await.1["state"], "ok");
    wait_for(observer, "/api/v1/explain/cluster", |body| lists_it(&body["causes"])).await;
}

pub async fn wait_until_healthy(broker: &TestBroker) {
    wait_for(broker, "/health", |body| body["status"] == "healthy").await;
    wait_for(broker, "/api/v1/cluster/health", |body| body["health"] == "healthy").await;
}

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
