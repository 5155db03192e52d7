//! Tests logs in which compaction and transactions leave offset gaps: the related topic settings, seeking,
//! and record deletion.

use std::time::Duration;

use api::{InitTransactionalProducerRequest, TransactionOutcome};
use tokio::time::Instant;

use crate::support::cli::{run, run_ok_with_stderr};
use crate::support::rest::{get, http};
use crate::support::single_topic::{
    alter_configs, delete_records, list_offset, rest_values, write_transaction,
};
use crate::support::{TEST_TIMEOUT, context, start};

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
