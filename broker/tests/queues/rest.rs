//! Tests of the REST API for queues, dead letters and delayed messages, as used by workers and operators.

use std::net::SocketAddr;
use std::time::Duration;

use crate::commands::fine;
use crate::support::rest::{call, cluster, endpoint, get, http, send};
use crate::support::{PATIENCE, TestBroker, config, start, start_on, start_with};
use broker::config::StorageMode;
use futures::future::join_all;
use serde_json::{Value, json};
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;

/// Posts a JSON request that must succeed and returns the response.
async fn post(address: SocketAddr, path: &str, body: Value) -> Value {
    let (status, answer) = send(address, &format!("POST /api/v1/{path}"), body).await;
    assert!(status == 200 || status == 201, "{path}: {status} {answer}");
    answer
}

async fn write(address: SocketAddr, topic: &str, values: &[&str]) {
    let messages: Vec<Value> = values.iter().map(|value| json!({"value": value, "key": value})).collect();
    post(address, "messages/batch", json!({"topic": topic, "messages": messages})).await;
}

/// Receives until `count` messages have arrived.
async fn take(address: SocketAddr, queue: &str, count: usize) -> Vec<Value> {
    let taking = async {
        let mut taken = Vec::new();
        while taken.len() < count {
            let wanted = json!({"max": count - taken.len(), "wait": "5s"});
            let answer = post(address, &format!("queues/{queue}/receive"), wanted).await;
            taken.extend(answer["messages"].as_array().unwrap().iter().cloned());
        }
        taken
    };
    tokio::time::timeout(PATIENCE, taking).await.expect("timed out waiting for messages")
}

/// Polls `path` until the response satisfies `condition`.
pub(crate) async fn until(address: SocketAddr, path: &str, is_right: impl Fn(&Value) -> bool) -> Value {
    let asking = async {
        loop {
            let (_, answer) = get(address, &format!("/api/v1/{path}")).await;
            if is_right(&answer) {
                return answer;
            }
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(PATIENCE, asking)
        .await
        .unwrap_or_else(|_| panic!("timed out waiting for the expected response from {path}"))
}

/// Each message is settled with the outcome that its worker reports, and a rejected message can be redriven.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_worker_says_what_became_of_each_message() {
    let broker = start().await;
    let address = http(&broker);
    broker.topic("t", 1).await;
    broker.topic("t.dlq", 1).await;
    write(address, "t", &["done", "failed", "released", "rejected"]).await;
    let new = json!({"name": "q", "topics": ["t"], "dead_letters": "t.dlq", "backoff": "10ms..20ms"});
    let made = post(address, "queues", new).await;
    assert_eq!((&made["name"], &made["settings"]["backoff_most_ms"]), (&json!("q"), &json!(20)), "{made}");

    let taken = take(address, "q", 4).await;
    let lease = |value: &str| {
        let found = taken
            .iter()
            .find(|message| message["value"] == value)
            .expect("the message should have been received");
        assert_eq!((&found["attempt"], &found["topic"]), (&json!(1), &json!("t")), "{found}");
        found["lease"].clone()
    };
    let (_, open) = get(address, "/api/v1/queues/q").await;
    assert_eq!((&open["lag_records"], &open["leased_records"]), (&json!(4), &json!(4)), "{open}");
    let told = json!({
        "done": [lease("done")], "failed": [lease("failed")], "rejected": [lease("rejected")], "reason": "no <b>way</b>",
        "release": [lease("released")], "extend": ["t/0@0:77"], "by": "1m",
    });
    let (status, settled) = send(address, "POST /api/v1/queues/q/settle", told).await;
    assert_eq!((status, &settled["settled"]), (207, &json!(4)), "{settled}");
    assert_eq!(settled["refused"][0]["lease"], "t/0@0:77");

    let again = take(address, "q", 2).await;
    let mut values: Vec<&str> = again.iter().map(|message| message["value"].as_str().unwrap()).collect();
    values.sort_unstable();
    assert_eq!(values, ["failed", "released"]);
    let old = json!({"done": [lease("released")]});
    let (status, lost) = send(address, "POST /api/v1/queues/q/settle", old).await;
    assert!(status == 409 && lost["code"] == "ALT-8102", "{lost}");
    let leases: Vec<&Value> = again.iter().map(|message| &message["lease"]).collect();
    for _ in 0..2 {
        let settled = post(address, "queues/q/settle", json!({"done": leases})).await;
        assert_eq!(settled, json!({"settled": 2, "refused": []}), "a retried ack should be idempotent");
    }

    let letters = until(address, "dlq/t.dlq?reason=rejected", |found| found["letters"][0].is_object()).await;
    let letter = &letters["letters"][0];
    assert_eq!(
        (&letter["value"], &letter["error"]),
        (&json!("rejected"), &json!("no <b>way</b>")),
        "{letter}"
    );
    assert_eq!(letter["queue"], "q");
    let (_, summary) = get(address, "/api/v1/dlq").await;
    assert_eq!(summary["topics"][0]["queues"], json!(["q"]), "{summary}");
    let choice = json!({"ids": [letter["id"]], "dry_run": true});
    assert_eq!(post(address, "dlq/t.dlq/redrive", choice).await, json!({"letters": 1, "dry_run": true}));
    assert_eq!(post(address, "dlq/t.dlq/redrive", json!({})).await["letters"], 1);
    assert_eq!(take(address, "q", 1).await[0]["value"], "rejected", "the message should be redriven");
    let (_, left) = get(address, "/api/v1/dlq/t.dlq").await;
    assert_eq!(left, json!({"letters": [], "next": null}));

    let (_, traced) = get(address, "/api/v1/topics/t/partitions/0/messages/0/trace").await;
    assert_eq!(traced["message"]["offset"], 0, "{traced}");
    assert!(traced["steps"].as_array().unwrap().iter().any(|step| step["group"] == "q"), "{traced}");
    assert_eq!(call(address, "DELETE /api/v1/queues/q", "", "").await.0, 200);
    assert_eq!(get(address, "/api/v1/queues/q").await.0, 404);
    broker.stop().await;
}

/// A message is not leased to a worker that disconnected during its long poll.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_worker_that_hung_up_gets_nothing() {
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
    let wanted = r#"{"wait":"20s"}"#;
    let head = "POST /api/v1/queues/q/receive HTTP/1.1\r\nhost: x\r\ncontent-type: application/json\r\n";
    worker
        .write_all(format!("{head}content-length: {}\r\n\r\n{wanted}", wanted.len()).as_bytes())
        .await
        .unwrap();
    // One of the connections is the metrics request itself.
    while connections().await < 2 {}
    drop(worker);
    let is_heard = async { while connections().await > 1 {} };
    tokio::time::timeout(Duration::from_secs(10), is_heard)
        .await
        .expect("timed out waiting for the broker to detect the disconnect");
    write(address, "t", &["for somebody who is there"]).await;
    assert_eq!(take(address, "q", 1).await[0]["attempt"], 1);
    broker.stop().await;
}

/// A missing topic produces a warning, which reveals typos, but no error, because the topic may be created
/// later.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_queue_says_which_of_its_topics_are_not_there() {
    let broker = start().await;
    let address = http(&broker);
    broker.topic("t", 1).await;
    let made = post(address, "queues", json!({"name": "q", "topics": ["t", "tt", "pay.*"]})).await;
    assert_eq!(made["warnings"], json!(["not there yet, and read once it is: tt"]), "{made}");
    let (_, changed) = send(address, "PATCH /api/v1/queues/q", json!({"topics": ["t"]})).await;
    assert!(changed["warnings"].is_null(), "{changed}");
    broker.stop().await;
}

/// Any broker can serve any queue request. The requests are spread over three brokers.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn workers_may_ask_any_broker() {
    let brokers = cluster(3).await;
    let [one, two, three] = [0, 1, 2].map(|at| http(&brokers[at]));
    post(one, "topics", json!({"name": "t", "partitions": 3, "replication_factor": 1})).await;
    post(two, "queues", json!({"name": "a b/c", "topics": ["t"]})).await;
    write(three, "t", &["1", "2", "3", "4", "5", "6", "7", "8"]).await;
    let mut leases = Vec::new();
    for (address, count) in [(one, 3), (two, 3), (three, 2)] {
        leases.extend(
            take(address, "a%20b%2Fc", count).await.into_iter().map(|message| message["lease"].clone()),
        );
    }
    assert_eq!(post(one, "queues/a%20b%2Fc/settle", json!({"done": leases})).await["settled"], 8);
    let (_, open) = get(two, "/api/v1/queues/a%20b%2Fc").await;
    assert_eq!((&open["lag_records"], &open["lag_ms"]), (&json!(0), &json!(0)), "{open}");
    let (_, list) = get(three, "/api/v1/queues?name=b&limit=1").await;
    assert_eq!((&list["queues"][0]["name"], &list["next"]), (&json!("a b/c"), &Value::Null), "{list}");
    assert_eq!(list["queues"][0]["lag_records"], 0, "{list}");
    join_all(brokers.into_iter().map(TestBroker::stop)).await;
}

/// A queue can be updated, paused, repositioned and resumed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_owner_steers_a_queue() {
    let broker = start().await;
    let address = http(&broker);
    broker.topic("t", 1).await;
    write(address, "t", &["1", "2", "3"]).await;
    post(address, "queues", json!({"name": "q", "topics": ["t"], "from": "latest", "ttl": "1d"})).await;
    let (_, changed) = send(address, "PATCH /api/v1/queues/q", json!({"ttl": null, "lease": "1m"})).await;
    let settings = &changed["settings"];
    assert_eq!((&settings["ttl_ms"], &settings["lease_ms"]), (&Value::Null, &json!(60_000)), "{changed}");
    let wanted = json!({"offsets": [{"topic": "t", "partition": 0, "from": 3, "to": 1}], "dry_run": true});
    assert_eq!(post(address, "queues/q/seek", json!({"to": "1", "dry_run": true})).await, wanted);
    post(address, "queues/q/pause", json!({})).await;
    post(address, "queues/q/seek", json!({"to": "1"})).await;
    let (_, resting) = get(address, "/api/v1/queues/q").await;
    assert_eq!((&resting["paused"], &resting["lag_records"]), (&json!(true), &json!(2)), "{resting}");
    let nothing = post(address, "queues/q/receive", json!({"max": 5})).await;
    assert_eq!(nothing, json!({"messages": []}));
    post(address, "queues/q/resume", json!({})).await;
    let taken = take(address, "q", 2).await;
    assert_eq!((&taken[0]["value"], &taken[1]["value"]), (&json!("2"), &json!("3")));
    broker.stop().await;
}

/// A delayed message appears in its topic when it is due, unless it was cancelled.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_message_appears_when_its_time_has_come() {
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

    let (_, waiting) = get(address, "/api/v1/schedules").await;
    let last = waiting["messages"].as_array().unwrap().last().expect("some messages should be scheduled");
    assert_eq!((&last["value"], &last["key"]), (&json!("late"), &json!("7")), "{waiting}");
    assert_eq!(last["deliver_at"], "2035-12-24T18:00:00.000Z");
    let one = format!("DELETE /api/v1/schedules/{}", last["id"].as_str().unwrap());
    assert_eq!(call(address, &one, "", "").await.0, 200);
    let (status, _, unknown) = call(address, &one, "", "").await;
    assert!(status == 404 && unknown.contains("ALT-8107"), "{unknown}");

    let found =
        until(address, "topics/t/messages", |page| page["messages"].as_array().unwrap().len() == 2).await;
    let text = found.to_string();
    assert!(text.contains("\"soon\"") && text.contains("\"now\""), "{text}");
    until(address, "schedules", |left| left["waiting"] == 1).await;
    broker.stop().await;
}

/// A signing secret appears only in the response that creates it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_subscription_tells_its_secret_once() {
    let mut config = crate::support::config();
    config.push.allow = vec!["127.0.0.1".to_owned()];
    let broker = start_with(config).await;
    let address = http(&broker);
    broker.topic("t", 1).await;
    let url = format!("http://{}/hook", endpoint().await);
    let new = json!({
        "name": "s", "topics": ["t"], "url": url, "order_by": "key", "timeout": "5s", "headers": {"authorization": "planted"},
    });
    let made = post(address, "subscriptions", new).await;
    let secret = made["secrets"][0].as_str().expect("the response should contain a secret").to_owned();
    assert!(secret.starts_with("whsec_") && made["mode"] == "keyed-queue", "{made}");

    write(address, "t", &["1", "2", "3"]).await;
    let sent = until(address, "subscriptions/s", |found| {
        found["endpoint"]["delivered"] == 3 && found["lag_records"] == 0
    })
    .await;
    assert_eq!((&sent["lag_records"], &sent["endpoint"]["attempts"][0]["status"]), (&json!(0), &json!(204)));
    let tried = post(address, "subscriptions/s/test", json!({})).await;
    assert_eq!((&tried["status"], &tried["error"]), (&json!(204), &Value::Null), "{tried}");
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
    let again =
        until(address, "subscriptions/s", |found| found["endpoint"]["delivered"].as_u64() >= Some(6)).await;
    let (_, list) = get(address, "/api/v1/subscriptions").await;
    let (_, queue) = get(address, "/api/v1/queues/s").await;
    for answer in [&sent, &tried, &changed, &paused, &again, &list, &queue] {
        let text = answer.to_string();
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
async fn wrong_wishes_have_named_errors() {
    let broker = start().await;
    let address = http(&broker);
    broker.topic("t", 1).await;
    let offsets = json!({"offsets": [{"topic": "t", "partition": 0, "offset": 0}]});
    post(address, "groups/stream/offsets", offsets).await;
    post(address, "queues", json!({"name": "q", "topics": ["t"]})).await;
    for (line, body, status, said) in [
        ("POST /api/v1/queues", r#"{"name":"stream","topics":["t"]}"#, 409, "ALT-8101"),
        ("POST /api/v1/queues", r#"{"name":"q","topics":["t"]}"#, 409, "ALT-8"),
        ("POST /api/v1/queues", r#"{"name":"b"}"#, 400, "missing field `topics`"),
        ("PATCH /api/v1/queues/q", r#"{"mode":"keyed-queue"}"#, 409, "ALT-8101"),
        ("POST /api/v1/queues", r#"{"name":"b","topics":["t"],"lease":30}"#, 400, "\"pointer\":\"/lease\""),
        ("POST /api/v1/queues", r#"{"name":"b","topics":["t"],"lease":"1ms"}"#, 400, "a lease lasts"),
        ("POST /api/v1/queues", r#"{"name":"b","topics":["t"],"filter":"key ="}"#, 400, "ALT-8104"),
        ("POST /api/v1/queues", r#"{"name":"b","topics":["t"],"dead_letters":"t"}"#, 409, "ALT-8106"),
        ("POST /api/v1/queues", r#"{"name":"b","topics":["t"],"dead_letters":"none"}"#, 409, "ALT-8106"),
        ("POST /api/v1/queues", r#"{"name":"b","topics":["t"],"max_attempts":3}"#, 409, "ALT-8106"),
        ("POST /api/v1/queues/none/receive", "{}", 404, "ALT-8002"),
        ("POST /api/v1/queues/stream/receive", "{}", 409, "ALT-8101"),
        ("POST /api/v1/queues/q/receive", r#"{"lease":"1d"}"#, 400, "a lease lasts"),
        ("POST /api/v1/queues/q/settle", "{}", 400, "there are no leases"),
        ("POST /api/v1/queues/q/settle", r#"{"done":["nonsense"]}"#, 400, "ALT-8103"),
        ("POST /api/v1/queues/q/seek", r#"{"to":"yesterday"}"#, 400, "earliest, latest"),
        ("POST /api/v1/subscriptions", r#"{"name":"b","topics":["t"],"url":"nonsense"}"#, 400, "ALT-8105"),
        ("GET /api/v1/subscriptions/q", "", 404, "without an endpoint"),
        ("DELETE /api/v1/subscriptions/q", "", 404, "without an endpoint"),
        ("GET /api/v1/dlq/t?reason=bored", "", 400, "attempts, expired, rejected"),
        ("GET /api/v1/dlq/t?from=earliest", "", 400, "a time is wanted"),
        ("GET /api/v1/dlq/t", "", 409, "ALT-8106"),
        ("DELETE /api/v1/schedules/none", "", 404, "ALT-8107"),
        ("GET /api/v1/topics/t/partitions/one/messages/0/trace", "", 400, "is a number"),
        ("GET /api/v1/topics/t/partitions/0/messages/9/trace", "", 416, "ALT-"),
        ("POST /api/v1/messages", r#"{"topic":"t","value":1,"delay":"soon"}"#, 400, "\"pointer\":\"/delay\""),
        (
            "POST /api/v1/messages",
            r#"{"topic":"t","value":1,"delay":"1h","deliver_at":"2035-12-24T18:00Z"}"#,
            400,
            "both a time and a delay",
        ),
    ] {
        let (found, _, answer) = call(address, line, "content-type: application/json\r\n", body).await;
        assert!(found == status && answer.contains(said), "{line} {body}: {found}, not {status}: {answer}");
    }
    broker.stop().await;
}

fn durable_config() -> broker::config::BrokerConfig {
    let mut config = config();
    config.storage.mode = StorageMode::Disk;
    config
}

async fn restart(broker: TestBroker) -> TestBroker {
    let disk = broker.disk.clone();
    broker.stop().await;
    start_on(durable_config(), disk).await.expect("failed to restart the broker")
}

/// Compacts a topic and waits until `remaining` messages are left.
pub(crate) async fn compact(broker: &TestBroker, topic: &str, remaining: usize) {
    let path = format!("topics/{topic}/messages?from=earliest");
    until(http(broker), &path, |page| page["messages"].is_array()).await;
    fine(broker, &format!("topic compact {topic}")).await;
    until(http(broker), &path, |page| page["messages"].as_array().is_some_and(|all| all.len() == remaining))
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lease_of_an_earlier_leader_settles_only_its_own_messages() {
    let broker = start_with(durable_config()).await;
    broker.topic("t", 1).await;
    write(http(&broker), "t", &["0", "1", "2", "3", "4"]).await;
    post(http(&broker), "queues", json!({"name": "q", "topics": ["t"]})).await;
    let taken = take(http(&broker), "q", 2).await;
    let lease = |offsets: &str| taken[0]["lease"].as_str().unwrap().replace("@0", offsets);

    let broker = restart(broker).await;
    let address = http(&broker);
    until(address, "queues/q", |queue| queue["lag_records"] == 5).await;
    for (outcome, offsets) in [("done", "@0-4"), ("done", "@3"), ("failed", "@1-2")] {
        let (status, refused) =
            send(address, "POST /api/v1/queues/q/settle", json!({outcome: [lease(offsets)]})).await;
        assert!(status >= 400 && refused.to_string().contains("nobody was given"), "{offsets}: {refused}");
    }
    post(address, "queues/q/settle", json!({"done": [lease("@0-1")]})).await;
    let rest: Vec<Value> =
        take(address, "q", 3).await.iter().map(|message| message["offset"].clone()).collect();
    assert_eq!(rest, [2, 3, 4]);
    broker.stop().await;
}

/// The second dead letter cannot be written before the restart, so the next leader learns of it only from the
/// replicated ack state.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_message_rejected_after_compaction_gets_a_dead_letter() {
    let broker = start_with(durable_config()).await;
    let address = http(&broker);
    fine(&broker, "topic create dead --partitions 1 --config max_batch_bytes=1KiB").await;
    fine(&broker, "topic create c --partitions 1 --cleanup compact").await;
    post(address, "queues", json!({"name": "q", "topics": ["c"], "dead_letters": "dead"})).await;
    write(address, "c", &["a", "b"]).await;
    let taken = take(address, "q", 2).await;
    write(address, "c", &["a", "b"]).await;
    compact(&broker, "c", 2).await;
    let reject = |at: usize, reason: &str| json!({"rejected": [taken[at]["lease"]], "reason": reason});
    let letter_from = async |address: SocketAddr, origin: &str| {
        let has_letter = |page: &Value| page.to_string().contains(origin);
        let letter = until(address, "topics/dead/messages?from=earliest", has_letter).await.to_string();
        assert!(letter.contains("rejected") && letter.contains("altair-dlq-left-out"), "{letter}");
        letter
    };
    post(address, "queues/q/settle", reject(0, "bad")).await;
    assert!(letter_from(address, "c/0@0").await.contains("bad"));

    // This reason makes the dead letter too large for its topic. The ack state does not store reasons.
    post(address, "queues/q/settle", reject(1, &"🚫".repeat(300))).await;
    let broker = restart(broker).await;
    compact(&broker, "c", 2).await;
    take(http(&broker), "q", 2).await;
    letter_from(http(&broker), "c/0@1").await;
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_schedule_shows_why_a_topic_rejects_a_message() {
    let broker = start().await;
    let address = http(&broker);
    broker.topic("t", 1).await;
    post(address, "messages", json!({"topic": "t", "value": "keyless", "delay": "1h"})).await;
    post(address, "messages", json!({"topic": "t", "key": "k", "value": "valid", "delay": "2h"})).await;
    fine(&broker, "topic update t --cleanup compact").await;
    let listed = until(address, "schedules", |page| page["messages"][1].is_object()).await;
    assert!(listed["messages"][0]["error"].as_str().unwrap().contains("has no key"), "{listed}");
    assert!(listed["messages"][1]["error"].is_null(), "{listed}");
    assert!(fine(&broker, "schedule list").await.contains("has no key"));
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_batch_is_split_by_the_limit_of_its_topic() {
    let broker = start().await;
    fine(&broker, "topic create t --partitions 1 --config max_batch_bytes=8KiB").await;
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
        let (status, _, answer) = call(http(&broker), "POST /api/v1/messages/batch", &headers, &body).await;
        assert_eq!(status, 200, "{headers}: {answer}");
        assert_eq!(
            serde_json::from_str::<Value>(&answer).unwrap()["results"][199]["offset"],
            last,
            "{headers}"
        );
    }
    broker.stop().await;
}
