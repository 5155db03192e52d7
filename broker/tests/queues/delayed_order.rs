//! Tests the order in which delayed records reach their topic.

use serde_json::{Value, json};

use super::rest::{post, wait_for};
use crate::support::rest::{cluster, http};

/// More than a broker leases at once.
const RECORDS: u64 = 600;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn records_of_a_key_arrive_by_due_time_and_then_in_the_order_of_their_writes() {
    let brokers = cluster(3).await;
    let address = http(&brokers[0]);
    post(address, "topics", json!({"name": "t", "partitions": 1})).await;
    // Later records are due first, a hundred at a time.
    let delay_ms = |number: u64| 1_000 + (RECORDS - 1 - number) / 100;
    let key = |number: u64| if number.is_multiple_of(6) { "rare" } else { "frequent" };
    let message =
        |number| json!({"key": key(number), "value": number, "delay": format!("{}ms", delay_ms(number))});
    let messages = Vec::from_iter((0..RECORDS).map(message));
    post(address, "messages/batch", json!({"topic": "t", "messages": messages})).await;

    let is_complete = |page: &Value| page["messages"].as_array().map(Vec::len) == Some(messages.len());
    let page = wait_for(address, "topics/t/messages?from=earliest&limit=1000", is_complete).await;
    let number = |message: &Value| message["value"].to_string().trim_matches('"').parse::<u64>().unwrap();
    let mut arrived: Vec<u64> = page["messages"].as_array().unwrap().iter().map(number).collect();
    arrived.sort_by_key(|number| key(*number));
    let mut expected = Vec::from_iter(0..RECORDS);
    expected.sort_by_key(|number| (key(*number), delay_ms(*number)));
    assert_eq!(arrived, expected);

    let metrics = brokers[0].get("/metrics").await.1;
    let entries = metrics.lines().find_map(|line| line.strip_prefix("altair_wal_entries_total "));
    let entries: u64 = entries.unwrap().parse().unwrap();
    assert!(entries < RECORDS * 2 / 3, "the records of a key share their writes, but took {entries} entries");
    for broker in brokers {
        broker.stop().await;
    }
}
