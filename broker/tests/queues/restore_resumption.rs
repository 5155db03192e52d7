//! Tests that repeating an incomplete `backup restore` finishes it, and changes no topic that is in use.

use std::fs;
use std::path::PathBuf;

use tempfile::TempDir;

use super::cli::{run, run_err, run_json, run_ok};
use crate::support::{TestBroker, start};

/// A restore of the topics `a` and `b` that has opened only `a`.
struct IncompleteRestore {
    broker: TestBroker,
    command: String,
    _backup: TempDir,
}

impl IncompleteRestore {
    /// `b` is damaged during the first attempt, after which `a` is restored alone.
    async fn new() -> Self {
        let (source, broker, backup) = (start().await, start().await, tempfile::tempdir().unwrap());
        for command in [
            "topic create a --partitions 1",
            "topic create b --partitions 1",
            "produce a a0",
            "produce b b0",
            "consume a --group readers",
            "queue create workers --topic a",
            "sub create route --topic a --to b --filter header.region=eu",
            "cron create yearly --topic a --schedule @yearly",
        ] {
            run_ok(&source, command).await;
        }
        let dir = backup.path().display();
        run_ok(&source, &format!("backup create n --to {dir}")).await;
        let id = run_json(&source, "topic describe b").await["topic_id"].as_str().unwrap().to_owned();
        source.stop().await;

        let files = fs::read_dir(format!("{dir}/n/records/{id}/0")).unwrap();
        let file: PathBuf = files.map(|entry| entry.unwrap().path()).next().unwrap();
        let (intact, command) = (fs::read(&file).unwrap(), format!("backup restore n --from {dir}"));
        fs::write(&file, vec![0; intact.len()]).unwrap();
        assert!(run_err(&broker, &command).await.1.contains("checksum mismatch"));
        fs::write(&file, intact).unwrap();
        run_ok(&broker, &format!("{command} --topic a")).await;
        Self { broker, command, _backup: backup }
    }

    /// Returns everything that the command printed.
    async fn repeat(&self) -> String {
        let output = run(&self.broker, &self.command, "").await;
        let text = String::from_utf8([output.stderr, output.stdout].concat()).unwrap();
        assert!(output.status.success(), "{text}");
        text
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn repeated_restore_keeps_the_records_offsets_and_settings_of_an_opened_topic() {
    let restore = IncompleteRestore::new().await;
    let broker = &restore.broker;
    run_ok(broker, "produce a a1").await;
    assert_eq!(run_ok(broker, "consume a --group readers").await, "a1\n");
    run_ok(broker, "topic update a --retention-bytes 1GiB").await;
    let settings = run_json(broker, "topic describe a").await["config"].clone();

    let printed = restore.repeat().await;
    assert!(printed.contains("topic a was restored by an earlier attempt"), "{printed}");
    assert_eq!(run_ok(broker, "consume a --from earliest").await, "a0\na1\n");
    assert_eq!(run_ok(broker, "consume b --from earliest").await, "b0\n");
    assert_eq!(run_ok(broker, "consume a --group readers").await, "");
    assert_eq!(run_json(broker, "topic describe a").await["config"], settings);
    assert!(run_err(broker, &restore.command).await.1.contains("already exists"));
    restore.broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn repeated_restore_names_everything_that_is_still_paused() {
    let restore = IncompleteRestore::new().await;
    run_ok(&restore.broker, "group pause workers").await;
    let printed = restore.repeat().await;
    for command in ["group resume workers", "sub resume route", "cron resume yearly"] {
        assert_eq!(printed.matches(command).count(), 1, "{command}: {printed}");
        run_ok(&restore.broker, command).await;
    }
    restore.broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn repeated_restore_does_not_take_a_recreated_topic_for_a_restored_one() {
    let restore = IncompleteRestore::new().await;
    run_ok(&restore.broker, "topic delete a --yes").await;
    run_ok(&restore.broker, "topic create a --partitions 1").await;
    run_ok(&restore.broker, "produce a other").await;
    let (_, error) = run_err(&restore.broker, &restore.command).await;
    assert!(error.contains(r#"topic "a" already exists"#), "{error}");
    restore.broker.stop().await;
}
