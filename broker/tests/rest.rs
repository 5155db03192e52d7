//! Tests the REST API, server-sent events (SSE) and WebSockets, on a single broker and through brokers that
//! do not lead the requested partitions.

mod partition_growth;
mod unread_websocket;

use std::net::SocketAddr;

use api::RequestContext;
use futures::future::join_all;
use futures::{SinkExt as _, StreamExt as _};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::time::Instant;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;
use tokio_tungstenite::tungstenite::protocol::{CloseFrame, WebSocketConfig};
use wire::ids::{Offset, PartitionIndex, TopicPartition};
use wire::pb;

use crate::support::rest::{call, cluster, get, http, send, start_endpoint};
use crate::support::{self, TEST_TIMEOUT, TestBroker, start};

const JSON_HEADER: &str = "content-type: application/json\r\n";

fn values(page: &Value) -> Vec<&str> {
    page["messages"].as_array().unwrap().iter().map(|message| message["value"].as_str().unwrap()).collect()
}

/// Checks the HTTP documentation by running each of its commands, as written, against one broker of a
/// three-broker cluster.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_documented_http_command_works() {
    let brokers = cluster(3).await;
    let page = std::fs::read_to_string("../docs/http.md").unwrap();
    let blocks = page.split("```sh\n").skip(1).filter_map(|rest| rest.split("```").next());
    let commands: Vec<&str> = blocks.flat_map(str::lines).collect();
    assert!(commands.len() > 25, "{commands:?}");
    let endpoint = start_endpoint().await.to_string();
    for command in commands {
        // Only the addresses are replaced, and any failure fails the script. curl retries, because a
        // partition may briefly have no leader.
        let rewritten = command.replace("localhost:8080", &http(&brokers[1]).to_string());
        let rewritten = rewritten.replace("localhost:9000", &endpoint);
        let script = format!(
            "curl() {{ command curl -sS --fail-with-body --max-time 30 --retry 9 \"$@\"; }}; set -o pipefail; {rewritten}"
        );
        let run =
            tokio::task::spawn_blocking(|| std::process::Command::new("bash").arg("-c").arg(script).output());
        let output =
            tokio::time::timeout(TEST_TIMEOUT, run).await.expect("command should exit").unwrap().unwrap();
        let stdout = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success(), "{command}\n{stdout}\n{}", String::from_utf8_lossy(&output.stderr));
    }
    join_all(brokers.into_iter().map(TestBroker::stop)).await;
}

/// Replicas can be reassigned over HTTP as they can with the CLI, and invalid job requests are rejected.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn broker_can_be_drained_and_undrained() {
    let brokers = cluster(3).await;
    let (broker_a, broker_b) = (http(&brokers[0]), http(&brokers[1]));
    let topic_spec = json!({"name": "t", "partitions": 2, "replication_factor": 2});
    assert_eq!(send(broker_a, "POST /api/v1/topics", topic_spec).await.0, 201);

    let drain = json!({"order": "drain", "broker": 3});
    let (status, planned) = send(broker_a, "POST /api/v1/jobs?dry_run=true", drain.clone()).await;
    assert_eq!(
        (status, &planned["job"], &planned["dry_run"]),
        (201, &Value::Null, &json!(true)),
        "{planned}"
    );
    assert!(
        planned["moves"].as_array().unwrap().iter().all(|replica_move| replica_move["from"] == 3),
        "{planned}"
    );
    let (_, started) = send(broker_a, "POST /api/v1/jobs", drain).await;
    let job = started["job"].as_u64().unwrap();
    let done = async {
        loop {
            let (_, jobs) = get(broker_b, "/api/v1/jobs").await;
            let entry = jobs["jobs"].as_array().unwrap().iter().find(|entry| entry["job"] == job).cloned();
            if entry.expect("job should be visible on every broker")["state"] == "done" {
                return;
            }
        }
    };
    tokio::time::timeout(TEST_TIMEOUT, done).await.expect("drain should finish");
    assert_eq!(get(broker_b, "/api/v1/brokers/3").await.1["replicas"], 0);
    assert_eq!(send(broker_b, "POST /api/v1/brokers/3/undrain", json!({})).await.0, 200);

    for (request_line, body, expected) in [
        ("POST /api/v1/jobs", json!({"order": "drive", "broker": 3}), 400),
        ("POST /api/v1/jobs", json!({"order": "drain"}), 400),
        ("POST /api/v1/jobs", json!({"order": "remove", "broker": 9}), 404),
        ("POST /api/v1/jobs", json!({"order": "move", "topic": "t", "partition": 0, "brokers": []}), 400),
        ("POST /api/v1/jobs", json!({"order": "replicas", "topic": "t", "replication_factor": 5}), 409),
        ("POST /api/v1/jobs/77/cancel", json!({}), 404),
        ("POST /api/v1/jobs/x/cancel", json!({}), 404),
        ("POST /api/v1/brokers/3/undrain", json!({}), 409),
    ] {
        let (status, response) = send(broker_b, request_line, body.clone()).await;
        assert_eq!(status, expected, "{request_line} {body}: {response}");
    }
    check_dry_run_marks(broker_a).await;
    join_all(brokers.into_iter().map(TestBroker::stop)).await;
}

async fn check_dry_run_marks(address: SocketAddr) {
    // Only a running job can be cancelled, so another one is started if a job finishes first.
    let mut leaders = [1, 2].into_iter().cycle();
    let cancel_new_job = async || {
        let brokers = [leaders.next().unwrap(), 3];
        let order = json!({"order": "move", "topic": "t", "partition": 0, "brokers": brokers});
        let (_, started) = send(address, "POST /api/v1/jobs", order).await;
        send(address, &format!("POST /api/v1/jobs/{}/cancel?dry_run=true", started["job"]), json!({})).await
    };
    let (_, planned) = support::poll_until(cancel_new_job, |(status, _)| *status == 200).await;
    assert_eq!(planned["dry_run"], true, "{planned}");
    let is_done = |job: &Value| job["job"] == planned["job"] && job["state"] == "done";
    let list_jobs = async || get(address, "/api/v1/jobs").await.1;
    support::poll_until(list_jobs, |list| list["jobs"].as_array().unwrap().iter().any(is_done)).await;

    for (query, mark) in [("?dry_run=true", json!(true)), ("", Value::Null)] {
        let request_line = format!("POST /api/v1/cluster/upgrade/finalize{query}");
        let (status, result) = send(address, &request_line, json!({})).await;
        assert_eq!((status, &result["dry_run"]), (200, &mark), "{result}");
    }
}

/// Hundreds of requests run at once, beside some whose clients disconnect and one for an unknown partition.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_single_messages_each_get_their_own_offset() {
    const COUNT: usize = 300;
    let brokers = cluster(3).await;
    let address = http(&brokers[0]);
    let topic_spec = json!({"name": "t", "partitions": 1, "replication_factor": 3});
    assert_eq!(send(address, "POST /api/v1/topics", topic_spec).await.0, 201);
    let message = |number: usize| json!({"topic": "t", "value": number.to_string(), "key": "k"});
    let written = (0..COUNT).map(|number| async move {
        if number % 10 == 0 {
            let body = json!({"topic": "t", "value": "gone"}).to_string();
            let mut stream = TcpStream::connect(address).await.unwrap();
            let head = format!(
                "POST /api/v1/messages HTTP/1.1\r\nhost: {address}\r\n{JSON_HEADER}content-length: {}\r\n\r\n",
                body.len()
            );
            stream.write_all(format!("{head}{body}").as_bytes()).await.unwrap();
        }
        // On a machine that is busy with other tests, some requests may fail with a retriable error.
        loop {
            let (status, response) = send(address, "POST /api/v1/messages", message(number)).await;
            if response["retriable"] != json!(true) {
                return (status, response);
            }
        }
    });
    let unknown_partition = json!({"topic": "t", "value": "x", "partition": 7});
    let (written, rejected) =
        tokio::join!(join_all(written), send(address, "POST /api/v1/messages", unknown_partition));
    assert_eq!(rejected.0, 404, "{}", rejected.1);
    let mut by_offset = std::collections::BTreeMap::new();
    for (number, (status, response)) in written.into_iter().enumerate() {
        assert_eq!(status, 200, "{response}");
        by_offset.insert(response["offset"].as_u64().unwrap(), number.to_string());
    }
    assert_eq!(by_offset.len(), COUNT, "every message should have its own offset");
    for (offset, value) in by_offset.iter().step_by(7) {
        let (_, page) =
            get(address, &format!("/api/v1/topics/t/messages?partition=0&from={offset}&limit=1")).await;
        assert_eq!(values(&page), [value], "{page}");
    }
    join_all(brokers.into_iter().map(TestBroker::stop)).await;
}

/// Any broker can serve any partition. The test accesses a single-replica partition through the two brokers
/// that do not host it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn non_leader_forwards_writes_and_reads() {
    let mut brokers = cluster(3).await;
    let first = http(&brokers[0]);
    let (status, topic) =
        send(first, "POST /api/v1/topics", json!({"name": "t", "partitions": 1, "replication_factor": 1}))
            .await;
    assert_eq!((status, topic["status"].as_str()), (201, Some("ready")), "{topic}");
    let leader = usize::try_from(topic["partitions"][0]["leader"].as_u64().unwrap() - 1).unwrap();
    let others: Vec<SocketAddr> =
        (0..3).filter(|index| *index != leader).map(|index| http(&brokers[index])).collect();
    let [broker_a, broker_b] = others[..] else { panic!("expected two non-leaders") };
    let topic_id_prefix = &topic["topic_id"].as_str().unwrap()[..8];

    let new_message = json!({"topic": "t", "key": "7", "value": {"cakes": 1}, "headers": {"via": "test"}, "timestamp_ms": 5});
    let (status, written) = send(broker_a, "POST /api/v1/messages", new_message).await;
    let expected = json!({"topic": "t", "partition": 0, "offset": 0, "timestamp_ms": 5, "duplicate": false, "in_memory": true});
    assert_eq!((status, written), (200, expected));
    let (_, page) = get(broker_b, "/api/v1/topics/t/messages?from=earliest").await;
    let message = json!({
        "topic": "t", "partition": 0, "offset": 0, "timestamp": "1970-01-01T00:00:00.005Z", "timestamp_ms": 5, "key": "7",
        "value": "{\"cakes\":1}", "headers": [{"key": "via", "value": "test"}],
    });
    assert_eq!(
        page,
        json!({"messages": [message], "next": null, "cursor": format!("t~{topic_id_prefix}:0-1")})
    );

    assert_idempotency_key_is_bound_to_first_request(broker_a, broker_b).await;

    let (_, _, events) =
        call(broker_b, "GET /api/v1/topics/t/messages?from=0&limit=2", "accept: text/event-stream\r\n", "")
            .await;
    assert!(
        events.contains(&format!("id: t~{topic_id_prefix}:0-1\nevent: message\ndata: {{\"topic\":\"t\""))
            && events.contains(&format!("id: t~{topic_id_prefix}:0-2\n")),
        "{events}"
    );
    assert!(
        events.contains(&format!("retry: 1000\nid: t~{topic_id_prefix}:0-0\n\n")),
        "an event ID should precede the first message, so that a reconnect misses nothing: {events}"
    );
    let headers = "accept: text/event-stream\r\nlast-event-id: t:0-1\r\n";
    let (_, _, events) = call(broker_a, "GET /api/v1/topics/t/messages?from=0&limit=1", headers, "").await;
    assert!(
        events.contains("a cake") && !events.contains("cakes"),
        "should resume after the last event ID: {events}"
    );
    for id in 1..=3 {
        let (status, health) = get(broker_a, &format!("/api/v1/brokers/{id}/health")).await;
        assert_eq!((status, &health["broker"]), (200, &json!(id)), "{health}");
        assert!(health["components"]["wal"]["history"][0]["status"].is_string(), "{health}");
    }
    assert_eq!(get(broker_a, "/api/v1/brokers/9/health").await.0, 404);
    // Acknowledgements that arrive during a fetch do not make the leader read everything again.
    let (count, value) = (400, "x".repeat(4_000));
    let messages = json!({"topic": "t", "messages": vec![json!({"value": value}); count]});
    assert_eq!(send(broker_a, "POST /api/v1/messages/batch", messages).await.0, 200);
    let before = fetched_bytes(&brokers[leader]).await;
    let mut websocket = open_socket(broker_a, "topic=t&group=g").await;
    for offset in 0..2 + count {
        let delivery = next_frame_with(&mut websocket, "message").await;
        assert_eq!(delivery["message"]["offset"], offset);
        send_frame(&mut websocket, json!({"ack": delivery["ack"]})).await;
    }
    let bytes_read = fetched_bytes(&brokers[leader]).await - before;
    assert!(bytes_read < 4 * count * value.len(), "the leader read {bytes_read} bytes");
    drop(websocket);
    let (_, stats) = get(broker_a, "/api/v1/stats").await;
    assert!(stats["history"].is_array() && stats["records_in_per_second"].is_number(), "{stats}");

    assert_sse_starts_despite_leaderless_partition(&mut brokers, broker_a, leader).await;
    join_all(brokers.into_iter().map(TestBroker::stop)).await;
}

async fn assert_idempotency_key_is_bound_to_first_request(broker_a: SocketAddr, broker_b: SocketAddr) {
    let keyed_headers = format!("{JSON_HEADER}idempotency-key: order-4711\r\n");
    let body = json!({"topic": "t", "value": "a cake"}).to_string();
    let (_, _, stored) = call(broker_a, "POST /api/v1/messages", &keyed_headers, &body).await;
    let (_, _, retried) = call(broker_b, "POST /api/v1/messages", &keyed_headers, &body).await;
    let (mut stored, retried): (Value, Value) =
        (serde_json::from_str(&stored).unwrap(), serde_json::from_str(&retried).unwrap());
    assert_eq!((&stored["offset"], &stored["duplicate"]), (&json!(1), &json!(false)));
    stored["duplicate"] = json!(true);
    assert_eq!(retried, stored, "another broker should return the original response");
    let batch = json!({"topic": "t", "messages": [{"value": "b"}, {"value": "c"}]}).to_string();
    let (status, _, rejected) = call(broker_a, "POST /api/v1/messages/batch", &keyed_headers, &batch).await;
    assert!(status == 422 && rejected.contains("already used for different records"), "{rejected}");
    let other_body = body.replace("a cake", "a pie");
    let (status, _, rejected) = call(broker_a, "POST /api/v1/messages", &keyed_headers, &other_body).await;
    assert!(
        status == 422 && rejected.contains("ALT-3011"),
        "a different record must not be dropped as a duplicate: {rejected}"
    );
}

/// Stops `brokers[leader]`, which leads some partitions of a topic, and checks that an SSE stream for that
/// topic still starts.
async fn assert_sse_starts_despite_leaderless_partition(
    brokers: &mut Vec<TestBroker>,
    address: SocketAddr,
    leader: usize,
) {
    // Browsers never reconnect after a status other than 200, so the stream must start and serve the
    // partitions that have a leader.
    let topic_spec = json!({"name": "u", "partitions": 3, "replication_factor": 1});
    let (_, topic) = send(address, "POST /api/v1/topics", topic_spec).await;
    let partitions = topic["partitions"].as_array().unwrap();
    let available_partition =
        partitions.iter().position(|partition| partition["leader"] != json!(leader + 1)).unwrap();
    assert!(partitions.iter().any(|partition| partition["leader"] == json!(leader + 1)), "{topic}");
    brokers.remove(leader).stop().await;
    let mut stream = TcpStream::connect(address).await.unwrap();
    let request = "GET /api/v1/topics/u/messages HTTP/1.0\r\naccept: text/event-stream\r\n\r\n";
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut received = String::new();
    let mut lines = BufReader::new(stream).lines();
    for expected in ["event: error", "event: message"] {
        while !received.contains(expected) {
            let line = tokio::time::timeout(TEST_TIMEOUT, lines.next_line())
                .await
                .expect("line should be read")
                .unwrap();
            received.push_str(&line.expect("stream should stay open"));
        }
        send(
            address,
            "POST /api/v1/messages",
            json!({"topic": "u", "partition": available_partition, "value": "a cake"}),
        )
        .await;
    }
    assert!(received.starts_with("HTTP/1.0 200"), "{received}");
}

/// A client that received no response can retry safely after a leader change. The leader stops between two
/// requests with the same idempotency key, and the retry is sent to each remaining broker.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idempotency_key_survives_leader_change() {
    let mut brokers = cluster(3).await;
    let first = http(&brokers[0]);
    let topic_spec = json!({"name": "t", "partitions": 1, "replication_factor": 3});
    let (status, topic) = send(first, "POST /api/v1/topics", topic_spec).await;
    assert_eq!(status, 201, "{topic}");
    let keyed_headers = format!("{JSON_HEADER}idempotency-key: order-4711\r\n");
    let body = json!({"topic": "t", "value": "a cake"}).to_string();
    let (status, _, stored) = call(first, "POST /api/v1/messages", &keyed_headers, &body).await;
    assert_eq!(status, 200, "{stored}");
    let (_, topic) = get(first, "/api/v1/topics/t").await;
    let leader = topic["partitions"][0]["leader"].as_u64().expect("leader should be known");
    brokers.remove(usize::try_from(leader - 1).unwrap()).stop().await;
    let expected = stored.replace("\"duplicate\":false", "\"duplicate\":true");
    for broker in &brokers {
        let (status, _, retried) = call(http(broker), "POST /api/v1/messages", &keyed_headers, &body).await;
        assert_eq!((status, &retried), (200, &expected));
    }
    let (_, page) = get(http(&brokers[0]), "/api/v1/topics/t/messages").await;
    assert_eq!(values(&page), ["a cake"]);
    join_all(brokers.into_iter().map(TestBroker::stop)).await;
}

#[tokio::test]
async fn invalid_idempotency_key_does_not_auto_create_topic() {
    let mut config = support::config();
    config.topics.auto_create = true;
    let broker = support::start_with(config).await;
    let body = json!({"topic": "t", "value": "a cake"}).to_string();
    for (key, expected) in [("order 4711", [400, 404]), ("order-4711", [200, 200])] {
        let keyed_headers = format!("{JSON_HEADER}idempotency-key: {key}\r\n");
        let (status, _, response) = call(http(&broker), "POST /api/v1/messages", &keyed_headers, &body).await;
        assert_eq!([status, get(http(&broker), "/api/v1/topics/t").await.0], expected, "{response}");
    }
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_are_selected_by_offset_timestamp_and_content() {
    let broker = start().await;
    let address = http(&broker);
    broker.topic("t", 3).await;
    let messages: Vec<Value> = (0..9)
        .map(|n| {
            let headers = if n % 2 == 0 { json!({"even": "yes"}) } else { json!({}) };
            json!({"value": n.to_string(), "key": (n % 3).to_string(), "partition": n % 3, "timestamp_ms": 1000 + n, "headers": headers})
        })
        .collect();
    let (status, written) =
        send(address, "POST /api/v1/messages/batch", json!({"topic": "t", "messages": messages})).await;
    assert_eq!((status, &written["written"]), (200, &json!(9)), "{written}");
    assert_eq!(
        written["results"][4],
        json!({"partition": 1, "offset": 1, "duplicate": false, "in_memory": true})
    );
    for (query, expected) in [
        ("from=earliest", "012345678"),
        ("from=-4", "5678"),
        ("from=-4&limit=2", "56"),
        ("from=-4&to=-2", "56"),
        ("to=-2", "0123456"),
        ("from=1&to=2", "345"),
        ("from=@1970-01-01T00:00:01.004Z", "45678"),
        ("from=latest", ""),
        ("from=1&to=1", ""),
        ("from=-1000000", "012345678"),
        ("partition=2", "258"),
        ("partition=2&partition=0&limit=3", "023"),
        ("key=1", "147"),
        ("header=even&contains=4", "4"),
        ("header=even:no", ""),
        ("filter=key=1%20and%20header.even", "4"),
        ("filter=key%20~%20*1&limit=2", "14"),
        ("filter=key=9", ""),
    ] {
        let (status, page) = get(address, &format!("/api/v1/topics/t/messages?{query}")).await;
        assert_eq!((status, values(&page).concat().as_str()), (200, expected), "{query}: {page}");
    }
    // For partition 0 the cursor holds only a timestamp, as left by a stream that had not resolved an offset
    // yet. It is encoded as 2⁶² + 1004 ms.
    let (_, page) =
        get(address, &format!("/api/v1/topics/t/messages?from=t:0-{}.1-2.2-3", (1_u64 << 62) + 1_004)).await;
    assert_eq!(values(&page).concat(), "67", "{page}");
    let (mut read, mut from) = (String::new(), json!("earliest"));
    while let Some(next) = from.as_str() {
        let (_, page) = get(address, &format!("/api/v1/topics/t/messages?limit=2&from={next}")).await;
        read.push_str(&values(&page).concat());
        from = page["next"].clone();
    }
    assert_eq!(read, "012345678", "paging should return every message");
    let (_, page) = get(address, "/api/v1/topics/t/messages?from=earliest&limit=2&wait=5s").await;
    assert_eq!((values(&page).len(), &page["next"]), (2, &page["cursor"]), "expected a next page: {page}");
    let (_, _, lines) =
        call(address, "GET /api/v1/topics/t/messages", "accept: application/x-ndjson\r\n", "").await;
    assert_eq!(lines.lines().count(), 9);
    let mut waiting = std::pin::pin!(get(address, "/api/v1/topics/t/messages?from=latest&wait=20s"));
    let page = loop {
        tokio::select! {
            (_, page) = &mut waiting => break page,
            _ = send(address, "POST /api/v1/messages", json!({"topic": "t", "value": "late"})) => {}
        }
    };
    assert!(values(&page).contains(&"late"), "long poll should return the new message: {page}");

    let (_, page) = get(address, "/api/v1/topics/t/messages").await;
    let cursor = page["cursor"].as_str().unwrap();
    assert_eq!(call(address, "DELETE /api/v1/topics/t", "", "").await.0, 200);
    broker.topic("t", 3).await;
    let messages: Vec<Value> = (0..90).map(|n| json!({"value": n.to_string(), "partition": n % 3})).collect();
    send(address, "POST /api/v1/messages/batch", json!({"topic": "t", "messages": messages})).await;
    let (_, page) = get(address, &format!("/api/v1/topics/t/messages?from={cursor}")).await;
    assert_eq!(values(&page).len(), 90, "a recreated topic should be read from its start");
    broker.stop().await;
}

/// Topics can be filtered by label, a protected topic cannot be deleted, and a deleted topic can be restored
/// under an unused name.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn topics_support_labels_protection_and_undelete() {
    let broker = start().await;
    let address = http(&broker);
    let topic_spec =
        json!({"name": "t", "partitions": 1, "labels": {"team": "a&b", "old": ""}, "protected": true});
    let (status, created) = send(address, "POST /api/v1/topics", topic_spec).await;
    assert_eq!(
        (status, &created["labels"]["team"], &created["protected"]),
        (201, &json!("a&b"), &json!(true)),
        "{created}"
    );
    broker.topic("other", 1).await;
    let names = async |query: &str| {
        let (status, found) = get(address, &format!("/api/v1/topics?{query}")).await;
        let names =
            found["topics"].as_array().map(|all| all.iter().map(|entry| entry["name"].clone()).collect());
        names.ok_or(status)
    };
    let none: Vec<Value> = Vec::new();
    for (query, expected) in [
        ("label=team", Ok(vec![json!("t")])),
        ("label=team=a%26b&label=old=", Ok(vec![json!("t")])),
        ("label=team=a", Ok(none.clone())),
        ("label=team&label=new", Ok(none)),
        ("label=-", Err(400)),
    ] {
        assert_eq!(names(query).await, expected, "{query}");
    }
    let (status, _, rejected) = call(address, "DELETE /api/v1/topics/t", "", "").await;
    assert!(status == 409 && rejected.contains("ALT-2108"), "{rejected}");
    let change = json!({"labels": {"old": null, "new": "x"}, "protected": false});
    let (status, changed) = send(address, "PATCH /api/v1/topics/t", change).await;
    assert_eq!((status, &changed["labels"]), (200, &json!({"team": "a&b", "new": "x"})), "{changed}");
    assert_eq!(call(address, "DELETE /api/v1/topics/t", "", "").await.0, 200);

    let (_, deleted) = get(address, "/api/v1/deleted-topics").await;
    let deleted = &deleted["topics"][0];
    assert!(deleted["left_ms"].as_u64() > Some(0) && deleted["labels"]["new"] == "x", "{deleted}");
    let undelete = async |query: &str| {
        let (status, _, body) =
            call(address, &format!("POST /api/v1/topics/t/undelete?{query}"), "", "").await;
        (status, serde_json::from_str::<Value>(&body).unwrap())
    };
    assert_eq!(undelete("id=7").await.0, 400);
    assert_eq!(undelete("id=0190b5a0-0000-7000-8000-000000000001").await.0, 404);
    assert_eq!(undelete("as=other").await.0, 409);
    let (_, planned) = undelete("as=t-old&dry_run=true").await;
    assert_eq!((&planned["status"], &planned["dry_run"]), (&json!("not changed"), &json!(true)));
    let (status, topic) = undelete(&format!("as=t-old&id={}", created["topic_id"].as_str().unwrap())).await;
    assert_eq!(
        (status, &topic["name"], &topic["topic_id"]),
        (200, &json!("t-old"), &created["topic_id"]),
        "{topic}"
    );
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_input_is_rejected_with_error_location() {
    let broker = start().await;
    let address = http(&broker);
    broker.topic("t", 1).await;
    let same_origin = format!("origin: http://{address}\r\n");
    let oversized = format!(r#"{{"topic":"t","value":"{}"}}"#, "x".repeat(2 << 20));
    let headers: serde_json::Map<String, Value> = (0..1001).map(|n| (n.to_string(), json!("x"))).collect();
    let many_headers = json!({"topic": "t", "value": 1, "headers": headers}).to_string();
    let key_with_space = format!("{JSON_HEADER}idempotency-key: a b\r\n");
    let two_keys = format!("{JSON_HEADER}idempotency-key: a\r\nidempotency-key: b\r\n");
    let old_ws_version = "connection: upgrade\r\nupgrade: websocket\r\nsec-websocket-key: eA==\r\nsec-websocket-version: 8\r\n";
    let post = "POST /api/v1/messages";
    for (request_line, headers, body, status, expected_text) in [
        (post, JSON_HEADER, r#"{"topic":"t","valeu":1}"#, 400, "did you mean value?"),
        (post, JSON_HEADER, "{\n\"topic\":7}", 400, "\"pointer\":\"/topic\",\"line\":2"),
        (post, JSON_HEADER, "{", 400, "\"column\":1"),
        (post, JSON_HEADER, r#"{"topic":"t"}"#, 400, "for a null value, set value to null"),
        (post, JSON_HEADER, r#"{"topic":"no","value":1}"#, 404, "ALT-2001"),
        (post, JSON_HEADER, r#"{"topic":"t","value":1,"partition":9}"#, 404, "ALT-2002"),
        (post, JSON_HEADER, oversized.as_str(), 413, "max_batch_bytes"),
        (post, JSON_HEADER, many_headers.as_str(), 400, "at most 1000 headers"),
        (post, JSON_HEADER, r#"{"topic":"a/b","value":1}"#, 404, "ALT-2001"),
        (post, JSON_HEADER, r#"{"topic":"t","value":1,"headers":{"a":1}}"#, 400, "\"pointer\":\"/headers"),
        (post, key_with_space.as_str(), r#"{"topic":"t","value":1}"#, 400, "255 visible ASCII characters"),
        (post, two_keys.as_str(), r#"{"topic":"t","value":1}"#, 400, "more than one Idempotency-Key header"),
        (
            "POST /api/v1/topics/t/messages",
            "altair-partition: ä\r\n",
            "x",
            400,
            "invalid Altair-Partition header: must be a number",
        ),
        ("GET /ws/v1/consume?topic=t", old_ws_version, "", 426, "version 13"),
        (post, "origin: http://evil.example\r\n", "{}", 403, "cross-origin writes"),
        ("POST /api/v1/topics/t/messages", "content-encoding: gzip\r\n", "x", 415, "compressed"),
        ("POST /api/v1/topics", JSON_HEADER, r#"{"name":"a/b"}"#, 400, "ALT-2102"),
        ("POST /api/v1/topics", JSON_HEADER, r#"{"name":"ä"}"#, 400, "ALT-2102"),
        (
            "POST /api/v1/topics",
            JSON_HEADER,
            r#"{"name":"a","partitions":0}"#,
            400,
            "\"pointer\":\"/partitions\"",
        ),
        (
            "POST /api/v1/topics",
            JSON_HEADER,
            r#"{"name":"a","config":{"retentoin":"7d"}}"#,
            400,
            "did you mean retention_ms?",
        ),
        ("PUT /api/v1/topics", JSON_HEADER, "{}", 405, "GET, HEAD, POST"),
        ("GET /api/v1/topics/t/messages?form=earliest", "", "", 400, "did you mean from?"),
        ("GET /api/v1/topics/t/messages?from=yesterday", "", "", 400, "earliest, latest"),
        ("GET /api/v1/topics/t/messages?from=2026-12-21T00:00Z", "", "", 400, "with @: @2026-12-21T00:00Z"),
        ("GET /api/v1/topics/t/messages?limit=0", "", "", 400, "from 1 to 10000"),
        ("GET /api/v1/topics/t/messages?from=5&to=2", "", "", 400, "is before the `from` position"),
        ("GET /api/v1/topics/a%2Fb/messages", "", "", 404, "ALT-2001"),
        ("GET /api/v1/topics/%C3%A4/messages", "", "", 404, "ALT-2001"),
        ("GET /api/v1/groups/none", "", "", 404, "ALT-8002"),
        ("GET /api/v1/brokers/one", "", "", 400, "must be a number"),
        ("GET /ws/v1/consume?topic=t", "", "", 426, "WebSocket"),
    ] {
        let (actual_status, head, response) = call(address, request_line, headers, body).await;
        let body: String = body.chars().take(80).collect();
        assert!(
            actual_status == status && response.contains(expected_text),
            "{request_line} {body}: got {actual_status}, expected {status}: {response}"
        );
        assert!(head.contains("application/problem+json"), "{head}");
    }
    let form = format!("{same_origin}content-type: text/plain\r\n");
    let form = call(address, post, &form, r#"{"topic":"t","value":1}"#).await;
    assert_eq!(form.0, 403, "same-origin form post");
    let page =
        call(address, post, &format!("{same_origin}{JSON_HEADER}"), r#"{"topic":"t","value":1}"#).await;
    assert_eq!(page.0, 200, "same-origin JSON request");
    assert_eq!(get(address, "/api/openapi.json").await.1["openapi"], "3.1.0");
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unbounded_request_is_rejected() {
    let broker = start().await;
    let address = http(&broker);
    let headers = "x-more: 1\r\n".repeat(100);
    assert_eq!(call(address, "GET /api/v1/topics", &headers, "").await.0, 431, "too many headers");
    let long_key = format!("GET /api/v1/topics/t/keys/{} HTTP/1.1\r\nhost: x\r\n\r\n", "k".repeat(100_000));
    for earlier in ["", "GET /health/live HTTP/1.1\r\nhost: x\r\n\r\n"] {
        let response = broker.send_raw(address, format!("{earlier}{long_key}").as_bytes()).await;
        let response = String::from_utf8_lossy(&response);
        assert!(response.contains("problem+json") && response.contains("use gRPC"), "{response}");
    }
    let oversized = b"POST /api/v1/messages/batch HTTP/1.1\r\nhost: x\r\ncontent-length: 99999999\r\n\r\n";
    let rejected = broker.send_raw(address, oversized).await;
    assert!(String::from_utf8_lossy(&rejected).contains("exceeds the limit of 16777216 bytes"));
    let rejected = tokio::time::timeout(TEST_TIMEOUT, send_endless_body(address))
        .await
        .expect("body should be rejected");
    assert!(rejected.starts_with("HTTP/1.1 413") && rejected.contains("problem+json"), "{rejected}");
    broker.stop().await;
}

/// Sends a chunked request body that never ends and returns the response head.
async fn send_endless_body(address: SocketAddr) -> String {
    let (mut reader, mut writer) = TcpStream::connect(address).await.unwrap().into_split();
    let sending = async {
        let head = "POST /api/v1/messages HTTP/1.1\r\nhost: x\r\ntransfer-encoding: chunked\r\n\r\n";
        let mut sent = writer.write_all(head.as_bytes()).await;
        let chunk = format!("10000\r\n{}\r\n", " ".repeat(1 << 16));
        while sent.is_ok() {
            sent = writer.write_all(chunk.as_bytes()).await;
        }
        std::future::pending().await
    };
    let reading = async {
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            head.push(reader.read_u8().await.expect("should get a response").into());
        }
        head
    };
    tokio::select! {
        head = reading => head,
        () = sending => unreachable!("the sender never finishes"),
    }
}

/// A request body that arrives too slowly is a client error (408) and has no effect. The test sends one byte
/// at a time, to an endpoint that expects a body and to one that does not.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_request_body_returns_408() {
    let broker = start().await;
    let address = http(&broker);
    let trickle = async |request_line: &str| {
        let (mut reader, mut writer) = TcpStream::connect(address).await.unwrap().into_split();
        let sending = async {
            let head = format!("{request_line} HTTP/1.1\r\nhost: x\r\ncontent-length: 60000\r\n\r\n");
            let mut sent = writer.write_all(head.as_bytes()).await;
            while sent.is_ok() {
                tokio::time::sleep(std::time::Duration::from_millis(200)).await;
                sent = writer.write_all(b" ").await;
            }
            std::future::pending().await
        };
        let mut status = [0; 12];
        tokio::select! {
            read = reader.read_exact(&mut status) => read.expect("should get a response"),
            () = sending => unreachable!("the sender never finishes"),
        };
        assert_eq!(&status, b"HTTP/1.1 408", "{request_line}");
    };
    let both = async { tokio::join!(trickle("POST /api/v1/messages"), trickle("GET /api/v1/topics")) };
    tokio::time::timeout(TEST_TIMEOUT, both).await.expect("both should get a response");
    broker.stop().await;
}

/// A slow consumer blocks only itself and misses nothing. An SSE stream and a WebSocket each request more
/// data than all buffers can hold, and are read only after other clients have produced and consumed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unread_stream_does_not_block_other_clients() {
    const MESSAGES: usize = 32;
    const BYTES: usize = 512 << 10;
    let broker = start().await;
    let address = http(&broker);
    broker.topic("t", 1).await;
    let big = json!({"topic": "t", "value": "x".repeat(BYTES)});
    for _ in 0..MESSAGES {
        let (status, written) = send(address, "POST /api/v1/messages", big.clone()).await;
        assert_eq!(status, 200, "{written}");
    }
    let mut events = TcpStream::connect(address).await.unwrap();
    let request_line = format!("GET /api/v1/topics/t/messages?from=earliest&limit={MESSAGES}");
    let request = format!("{request_line} HTTP/1.0\r\naccept: text/event-stream\r\n\r\n");
    events.write_all(request.as_bytes()).await.unwrap();
    events.readable().await.unwrap();
    let mut websocket = open_socket(address, "topic=t&from=earliest").await;
    next_frame_with(&mut websocket, "message").await;

    send(address, "POST /api/v1/messages", json!({"topic": "t", "value": "a cake"})).await;
    assert_eq!(values(&get(address, "/api/v1/topics/t/messages?from=-1").await.1), ["a cake"]);
    let fetched = fetched_bytes(&broker).await;
    assert!(fetched < 2 * MESSAGES * BYTES, "read {fetched} bytes for stalled clients");

    let mut received = String::new();
    tokio::time::timeout(TEST_TIMEOUT, events.read_to_string(&mut received))
        .await
        .expect("stream should end")
        .unwrap();
    assert_eq!(received.matches("event: message").count(), MESSAGES);
    for offset in 1..MESSAGES {
        assert_eq!(next_frame_with(&mut websocket, "message").await["message"]["offset"], offset);
    }
    broker.stop().await;
}

/// The broker serializes a stream incrementally instead of far ahead of the client. Each serialized buffer
/// arrives as one HTTP chunk.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_stream_is_sent_in_small_chunks() {
    const PARTITIONS: usize = 16;
    let broker = start().await;
    let address = http(&broker);
    broker.topic("t", 16).await;
    let big = |partition| json!({"value": "x".repeat(100_000), "partition": partition});
    let messages: Vec<Value> = (0..PARTITIONS).map(big).collect();
    send(address, "POST /api/v1/messages/batch", json!({"topic": "t", "messages": messages})).await;
    for accept in ["text/event-stream", "application/x-ndjson"] {
        let request_line = format!("GET /api/v1/topics/t/messages?from=earliest&limit={PARTITIONS} HTTP/1.1");
        let request = format!("{request_line}\r\nhost: x\r\nconnection: close\r\naccept: {accept}\r\n\r\n");
        let response = String::from_utf8(broker.send_raw(address, request.as_bytes()).await).unwrap();
        let (_, mut rest) = response.split_once("\r\n\r\n").unwrap();
        let (mut lengths, mut messages) = (Vec::new(), 0);
        while let Some((length, chunk)) = rest.split_once("\r\n").filter(|(length, _)| *length != "0") {
            let length = usize::from_str_radix(length, 16).unwrap();
            messages += chunk[..length].matches("\"topic\"").count();
            lengths.push(length);
            rest = &chunk[length + 2..];
        }
        assert_eq!(messages, PARTITIONS, "{accept}");
        assert!(lengths.iter().all(|length| *length < 500_000), "{accept}: {lengths:?}");
    }
    broker.stop().await;
}

/// Messages are returned in approximate timestamp order across any number of partitions. The test writes more
/// than fits in one response, round-robin.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_are_merged_across_partitions_by_timestamp() {
    const PARTITIONS: i64 = 40;
    let broker = start().await;
    let address = http(&broker);
    broker.topic("t", 40).await;
    for round in 0..20 {
        let value = "x".repeat(8_000);
        let message = |partition| json!({"value": value, "partition": partition, "timestamp_ms": 1 + round * PARTITIONS + partition});
        let messages: Vec<Value> = (0..PARTITIONS).map(message).collect();
        send(address, "POST /api/v1/messages/batch", json!({"topic": "t", "messages": messages})).await;
    }
    let (_, page) = get(address, "/api/v1/topics/t/messages?from=earliest&limit=100").await;
    let timestamps =
        page["messages"].as_array().unwrap().iter().map(|message| message["timestamp_ms"].as_i64().unwrap());
    assert_eq!(timestamps.collect::<Vec<_>>(), (1..=100).collect::<Vec<_>>());
    broker.stop().await;
}

/// Returns the total number of bytes that the broker has fetched for clients.
async fn fetched_bytes(broker: &TestBroker) -> usize {
    let metrics = broker.get("/metrics").await.1;
    let fetched = metrics.lines().find_map(|line| line.strip_prefix("altair_fetched_bytes_total "));
    fetched.expect("metric should exist").parse().unwrap()
}

type TestWebSocket = WebSocketStream<TcpStream>;

/// Opens a WebSocket with a 64 KiB frame limit, so the broker must fragment large messages.
pub async fn open_socket(address: SocketAddr, query: &str) -> TestWebSocket {
    let stream = TcpStream::connect(address).await.unwrap();
    let url = format!("ws://{address}/ws/v1/consume?{query}");
    let config = WebSocketConfig::default().max_frame_size(Some(1 << 16));
    tokio_tungstenite::client_async_with_config(url, stream, Some(config))
        .await
        .expect("handshake should succeed")
        .0
}

/// Returns the next text frame, parsed as JSON.
pub async fn next_frame(socket: &mut TestWebSocket) -> Value {
    let receive = async {
        loop {
            if let Message::Text(text) =
                socket.next().await.expect("socket should be open").expect("frame should arrive")
            {
                return serde_json::from_str(&text).unwrap();
            }
        }
    };
    tokio::time::timeout(TEST_TIMEOUT, receive).await.expect("frame should arrive in time")
}

/// Returns the next frame that contains `field`. Panics on an unexpected error frame.
async fn next_frame_with(socket: &mut TestWebSocket, field: &str) -> Value {
    let receive = async {
        loop {
            let frame = next_frame(socket).await;
            if frame.get(field).is_some() {
                return frame;
            }
            assert!(frame.get("error").is_none(), "{frame}");
        }
    };
    tokio::time::timeout(TEST_TIMEOUT, receive)
        .await
        .unwrap_or_else(|_| panic!("timed out waiting for {field}"))
}

async fn send_frame(socket: &mut TestWebSocket, payload: Value) {
    socket.send(Message::text(payload.to_string())).await.unwrap();
}

/// A group member that starts at `latest` still receives every message of a topic that is created later.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn websocket_group_member_reads_new_topics_from_the_start() {
    let broker = start().await;
    let address = http(&broker);
    broker.topic("shop.a", 1).await;
    let mut writer = open_socket(address, "topic=shop.a").await;
    let mut member = open_socket(address, "pattern=shop.*&group=g&from=latest").await;
    while broker.get("/api/v1/groups").await.1.contains("[]") {
        tokio::time::sleep(std::time::Duration::from_millis(10)).await;
    }
    broker.topic("shop.b", 1).await;
    send_frame(&mut writer, json!({"produce": {"topic": "shop.b", "value": "first"}})).await;
    assert_eq!(next_frame_with(&mut member, "message").await["message"]["value"], "first");
    broker.stop().await;
}

/// A group member consumes, acknowledges and leaves. The next member resumes after the last acknowledged
/// message.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn websocket_produces_consumes_and_commits_group_offsets() {
    let broker = start().await;
    let address = http(&broker);
    broker.topic("t", 1).await;
    let mut first = open_socket(address, "topic=t&group=g").await;
    for n in 0..3 {
        send_frame(&mut first, json!({"produce": {"topic": "t", "value": n}, "id": n})).await;
        let produced = next_frame_with(&mut first, "produced").await;
        assert_eq!((&produced["id"], &produced["produced"]["offset"]), (&json!(n), &json!(n)));
    }
    drop(first);
    let mut second = open_socket(address, "topic=t&group=g").await;
    for n in 0..2 {
        let delivery = next_frame_with(&mut second, "message").await;
        assert_eq!(
            (&delivery["message"]["value"], &delivery["ack"]),
            (&json!(n.to_string()), &json!(format!("t/0@{n}")))
        );
    }
    send_frame(&mut second, json!({"ack": "t/0@999999"})).await;
    assert!(
        next_frame_with(&mut second, "error").await["error"]["detail"]
            .as_str()
            .unwrap()
            .contains("offset 999999: it is beyond the end")
    );
    send_frame(&mut second, json!({"ack": "t/0@1"})).await;
    second.close(Some(CloseFrame { code: CloseCode::Normal, reason: "".into() })).await.unwrap();
    let mut last = None;
    while let Some(frame) = second.next().await {
        last = Some(frame.expect("socket should close cleanly"));
    }
    assert!(matches!(last, Some(Message::Close(Some(end))) if end.code == CloseCode::Normal));
    let mut third = open_socket(address, "topic=t&group=g").await;
    assert_eq!(next_frame_with(&mut third, "message").await["ack"], "t/0@2");
    let (_, groups) = get(address, "/api/v1/groups?name=g").await;
    assert_eq!((&groups["groups"][0]["lag_records"], &groups["next"]), (&json!(1), &Value::Null), "{groups}");
    let (_, lag) = get(address, "/api/v1/groups/g/lag").await;
    assert_eq!((&lag["lag_records"], &lag["partitions"][0]["committed_offset"]), (&json!(1), &json!(2)));

    let mut standalone = open_socket(address, "pattern=*&from=earliest").await;
    let id = next_frame_with(&mut standalone, "message").await["id"].as_str().unwrap().to_owned();
    assert!(id.starts_with("t~") && id.ends_with(":0-1"), "{id}");
    let mut resumed = open_socket(address, &format!("topic=t&last_event_id={id}")).await;
    assert_eq!(next_frame_with(&mut resumed, "message").await["message"]["offset"], 1);
    send_frame(&mut resumed, json!({"ack": "t/0@1"})).await;
    assert!(
        next_frame_with(&mut resumed, "error").await["error"]["hint"].as_str().unwrap().contains("group=")
    );
    send_frame(&mut resumed, json!({"produce": {"topic": "t", "valeu": 1}, "id": 7})).await;
    let rejected = next_frame_with(&mut resumed, "error").await;
    assert_eq!((&rejected["id"], &rejected["error"]["status"]), (&json!(7), &json!(400)), "{rejected}");
    broker.stop().await;
}

/// The group commits past messages that the WebSocket's filter skips, but never past an unacknowledged
/// message.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn websocket_commits_past_filtered_messages() {
    let broker = start().await;
    let address = http(&broker);
    broker.topic("t", 1).await;
    let messages: Vec<Value> = ["a", "b", "a", "b", "b"].map(|key| json!({"key": key, "value": 1})).into();
    send(address, "POST /api/v1/messages/batch", json!({"topic": "t", "messages": messages})).await;
    let wait_for_commit = async |expected: u64| {
        let deadline = tokio::time::Instant::now() + TEST_TIMEOUT;
        loop {
            let (_, lag) = get(address, "/api/v1/groups/g/lag").await;
            if lag["partitions"][0]["committed_offset"] == expected {
                return;
            }
            assert!(tokio::time::Instant::now() < deadline, "{lag}");
            tokio::time::sleep(std::time::Duration::from_millis(50)).await;
        }
    };
    let mut member = open_socket(address, "topic=t&group=g&filter=key=a").await;
    for offset in [0, 2] {
        assert_eq!(next_frame_with(&mut member, "message").await["message"]["offset"], offset);
    }
    send_frame(&mut member, json!({"ack": "t/0@0"})).await;
    wait_for_commit(1).await;
    send_frame(&mut member, json!({"ack": "t/0@2"})).await;
    wait_for_commit(5).await;
    broker.stop().await;
}

/// The close frame identifies the WebSocket protocol violation. The test sends raw frames that no library
/// would produce.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn websocket_protocol_violation_is_reported_in_close_frame() {
    let broker = start().await;
    broker.topic("t", 1).await;
    let unmasked: &[u8] = &[0x81, 0x02, b'{', b'}'];
    let reserved: &[u8] = &[0x83, 0x80, 0, 0, 0, 0];
    let invalid_utf8: &[u8] = &[0x81, 0x81, 0, 0, 0, 0, 0xff];
    // Declares a 4 GiB frame but sends only its beginning.
    let oversized = &[&[0x81, 0xff, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 0], [b' '; 100_000].as_slice()].concat();
    for (bytes, code, expected_reason) in [
        (unmasked, 1002, "unmasked"),
        (reserved, 1002, "3"),
        (invalid_utf8, 1007, "UTF-8"),
        (oversized, 1009, "16777216"),
    ] {
        let mut websocket = open_socket(http(&broker), "topic=t").await;
        websocket.get_mut().write_all(bytes).await.unwrap();
        let wait_for_close = async {
            loop {
                if let Message::Close(Some(close)) =
                    websocket.next().await.expect("close frame should arrive").unwrap()
                {
                    return close;
                }
            }
        };
        let close = tokio::time::timeout(TEST_TIMEOUT, wait_for_close).await.expect("socket should close");
        assert!(u16::from(close.code) == code && close.reason.contains(expected_reason), "{code}: {close:?}");
    }
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn websocket_receives_records_while_its_broker_transfers_leaderships() {
    let mut brokers = cluster(3).await;
    let topic = json!({"name": "t", "partitions": 3, "replication_factor": 3});
    assert_eq!(send(http(&brokers[0]), "POST /api/v1/topics", topic).await.0, 201);
    crate::support::health::wait_until_healthy(&brokers[0]).await;
    let stopping = brokers.remove(2);
    let (mut websocket, api) = (open_socket(http(&stopping), "topic=t").await, stopping.node.api().clone());
    next_frame_with(&mut websocket, "caught_up").await;
    // The shutdown pauses until it is polled again.
    let mut shutdown = stopping.node.shutdown(TEST_TIMEOUT);
    assert!(futures::poll!(&mut shutdown).is_pending());
    assert_eq!(api.readiness().unwrap_err(), "the broker is stopping");
    send(http(&brokers[0]), "POST /api/v1/messages", json!({"topic": "t", "value": "v"})).await;
    assert_eq!(next_frame_with(&mut websocket, "message").await["message"]["value"], "v");
    shutdown.await;
}

/// Until a stopping broker closes a WebSocket, it keeps processing frames such as acknowledgements.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn websocket_frames_are_processed_during_graceful_shutdown() {
    let broker = start().await;
    broker.topic("t", 1).await;
    let mut websocket = open_socket(http(&broker), "topic=t").await;
    next_frame_with(&mut websocket, "caught_up").await;
    broker.node.api().access.begin_shutdown();
    // By the last iteration, the connection has observed the shutdown.
    for id in 1..=100 {
        send_frame(&mut websocket, json!({"ack": "t/0@0", "id": id})).await;
        assert_eq!(next_frame(&mut websocket).await["id"], id);
    }
    broker.stop().await;
}

/// A group must not wait for members that have disconnected. The sockets close before they can finish
/// joining, and the session timeout is longer than the test.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn immediately_closed_websocket_leaves_no_group_member() {
    let mut config = support::config();
    config.groups.session_timeout_ms = 600_000;
    let broker = support::start_with(config).await;
    let address = http(&broker);
    broker.topic("t", 1).await;
    for _ in 0..10 {
        drop(open_socket(address, "topic=t&group=g").await);
    }
    send(address, "POST /api/v1/messages", json!({"topic": "t", "value": "a cake"})).await;
    let mut last = open_socket(address, "topic=t&group=g").await;
    assert_eq!(next_frame_with(&mut last, "message").await["ack"], "t/0@0");
    broker.stop().await;
}

/// Consumers are notified as soon as their topic is deleted, not when their pending fetch returns. The test
/// uses each kind of consumer, caught up and idle.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn consumers_are_notified_immediately_of_topic_deletion() {
    const NOTIFY_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(8);
    let broker = start().await;
    let address = http(&broker);
    for topic in ["old.a", "old.b"] {
        broker.topic(topic, 2).await;
    }
    let mut events = TcpStream::connect(address).await.unwrap();
    let request = "GET /api/v1/topics/old.a/messages HTTP/1.0\r\naccept: text/event-stream\r\n\r\n";
    events.write_all(request.as_bytes()).await.unwrap();
    let mut events = BufReader::new(events);
    let mut received = String::new();
    while !received.contains("caught up") {
        events.read_line(&mut received).await.unwrap();
    }
    let (mut standalone, mut member) =
        (open_socket(address, "topic=old.a").await, open_socket(address, "topic=old.a&group=g").await);
    let mut by_pattern = open_socket(address, "pattern=old.*").await;
    for websocket in [&mut standalone, &mut member, &mut by_pattern] {
        next_frame_with(websocket, "caught_up").await;
    }
    assert_eq!(call(address, "DELETE /api/v1/topics/old.a", "", "").await.0, 200);
    let notified = async {
        events.read_to_string(&mut received).await.unwrap();
        assert!(received.contains("event: error") && received.contains("ALT-2001"), "{received}");
        for websocket in [&mut standalone, &mut member] {
            assert_eq!(next_frame(websocket).await["error"]["code"], "ALT-2001");
        }
    };
    tokio::time::timeout(NOTIFY_TIMEOUT, notified).await.expect("consumers should be notified");
    send(address, "POST /api/v1/messages", json!({"topic": "old.b", "value": "a cake"})).await;
    assert_eq!(
        next_frame(&mut by_pattern).await["message"]["topic"],
        "old.b",
        "a pattern consumer should continue"
    );
    broker.stop().await;
}

/// The REST API rejects a commit past the end of a partition, which is most likely a mistake. Commits from
/// released clients are unaffected.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commit_past_end_offset_is_rejected() {
    let broker = start().await;
    let address = http(&broker);
    broker.topic("t", 2).await;
    let messages = json!({"topic": "t", "messages": vec![json!({"value": "a cake", "partition": 0}); 3]});
    send(address, "POST /api/v1/messages/batch", messages).await;
    let commit = |offsets: [u64; 2]| {
        let offsets = [0, 1]
            .map(|partition| json!({"topic": "t", "partition": partition, "offset": offsets[partition]}));
        send(address, "POST /api/v1/groups/g/offsets", json!({"offsets": offsets}))
    };
    let (status, rejected) = commit([4, 1]).await;
    assert_eq!((status, rejected["code"].as_str()), (416, Some("ALT-4001")), "{rejected}");
    assert_eq!(commit([3, 0]).await.0, 200, "the end offsets are valid");
    let (status, mixed) = commit([3, 1]).await;
    assert_eq!((status, &mixed["offsets"][0]["offset"]), (207, &json!(3)), "{mixed}");
    assert_eq!(mixed["refused"][0]["error"]["code"], "ALT-4001", "{mixed}");
    broker.stop().await;
}

/// Messages keep the order in which a WebSocket sent them. The test pipelines many messages through a
/// non-leader, to a topic that accepts only small batches.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn websocket_produce_preserves_order() {
    let brokers = cluster(3).await;
    let topic_spec =
        json!({"name": "t", "partitions": 1, "replication_factor": 1, "config": {"max_batch_bytes": "1KiB"}});
    let (status, topic) = send(http(&brokers[0]), "POST /api/v1/topics", topic_spec).await;
    assert_eq!(status, 201, "{topic}");
    let leader = usize::try_from(topic["partitions"][0]["leader"].as_u64().unwrap() - 1).unwrap();
    let mut websocket = open_socket(http(&brokers[(leader + 1) % 3]), "topic=t").await;
    for round in 0..10 {
        let numbers = round * 100..(round + 1) * 100;
        for number in numbers.clone() {
            let message = json!({"topic": "t", "key": "7", "value": "x".repeat(number % 200)});
            send_frame(&mut websocket, json!({"produce": message, "id": number})).await;
        }
        for number in numbers {
            let produced = next_frame_with(&mut websocket, "produced").await;
            assert_eq!((&produced["id"], &produced["produced"]["offset"]), (&json!(number), &json!(number)));
        }
    }
    send_frame(&mut websocket, json!({"produce": {"topic": "t", "value": "x".repeat(2_000)}, "id": "large"}))
        .await;
    assert_eq!(next_frame_with(&mut websocket, "error").await["id"], "large");
    join_all(brokers.into_iter().map(TestBroker::stop)).await;
}

/// A rejected message does not fail the messages sent with it. The test pipelines one keyless message among
/// keyed ones to a compacted topic.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn websocket_rejects_only_the_invalid_message() {
    let broker = start().await;
    let topic_spec = json!({"name": "t", "partitions": 1, "config": {"cleanup_policy": "compact"}});
    assert_eq!(send(http(&broker), "POST /api/v1/topics", topic_spec).await.0, 201);
    let mut websocket = open_socket(http(&broker), "topic=t").await;
    for number in 0..8 {
        let key = (number != 3).then_some("k");
        send_frame(
            &mut websocket,
            json!({"produce": {"topic": "t", "key": key, "value": number}, "id": number}),
        )
        .await;
    }
    let mut rejected = Vec::new();
    for _ in 0..8 {
        let response = loop {
            let response = next_frame(&mut websocket).await;
            if response.get("produced").or(response.get("error")).is_some() {
                break response;
            }
        };
        rejected.extend(response.get("error").map(|_| response["id"].clone()));
    }
    assert_eq!(rejected, [json!(3)]);
    broker.stop().await;
}

/// A retried request returns the stored message's timestamp, even if the topic uses append time.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retried_request_returns_original_append_time() {
    let broker = start().await;
    let topic_spec = json!({"name": "t", "partitions": 1, "config": {"timestamp_type": "append"}});
    assert_eq!(send(http(&broker), "POST /api/v1/topics", topic_spec).await.0, 201);
    let body = json!({"topic": "t", "value": "x", "timestamp_ms": 1_000}).to_string();
    let keyed_headers = format!("{JSON_HEADER}idempotency-key: one\r\n");
    let mut timestamps = Vec::new();
    for _ in 0..2 {
        let (status, _, response) = call(http(&broker), "POST /api/v1/messages", &keyed_headers, &body).await;
        assert_eq!(status, 200, "{response}");
        timestamps.push(serde_json::from_str::<Value>(&response).unwrap()["timestamp_ms"].clone());
    }
    assert!(timestamps[0] == timestamps[1] && timestamps[0] != json!(1_000), "{timestamps:?}");
    broker.stop().await;
}

/// When a partition moves to another member, that member starts after all acknowledged messages.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acknowledged_messages_are_not_redelivered_after_rebalance() {
    const MESSAGES: usize = 200;
    let broker = start().await;
    let address = http(&broker);
    broker.topic("t", 2).await;
    broker.topic("other", 1).await;
    let messages: Vec<Value> = (0..MESSAGES).map(|n| json!({"value": n, "partition": n % 2})).collect();
    send(address, "POST /api/v1/messages/batch", json!({"topic": "t", "messages": messages})).await;
    let mut first = open_socket(address, "topic=t&group=g").await;
    for _ in 0..MESSAGES {
        let delivery = next_frame_with(&mut first, "message").await;
        send_frame(&mut first, json!({"ack": delivery["ack"]})).await;
    }
    // The response to this frame proves that the broker has processed all earlier frames.
    send_frame(&mut first, json!({"produce": {"topic": "other", "value": 1}})).await;
    next_frame_with(&mut first, "produced").await;
    let mut second = open_socket(address, "topic=t&group=g").await;
    assert_eq!(
        next_frame(&mut second).await,
        json!({"caught_up": true}),
        "the new member should have a partition with nothing left to read"
    );
    broker.stop().await;
}

/// A pattern subscription discovers new topics even if its existing topics are never idle.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn websocket_discovers_new_topic_while_another_is_busy() {
    let broker = start().await;
    let address = http(&broker);
    broker.topic("new.a", 1).await;
    let mut websocket = open_socket(address, "pattern=new.*").await;
    broker.topic("new.b", 1).await;
    send(address, "POST /api/v1/messages", json!({"topic": "new.b", "value": "a cake"})).await;
    let find_topic = async {
        loop {
            send(address, "POST /api/v1/messages", json!({"topic": "new.a", "value": "busy"})).await;
            if next_frame_with(&mut websocket, "message").await["message"]["topic"] == "new.b" {
                return;
            }
        }
    };
    tokio::time::timeout(TEST_TIMEOUT, find_topic).await.expect("new topic should be consumed");
    broker.stop().await;
}

/// An empty key or header value is distinct from a null one, on both produce and consume.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn null_and_empty_values_are_distinct() {
    let broker = start().await;
    let address = http(&broker);
    broker.topic("t", 1).await;
    let headers = json!([{"key": "none", "value": null}, {"key": "empty", "value": ""}]);
    let batch = json!({"topic": "t", "messages": [
        {"value": "a", "key": "a"}, {"value": "b", "key": "", "headers": headers}, {"value": "c"},
    ]});
    assert_eq!(send(address, "POST /api/v1/messages/batch", batch).await.0, 200);
    for (query, expected) in
        [("key=", "b"), ("header=none", "b"), ("header=none:", ""), ("header=empty:", "b")]
    {
        let (_, page) = get(address, &format!("/api/v1/topics/t/messages?{query}")).await;
        assert_eq!(values(&page).concat(), expected, "{query}");
    }
    let (_, page) = get(address, "/api/v1/topics/t/messages").await;
    assert_eq!(page["messages"][1]["headers"], headers);
    let query = pb::FetchRequest {
        partitions: vec![pb::PartitionFetch { topic: "t".into(), max_bytes: 1 << 20, ..Default::default() }],
        plain: true,
        ..Default::default()
    };
    let read = broker.broker().await.fetch(query).await.unwrap().into_inner();
    let mut record = read.partitions[0].records[1].record.clone().unwrap();
    let is_null: Vec<bool> =
        record.take_headers().iter().map(|(_, value)| wire::record::is_null(value)).collect();
    assert_eq!(is_null, [true, false], "over gRPC");
    broker.stop().await;
}

/// A consumer that resumes too late is told which offsets were deleted in the meantime. Each kind of consumer
/// resumes after the first message.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn consumers_are_notified_of_deleted_offsets() {
    let broker = start().await;
    let address = http(&broker);
    broker.topic("t", 1).await;
    let messages: Vec<Value> = (0..9).map(|n| json!({"value": n})).collect();
    send(address, "POST /api/v1/messages/batch", json!({"topic": "t", "messages": messages})).await;
    let mut member = open_socket(address, "topic=t&group=g").await;
    let first = next_frame_with(&mut member, "message").await;
    send_frame(&mut member, json!({"ack": first["ack"]})).await;
    member.close(None).await.unwrap();
    while member.next().await.is_some() {}
    let context = RequestContext::anonymous("test", Instant::now() + TEST_TIMEOUT);
    let partition = TopicPartition { topic: "t".into(), partition: PartitionIndex(0) };
    broker.node.api().records.delete_records(&context, partition, Some(Offset(5))).await.unwrap();

    let missed = json!({"topic": "t", "partition": 0, "from": 1, "to": 5});
    let sse_headers = "accept: text/event-stream\r\nlast-event-id: t:0-1\r\n";
    let (_, _, events) = call(address, "GET /api/v1/topics/t/messages?limit=1", sse_headers, "").await;
    let event_types: Vec<&str> = events.lines().filter(|line| line.starts_with("event: ")).collect();
    assert_eq!(event_types, ["event: missed", "event: message"]);
    let data = events.lines().find_map(|line| line.strip_prefix("data: ")).unwrap();
    assert_eq!(serde_json::from_str::<Value>(data).unwrap(), missed);
    let (_, page) = get(address, "/api/v1/topics/t/messages?from=t:0-1").await;
    assert_eq!((&page["missed"], values(&page).concat().as_str()), (&json!([missed]), "5678"), "{page}");
    for query in ["topic=t&last_event_id=t:0-1", "topic=t&group=g"] {
        let mut websocket = open_socket(address, query).await;
        assert_eq!(next_frame_with(&mut websocket, "missed").await["missed"], missed, "{query}");
        assert_eq!(next_frame_with(&mut websocket, "message").await["message"]["offset"], 5, "{query}");
    }
    let (_, page) = get(address, "/api/v1/topics/t/messages").await;
    assert_eq!((page.get("missed"), values(&page).len()), (None, 4), "a new consumer has missed nothing");
    broker.stop().await;
}

/// A consumer that resumes on a topic that was recreated with fewer messages restarts at the first message.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cursor_past_the_end_restarts_at_first_message() {
    let broker = start().await;
    let address = http(&broker);
    broker.topic("t", 1).await;
    send(address, "POST /api/v1/messages", json!({"topic": "t", "value": "a cake"})).await;
    let request_line = "GET /api/v1/topics/t/messages?limit=1&last_event_id=t:0-9";
    let (status, _, events) = call(address, request_line, "accept: text/event-stream\r\n", "").await;
    assert!(status == 200 && events.contains("a cake"), "{events}");
    let (_, page) = get(address, "/api/v1/topics/t/messages?from=t:0-9").await;
    assert_eq!(values(&page), ["a cake"]);
    broker.stop().await;
}

/// An SSE stream delivers messages produced after it started, and does not delay broker shutdown.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sse_delivers_new_messages_and_ends_on_shutdown() {
    let broker = start().await;
    let address = http(&broker);
    broker.topic("t", 2).await;
    let mut stream = TcpStream::connect(address).await.unwrap();
    let request = "GET /api/v1/topics/t/messages HTTP/1.0\r\naccept: text/event-stream\r\n\r\n";
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut lines = BufReader::new(stream).lines();
    let mut read_until = async |expected: &str| loop {
        let line = tokio::time::timeout(TEST_TIMEOUT, lines.next_line())
            .await
            .expect("line should be read")
            .unwrap();
        match line {
            Some(line) if line.contains(expected) => return true,
            Some(_) => {}
            None => return false,
        }
    };
    assert!(read_until("caught up").await);
    for value in ["<b>one</b>", "two"] {
        send(address, "POST /api/v1/messages", json!({"topic": "t", "value": value})).await;
        assert!(read_until(value).await);
    }
    send(address, "PATCH /api/v1/topics/t", json!({"partitions": 3})).await;
    send(address, "POST /api/v1/messages", json!({"topic": "t", "partition": 2, "value": "three"})).await;
    {
        let mut find_record = std::pin::pin!(read_until("three"));
        let busy = json!({"topic": "t", "partition": 0, "value": "busy"});
        let is_found = loop {
            tokio::select! {
                is_found = &mut find_record => break is_found,
                _ = send(address, "POST /api/v1/messages", busy.clone()) => {}
            }
        };
        assert!(is_found, "the stream should include a partition that was added later");
    }
    let ((), matched) = tokio::join!(broker.stop(), read_until("nothing says this"));
    assert!(!matched);
}
