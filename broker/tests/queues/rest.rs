//! Tests of the REST API for queues, dead letters and delayed messages, as used by workers and operators.

use std::net::SocketAddr;
use std::time::Duration;

use crate::support::cli::run_ok;
use crate::support::rest::{call, cluster, get, http, send, start_endpoint};
use crate::support::{TEST_TIMEOUT, TestBroker, config, poll_until, start, start_on, start_with};
use broker::config::StorageMode;
use futures::future::join_all;
use serde_json::{Value, json};
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;

/// Posts a JSON request that must succeed and returns the response.
pub(super) async fn post(address: SocketAddr, path: &str, body: Value) -> Value {
    let (status, response) = send(address, &format!("POST /api/v1/{path}"), body).await;
    assert!(status == 200 || status == 201, "{path}: {status} {response}");
    response
}

pub(super) async fn produce(address: SocketAddr, topic: &str, values: &[&str]) {
    let messages: Vec<Value> = values.iter().map(|value| json!({"value": value, "key": value})).collect();
    post(address, "messages/batch", json!({"topic": topic, "messages": messages})).await;
}

/// Receives until `count` messages have arrived.
pub(super) async fn receive(address: SocketAddr, queue: &str, count: usize) -> Vec<Value> {
    let receiving = async {
        let mut received = Vec::new();
        while received.len() < count {
            let request = json!({"max": count - received.len(), "wait": "5s"});
            let response = post(address, &format!("queues/{queue}/receive"), request).await;
            received.extend(response["messages"].as_array().unwrap().iter().cloned());
        }
        received
    };
    tokio::time::timeout(TEST_TIMEOUT, receiving).await.expect("timed out waiting for messages")
}

/// Polls `path` until the response satisfies `condition`.
pub(crate) async fn wait_for(address: SocketAddr, path: &str, condition: impl Fn(&Value) -> bool) -> Value {
    poll_until(async || get(address, &format!("/api/v1/{path}")).await.1, condition).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn topic_limits_apply_to_large_delayed_and_misdated_messages() {
    let broker = start().await;
    let address = http(&broker);
    for (key, value) in [("retention_ms", "0"), ("max_batch_bytes", "0"), ("min_insync_replicas", "2")] {
        let (status, error) =
            send(address, "POST /api/v1/topics", json!({"name": "t", "config": {key: value}})).await;
        assert_eq!(status, 400, "only Kafka clients may set {key}={value}: {error}");
    }
    let config = json!({"max_batch_bytes": "10MiB", "message.timestamp.before.max.ms": "3600000"});
    post(address, "topics", json!({"name": "t", "partitions": 1, "config": config})).await;
    let misdated = json!({"topic": "t", "value": "a", "timestamp_ms": 1});
    let (_, error) = send(address, "POST /api/v1/messages", misdated).await;
    assert!(error.to_string().contains("ALT-3017"), "{error}");

    post(address, "queues", json!({"name": "q", "topics": ["t"]})).await;
    let size = (10 << 20) - 1024;
    post(address, "messages", json!({"topic": "t", "value": "x".repeat(size), "delay": "1ms"})).await;
    assert_eq!(receive(address, "q", 1).await[0]["value"].as_str().unwrap().len(), size);
}

/// Each message is settled with the outcome that its worker reports, and a rejected message can be redriven.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn worker_settles_messages_with_each_outcome() {
    let broker = start().await;
    let address = http(&broker);
    broker.topic("t", 1).await;
    broker.topic("t.dlq", 1).await;
    produce(address, "t", &["done", "failed", "released", "rejected"]).await;
    let spec = json!({"name": "q", "topics": ["t"], "dead_letters": "t.dlq", "backoff": "10ms..20ms"});
    let created = post(address, "queues", spec).await;
    assert_eq!(
        (&created["name"], &created["settings"]["backoff_most_ms"]),
        (&json!("q"), &json!(20)),
        "{created}"
    );

    let received = receive(address, "q", 4).await;
    let lease = |value: &str| {
        let message = received
            .iter()
            .find(|message| message["value"] == value)
            .expect("the message should have been received");
        assert_eq!((&message["attempt"], &message["topic"]), (&json!(1), &json!("t")), "{message}");
        message["lease"].clone()
    };
    let (_, queue) = get(address, "/api/v1/queues/q").await;
    assert_eq!((&queue["lag_records"], &queue["leased_records"]), (&json!(4), &json!(4)), "{queue}");
    let outcomes = json!({
        "done": [lease("done")], "failed": [lease("failed")], "rejected": [lease("rejected")], "reason": "no <b>way</b>",
        "release": [lease("released")], "extend": ["t/0@0:77"], "by": "1m",
    });
    let (status, settled) = send(address, "POST /api/v1/queues/q/settle", outcomes).await;
    assert_eq!((status, &settled["settled"]), (207, &json!(4)), "{settled}");
    assert_eq!(settled["refused"][0]["lease"], "t/0@0:77");

    let redelivered = receive(address, "q", 2).await;
    let mut values: Vec<&str> =
        redelivered.iter().map(|message| message["value"].as_str().unwrap()).collect();
    values.sort_unstable();
    assert_eq!(values, ["failed", "released"]);
    let stale = json!({"done": [lease("released")]});
    let (status, lost) = send(address, "POST /api/v1/queues/q/settle", stale).await;
    assert!(status == 409 && lost["code"] == "ALT-8102", "{lost}");
    let leases: Vec<&Value> = redelivered.iter().map(|message| &message["lease"]).collect();
    for _ in 0..2 {
        let settled = post(address, "queues/q/settle", json!({"done": leases})).await;
        assert_eq!(settled, json!({"settled": 2, "refused": []}), "a retried ack should be idempotent");
    }

    let letters = wait_for(address, "dlq/t.dlq?reason=rejected", |page| page["letters"][0].is_object()).await;
    let letter = &letters["letters"][0];
    assert_eq!(
        (&letter["value"], &letter["error"]),
        (&json!("rejected"), &json!("no <b>way</b>")),
        "{letter}"
    );
    assert_eq!(letter["queue"], "q");
    let (_, page) = get(address, "/api/v1/dlq/t.dlq/messages?reason=rejected").await;
    assert_eq!(page, json!({"dead_letters": [letter], "next": null}));
    let (_, summary) = get(address, "/api/v1/dlq").await;
    assert_eq!(summary["topics"][0]["queues"], json!(["q"]), "{summary}");
    let selection = json!({"ids": [letter["id"]], "dry_run": true});
    assert_eq!(
        post(address, "dlq/t.dlq/redrive", selection).await,
        json!({"dead_letters": 1, "letters": 1, "dry_run": true})
    );
    assert_eq!(post(address, "dlq/t.dlq/redrive", json!({})).await["letters"], 1);
    assert_eq!(receive(address, "q", 1).await[0]["value"], "rejected", "the message should be redriven");
    let (_, remaining) = get(address, "/api/v1/dlq/t.dlq").await;
    assert_eq!(remaining, json!({"letters": [], "next": null}));

    let (_, traced) = get(address, "/api/v1/topics/t/partitions/0/messages/0/trace").await;
    assert_eq!(traced["message"]["offset"], 0, "{traced}");
    assert!(traced["steps"].as_array().unwrap().iter().any(|step| step["group"] == "q"), "{traced}");
    assert_eq!(call(address, "DELETE /api/v1/queues/q", "", "").await.0, 200);
    assert_eq!(get(address, "/api/v1/queues/q").await.0, 404);
    broker.stop().await;
}

/// A message is not leased to a worker that disconnected during its long poll.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn disconnected_worker_is_not_leased_messages() {
    let broker = start().await;
    let address = http(&broker);
    broker.topic("t", 1).await;
    post(address, "queues", json!({"name": "q", "topics": ["t"]})).await;
    let connections = async || {
        let (_, metrics) = broker.get("/metrics").await;
        let count = metrics.lines().find_map(|line| line.strip_prefix("altair_active_connections "));
        count.unwrap().parse::<u32>().unwrap()
    };
    let mut worker = TcpStream::connect(address).await.unwrap();
    let request = r#"{"wait":"20s"}"#;
    let head = "POST /api/v1/queues/q/receive HTTP/1.1\r\nhost: x\r\ncontent-type: application/json\r\n";
    worker
        .write_all(format!("{head}content-length: {}\r\n\r\n{request}", request.len()).as_bytes())
        .await
        .unwrap();
    // One of the connections is the metrics request itself.
    while connections().await < 2 {}
    drop(worker);
    let disconnected = async { while connections().await > 1 {} };
    tokio::time::timeout(Duration::from_secs(10), disconnected)
        .await
        .expect("timed out waiting for the broker to detect the disconnect");
    produce(address, "t", &["for a connected worker"]).await;
    assert_eq!(receive(address, "q", 1).await[0]["attempt"], 1);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ambiguous_durations_cause_a_warning_header() {
    let broker = start().await;
    broker.topic("t", 1).await;
    for (path, body, expected) in [
        ("queues", json!({"name": "a", "topics": ["t"], "ttl": "none", "lease": "30000"}), None),
        ("queues", json!({"name": "b", "topics": ["t"], "ttl": "30"}), Some("30 milliseconds")),
        ("messages", json!({"topic": "t", "value": "v", "ttl": "1M"}), Some("m for minutes")),
        ("crons", json!({"name": "c", "topic": "t", "schedule": "@every 1month"}), Some("@monthly")),
    ] {
        let request = format!("POST /api/v1/{path}");
        let (status, head, response) =
            call(http(&broker), &request, "content-type: application/json\r\n", &body.to_string()).await;
        assert!(status < 300, "{body}: {response}");
        assert_eq!(head.contains("altair-warning"), expected.is_some(), "{body}: {head}");
        assert!(head.contains(expected.unwrap_or_default()), "{body}: {head}");
    }
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn endless_retries_cause_a_warning_and_are_explained() {
    let broker = start().await;
    let address = http(&broker);
    broker.topic("t", 1).await;
    let created = post(address, "queues", json!({"name": "q", "topics": ["t"]})).await;
    assert!(created["warnings"].to_string().contains("retried forever"), "{created}");
    produce(address, "t", &["a", "b", "c"]).await;
    for message in receive(address, "q", 3).await {
        let reject = format!("queue reject q {}", message["lease"].as_str().unwrap());
        let stderr = String::from_utf8(crate::support::cli::run(&broker, &reject, "").await.stderr).unwrap();
        assert!(stderr.contains("no dead-letter topic"), "{stderr}");
    }
    let explanation =
        String::from_utf8(crate::support::cli::run(&broker, "explain queue q", "").await.stdout).unwrap();
    assert!(explanation.contains("rejected records of q"), "{explanation}");
    broker.stop().await;
}

/// A missing topic produces a warning, which reveals typos, but no error, because the topic may be created
/// later.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn queue_warns_about_missing_topics() {
    let broker = start().await;
    let address = http(&broker);
    broker.topic("t", 1).await;
    let created =
        post(address, "queues", json!({"name": "q", "topics": ["t", "tt", "pay.*"], "discard": true})).await;
    assert_eq!(
        created["warnings"],
        json!(["these topics do not exist yet and will be read once they are created: tt"]),
        "{created}"
    );
    let (_, changed) = send(address, "PATCH /api/v1/queues/q", json!({"topics": ["t"]})).await;
    assert!(changed["warnings"].is_null(), "{changed}");
    broker.stop().await;
}

/// Any broker can serve any queue request. The requests are spread over three brokers.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn any_broker_serves_queue_requests() {
    let brokers = cluster(3).await;
    let [first, second, third] = [0, 1, 2].map(|index| http(&brokers[index]));
    post(first, "topics", json!({"name": "t", "partitions": 3, "replication_factor": 1})).await;
    post(second, "queues", json!({"name": "a b/c", "topics": ["t"]})).await;
    produce(third, "t", &["1", "2", "3", "4", "5", "6", "7", "8"]).await;
    let mut leases = Vec::new();
    for (address, count) in [(first, 3), (second, 3), (third, 2)] {
        leases.extend(
            receive(address, "a%20b%2Fc", count).await.into_iter().map(|message| message["lease"].clone()),
        );
    }
    assert_eq!(post(first, "queues/a%20b%2Fc/settle", json!({"done": leases})).await["settled"], 8);
    let (_, queue) = get(second, "/api/v1/queues/a%20b%2Fc").await;
    assert_eq!((&queue["lag_records"], &queue["lag_ms"]), (&json!(0), &json!(0)), "{queue}");
    let (_, list) = get(third, "/api/v1/queues?name=b&limit=1").await;
    assert_eq!((&list["queues"][0]["name"], &list["next"]), (&json!("a b/c"), &Value::Null), "{list}");
    assert_eq!(list["queues"][0]["lag_records"], 0, "{list}");
    join_all(brokers.into_iter().map(TestBroker::stop)).await;
}

/// A queue can be updated, paused, repositioned and resumed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn queue_can_be_updated_paused_and_repositioned() {
    let broker = start().await;
    let address = http(&broker);
    broker.topic("t", 1).await;
    produce(address, "t", &["1", "2", "3"]).await;
    post(address, "queues", json!({"name": "q", "topics": ["t"], "from": "latest", "ttl": "1d"})).await;
    let (_, changed) = send(address, "PATCH /api/v1/queues/q", json!({"ttl": null, "lease": "1m"})).await;
    let settings = &changed["settings"];
    assert_eq!((&settings["ttl_ms"], &settings["lease_ms"]), (&Value::Null, &json!(60_000)), "{changed}");
    let expected = json!({"offsets": [{"topic": "t", "partition": 0, "from": 3, "to": 1}], "dry_run": true});
    assert_eq!(post(address, "queues/q/seek", json!({"to": "1", "dry_run": true})).await, expected);
    post(address, "queues/q/pause", json!({})).await;
    post(address, "queues/q/seek", json!({"to": "1"})).await;
    let (_, paused) = get(address, "/api/v1/queues/q").await;
    assert_eq!((&paused["paused"], &paused["lag_records"]), (&json!(true), &json!(2)), "{paused}");
    let empty = post(address, "queues/q/receive", json!({"max": 5})).await;
    assert_eq!(empty, json!({"messages": []}));
    post(address, "queues/q/resume", json!({})).await;
    let received = receive(address, "q", 2).await;
    assert_eq!((&received[0]["value"], &received[1]["value"]), (&json!("2"), &json!("3")));
    broker.stop().await;
}

/// A delayed message appears in its topic when it is due, unless it was cancelled.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn delayed_message_appears_when_due() {
    let broker = start().await;
    let address = http(&broker);
    broker.topic("t", 1).await;
    let soon = post(address, "messages", json!({"topic": "t", "value": "soon", "delay": "300ms"})).await;
    assert!(soon["schedule_id"].is_string() && soon["offset"].is_null(), "{soon}");
    let headers = "altair-deliver-at: 2035-12-24T18:00Z\r\naltair-key: 7\r\n";
    let (status, _, late) = call(address, "POST /api/v1/topics/t/messages", headers, "late").await;
    assert_eq!(status, 200, "{late}");
    let messages = json!([{"value": "now"}, {"value": "later", "delay": "1h"}]);
    let both = post(address, "messages/batch", json!({"topic": "t", "messages": messages})).await;
    assert_eq!(
        both["results"][0]["offset"].is_null(),
        both["results"][0]["schedule_id"].is_string(),
        "{both}"
    );
    assert!(both["results"][1]["schedule_id"].is_string(), "{both}");

    let (_, scheduled) = get(address, "/api/v1/schedules").await;
    let last = scheduled["messages"].as_array().unwrap().last().expect("some messages should be scheduled");
    assert_eq!((&last["value"], &last["key"]), (&json!("late"), &json!("7")), "{scheduled}");
    assert_eq!(last["deliver_at"], "2035-12-24T18:00:00.000Z");
    let cancel = format!("DELETE /api/v1/schedules/{}", last["id"].as_str().unwrap());
    assert_eq!(call(address, &cancel, "", "").await.0, 200);
    let (status, _, unknown) = call(address, &cancel, "", "").await;
    assert!(status == 404 && unknown.contains("ALT-8107"), "{unknown}");

    let found =
        wait_for(address, "topics/t/messages", |page| page["messages"].as_array().unwrap().len() == 2).await;
    let text = found.to_string();
    assert!(text.contains("\"soon\"") && text.contains("\"now\""), "{text}");
    wait_for(address, "schedules", |remaining| remaining["waiting"] == 1).await;
    broker.stop().await;
}

/// A signing secret appears only in the response that creates it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn subscription_secret_is_returned_only_once() {
    let mut config = crate::support::config();
    config.push.allow = vec!["127.0.0.1".to_owned()];
    let broker = start_with(config).await;
    let address = http(&broker);
    broker.topic("t", 1).await;
    let url = format!("http://{}/hook", start_endpoint().await);
    let spec = json!({
        "name": "s", "topics": ["t"], "url": url, "order_by": "key", "timeout": "5s", "headers": {"authorization": "planted"},
    });
    let created = post(address, "subscriptions", spec).await;
    let secret = created["secrets"][0].as_str().expect("the response should contain a secret").to_owned();
    assert!(secret.starts_with("whsec_") && created["mode"] == "keyed-queue", "{created}");

    produce(address, "t", &["1", "2", "3"]).await;
    let sent = wait_for(address, "subscriptions/s", |sub| {
        sub["endpoint"]["delivered"] == 3 && sub["lag_records"] == 0
    })
    .await;
    assert_eq!((&sent["lag_records"], &sent["endpoint"]["attempts"][0]["status"]), (&json!(0), &json!(204)));
    let tested = post(address, "subscriptions/s/test", json!({})).await;
    assert_eq!((&tested["status"], &tested["error"]), (&json!(204), &Value::Null), "{tested}");
    let (_, changed) = send(address, "PATCH /api/v1/subscriptions/s", json!({"rate": 50, "batch": 1})).await;
    assert_eq!(
        (&changed["endpoint"]["rate"], &changed["mode"]),
        (&json!(50), &json!("keyed-queue")),
        "{changed}"
    );
    let paused = post(address, "subscriptions/s/pause", json!({})).await;
    let replayed = post(address, "subscriptions/s/replay", json!({"from": "earliest"})).await;
    assert_eq!(replayed["offsets"][0]["to"], 0, "{replayed}");
    post(address, "subscriptions/s/resume", json!({})).await;
    let resent =
        wait_for(address, "subscriptions/s", |sub| sub["endpoint"]["delivered"].as_u64() >= Some(6)).await;
    let (_, list) = get(address, "/api/v1/subscriptions").await;
    let (_, queue) = get(address, "/api/v1/queues/s").await;
    for response in [&sent, &tested, &changed, &paused, &resent, &list, &queue] {
        let text = response.to_string();
        assert!(!text.contains("whsec_") && !text.contains("planted"), "{text}");
    }

    let rotated = post(address, "subscriptions/s/rotate-secret?overlap=1h", json!({})).await;
    assert_eq!(rotated["secrets"].as_array().map(Vec::len), Some(1));
    assert!(
        rotated["secrets"][0] != secret.as_str() && rotated["endpoint"]["old_secret_until_ms"].is_number()
    );
    assert_eq!(call(address, "DELETE /api/v1/subscriptions/s", "", "").await.0, 200);
    assert_eq!(get(address, "/api/v1/subscriptions").await.1["subscriptions"], json!([]));
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_requests_return_specific_errors() {
    let broker = start().await;
    let address = http(&broker);
    broker.topic("t", 1).await;
    let offsets = json!({"offsets": [{"topic": "t", "partition": 0, "offset": 0}]});
    post(address, "groups/stream/offsets", offsets).await;
    post(address, "queues", json!({"name": "q", "topics": ["t"]})).await;
    for (line, body, status, expected) in [
        ("POST /api/v1/queues", r#"{"name":"stream","topics":["t"]}"#, 409, "ALT-8101"),
        ("POST /api/v1/queues", r#"{"name":"q","topics":["t"]}"#, 409, "ALT-8"),
        ("POST /api/v1/queues", r#"{"name":"b"}"#, 400, "missing field `topics`"),
        ("PATCH /api/v1/queues/q", r#"{"mode":"keyed-queue"}"#, 409, "ALT-8101"),
        ("POST /api/v1/queues", r#"{"name":"b","topics":["t"],"lease":30}"#, 400, "\"pointer\":\"/lease\""),
        (
            "POST /api/v1/queues",
            r#"{"name":"b","topics":["t"],"lease":"1ms"}"#,
            400,
            "invalid lease duration",
        ),
        ("POST /api/v1/queues", r#"{"name":"b","topics":["t"],"filter":"key ="}"#, 400, "ALT-8104"),
        ("POST /api/v1/queues", r#"{"name":"b","topics":["t"],"dead_letters":"t"}"#, 409, "ALT-8106"),
        ("POST /api/v1/queues", r#"{"name":"b","topics":["t"],"dead_letters":"none"}"#, 409, "ALT-8106"),
        ("POST /api/v1/queues", r#"{"name":"b","topics":["t"],"max_attempts":3}"#, 409, "ALT-8106"),
        ("POST /api/v1/queues/none/receive", "{}", 404, "ALT-8002"),
        ("POST /api/v1/queues/stream/receive", "{}", 409, "ALT-8101"),
        ("POST /api/v1/queues/q/receive", r#"{"lease":"1d"}"#, 400, "invalid lease duration"),
        ("POST /api/v1/queues/q/settle", "{}", 400, "the request contains no leases"),
        ("POST /api/v1/queues/q/settle", r#"{"done":["nonsense"]}"#, 400, "ALT-8103"),
        ("POST /api/v1/queues/q/seek", r#"{"to":"yesterday"}"#, 400, "earliest, latest"),
        ("POST /api/v1/subscriptions", r#"{"name":"b","topics":["t"],"url":"nonsense"}"#, 400, "ALT-8105"),
        ("GET /api/v1/subscriptions/q", "", 404, "it has no endpoint"),
        ("DELETE /api/v1/subscriptions/q", "", 404, "it has no endpoint"),
        ("GET /api/v1/dlq/t?reason=bored", "", 400, "attempts, expired, rejected"),
        ("GET /api/v1/dlq/t?from=earliest", "", 400, "expected a time"),
        ("GET /api/v1/dlq/t", "", 409, "ALT-8106"),
        ("DELETE /api/v1/schedules/none", "", 404, "ALT-8107"),
        ("GET /api/v1/topics/t/partitions/one/messages/0/trace", "", 400, "must be a number"),
        ("GET /api/v1/topics/t/partitions/0/messages/9/trace", "", 416, "ALT-"),
        ("POST /api/v1/messages", r#"{"topic":"t","value":1,"delay":"soon"}"#, 400, "\"pointer\":\"/delay\""),
        (
            "POST /api/v1/messages",
            r#"{"topic":"t","value":1,"delay":"1h","deliver_at":"2035-12-24T18:00Z"}"#,
            400,
            "both a delivery time and a delay",
        ),
    ] {
        let (actual, _, response) = call(address, line, "content-type: application/json\r\n", body).await;
        assert!(
            actual == status && response.contains(expected),
            "{line} {body}: {actual}, not {status}: {response}"
        );
    }
    broker.stop().await;
}

pub(super) fn durable_config() -> broker::config::BrokerConfig {
    let mut config = config();
    config.storage.mode = StorageMode::Disk;
    config
}

pub(super) async fn restart(broker: TestBroker) -> TestBroker {
    let disk = broker.disk.clone();
    broker.stop().await;
    start_on(durable_config(), disk).await.expect("failed to restart the broker")
}

/// Compacts a topic and waits until `remaining` messages are left.
pub(crate) async fn compact(broker: &TestBroker, topic: &str, remaining: usize) {
    let path = format!("topics/{topic}/messages?from=earliest");
    wait_for(http(broker), &path, |page| page["messages"].is_array()).await;
    run_ok(broker, &format!("topic compact {topic}")).await;
    wait_for(http(broker), &path, |page| {
        page["messages"].as_array().is_some_and(|all| all.len() == remaining)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lease_from_previous_leader_settles_only_its_own_messages() {
    let broker = start_with(durable_config()).await;
    broker.topic("t", 1).await;
    produce(http(&broker), "t", &["0", "1", "2", "3", "4"]).await;
    post(http(&broker), "queues", json!({"name": "q", "topics": ["t"]})).await;
    let received = receive(http(&broker), "q", 2).await;
    let lease = |offsets: &str| received[0]["lease"].as_str().unwrap().replace("@0", offsets);

    let broker = restart(broker).await;
    let address = http(&broker);
    wait_for(address, "queues/q", |queue| queue["lag_records"] == 5).await;
    for (outcome, offsets) in [("done", "@0-4"), ("done", "@3"), ("failed", "@1-2")] {
        let (status, error) =
            send(address, "POST /api/v1/queues/q/settle", json!({outcome: [lease(offsets)]})).await;
        assert!(status >= 400 && error.to_string().contains("was never issued"), "{offsets}: {error}");
    }
    post(address, "queues/q/settle", json!({"done": [lease("@0-1")]})).await;
    let rest: Vec<Value> =
        receive(address, "q", 3).await.iter().map(|message| message["offset"].clone()).collect();
    assert_eq!(rest, [2, 3, 4]);
    broker.stop().await;
}

/// The second dead letter cannot be written before the restart, so the next leader learns of it only from the
/// replicated ack state.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn message_rejected_after_compaction_is_dead_lettered() {
    let broker = start_with(durable_config()).await;
    let address = http(&broker);
    run_ok(&broker, "topic create dead --partitions 1 --config max_batch_bytes=1KiB").await;
    run_ok(&broker, "topic create c --partitions 1 --cleanup compact").await;
    post(address, "queues", json!({"name": "q", "topics": ["c"], "dead_letters": "dead"})).await;
    produce(address, "c", &["a", "b"]).await;
    let received = receive(address, "q", 2).await;
    produce(address, "c", &["a", "b"]).await;
    compact(&broker, "c", 2).await;
    let reject =
        |index: usize, reason: &str| json!({"rejected": [received[index]["lease"]], "reason": reason});
    let wait_for_dead_letter = async |address: SocketAddr, origin: &str| {
        let has_letter = |page: &Value| page.to_string().contains(origin);
        let letter = wait_for(address, "topics/dead/messages?from=earliest", has_letter).await.to_string();
        assert!(letter.contains("rejected") && letter.contains("altair-dlq-left-out"), "{letter}");
        letter
    };
    post(address, "queues/q/settle", reject(0, "bad")).await;
    assert!(wait_for_dead_letter(address, "c/0@0").await.contains("bad"));

    // This reason makes the dead letter too large for its topic. The ack state does not store reasons.
    post(address, "queues/q/settle", reject(1, &"🚫".repeat(300))).await;
    let broker = restart(broker).await;
    compact(&broker, "c", 2).await;
    receive(http(&broker), "q", 2).await;
    wait_for_dead_letter(http(&broker), "c/0@1").await;
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn schedule_list_shows_why_topic_rejects_message() {
    let broker = start().await;
    let address = http(&broker);
    broker.topic("t", 1).await;
    post(address, "messages", json!({"topic": "t", "value": "keyless", "delay": "1h"})).await;
    post(address, "messages", json!({"topic": "t", "key": "k", "value": "valid", "delay": "2h"})).await;
    run_ok(&broker, "topic update t --cleanup compact").await;
    let listed = wait_for(address, "schedules", |page| page["messages"][1].is_object()).await;
    assert!(listed["messages"][0]["error"].as_str().unwrap().contains("has no key"), "{listed}");
    assert!(listed["messages"][1]["error"].is_null(), "{listed}");
    assert!(run_ok(&broker, "delayed list").await.contains("has no key"));
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn batch_is_split_at_topic_size_limit() {
    let broker = start().await;
    run_ok(&broker, "topic create t --partitions 1 --config max_batch_bytes=8KiB").await;
    let messages = vec![json!({"value": "x".repeat(100), "ttl": "1h"}); 200];
    let body = json!({"topic": "t", "messages": messages}).to_string();
    let trace = format!("traceparent: 00-{:032}-{:016}-01\r\n", 1, 1);
    let key = "idempotency-key: k\r\n";
    let requests = [
        (String::new(), 199),
        (format!("{trace}tracestate: a={}\r\n", "b".repeat(200)), 399),
        (key.to_owned(), 599),
        (format!("{key}{trace}"), 599),
    ];
    for (headers, last) in requests {
        let headers = format!("content-type: application/json\r\n{headers}");
        let (status, _, response) = call(http(&broker), "POST /api/v1/messages/batch", &headers, &body).await;
        assert_eq!(status, 200, "{headers}: {response}");
        assert_eq!(
            serde_json::from_str::<Value>(&response).unwrap()["results"][199]["offset"],
            last,
            "{headers}"
        );
    }
    broker.stop().await;
}
