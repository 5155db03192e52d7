//! Columns of the test matrix that read a log or report on it: fetch, seek, lag and `explain`.

use std::collections::BTreeMap;

use bytes::{Buf as _, BufMut as _, BytesMut};
use serde_json::{Value, json};
use wire::pb;
use wire::pb::partition_offset_query::At;
use wire::record::{decode_records, split_batches};

use super::scripted_log::{ExpectedLogRecord, ScriptedPartition};
use crate::support::kafka::{FETCH, RawKafkaClient, encode_string};
use crate::support::poll_until;
use crate::support::rest::{self, http};

fn decode(batch: &bytes::Bytes) -> impl Iterator<Item = ExpectedLogRecord> + use<> {
    let records = decode_records(batch, 1 << 20).unwrap().into_iter();
    records.map(|record| {
        ExpectedLogRecord::from_bytes(record.offset.0, record.key.as_deref(), record.value.as_deref())
    })
}

/// Fetches in all three formats: plain records, batches without offset gaps (as the first SDK version
/// requests them), and batches with gaps.
pub async fn grpc_fetch(log: ScriptedPartition<'_>) {
    let mut client = log.broker.broker().await;
    for (plain, gaps) in [(true, false), (false, false), (false, true)] {
        let (mut read, mut offset) = (Vec::new(), log.start);
        loop {
            let partition = pb::PartitionFetch { topic: log.topic.clone(), offset, ..Default::default() };
            let request = pb::FetchRequest { partitions: vec![partition], plain, gaps, ..Default::default() };
            let fetched = client.fetch(request).await.unwrap().into_inner().partitions.remove(0);
            assert_eq!(fetched.error, None);
            let mut next = offset;
            for stored in fetched.records {
                let record = stored.record.unwrap();
                read.push(ExpectedLogRecord::from_bytes(
                    stored.offset,
                    record.key.as_deref(),
                    record.value.as_deref(),
                ));
                next = stored.offset + 1;
            }
            for (header, batch) in split_batches(fetched.batches).map(Result::unwrap) {
                read.extend(decode(&batch).filter(|record| record.offset >= offset));
                next = header.next_offset().0;
            }
            if next <= offset {
                break;
            }
            offset = next;
        }
        assert_eq!(read, log.visible(), "plain: {plain}, gaps: {gaps}");
    }
}

/// Sends Fetch version 4 with `read_committed` and filters out aborted records as a Kafka consumer does.
pub async fn kafka_fetch(log: ScriptedPartition<'_>) {
    let mut client = RawKafkaClient::connect(log.broker).await;
    let (mut read, mut offset) = (Vec::new(), log.start);
    loop {
        let mut request = BytesMut::new();
        // Replica id, maximum wait, minimum and maximum bytes; isolation level; one topic with partition 0.
        [-1, 0, 0, 1 << 20].into_iter().for_each(|field| request.put_i32(field));
        request.put_i8(1);
        request.put_i32(1);
        request.put_slice(&encode_string(&log.topic));
        [1, 0].into_iter().for_each(|field| request.put_i32(field));
        request.put_u64(offset);
        request.put_i32(1 << 20);
        let mut response = client.call(FETCH, 4, &request).await;
        response.advance(4 + 4 + 2 + log.topic.len() + 4 + 4);
        assert_eq!((response.get_i16(), response.get_u64()), (0, log.end), "error code and high watermark");
        let last_stable_offset = response.get_u64();
        // The isolation level does not affect the last stable offset.
        request[16] = 0;
        let mut uncommitted = client.call(FETCH, 4, &request).await;
        uncommitted.advance(4 + 4 + 2 + log.topic.len() + 4 + 4 + 2 + 8);
        assert_eq!(uncommitted.get_u64(), last_stable_offset, "with read_uncommitted");
        let mut aborted: Vec<(u64, u64)> =
            (0..response.get_i32()).map(|_| (response.get_u64(), response.get_u64())).collect();
        response.advance(4);
        let from = offset;
        for (header, batch) in split_batches(response).map(Result::unwrap) {
            let producer = (&batch[43..]).get_u64();
            let is_aborted = |(id, first): &(u64, u64)| *id == producer && *first <= header.last_offset().0;
            if header.is_control() {
                aborted.retain(|transaction| !is_aborted(transaction));
            } else if !(header.is_transactional() && aborted.iter().any(is_aborted)) {
                read.extend(decode(&batch).filter(|record| record.offset >= from));
            }
            offset = header.next_offset().0;
        }
        if offset >= last_stable_offset {
            break;
        }
        assert!(offset > from, "the consumer is stuck at {from}, before {last_stable_offset}");
    }
    assert_eq!(read, log.visible());
}

/// The last `count` visible records.
fn newest(log: &ScriptedPartition<'_>, count: usize) -> Vec<ExpectedLogRecord> {
    let visible = log.visible();
    visible[visible.len().saturating_sub(count)..].to_vec()
}

pub async fn rest_read(log: ScriptedPartition<'_>) {
    let messages = async |path: &str| -> Vec<ExpectedLogRecord> {
        let page = log.get(&format!("topics/{}/{path}", log.topic)).await;
        page["messages"].as_array().unwrap().iter().map(ExpectedLogRecord::from_json).collect()
    };
    assert_eq!(messages("messages?from=earliest").await, log.visible());
    assert_eq!(messages("messages?from=-2").await, newest(&log, 2));
    let mut found = messages("search").await;
    found.sort();
    assert_eq!(found, log.visible());
}

/// Returns the records printed by `altair-cli consume`, which reads through the Rust SDK.
pub async fn consume(log: &ScriptedPartition<'_>, topic: &str, from: &str) -> Vec<ExpectedLogRecord> {
    let lines = log.cli(&format!("consume {topic} --from {from} -o json")).await;
    lines.lines().map(|line| ExpectedLogRecord::from_json(&serde_json::from_str(line).unwrap())).collect()
}

pub async fn cli_consume(log: ScriptedPartition<'_>) {
    assert_eq!(consume(&log, &log.topic, "earliest").await, log.visible());
    assert_eq!(consume(&log, &log.topic, "-2").await, newest(&log, 2));
}

/// A consumer that seeks to a time reads exactly the visible records from that time on.
pub async fn seek_by_time(log: ScriptedPartition<'_>) {
    for offset in 0..=log.end {
        let time_ms = log.timestamp_ms(offset) - 500;
        let seek_offset = log.list_offset(At::TimestampMs(time_ms)).await;
        for record in log.visible() {
            assert_eq!(
                record.offset >= seek_offset,
                log.timestamp_ms(record.offset) >= time_ms,
                "{time_ms}: {seek_offset}, {record:?}"
            );
        }
        assert!(seek_offset >= log.start, "{time_ms}: {seek_offset}");
    }
}

async fn commit(log: &ScriptedPartition<'_>, offset: u64) {
    let offsets = json!({ "offsets": [{ "topic": log.topic, "partition": 0, "offset": offset }] });
    log.send(&format!("POST groups/{}/offsets", log.topic), offsets).await;
}

/// The offset that a Kafka consumer commits after it has processed every visible record.
fn after_last_record(log: &ScriptedPartition<'_>) -> u64 {
    log.visible().last().map_or(log.start, |last| last.offset + 1)
}

pub async fn lag(log: ScriptedPartition<'_>) {
    let lag_at = async |offset: u64| {
        commit(&log, offset).await;
        let lag = log.get(&format!("groups/{}/lag", log.topic)).await;
        ["lag_records", "lag_ms", "lost_records"].map(|field| lag[field].as_u64().expect(field))
    };
    let [records, time_ms, lost] = lag_at(log.start).await;
    assert!((log.visible().len() as u64..=log.end - log.start).contains(&records), "{records}");
    assert_eq!((time_ms > 0, lost), (!log.visible().is_empty(), 0));
    // Records after an open transaction count as lag; transaction markers and aborted records do not.
    let [_, time_ms, _] = lag_at(after_last_record(&log)).await;
    assert_eq!(time_ms > 0, log.has_open_transaction());
}

/// `explain` reports no problem for a consumer that is caught up, but does report an open transaction.
pub async fn explain(log: ScriptedPartition<'_>) {
    commit(&log, after_last_record(&log)).await;
    for subject in ["topic", "group"] {
        let causes = async || -> Vec<Value> {
            let explanation = log.get(&format!("explain/{subject}/{}", log.topic)).await;
            explanation["causes"].as_array().unwrap().iter().map(|cause| cause["code"].clone()).collect()
        };
        if log.has_open_transaction() {
            poll_until(causes, |causes| causes.contains(&json!("open-transaction"))).await;
        } else {
            assert_eq!(causes().await, [Value::Null; 0], "{subject}");
        }
    }
}

/// Enables the key index on the finished log. Each key has its newest committed value, also if that follows an
/// open transaction. A conditional write sees the same state.
pub async fn key_lookup(mut log: ScriptedPartition<'_>) {
    log.disable_tiering().await;
    let updated = log.configure(json!({ "cleanup_policy": "compact,delete", "key_index": "true" })).await;
    if log.partition_count > 1 {
        return check_misplaced_keys(&log, &updated["warnings"].to_string()).await;
    }
    let (address, topic) = (http(log.broker), log.topic.clone());
    let newest = |log: &ScriptedPartition<'_>, key: char| {
        let newest = log.committed().into_iter().rfind(|record| record.key == key.to_string());
        newest.filter(|record| record.value.is_some())
    };
    for _ in 0..2 {
        let keys: BTreeMap<_, _> =
            log.committed().into_iter().map(|record| (record.key.clone(), record)).collect();
        let mut expected: Vec<_> = keys.into_values().filter(|record| record.value.is_some()).collect();
        expected.sort();
        assert_eq!(list_keys(&log).await, expected);
        for key in "abcdefz".chars() {
            let (status, body) = rest::get(address, &format!("/api/v1/topics/{topic}/keys/{key}")).await;
            let found = (body["code"] != "ALT-4003").then(|| ExpectedLogRecord::from_json(&body));
            assert_eq!(found, newest(&log, key), "{key}: {status}");
        }
        if !log.has_open_transaction() {
            let is_indexed =
                |(_, metrics): &(u16, String)| metrics.contains("altair_key_index_lag_records 0\n");
            poll_until(async || log.broker.get("/metrics").await, is_indexed).await;
        }
        log.finish().await;
    }
    for key in "abcdef".chars() {
        let condition = newest(&log, key)
            .map_or("if-none-match: *\r\n".to_owned(), |record| format!("if-match: {}\r\n", record.offset));
        for expected in [200, 412] {
            let (status, _, body) =
                rest::call(address, &format!("PUT /api/v1/topics/{topic}/keys/{key}"), &condition, "new")
                    .await;
            assert_eq!(status, expected, "{key}: {body}");
        }
    }
}

/// Lists the keys of partition 0, in small pages.
async fn list_keys(log: &ScriptedPartition<'_>) -> Vec<ExpectedLogRecord> {
    let (mut records, mut next) = (Vec::new(), Some(String::new()));
    while let Some(after) = next {
        let page = log.get(&format!("topics/{}/keys?limit=2&after={after}", log.topic)).await;
        let keys = page["keys"].as_array().unwrap().iter().filter(|record| record["partition"] == 0);
        records.extend(keys.map(ExpectedLogRecord::from_json));
        next = page["next"].as_str().map(str::to_owned);
    }
    records
}

/// The warnings count exactly the keys that a lookup does not find, and a lookup in their partition finds them.
async fn check_misplaced_keys(log: &ScriptedPartition<'_>, warnings: &str) {
    let newest: BTreeMap<_, _> =
        log.committed().into_iter().map(|record| (record.key.clone(), record)).collect();
    let (mut hidden, listed) = (0, list_keys(log).await);
    for (key, record) in newest {
        let path = format!("topics/{}/keys/{key}", log.topic);
        assert_eq!(ExpectedLogRecord::from_json(&log.get(&format!("{path}?partition=0")).await), record);
        let is_hidden = rest::get(http(log.broker), &format!("/api/v1/{path}")).await.0 == 404;
        assert_eq!(listed.contains(&record), !is_hidden, "{key}");
        hidden += u32::from(is_hidden);
    }
    assert!(hidden > 0 && warnings.contains(&format!("has {hidden} key")), "{hidden}: {warnings}");
}
