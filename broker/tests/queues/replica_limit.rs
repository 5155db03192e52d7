//! `limits.replicas` as clients see it: topics, dry runs, health, delayed records, restores and deleted topics.

use std::net::SocketAddr;

use futures::future::join_all;
use serde_json::{Value, json};

use crate::support::cli::{run, run_ok};
use crate::support::rest::{call, cluster_with, get, http, send};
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

async fn create(address: SocketAddr, name: &str, partitions: u32) -> (u16, Value) {
    send(address, "POST /api/v1/topics", json!({"name": name, "partitions": partitions})).await
}

async fn create_and_delete(address: SocketAddr, name: &str, partitions: u32) -> Value {
    let (status, topic) = create(address, name, partitions).await;
    assert_eq!(status, 201, "{topic}");
    assert_eq!(call(address, &format!("DELETE /api/v1/topics/{name}"), "", "").await.0, 200);
    topic["topic_id"].clone()
}

/// Returns a field of each deleted topic, oldest first.
async fn deleted(address: SocketAddr, field: &str) -> Value {
    let (_, list) = get(address, "/api/v1/deleted-topics").await;
    list["topics"].as_array().unwrap().iter().rev().map(|topic| topic[field].clone()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deleted_topics_yield_their_replicas_to_requests_that_succeed() {
    let broker = start_with_limit(40).await;
    let address = http(&broker);
    broker.topic("t", 1).await;
    for (name, partitions) in [("a", 2), ("b", 2), ("c", 35)] {
        create_and_delete(address, name, partitions).await;
    }
    let (_, health) = get(address, "/api/v1/brokers/1/health").await;
    let health = health.to_string();
    assert!(!health.contains("limits.replicas") && health.contains(r#""deleted_replicas":39"#), "{health}");

    let dry_run = json!({"name": "u", "partitions": 39, "dry_run": true});
    let (status, topic) = send(address, "POST /api/v1/topics", dry_run).await;
    let warning = r#"would be purged permanently: \"a\", \"b\", \"c\""#;
    assert!(status == 201 && topic.to_string().contains(warning), "{topic}");
    assert_eq!(create(address, "t", 2).await.0, 409);
    let (status, error) = create(address, "u", 40).await;
    assert!(status == 400 && error.to_string().contains("deleted topics hold another 39"), "{error}");
    assert_eq!(deleted(address, "name").await, json!(["a", "b", "c"]));

    assert_eq!(create(address, "u", 2).await.0, 201);
    assert_eq!(deleted(address, "name").await, json!(["b", "c"]));
    let (status, topic) = send(address, "PATCH /api/v1/topics/t", json!({"partitions": 3})).await;
    assert!(status == 200 && topic.to_string().contains(r#"were purged permanently: \"b\""#), "{topic}");
    assert_eq!(deleted(address, "name").await, json!(["c"]));
    let delayed = json!({"topic": "t", "value": "v", "delay": "1h"});
    let (status, reply) = send(address, "POST /api/v1/messages", delayed).await;
    assert!(status < 300, "{reply}");
    assert_eq!(deleted(address, "name").await, json!([]));
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_requests_through_all_brokers_purge_only_what_they_need() {
    let brokers = cluster_with(3, |config| config.limits.replicas = Some(9)).await;
    let addresses: Vec<SocketAddr> = brokers.iter().map(http).collect();
    for number in 0..9 {
        create_and_delete(addresses[0], &format!("old{number}"), 1).await;
    }
    let requests = (0..6).map(|number| (addresses[number % 3], format!("new{number}")));
    for (status, topic) in
        join_all(requests.map(async |(address, name)| create(address, &name, 1).await)).await
    {
        assert_eq!(status, 201, "{topic}");
    }
    // This request also waits for the broker's image.
    assert_eq!(call(addresses[0], "DELETE /api/v1/deleted-topics/old8", "", "").await.0, 200);
    assert_eq!(deleted(addresses[0], "name").await, json!(["old6", "old7"]));
    join_all(brokers.into_iter().map(TestBroker::stop)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn operator_purges_deleted_topics_but_never_a_live_one() {
    let broker = start_with_limit(10).await;
    let address = http(&broker);
    let mut ids = Vec::new();
    for _ in 0..3 {
        ids.push(create_and_delete(address, "t", 1).await);
    }
    let (_, live) = create(address, "t", 1).await;
    let purge = async |id: &Value| {
        call(address, &format!("DELETE /api/v1/deleted-topics/t?id={}", id.as_str().unwrap()), "", "").await.0
    };
    assert_eq!(purge(&live["topic_id"]).await, 404);
    assert!(!run(&broker, "topic purge t", "").await.status.success(), "a script must pass --yes");
    assert_eq!(purge(&json!("")).await, 400);
    assert!(!run(&broker, "topic purge t --id= --yes", "").await.status.success());
    run_ok(&broker, "topic purge t --dry-run").await;
    assert_eq!(deleted(address, "topic_id").await, json!(ids));

    assert_eq!(purge(&ids.remove(1)).await, 200);
    assert_eq!(deleted(address, "topic_id").await, json!(ids));
    run_ok(&broker, "topic purge t --yes").await;
    assert_eq!(deleted(address, "topic_id").await, json!([]));
    let stderr = String::from_utf8(run(&broker, "topic purge t --yes", "").await.stderr).unwrap();
    assert!(stderr.contains("is not deleted") && stderr.contains("topic list --deleted"), "{stderr}");
    assert_eq!(get(address, "/api/v1/topics/t").await.1["topic_id"], live["topic_id"]);
    broker.stop().await;
}
