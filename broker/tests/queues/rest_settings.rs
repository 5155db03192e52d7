//! Tests of the settings in REST requests and responses for queues and subscriptions.

use serde_json::json;

use crate::support::cli::run_ok;
use crate::support::rest::{http, send};
use crate::support::start;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn returned_queue_settings_are_accepted_in_requests() {
    let broker = start().await;
    let address = http(&broker);
    run_ok(&broker, "topic create dead copy --partitions 1").await;
    let settings = json!({
        "lease_ms": 7_000, "max_attempts": 3, "backoff_first_ms": 20, "backoff_most_ms": 90,
        "backoff_initial_ms": 20, "backoff_max_ms": 90, "ttl_ms": 60_000,
        "dead_letter_topic": "dead", "discard": false, "filter": null, "rate": "100/m", "log_topic": null,
    });
    for kind in ["queues", "subscriptions"] {
        let mut body = settings.clone();
        (body["name"], body["topics"]) = (json!(kind), json!(["orders"]));
        if kind == "subscriptions" {
            body["url"] = json!("topic:copy");
        }
        let (_, created) = send(address, &format!("POST /api/v1/{kind}"), body).await;
        assert_eq!(created["settings"], settings, "{created}");
        let patch = format!("PATCH /api/v1/{kind}/{kind}");
        assert_eq!(send(address, &patch, settings.clone()).await.1["settings"], settings);
        assert_eq!(send(address, &patch, json!({"ttl_ms": 5, "dry_run": true})).await.1["dry_run"], true);
        assert_eq!(send(address, &patch, json!({"ttl": "1s", "ttl_ms": 5})).await.0, 400);
        assert_eq!(send(address, &patch, json!([null, null])).await.0, 400);
        for (name, ms) in [("backoff_max_ms", 70), ("backoff_most_ms", 80)] {
            let (_, changed) = send(address, &patch, json!({name: ms})).await;
            assert_eq!(changed["settings"]["backoff_max_ms"], ms);
            assert_eq!(changed["settings"]["backoff_most_ms"], ms);
        }
        assert_eq!(send(address, &patch, json!({"backoff_max_ms": 70, "backoff_most_ms": 80})).await.0, 400);
    }
    for (timeout_ms, expected) in [(json!(900), 900), (json!(null), 15_000)] {
        let body = json!({"timeout_ms": timeout_ms});
        let (_, changed) = send(address, "PATCH /api/v1/subscriptions/subscriptions", body).await;
        assert_eq!(changed["endpoint"]["timeout_ms"], expected);
    }
    broker.stop().await;
}
