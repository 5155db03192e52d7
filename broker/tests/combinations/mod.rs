//! Matrix tests: every kind of log content against every feature that reads or copies a log.
//!
//! A row is a script that builds a log. A column reads or copies that log and compares the result with
//! [`scripted_log::ScriptedPartition::visible`], the shared model of the records that consumers may see. A feature that changes
//! what a log can contain adds a row; a feature that reads logs adds a column.

mod clock_correction;
mod crons;
mod delivery_checks;
mod mirror_admin;
mod mirror_checks;
mod mirror_cluster;
mod mirror_copied_state;
mod mirror_fencing;
mod mirror_operator;
mod mirror_read_only;
mod mirrored_copy;
mod offset_gaps;
mod read_checks;
mod recreated_topic;
mod schedule_compaction;
mod scripted_log;
mod tiered_log;
mod tiering_settings;

use std::panic::AssertUnwindSafe;

use futures::FutureExt as _;
use futures::future::{LocalBoxFuture, join_all};

use self::scripted_log::LogScriptStep::{
    Abort, AddPartition, Commit, Compact, DeleteBefore, Expire, Librdkafka, Open, Put, Tier, Tombstone,
};
use self::scripted_log::{LogScriptStep, ScriptedPartition};

type MatrixColumnCheck = for<'a> fn(ScriptedPartition<'a>) -> LocalBoxFuture<'a, ()>;

macro_rules! columns {
    ($($module:ident::$column:ident),+ $(,)?) => {
        const COLUMNS: &[(&str, MatrixColumnCheck)] = &[$((stringify!($column), |log| $module::$column(log).boxed_local())),+];
    };
}

columns![
    read_checks::grpc_fetch,
    read_checks::kafka_fetch,
    read_checks::rest_read,
    read_checks::cli_consume,
    read_checks::seek_by_time,
    read_checks::key_lookup,
    read_checks::lag,
    read_checks::explain,
    delivery_checks::queue,
    delivery_checks::share_consumer,
    delivery_checks::dead_letters,
    delivery_checks::webhook,
    delivery_checks::route,
    delivery_checks::backup_and_restore,
    mirror_checks::mirror,
    mirrored_copy::mirrored_copy,
];

macro_rules! rows {
    ($($name:ident: $steps:expr;)+) => {$(
        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn $name() {
            check_row(&$steps).await;
        }
    )+};
}

// Each character of a string is the key of one record.
rows! {
    plain: [Put("abc"), Put("a"), Tombstone("b")];
    compacted: [Put("abc"), Put("b"), Tombstone("c"), Put("db"), Compact];
    ends_in_commit: [Put("a"), Commit("bc"), Commit("d")];
    ends_in_abort: [Commit("a"), Abort("b"), Put("c"), Abort("de")];
    only_aborted: [Abort("ab"), Abort("c")];
    ends_in_open_transaction: [Put("a"), Commit("b"), Open("cd"), Put("e")];
    truncated_by_retention: [Put("ab"), Commit("c"), Expire, Put("d"), Commit("e")];
    truncated_inside_aborted_transaction: [Put("a"), Abort("bcd"), Commit("ef"), DeleteBefore(2)];
    compacted_transactions: [Commit("ab"), Abort("a"), Commit("bc"), Put("c"), Abort("b"), Compact];
    truncated_compacted_and_open: [Put("abc"), Commit("bd"), Abort("c"), Put("d"), DeleteBefore(1), Compact, Open("c"), Put("b")];
    written_by_librdkafka: [Librdkafka("abc", "zstd"), Librdkafka("bd", "snappy"), Librdkafka("da", "lz4"), Compact];
    // librdkafka assigns these keys to partition 0, but Altair's partitioner assigns some to partition 1.
    partitioned_by_librdkafka: [AddPartition, Librdkafka("defd", "gzip")];
    remote: [Put("abc"), Commit("bd"), Tombstone("a"), Abort("ce"), Tier];
    remote_truncated_and_open: [Put("abc"), Abort("d"), Tier, Commit("be"), Tier, DeleteBefore(1), Put("f"), Open("c"), Put("b")];
}

/// Runs all columns concurrently, each on its own topic, and reports every column that fails.
async fn check_row(steps: &[LogScriptStep]) {
    let needs_kcat = steps.iter().any(|step| matches!(step, Librdkafka(..)));
    if needs_kcat && std::process::Command::new("kcat").arg("-V").output().is_err() {
        return test_support::skip("kcat is not installed");
    }
    let (broker, _bucket) = tiered_log::start_broker(steps.iter().any(|step| matches!(step, Tier))).await;
    let cells = COLUMNS.iter().map(async |(name, column)| {
        let cell = async { column(ScriptedPartition::build(&broker, name, steps).await).await };
        AssertUnwindSafe(cell).catch_unwind().await.is_err().then_some(*name)
    });
    let failed: Vec<&str> = join_all(cells).await.into_iter().flatten().collect();
    assert!(failed.is_empty(), "failed columns: {failed:?}");
    broker.stop().await;
}
