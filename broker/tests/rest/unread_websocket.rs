//! WebSocket clients that have not read what the broker has sent.

use futures::SinkExt as _;
use serde_json::{Value, json};
use tokio_tungstenite::tungstenite::Message;

use super::{TestWebSocket, next_frame, open_socket, send_frame, values};
use crate::support::rest::{get, http, send};
use crate::support::{TestBroker, poll_until, start};

const BACKLOG_RECORDS: u64 = 32;

/// Returns a member that has read one record of a backlog and committed all of them, one at a time. The backlog is larger
/// than all buffers, and each record takes several frames.
async fn member_with_full_connection(broker: &TestBroker) -> TestWebSocket {
    let address = http(broker);
    broker.topic("t", 1).await;
    broker.topic("results", 1).await;
    let record = json!({"topic": "t", "value": "x".repeat(512 << 10)});
    for _ in 0..BACKLOG_RECORDS {
        assert_eq!(send(address, "POST /api/v1/messages", record.clone()).await.0, 200);
    }
    let mut member = open_socket(address, "topic=t&group=g").await;
    assert_eq!(next_frame(&mut member).await["ack"], "t/0@0");
    for offset in 0..BACKLOG_RECORDS {
        send_frame(&mut member, json!({"ack": format!("t/0@{offset}")})).await;
        let lag = async || get(address, "/api/v1/groups/g/lag").await.1;
        poll_until(lag, |lag| lag["partitions"][0]["committed_offset"] == offset + 1).await;
    }
    member
}

fn produce_request(value: &str) -> Value {
    json!({"produce": {"topic": "results", "value": value}, "id": value})
}

async fn wait_for_results(broker: &TestBroker, expected: &[&str]) {
    let results = async || get(http(broker), "/api/v1/topics/results/messages?from=earliest").await.1;
    poll_until(results, |page| values(page) == expected).await;
}

/// A member with a slow handler has a full connection for as long as its backlog lasts.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_are_handled_while_deliveries_wait() {
    let broker = start().await;
    let mut member = member_with_full_connection(&broker).await;
    send_frame(&mut member, json!({"ack": "no token", "id": "invalid"})).await;
    send_frame(&mut member, produce_request("valid")).await;
    wait_for_results(&broker, &["valid"]).await;

    let (mut offsets, mut response_ids) = (Vec::new(), Vec::new());
    while offsets.last() != Some(&(BACKLOG_RECORDS - 1)) || response_ids.len() < 2 {
        let frame = next_frame(&mut member).await;
        offsets.extend(frame["message"]["offset"].as_u64());
        response_ids.extend(frame.get("id").cloned());
    }
    assert_eq!(offsets, Vec::from_iter(1..BACKLOG_RECORDS));
    assert_eq!(response_ids, ["invalid", "valid"]);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn records_sent_before_a_close_are_written() {
    let broker = start().await;
    let mut member = member_with_full_connection(&broker).await;
    let results = ["first", "second", "third"];
    for value in results {
        member.feed(Message::text(produce_request(value).to_string())).await.unwrap();
    }
    member.send(Message::Close(None)).await.unwrap();
    wait_for_results(&broker, &results).await;
    broker.stop().await;
}
