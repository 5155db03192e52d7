//! Administration of mirrors over REST, and their diagnosis.

use client::{Client, ClientConfig};
use futures::future::join;
use serde_json::{Value, json};
use wire::pb;

use super::mirror_cluster::{MIRROR, TestCluster};
use crate::support::poll_until;
use crate::support::rest;

async fn get(cluster: &TestCluster, path: &str) -> Value {
    rest::get(rest::http(&cluster.0[0]), &format!("/api/v1/{path}")).await.1
}

async fn top_cause(cluster: &TestCluster) -> Value {
    get(cluster, "explain/topic/orders").await["causes"][0]["code"].clone()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mirror_is_managed_and_diagnosed_over_rest() {
    let (source, target) = join(TestCluster::start(1), TestCluster::start(1)).await;
    source.0[0].topic("orders", 1).await;
    source.write("orders", "ab").await;
    source.send("POST queues", json!({ "name": "packing", "topics": ["orders"] })).await;
    let from = source.0[0].node.addresses().grpc.to_string();
    let body =
        |security: Value| json!({ "name": "eu", "from": [from], "topics": ["orders"], "security": security });
    for security in [
        json!({ "password": "planted" }),
        json!({ "user": "ann", "password": "planted", "token": "planted" }),
        json!({ "user": "ann", "password": "planted", "mechanism": "GSSAPI" }),
        json!({ "tls": false, "ca": "planted" }),
    ] {
        let (status, problem) = target.try_send("POST mirrors", body(security)).await;
        assert!(status == 400 && !problem.to_string().contains("planted"), "{status} {problem}");
    }
    let created = target.send("POST mirrors", body(json!({ "user": "ann", "password": "planted" }))).await;
    assert_eq!((&created["state"], &created["source_user"]), (&json!("active"), &json!("ann")));
    target.expect_values("orders", 0, "ab").await;
    assert!(!get(&target, "mirrors").await.to_string().contains("planted"));
    let topic = get(&target, "topics/orders").await;
    assert_eq!((&topic["read_only"], &topic["mirror"]), (&json!("mirrored"), &json!("eu")));
    poll_until(async || get(&target, "queues/packing").await, |queue| queue["lag_records"] == 2).await;
    let causes = get(&target, "explain/cluster").await["causes"].to_string();
    assert!(!causes.contains("packing"), "a copied queue is paused on purpose: {causes}");

    let updated = target.send("PATCH mirrors/eu", json!({ "topics": ["orders", "shop.*"] })).await;
    assert_eq!((&updated["patterns"][1], &updated["source_user"]), (&json!("shop.*"), &json!("ann")));
    assert_eq!(target.send("POST mirrors/eu/pause", Value::Null).await["state"], "paused");
    assert_eq!(top_cause(&target).await, "mirror-lagging");
    target.send("POST mirrors/eu/resume", Value::Null).await;
    for request in ["POST mirrors/eu/cancel", "POST mirrors/eu/resync", "DELETE mirrors/eu"] {
        assert_eq!(target.try_send(request, Value::Null).await.1["code"], "ALT-2303", "{request}");
    }
    for request in [
        "POST mirrors/eu/resync?topic=",
        "POST mirrors/eu/switchover?force=",
        "DELETE mirrors/eu?delete_topics=",
    ] {
        let (status, problem) = target.try_send(request, Value::Null).await;
        assert!(status == 400 && problem.to_string().contains("is empty"), "{request}: {problem}");
    }

    let switchover = async || target.send("POST mirrors/eu/switchover", Value::Null).await;
    poll_until(switchover, |mirror| mirror["state"] == "promoted").await;
    assert_eq!(get(&target, "topics/orders").await["read_only"], Value::Null);
    assert_eq!(get(&source, "topics").await["topics"][0]["read_only"], "sealed");
    assert_eq!(top_cause(&source).await, "topic-sealed");
    source.send("POST topics/orders/unseal", Value::Null).await;
    poll_until(async || source.try_write("orders", "c", Some("c")).await.0, |status| *status < 300).await;
    target.send("DELETE mirrors/eu", Value::Null).await;
    assert_eq!(get(&target, "mirrors/eu").await["code"], "ALT-2301");
    join(source.stop(), target.stop()).await;
}

/// If clients retried the error, they would start another switchover after an operator has cancelled one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mirror_switchover_is_not_retried_after_its_cancellation() {
    let (source, target) = join(TestCluster::start(1), TestCluster::start(1)).await;
    source.0[0].topic("orders", 1).await;
    target.mirror(&source, &["orders"]).await;
    source.send("POST messages", json!({ "topic": "orders", "value": "later", "delay": "1h" })).await;
    let address = target.0[0].node.addresses().grpc.to_string();
    let mirrors = Client::connect(ClientConfig::new([address])).await.unwrap().mirrors();
    let request = |force| pb::StartSwitchoverRequest { name: MIRROR.to_owned(), force };
    let cancelled = poll_until(async || mirrors.start_switchover(request(false)).await, Result::is_err).await;
    assert!(!cancelled.unwrap_err().retriable());
    let force = async || mirrors.start_switchover(request(true)).await.unwrap();
    poll_until(force, |mirror| mirror.state == "promoted").await;
    join(source.stop(), target.stop()).await;
}
