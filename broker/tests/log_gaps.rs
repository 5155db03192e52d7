//! Tests logs in which compaction and transactions leave offset gaps: the related topic settings, seeking,
//! and record deletion.

use std::time::Duration;

use api::{Api, InitTransactionalProducerRequest, RequestContext, TransactionOutcome};
use bytes::{Buf as _, BufMut as _};
use tokio::time::Instant;
use wire::ids::{PartitionIndex, TopicPartition};
use wire::record::{Compression, RecordBatchBuilder, set_transaction};

use crate::support::cli::{run, run_ok_with_stderr};
use crate::support::kafka::{RawKafkaClient, encode_string};
use crate::support::rest::{get, http};
use crate::support::{self, TEST_TIMEOUT, TestBroker, start};

const LIST_OFFSETS: i16 = 2;
const DELETE_RECORDS: i16 = 21;
const ALTER_CONFIGS: i16 = 33;

pub fn context() -> RequestContext {
    RequestContext::anonymous("test", Instant::now() + TEST_TIMEOUT)
}

/// Values of the messages of topic `t` that REST returns for a query, separated by spaces.
pub async fn rest_values(broker: &TestBroker, query: &str) -> String {
    let (status, page) = get(http(broker), &format!("/api/v1/topics/t/messages?{query}")).await;
    assert_eq!(status, 200, "{page}");
    let values =
        page["messages"].as_array().unwrap().iter().map(|message| message["value"].as_str().unwrap());
    values.collect::<Vec<_>>().join(" ")
}

/// Writes a transaction with one record per timestamp to a partition of topic `t`. The transaction stays open
/// if `outcome` is `None`.
pub async fn write_transaction(
    broker: &TestBroker,
    partition: u16,
    timestamps: &[i64],
    outcome: Option<TransactionOutcome>,
) {
    let api: &Api = broker.node.api();
    let id = format!("writer-{}", timestamps[0]);
    let request =
        InitTransactionalProducerRequest { id: id.clone(), current_producer: None, timeout_ms: 600_000 };
    let producer = api.transactions.init_transactional_producer(&context(), request).await.unwrap();
    let topic_partition =
        TopicPartition { topic: "t".to_owned(), partition: PartitionIndex(partition.into()) };
    assert!(
        api.transactions
            .add_partitions_to_transaction(&context(), (id.clone(), producer), vec![topic_partition])
            .await
            .unwrap()
            .is_empty()
    );
    let mut builder = RecordBatchBuilder::new(Compression::None);
    for timestamp in timestamps {
        builder.push(*timestamp, None, Some(format!("v{timestamp}").as_bytes()), &[]);
    }
    let mut batch = Vec::from(builder.build().unwrap());
    set_transaction(&mut batch, producer.id, producer.epoch, 0);
    let mut body = encode_string(&id);
    body.put_i16(-1);
    body.put_i32(10_000);
    put_partition(&mut body, partition);
    body.put_u32(u32::try_from(batch.len()).unwrap());
    body.extend(batch);
    let mut response = RawKafkaClient::connect(broker).await.call(support::kafka::PRODUCE, 3, &body).await;
    response.advance(PARTITION_LEN);
    assert_eq!(response.get_i16(), 0);
    let base = response.get_i64();
    if let Some(outcome) = outcome {
        api.transactions.end_transaction(&context(), (id, producer), outcome, false).await.unwrap();
        let deadline = Instant::now() + TEST_TIMEOUT;
        while list_offset(broker, partition, true, -1).await <= base {
            assert!(Instant::now() < deadline, "timed out waiting for the transaction marker");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
}

/// Number of bytes that [`put_partition`] writes.
const PARTITION_LEN: usize = 15;

/// Encodes the start of a topic array that contains one partition of topic `t`.
fn put_partition(body: &mut Vec<u8>, partition: u16) {
    body.put_i32(1);
    body.extend(encode_string("t"));
    body.put_i32(1);
    body.put_i32(partition.into());
}

pub async fn list_offset(broker: &TestBroker, partition: u16, read_committed: bool, timestamp: i64) -> i64 {
    let mut body = Vec::new();
    body.put_i32(-1);
    body.put_u8(read_committed.into());
    put_partition(&mut body, partition);
    body.put_i64(timestamp);
    let mut response = RawKafkaClient::connect(broker).await.call(LIST_OFFSETS, 2, &body).await;
    response.advance(4 + PARTITION_LEN);
    assert_eq!(response.get_i16(), 0);
    response.advance(8);
    response.get_i64()
}

/// Sends DeleteRecords and returns the new log start offset and the error code.
pub async fn delete_records(broker: &TestBroker, before: i64) -> (i64, i16) {
    let mut body = Vec::new();
    put_partition(&mut body, 0);
    body.put_i64(before);
    body.put_i32(10_000);
    let mut response = RawKafkaClient::connect(broker).await.call(DELETE_RECORDS, 0, &body).await;
    response.advance(4 + PARTITION_LEN);
    (response.get_i64(), response.get_i16())
}

/// Replaces the settings of topic `t`; returns the error code.
pub async fn alter_configs(broker: &TestBroker, settings: &[(&str, &str)]) -> i16 {
    let mut body = Vec::new();
    body.put_i32(1);
    body.put_i8(2);
    body.extend(encode_string("t"));
    body.put_u32(u32::try_from(settings.len()).unwrap());
    body.extend(
        settings.iter().flat_map(|(name, value)| [encode_string(name), encode_string(value)].concat()),
    );
    body.put_u8(0);
    let mut response = RawKafkaClient::connect(broker).await.call(ALTER_CONFIGS, 0, &body).await;
    response.advance(8);
    response.get_i16()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn seeking_counts_neither_markers_nor_aborted_records() {
    let broker = start().await;
    broker.topic("t", 2).await;
    let (commit, abort) = (Some(TransactionOutcome::Commit), Some(TransactionOutcome::Abort));
    write_transaction(&broker, 0, &[1_000], commit).await;
    write_transaction(&broker, 0, &[9_000, 9_001, 9_002], abort).await;
    write_transaction(&broker, 0, &[2_000], commit).await;
    write_transaction(&broker, 0, &[3_000], commit).await;
    write_transaction(&broker, 0, &[9_500, 9_501], abort).await;
    let cases = [
        ("from", "-1", "v3000"),
        ("from", "-2", "v2000 v3000"),
        ("from", "-4", "v1000 v2000 v3000"),
        ("to", "-1", "v1000 v2000"),
        ("to", "3", "v1000"),
        ("from", "@1970-01-01T00:00:02.500Z", "v3000"),
        ("to", "@1970-01-01T00:00:02.500Z", "v1000 v2000"),
    ];
    for (bound, position, expected) in cases {
        let (printed, _) =
            run_ok_with_stderr(&broker, &format!("consume t --{bound} {position} -o value")).await;
        assert_eq!(printed.lines().collect::<Vec<_>>().join(" "), expected, "--{bound} {position}");
        assert_eq!(
            rest_values(&broker, &format!("{bound}={position}")).await,
            expected,
            "{bound}={position}"
        );
    }
    write_transaction(&broker, 1, &[1_500, 2_500], commit).await;
    assert_eq!(rest_values(&broker, "from=-2").await, "v2500 v3000");
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn timestamp_lookup_and_delete_records_work_inside_open_transaction() {
    const MAX_TIMESTAMP: i64 = -3;
    let broker = start().await;
    broker.topic("t", 1).await;
    write_transaction(&broker, 0, &[1_000], Some(TransactionOutcome::Commit)).await;
    write_transaction(&broker, 0, &[2_000, 3_000], None).await;
    for (timestamp, committed, uncommitted) in [(1_500, -1, 2), (3_001, -1, -1), (MAX_TIMESTAMP, 0, 3)] {
        assert_eq!(list_offset(&broker, 0, true, timestamp).await, committed, "{timestamp}");
        assert_eq!(list_offset(&broker, 0, false, timestamp).await, uncommitted, "{timestamp}");
    }
    assert_eq!(delete_records(&broker, 5).await, (-1, 1), "OFFSET_OUT_OF_RANGE");
    assert_eq!(delete_records(&broker, 3).await, (3, 0));
    assert_eq!(rest_values(&broker, "from=earliest").await, "", "the transaction is still open");
    // A new producer with the same transactional ID aborts the open transaction.
    let request = InitTransactionalProducerRequest {
        id: "writer-2000".to_owned(),
        current_producer: None,
        timeout_ms: 600_000,
    };
    broker.node.api().transactions.init_transactional_producer(&context(), request).await.unwrap();
    write_transaction(&broker, 0, &[4_000], Some(TransactionOutcome::Commit)).await;
    assert_eq!(rest_values(&broker, "from=earliest").await, "v4000");
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn max_compaction_lag_forces_compaction_and_delete_records_requires_delete_policy() {
    let broker = start().await;
    run_ok_with_stderr(&broker, "topic create t -p 1 --cleanup compact").await;
    for line in ["produce t --key anna secret", "produce t --key anna erased"] {
        run_ok_with_stderr(&broker, line).await;
    }
    assert_eq!(delete_records(&broker, 1).await, (-1, 44), "POLICY_VIOLATION");
    // After the first compaction, a dirty ratio of 1 is never reached again.
    run_ok_with_stderr(&broker, "topic compact t").await;
    run_ok_with_stderr(&broker, "produce t --key anna gone").await;
    let settings = [
        ("cleanup.policy", "compact,delete"),
        ("min.cleanable.dirty.ratio", "1"),
        ("max.compaction.lag.ms", "1"),
    ];
    assert_eq!(alter_configs(&broker, &settings).await, 0);
    let deadline = Instant::now() + TEST_TIMEOUT;
    while rest_values(&broker, "from=earliest").await != "gone" {
        assert!(Instant::now() < deadline, "max.compaction.lag.ms should trigger a compaction");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    assert_eq!(delete_records(&broker, -1).await, (3, 0));
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_interface_accepts_and_rejects_the_same_topic_settings() {
    let broker = start().await;
    let described = async || get(http(&broker), "/api/v1/topics/t").await.1;
    let (_, stderr) =
        run_ok_with_stderr(&broker, "topic create t -p 1 -c flush.ms=1h -c max_compaction_lag_ms=1m").await;
    assert!(stderr.contains("flush.ms is accepted") && !stderr.contains("lag"), "{stderr}");
    let (_, stderr) =
        run_ok_with_stderr(&broker, "topic update t -c compression.type=zstd -c local.retention.ms=-1").await;
    assert!(stderr.contains("compression.type is accepted"), "{stderr}");
    let topic = described().await;
    assert_eq!(topic["config"]["max_compaction_lag_ms"], "60000", "{topic}");
    assert_eq!(topic["labels"]["kafka/flush.ms"], "3600000");
    assert_eq!(topic["labels"]["kafka/local.retention.ms"], "-1");

    for line in [
        "topic update t -c compression.type=best",
        "topic update t -c unclean.leader.election.enable=true",
        "topic update t -c min_compaction_lag_ms=2m",
        "topic create u -c min_compaction_lag_ms=2m -c max.compaction.lag.ms=1m",
    ] {
        let output = run(&broker, line, "").await;
        assert_eq!(output.status.code(), Some(2), "{line}: {}", String::from_utf8_lossy(&output.stderr));
    }
    run_ok_with_stderr(
        &broker,
        "topic update t --reset max_compaction_lag_ms --reset flush.ms -c min_compaction_lag_ms=2m",
    )
    .await;
    let topic = described().await;
    assert!(
        topic["config"]["max_compaction_lag_ms"] == "none" && topic["labels"]["kafka/flush.ms"].is_null()
    );

    let lags = |max| [("min.compaction.lag.ms", "5"), ("max.compaction.lag.ms", max)];
    assert_eq!(alter_configs(&broker, &lags("4")).await, 40, "INVALID_CONFIG");
    for max in ["5", "6"] {
        assert_eq!(alter_configs(&broker, &lags(max)).await, 0);
        assert_eq!(described().await["config"]["max_compaction_lag_ms"], max);
    }
    broker.stop().await;
}
