//! Topics that gain partitions under sustained load.

use serde_json::{Value, json};
use tokio::time::timeout;

use crate::support::TEST_TIMEOUT;
use crate::support::rest::{cluster, get, http, send};

fn topic(name: &str, config: &Value) -> Value {
    json!({"name": name, "partitions": 1, "config": config})
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_topic_above_its_threshold_gains_partitions() {
    let broker = cluster(1).await.remove(0);
    let address = http(&broker);
    let config = |max: &str, threshold: &str| json!({"auto_partitions_max": max, "auto_partitions_bytes_per_second": threshold, "auto_partitions_window_ms": "5s"});
    // `busy` is written last, so the other topics have had at least as much load when it grows.
    let topics = [
        ("a.keyed", config("2", "1")),
        ("disabled", config("0", "1")),
        ("quiet", config("2", "1GiB")),
        ("busy", config("2", "1")),
    ];
    for (name, config) in &topics {
        assert_eq!(send(address, "POST /api/v1/topics", topic(name, config)).await.0, 201);
    }
    let queue = json!({"name": "q", "topics": ["a.>"], "mode": "keyed-queue"});
    for (request, body) in [
        ("POST /api/v1/queues", queue),
        ("POST /api/v1/topics", topic("a.later", &config("2", "1"))),
        ("PATCH /api/v1/topics/a.later", json!({"config": config("3", "1")})),
    ] {
        let (_, response) = send(address, request, body).await;
        assert!(response["warnings"].to_string().contains("is suspended"), "{response}");
    }
    for (name, is_suspended) in [("a.keyed", true), ("quiet", false)] {
        let (_, diagnosis) = get(address, &format!("/api/v1/explain/topic/{name}")).await;
        assert_eq!(diagnosis.to_string().contains("growth is suspended"), is_suspended, "{diagnosis}");
    }
    let partition_count = async |name: &str| {
        get(address, &format!("/api/v1/topics/{name}")).await.1["partitions"].as_array().unwrap().len()
    };
    let write_until_grown = async {
        while partition_count("busy").await == 1 {
            for (name, _) in &topics {
                let message = json!({"topic": name, "partition": 0, "value": "x"});
                let (status, response) = send(address, "POST /api/v1/messages", message).await;
                assert!(status < 300, "{response}");
            }
        }
    };
    timeout(TEST_TIMEOUT, write_until_grown).await.expect("the busy topic should gain a partition");
    let counts =
        [partition_count("disabled").await, partition_count("quiet").await, partition_count("busy").await];
    assert_eq!(counts, [1, 1, 2]);
    assert_eq!(partition_count("a.keyed").await, 1, "growth would reorder the keyed queue");

    let compacted = json!({"auto_partitions_max": "8", "cleanup_policy": "compact", "key_index": "true"});
    let create = send(address, "POST /api/v1/topics", topic("table", &compacted)).await;
    let update =
        send(address, "PATCH /api/v1/topics/busy", json!({"config": {"cleanup_policy": "compact"}})).await;
    for (status, error) in [create, update] {
        assert!(status == 400 && error.to_string().contains("cannot gain partitions"), "{status} {error}");
    }
    broker.stop().await;
}
