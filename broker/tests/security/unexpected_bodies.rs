//! Tests that an operation without a request body does not ignore the options in one.

use serde_json::json;

use crate::support::rest::{call, cluster, get, http, send};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn operation_without_a_body_rejects_only_one_that_has_fields() {
    let brokers = cluster(1).await;
    let address = http(&brokers[0]);
    assert_eq!(send(address, "POST /api/v1/topics", json!({"name": "t", "partitions": 1})).await.0, 201);
    let webhook = json!({"name": "s", "topics": ["t"], "url": "http://127.0.0.1:1/"});
    assert_eq!(send(address, "POST /api/v1/subscriptions", webhook).await.0, 201);
    let rotate = "POST /api/v1/subscriptions/s/rotate-secret";
    for (request, body, hint) in [
        (rotate, r#"{"overlap":"0s"}"#, "overlap"),
        (rotate, "overlap=0s", "overlap"),
        ("DELETE /api/v1/topics/t", r#"{"dry_run":true}"#, "dry_run"),
        ("POST /api/v1/subscriptions/s/pause", r#"{"reason":"x"}"#, "remove the body"),
    ] {
        let (status, _, response) = call(address, request, "", body).await;
        assert!(status == 400 && response.contains(hint), "{request} {body}: {response}");
    }
    assert_eq!(get(address, "/api/v1/topics/t").await.0, 200);
    for body in ["", "{}", " { }\n", "null"] {
        let (status, _, response) = call(address, rotate, "content-type: application/json\r\n", body).await;
        assert_eq!(status, 200, "{body}: {response}");
    }
}
