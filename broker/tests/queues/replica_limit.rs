//! `limits.replicas` as clients see it: topics, dry runs, health, delayed records and restores.

use serde_json::json;

use super::cli::run_ok;
use crate::support::rest::{get, http, send};
use crate::support::{TestBroker, config, start_with};

async fn start_with_limit(replicas: u32) -> TestBroker {
    let mut config = config();
    config.limits.replicas = Some(replicas);
    start_with(config).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replica_limit_applies_to_changes_and_dry_runs() {
    let broker = start_with_limit(10).await;
    let address = http(&broker);
    broker.topic("t", 4).await;
    let (create, grow) = ("POST /api/v1/topics", "PATCH /api/v1/topics/t");
    for dry_run in [true, false] {
        for (request_line, body) in [
            (create, json!({"name": "u", "partitions": 7, "dry_run": dry_run})),
            (grow, json!({"partitions": 11, "dry_run": dry_run})),
        ] {
            let (status, error) = send(address, request_line, body.clone()).await;
            assert_eq!((status, &error["code"]), (400, &json!("ALT-2103")), "{body}: {error}");
            assert!(error.to_string().contains("cannot add 7"), "{body}: {error}");
        }
    }

    let delayed = json!({"topic": "t", "value": "v", "delay": "1h"});
    let error = send(address, "POST /api/v1/messages", delayed).await.1.to_string();
    assert!(error.contains("the internal topic for delayed records could not be created"), "{error}");
    assert!(!error.contains("fewer partitions"), "{error}");

    let health = async || get(address, "/api/v1/brokers/1/health").await.1;
    assert!(!health().await.to_string().contains("limits.replicas"));
    for dry_run in [true, false] {
        let (status, topic) = send(address, grow, json!({"partitions": 10, "dry_run": dry_run})).await;
        assert_eq!(status, 200, "{topic}");
    }
    let degraded = async {
        loop {
            let health = health().await;
            if health.to_string().contains("the limit is 10") && health["status"] == "degraded" {
                return;
            }
        }
    };
    tokio::time::timeout(crate::support::TEST_TIMEOUT, degraded)
        .await
        .expect("timed out waiting for the health report to show the replica limit");
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restore_can_reach_replica_limit_exactly() {
    let (broker, dir) = (start_with_limit(3).await, tempfile::tempdir().unwrap());
    let (address, dir) = (http(&broker), dir.path().display());
    broker.topic("t", 1).await;
    assert_eq!(send(address, "POST /api/v1/messages", json!({"topic": "t", "value": "v"})).await.0, 200);
    run_ok(&broker, &format!("backup create n --to {dir}")).await;
    let (_, original) = get(address, "/api/v1/topics/t").await;
    for name in ["below", "exact"] {
        run_ok(&broker, &format!("backup restore n --from {dir} --as {name}")).await;
        let (_, topic) = get(address, &format!("/api/v1/topics/{name}")).await;
        assert_eq!(topic["config"], original["config"]);
        assert_eq!(topic["overridden"], original["overridden"]);
        let (_, page) = get(address, &format!("/api/v1/topics/{name}/messages?from=earliest")).await;
        assert_eq!(page["messages"][0]["value"], "v", "{page}");
    }
    broker.stop().await;
}
