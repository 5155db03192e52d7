//! Tests that an empty selection in a destructive request is not mistaken for an absent one, which selects everything.

use serde_json::json;

use super::rest::{post, produce, receive, wait_for};
use crate::support::cli::run_ok;
use crate::support::rest::{get, http, send};
use crate::support::start;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn empty_selection_drops_and_redrives_no_dead_letter() {
    let broker = start().await;
    let address = http(&broker);
    broker.topic("t", 1).await;
    broker.topic("dead", 1).await;
    run_ok(&broker, "queue create q --topic t --dlq dead").await;
    produce(address, "t", &["a"]).await;
    let received = receive(address, "q", 1).await;
    post(address, "queues/q/settle", json!({"rejected": [received[0]["lease"]]})).await;
    wait_for(address, "dlq/dead/messages", |page| page["dead_letters"][0].is_object()).await;

    for action in ["drop", "redrive"] {
        let path = format!("dlq/dead/{action}");
        for body in [json!({"ids": []}), json!({"key": ""}), json!({"until": "@1970-01-01T00:00Z"})] {
            assert_eq!(post(address, &path, body.clone()).await["dead_letters"], 0, "{action} {body}");
        }
        for body in [json!({"ids": null}), json!({"reason": ""})] {
            let (status, _) = send(address, &format!("POST /api/v1/{path}"), body.clone()).await;
            assert_eq!(status, 400, "{action} {body}");
        }
        for flag in ["--id=", "--until @1970-01-01T00:00Z"] {
            run_ok(&broker, &format!("dlq {action} dead {flag} --yes")).await;
        }
    }
    assert_eq!(post(address, "dlq/dead/drop", json!({})).await["dead_letters"], 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn empty_selection_moves_no_offset() {
    let broker = start().await;
    let address = http(&broker);
    broker.topic("t", 1).await;
    post(address, "queues", json!({"name": "q", "topics": ["t"]})).await;
    produce(address, "t", &["a"]).await;
    post(address, "groups/g/offsets", json!({"offsets": [{"topic": "t", "partition": 0, "offset": 0}]}))
        .await;

    let reset =
        post(address, "groups/g/offsets/reset", json!({"to": "latest", "topic": "t", "partitions": []}))
            .await;
    assert_eq!(reset, json!({"offsets": [], "dry_run": false}));
    for (path, body) in [
        ("groups/g/offsets/reset", json!({"to": "latest", "partitions": []})),
        ("queues/q/seek", json!({"to": "latest", "topic": ""})),
    ] {
        assert_eq!(send(address, &format!("POST /api/v1/{path}"), body).await.0, 400, "{path}");
    }
    assert_eq!(get(address, "/api/v1/groups/g/offsets").await.1["offsets"][0]["offset"], 0);
    assert_eq!(receive(address, "q", 1).await[0]["value"], "a");
}
