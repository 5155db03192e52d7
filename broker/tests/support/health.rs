//! Waits until a broker reports a state of its health.

use serde_json::Value;

use super::rest::{get, http};
use super::{TestBroker, poll_until};

/// Polls `path` until `is_expected` accepts the response, and returns it.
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
