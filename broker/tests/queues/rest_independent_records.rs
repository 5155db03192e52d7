//! The operation through which concurrent SDK calls share a request.

use serde_json::{Value, json};

use super::rest::compact;
use crate::support::cli::run_ok;
use crate::support::rest::{call, cluster, get, http, send};
use crate::support::{TEST_TIMEOUT, TestBroker, start};

const REQUEST_LINE: &str = "POST /api/v1/messages/independent";
const JSON_HEADER: &str = "content-type: application/json\r\n";

/// Returns `written`, `duplicate`, `deferred` or the error code for each record.
async fn post_body(broker: &TestBroker, headers: &str, body: Value) -> Vec<String> {
    let (status, _, lines) =
        call(http(broker), REQUEST_LINE, &format!("{JSON_HEADER}{headers}"), &body.to_string()).await;
    assert_eq!(status, 200, "{lines}");
    let mut results = vec![String::new(); body["messages"].as_array().unwrap().len()];
    let mut add =
        |index: &Value, result: &str| results[usize::try_from(index.as_u64().unwrap()).unwrap()] += result;
    for line in lines.lines().map(|line| serde_json::from_str::<Value>(line).unwrap()) {
        let list = |value: &Value| value.as_array().unwrap().clone();
        for written in list(&line["written"]) {
            add(
                &written["index"],
                if written["receipt"]["duplicate"] == true { "duplicate" } else { "written" },
            );
        }
        for failed in list(&line["failed"]) {
            list(&failed["indexes"])
                .iter()
                .for_each(|index| add(index, failed["error"]["code"].as_str().unwrap()));
        }
        list(&line["deferred"]).iter().for_each(|index| add(index, "deferred"));
    }
    results
}

async fn post(broker: &TestBroker, sequence: u32, messages: &Value) -> Vec<String> {
    post_body(broker, "", json!({"producer_id": "p", "sequence": sequence, "messages": messages})).await
}

async fn stored(broker: &TestBroker, field: &str) -> Vec<Value> {
    let (_, page) = get(http(broker), "/api/v1/topics/t/messages?from=earliest").await;
    page["messages"].as_array().unwrap().iter().map(|message| message[field].clone()).collect()
}

/// Repeats a request until it reaches the leaders of all its partitions.
async fn post_until_stored(broker: &TestBroker, sequence: u32, messages: &Value) -> Vec<String> {
    let repeat = async {
        loop {
            let results = post(broker, sequence, messages).await;
            if !results.iter().any(|result| result.starts_with("ALT-")) {
                return results;
            }
        }
    };
    tokio::time::timeout(TEST_TIMEOUT, repeat).await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retry_through_any_broker_writes_nothing() {
    let brokers = cluster(3).await;
    for topic in ["t", "other"] {
        run_ok(&brokers[0], &format!("topic create {topic} --partitions 3")).await;
    }
    let messages = json!([
        {"topic": "t", "value": "keyless"},
        {"topic": "t", "value": "keyed", "key": "a", "ttl": "1h"},
        {"topic": "t", "value": "own key", "idempotency_key": "order-1"},
        {"topic": "t", "value": "delayed", "key": "a", "delay": "1h"},
        {"topic": "other", "value": "also delayed", "key": "a", "delay": "1h"},
    ]);
    post_until_stored(&brokers[0], 7, &messages).await;
    for broker in &brokers {
        assert_eq!(post_until_stored(broker, 7, &messages).await, ["duplicate"; 5]);
    }
    assert_eq!(stored(&brokers[0], "value").await.len(), 3);
    let (headers, body) =
        (format!("{JSON_HEADER}idempotency-key: order-1\r\n"), r#"{"topic":"t","value":"own key"}"#);
    let (_, _, receipt) = call(http(&brokers[1]), "POST /api/v1/messages", &headers, body).await;
    assert!(receipt.contains(r#""duplicate":true"#), "{receipt}");
    futures::future::join_all(brokers.into_iter().map(TestBroker::stop)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_records_fail_alone_and_excess_records_are_deferred() {
    let broker = start().await;
    let topic = json!({"name": "t", "partitions": 1, "config": {"max_batch_bytes": "2048"}});
    assert_eq!(send(http(&broker), "POST /api/v1/topics", topic).await.0, 201);
    post_until_stored(&broker, 0, &json!([{"topic": "t", "value": "first"}])).await;
    let [half, whole] = [1200, 2400].map(|length| json!({"topic": "t", "value": "x".repeat(length)}));
    let messages = json!([
        half, half, {"topic": "t", "value": "small"},
        whole, 7, {"topic": "t"}, {"topic": "t", "value": 1, "partition": 9}, {"topic": "no such", "value": 1},
        {"topic": wire::topic_name::SCHEDULE, "value": 1}, {"topic": "t", "value": 1, "delay": "9999d"},
        {"topic": "t", "value": 1, "idempotency_key": ""}, {"topic": "t", "value": 1, "schema": "none"},
    ]);
    for first in ["written", "duplicate"] {
        let results = post(&broker, 1, &messages).await;
        assert_eq!(results[..3], [first, "deferred", "deferred"]);
        assert!(results[3..].iter().all(|result| result.starts_with("ALT-")), "{results:?}");
    }
    assert_eq!(stored(&broker, "value").await.len(), 2);
    let body = json!({"producer_id": "p", "sequence": 2, "messages": [half]}).to_string();
    assert_eq!(call(http(&broker), REQUEST_LINE, "idempotency-key: k\r\n", &body).await.0, 400);
    for (id, sequence, count) in [("a b", 2, 1), ("p", 30_001, 1), ("p", 2, 0), ("p", 2, 1001)] {
        let body = json!({"producer_id": id, "sequence": sequence, "messages": vec![&half; count]});
        assert_eq!(send(http(&broker), REQUEST_LINE, body).await.0, 400, "{id} {sequence} {count}");
    }
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn used_sequence_number_never_acknowledges_other_records() {
    let broker = start().await;
    broker.topic("t", 1).await;
    let [a, b] = ["a", "b"].map(|value| json!({"topic": "t", "value": value}));
    post_until_stored(&broker, 5, &json!([a])).await;
    for (sequence, messages) in [(5, json!([b])), (5, json!([a, b])), (4, json!([a]))] {
        assert!(
            post(&broker, sequence, &messages).await.iter().all(|result| result == "ALT-3011"),
            "{messages}"
        );
    }
    assert_eq!(post(&broker, 30_000, &json!([a, b])).await, ["written"; 2]);
    assert_eq!(stored(&broker, "value").await, ["a", "a", "b"]);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn records_inherit_the_trace_of_the_request_only_on_demand() {
    let broker = start().await;
    broker.topic("t", 1).await;
    let [own, shared] = [1, 2].map(|id| format!("00-{id:032x}-{id:016x}-01"));
    post_until_stored(&broker, 0, &json!([{"topic": "t", "value": 0}])).await;
    for (sequence, inherit) in [(1, false), (2, true)] {
        let messages = json!([{"topic": "t", "value": 1, "traceparent": own}, {"topic": "t", "value": 2}]);
        let body =
            json!({"producer_id": "p", "sequence": sequence, "inherit_trace": inherit, "messages": messages});
        post_body(&broker, &format!("traceparent: {shared}\r\n"), body).await;
    }
    let parents: Value =
        stored(&broker, "headers").await.iter().map(|headers| headers[0]["value"].clone()).collect();
    assert_eq!(parents, json!([null, own, null, own, shared]));
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retry_can_share_a_later_request_and_gets_the_stored_timestamps() {
    let broker = start().await;
    broker.topic("t", 1).await;
    let [new, retry] = [
        json!({"topic": "t", "value": "a"}),
        json!({"topic": "t", "value": "a", "producer_id": "p", "sequence": 5}),
    ];
    post_until_stored(&broker, 5, &json!([new, new])).await;
    let body = json!({"producer_id": "q", "sequence": 0, "messages": [retry, new, retry]});
    assert_eq!(post_body(&broker, "", body).await, ["duplicate", "written", "duplicate"]);
    let body = json!({"producer_id": "q", "sequence": 1, "messages": [retry, retry]});
    let (_, line) = send(http(&broker), REQUEST_LINE, body).await;
    let timestamps = [0, 1].map(|index| line["written"][index]["receipt"]["timestamp_ms"].clone());
    assert_eq!(timestamps, stored(&broker, "timestamp_ms").await[..2]);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn other_records_are_no_duplicates_after_compaction() {
    let broker = start().await;
    run_ok(&broker, "topic create t --partitions 1 --cleanup compact").await;
    let [first, other] = ["a", "b"].map(|key| json!({"topic": "t", "key": key, "value": 1}));
    post_until_stored(&broker, 0, &json!([first])).await;
    assert_eq!(send(http(&broker), "POST /api/v1/messages", first.clone()).await.0, 200);
    compact(&broker, "t", 1).await;
    assert_eq!(post(&broker, 0, &json!([other])).await, ["ALT-3011"]);
    assert_eq!(post(&broker, 0, &json!([first])).await, ["duplicate"]);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deferred_records_use_no_quota() {
    let broker = start().await;
    run_ok(&broker, "topic create t --partitions 1 --config max_batch_bytes=2048").await;
    run_ok(&broker, "quota set --topic t --produce 8KiB").await;
    let messages = json!(vec![json!({"topic": "t", "value": "x".repeat(1200)}); 500]);
    post_until_stored(&broker, 0, &messages).await;
    assert_eq!(post(&broker, 1, &messages).await[..2], ["written", "deferred"]);
    broker.stop().await;
}
