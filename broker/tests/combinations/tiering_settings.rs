//! The settings for tiered storage in backups, mirrors and resource files.

use std::path::{Path, PathBuf};

use serde_json::{Value, json};
use tempfile::TempDir;

use super::mirror_cluster::TestCluster;
use super::tiered_log::start_broker;
use crate::support::cli::{run, run_ok};
use crate::support::{TestBroker, poll_until};

async fn start(has_remote_storage: bool) -> (TestCluster, Option<TempDir>) {
    let (broker, bucket) = start_broker(has_remote_storage).await;
    (TestCluster(vec![broker]), bucket)
}

/// Returns the values of the space-separated settings of a topic.
async fn settings(cluster: &TestCluster, topic: &str, keys: &str) -> String {
    let topic = cluster.send(&format!("GET topics/{topic}"), Value::Null).await;
    keys.split(' ').map(|key| topic["config"][key].as_str().unwrap()).collect::<Vec<_>>().join(" ")
}

async fn assert_reports(broker: &TestBroker, command: &str, succeeds: bool, expected: &str) {
    let output = run(broker, command, "").await;
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() == succeeds && stderr.contains(expected), "{command}: {stderr}");
}

fn first_file(path: &Path) -> PathBuf {
    path.read_dir()
        .map_or_else(|_| path.to_owned(), |mut entries| first_file(&entries.next().unwrap().unwrap().path()))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restore_enables_tiering_first_if_the_cluster_has_remote_storage() {
    const KEYS: &str = "remote_storage_enable local_retention_ms local_retention_bytes";
    let ((tiered, _bucket), (plain, _)) = (start(true).await, start(false).await);
    let (broker, backups) = (&tiered.0[0], tempfile::tempdir().unwrap());
    let dir = backups.path().display();
    run_ok(broker, "topic create t --partitions 1 -c remote_storage_enable=true -c local_retention_ms=1h")
        .await;
    tiered.write("t", "abc").await;
    run_ok(broker, &format!("backup create b --to {dir} --topic t")).await;

    // A corrupt file interrupts the restore before its first write.
    let (file, restore) = (
        first_file(&backups.path().join("b/records")),
        format!("backup restore b --from {dir} --topic t --as r"),
    );
    let content = std::fs::read(&file).unwrap();
    std::fs::write(&file, vec![0; content.len()]).unwrap();
    assert_reports(broker, &restore, false, "is unusable").await;
    assert_eq!(settings(&tiered, "r", KEYS).await, "true -2 0");
    std::fs::write(&file, content).unwrap();
    run_ok(broker, &restore).await;
    assert_eq!(settings(&tiered, "r", KEYS).await, "true 3600000 -2");
    tiered.expect_values("r", 0, "abc").await;

    for flag in [" --dry-run", ""] {
        assert_reports(&plain.0[0], &format!("{restore}{flag}"), true, "without tiered storage").await;
    }
    plain.expect_values("r", 0, "abc").await;
    run_ok(&plain.0[0], &format!("backup create plain --to {dir} --topic r")).await;
    let manifest = std::fs::read_to_string(first_file(&backups.path().join("plain/runs"))).unwrap();
    assert!(!manifest.contains("remote") && !manifest.contains("local"), "{manifest}");
    tokio::join!(tiered.stop(), plain.stop());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copy_has_its_own_tiering_and_conflicts_do_not_block_a_switchover() {
    const KEYS: &str = "remote_storage_enable local_retention_ms cleanup_policy";
    let ((source, _source_bucket), (target, _target_bucket)) = (start(true).await, start(true).await);
    run_ok(
        &source.0[0],
        "topic create t --partitions 1 -c remote_storage_enable=true -c local_retention_ms=1m",
    )
    .await;
    source.write("t", "ab").await;
    target.mirror(&source, &["t"]).await;
    target.expect_values("t", 0, "ab").await;
    assert_eq!(settings(&target, "t", KEYS).await, "false -2 delete");
    poll_until(
        async || target.status().await,
        |status| format!("{status:?}").contains("not copied: remote_storage_enable"),
    )
    .await;

    run_ok(&target.0[0], "topic update t -c remote_storage_enable=true -c local_retention_ms=1d").await;
    let config = json!({
        "remote_storage_enable": "false",
        "remote_log_delete_on_disable": "true",
        "retention_ms": "1h",
        "cleanup_policy": "compact",
        "key_index": "true",
    });
    source.send("PATCH topics/t", json!({ "config": config })).await;
    source.write("t", "c").await;
    target.switchover().await;
    assert_eq!(settings(&target, "t", KEYS).await, "true 3600000 none");
    assert_eq!(settings(&target, "t", "remote_log_delete_on_disable").await, "false");
    target.expect_values("t", 0, "abc").await;
    tokio::join!(source.stop(), target.stop());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn apply_needs_confirmation_only_to_disable_tiering() {
    let ((cluster, _bucket), dir) = (start(true).await, tempfile::tempdir().unwrap());
    let (broker, file) = (&cluster.0[0], dir.path().join("t.yaml"));
    let [apply, diff] = ["apply", "diff"].map(|command| format!("{command} -f {}", file.display()));
    let declare = |config: &str| {
        std::fs::write(&file, format!("topics: [{{name: t, partitions: 1, config: {{{config}}}}}]")).unwrap();
    };
    for config in [
        "remote.storage.enable: false, local.retention.ms: 7200000",
        "remote_storage_enable: true, local_retention_ms: 2h",
        "remote_storage_enable: true, local_retention_ms: 1h, local_retention_bytes: -2",
    ] {
        declare(config);
        run_ok(broker, &apply).await;
        run_ok(broker, &diff).await;
    }
    std::fs::write(&file, run_ok(broker, "export").await).unwrap();
    run_ok(broker, &diff).await;

    declare("");
    for command in [apply.as_str(), "topic update t --reset remote_storage_enable"] {
        assert_reports(broker, &format!("{command} --yes"), false, "remote_log_delete_on_disable").await;
    }
    for enable in ["", ", remote_storage_enable: false"] {
        declare(&format!("remote_log_delete_on_disable: true{enable}"));
        assert_reports(broker, &apply, false, "--yes").await;
    }
    assert_eq!(settings(&cluster, "t", "remote_storage_enable local_retention_ms").await, "true 3600000");
    run_ok(broker, &format!("{apply} --yes")).await;
    run_ok(broker, &diff).await;
    assert_eq!(settings(&cluster, "t", "remote_storage_enable").await, "false");

    let changes =
        ["remote_log_delete_on_disable=true", "local_retention_ms=3h", "local_retention_bytes=none"];
    let output = run(broker, &format!("topic update t -c {}", changes.join(" -c ")), "").await;
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert!(changes.iter().all(|change| text.contains(&change.replace('=', " is now "))), "{text}");
    let text = run_ok(broker, "topic describe t").await;
    assert!(text.contains(" (no effect without tiered storage)\n  local_retention_ms: "), "{text}");
    assert!(text.contains("remote_log_copy_disable: false (default)"), "{text}");
    assert_reports(
        broker,
        "topic update t -c remote_storage_enable=true",
        true,
        "remote_log_delete_on_disable is true",
    )
    .await;
    cluster.stop().await;
}
