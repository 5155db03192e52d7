//! WebSocket clients that have not read what the broker has sent.

use serde_json::{Value, json};

use super::{next_frame, open_socket, send_frame, values};
use crate::support::rest::{get, http, send};
use crate::support::{poll_until, start};

/// A member with a slow handler has a full connection for as long as its backlog lasts. The backlog here is larger than
/// all buffers, and each record takes several frames.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_are_handled_while_deliveries_wait() {
    const RECORDS: u64 = 32;
    let broker = start().await;
    let address = http(&broker);
    broker.topic("t", 1).await;
    broker.topic("results", 1).await;
    let record = json!({"topic": "t", "value": "x".repeat(512 << 10)});
    for _ in 0..RECORDS {
        assert_eq!(send(address, "POST /api/v1/messages", record.clone()).await.0, 200);
    }
    let mut member = open_socket(address, "topic=t&group=g").await;
    assert_eq!(next_frame(&mut member).await["ack"], "t/0@0");

    for offset in 0..RECORDS {
        send_frame(&mut member, json!({"ack": format!("t/0@{offset}")})).await;
        let lag = async || get(address, "/api/v1/groups/g/lag").await.1;
        poll_until(lag, |lag| lag["partitions"][0]["committed_offset"] == offset + 1).await;
    }
    send_frame(&mut member, json!({"ack": "no token", "id": "invalid"})).await;
    send_frame(&mut member, json!({"produce": {"topic": "results", "value": "done"}, "id": "valid"})).await;
    let results = async || get(address, "/api/v1/topics/results/messages?from=earliest").await.1;
    poll_until(results, |page| values(page) == ["done"]).await;

    let (mut offsets, mut response_ids) = (Vec::new(), Vec::<Value>::new());
    while offsets.last() != Some(&(RECORDS - 1)) || response_ids.len() < 2 {
        let frame = next_frame(&mut member).await;
        offsets.extend(frame["message"]["offset"].as_u64());
        response_ids.extend(frame.get("id").cloned());
    }
    assert_eq!(offsets, Vec::from_iter(1..RECORDS));
    assert_eq!(response_ids, ["invalid", "valid"]);
    broker.stop().await;
}
