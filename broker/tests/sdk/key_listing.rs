//! Tests key listings: paging across brokers, concurrent writes, and the limits of one request.

use std::time::Duration;

use api::RequestContext;
use bytes::Bytes;
use client::{Client, ErrorCode, ListKeysOptions, TopicChange};
use futures::future::join_all;
use tokio::time::Instant;
use wire::ids::{Offset, PartitionIndex, TopicPartition};

use super::client;
use super::keys::{KEYS, create_topic, record, start_indexed};
use crate::support::rest::{cluster, get, http};
use crate::support::{TEST_TIMEOUT, TestBroker, poll_until};

/// Lists one key per page, and calls `on_key` with all keys so far after each of them.
async fn list(client: &Client, prefix: &'static [u8], on_key: impl AsyncFn(&[Bytes])) -> Vec<Bytes> {
    let (mut keys, mut next) = (Vec::new(), Some(String::new()));
    while let Some(after) = next {
        let page = client
            .list_keys("t", ListKeysOptions::default().prefix(prefix).limit(1).after(after))
            .await
            .unwrap();
        assert!(page.records.len() <= 1 && keys.len() < 20, "{keys:?}");
        for record in page.records {
            keys.push(record.key.unwrap());
            on_key(&keys).await;
        }
        next = page.next;
    }
    keys
}

/// Writes each character as a key. Returns the last offset.
async fn write(client: &Client, keys: &str) -> u64 {
    let mut offset = 0;
    for key in keys.chars() {
        offset = client.put(record(key.to_string(), "v")).await.unwrap().offset;
    }
    offset
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_broker_continues_a_listing_of_the_current_keys() {
    let brokers = cluster(3).await;
    let client = client(&brokers[0]).await;
    create_topic(&client, 3, true).await;
    for value in ["old", "new"] {
        let writes = (0..10).map(|number| client.put(record(format!("a/{number}"), value)));
        assert!(join_all(writes).await.iter().all(Result::is_ok));
    }
    for key in [&b"a"[..], b"", b"\xff\0", b"\xfe"] {
        client.put(record(key, "other")).await.unwrap();
    }
    client.delete("t", "a/8").await.unwrap();
    client.put(record("a/9", "expired").ttl(Duration::from_millis(1))).await.unwrap();
    poll_until(async || client.get("t", "a/9").await.unwrap(), Option::is_none).await;

    let (mut listed, mut after) = (Vec::new(), String::new());
    for broker in brokers.iter().cycle() {
        let path = format!("{KEYS}?prefix=YS8&key_encoding=base64url&limit=3&after={after}");
        let (_, page) = get(http(broker), &path).await;
        let keys = page["keys"].as_array().unwrap_or_else(|| panic!("{page}"));
        assert!(keys.len() <= 3 && keys.iter().all(|record| record["value"] == "new"), "{page}");
        listed.extend(keys.iter().map(|record| record["key"].as_str().unwrap().to_owned()));
        let Some(next) = page["next"].as_str() else { break };
        after = next.to_owned();
    }
    listed.sort();
    assert_eq!(listed, (0..8).map(|number| format!("a/{number}")).collect::<Vec<_>>());
    assert_eq!(list(&client, b"\xff", async |_| ()).await, [&b"\xff\0"[..]]);
    assert_eq!(list(&client, b"", async |_| ()).await.len(), 12);

    let other_prefix = format!("?prefix=b&after={after}");
    for (suffix, status) in [(other_prefix.as_str(), 400), ("?after=x", 400), ("?limit=0", 400), ("/", 404)] {
        assert_eq!(get(http(&brokers[0]), &format!("{KEYS}{suffix}")).await.0, status, "{suffix}");
    }
    let too_many = client.list_keys("t", ListKeysOptions::default().limit(1001)).await;
    assert_eq!(too_many.unwrap_err().code(), ErrorCode::InvalidRequest);
    join_all(brokers.into_iter().map(TestBroker::stop)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn listing_ends_and_misses_no_key_while_keys_are_rewritten() {
    let (broker, client) = start_indexed(1).await;
    let configure = async |name: &'static str, value: &'static str| {
        client.admin().alter_topic(TopicChange::new("t").config(name, value)).await.unwrap();
    };
    configure("cleanup_policy", "compact,delete").await;
    configure("min_compaction_lag_ms", "1h").await;
    write(&client, "abc").await;
    let rewrite_listed = async |keys: &[Bytes]| {
        client.put(record(keys.last().unwrap().clone(), "v")).await.unwrap();
    };
    assert_eq!(list(&client, b"", rewrite_listed).await, ["a", "b", "c"]);
    assert_eq!(list(&client, b"", async |_| _ = write(&client, "abc").await).await, ["a", "a", "b", "c"]);

    // After the first page, the other keys move, and their old records are removed.
    let (api, context) =
        (broker.node.api(), RequestContext::anonymous("test", Instant::now() + TEST_TIMEOUT));
    for is_compacted in [false, true] {
        write(&client, "abc").await;
        let move_keys = async |keys: &[Bytes]| {
            if keys.len() > 1 {
                return;
            }
            let first_moved = Offset(write(&client, "bc").await - 1);
            if is_compacted {
                configure("min_compaction_lag_ms", "0").await;
                api.compact_topic(&context, "t".to_owned(), Vec::new()).await.unwrap();
            } else {
                let partition = TopicPartition { topic: "t".into(), partition: PartitionIndex(0) };
                api.records.delete_records(&context, partition, Some(first_moved)).await.unwrap();
            }
        };
        assert_eq!(list(&client, b"", move_keys).await, ["a", "b", "c"], "{is_compacted}");
    }
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn page_ends_at_the_scan_limit_even_if_no_key_matches() {
    let (broker, client) = start_indexed(1).await;
    for key in ["a", "b", "c"] {
        client.put(record(key, vec![7; 800_000])).await.unwrap();
    }
    write(&client, "z").await;
    let page = client.list_keys("t", ListKeysOptions::default().prefix("z")).await.unwrap();
    assert!(page.records.is_empty() && page.next.is_some());
    assert_eq!(list(&client, b"z", async |_| ()).await, ["z"]);
    broker.stop().await;
}
