//! Tests that repeating an incomplete `backup restore` finishes it, and changes no topic that is in use.

use std::fs;
use std::future::poll_fn;
use std::path::PathBuf;
use std::pin::pin;
use std::task::Poll;

use backup::{
    BackupStore, BucketSettings, ClusterClients, CopyProgress, RestoreOptions, StoreLocation, StoreOptions,
};
use bytes::Buf as _;
use client::ClientConfig;
use tempfile::TempDir;

use crate::support::cli::{run, run_err, run_json, run_ok};
use crate::support::kafka::{RawKafkaClient, encode_string};
use crate::support::{self, TEST_TIMEOUT, TestBroker, start, start_with};

/// A restore of the topics `a` and `b` that has opened only `a`.
struct IncompleteRestore {
    source: TestBroker,
    broker: TestBroker,
    command: String,
    backup: TempDir,
}

impl IncompleteRestore {
    /// `b` is damaged during the first attempt, after which `a` is restored alone.
    async fn new() -> Self {
        let mut config = support::config();
        config.kafka.addr = Some(([127, 0, 0, 1], 0).into());
        let (source, broker, backup) =
            (start().await, start_with(config).await, tempfile::tempdir().unwrap());
        for command in [
            "topic create a --partitions 1",
            "topic create b --partitions 1",
            "produce a a0",
            "produce b b0",
            "consume a --group readers",
            "group seek readers --topic b --to earliest --yes",
            "queue create workers --topic a",
            "sub create route --topic a --to b --filter header.region=eu",
            "cron create yearly --topic a --schedule @yearly",
        ] {
            run_ok(&source, command).await;
        }
        let dir = backup.path().display();
        run_ok(&source, &format!("backup create n --to {dir}")).await;
        let id = run_json(&source, "topic describe b").await["topic_id"].as_str().unwrap().to_owned();
        run_ok(&broker, "topic create older --partitions 1").await;

        let files = fs::read_dir(format!("{dir}/n/records/{id}/0")).unwrap();
        let file: PathBuf = files.map(|entry| entry.unwrap().path()).next().unwrap();
        let (intact, command) = (fs::read(&file).unwrap(), format!("backup restore n --from {dir}"));
        fs::write(&file, vec![0; intact.len()]).unwrap();
        assert!(run_err(&broker, &command).await.1.contains("checksum mismatch"));
        fs::write(&file, intact).unwrap();
        run_ok(&broker, &format!("{command} --topic a")).await;
        Self { source, broker, command, backup }
    }

    /// Returns everything that the command printed.
    async fn repeat(&self) -> String {
        let output = run(&self.broker, &self.command, "").await;
        let text = String::from_utf8([output.stderr, output.stdout].concat()).unwrap();
        assert!(output.status.success(), "{text}");
        text
    }

    async fn assert_rejects_first_topic(&self) {
        let (_, error) = run_err(&self.broker, &format!("{} --topic a --topic b", self.command)).await;
        assert!(error.contains(r#"topic "a" already exists"#), "{error}");
    }

    async fn stop(self) {
        self.source.stop().await;
        self.broker.stop().await;
    }
}

/// Adds a member that uses the classic group protocol, and whose session outlasts the test.
async fn join_as_kafka_consumer(broker: &TestBroker, group: &str) {
    const JOIN_GROUP: i16 = 11;
    const SYNC_GROUP: i16 = 14;
    let [group, no_member, protocol] = [group, "", "consumer"].map(encode_string);
    let [timeout_ms, one, zero] = [300_000, 1, 0].map(i32::to_be_bytes);
    let mut client = RawKafkaClient::connect(broker).await;
    let request = [&group[..], &timeout_ms, &no_member, &protocol, &one, &protocol, &zero].concat();
    let mut joined = client.call(JOIN_GROUP, 0, &request).await;
    assert_eq!(joined.get_i16(), 0);
    let generation = joined.split_to(4);
    joined.advance(protocol.len());
    let leader = &joined[..2 + usize::from(joined.clone().get_u16())];
    let request = [&group[..], &generation, leader, &zero].concat();
    assert_eq!(client.call(SYNC_GROUP, 0, &request).await.get_i16(), 0);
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
    restore.stop().await;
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
    restore.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn repeated_restore_does_not_take_a_recreated_topic_for_a_restored_one() {
    let restore = IncompleteRestore::new().await;
    run_ok(&restore.broker, "topic delete a --yes").await;
    run_ok(&restore.broker, "topic create a --partitions 1").await;
    run_ok(&restore.broker, "produce a other").await;
    restore.assert_rejects_first_topic().await;
    restore.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn repeated_restore_does_not_take_an_undeleted_topic_for_a_restored_one() {
    let restore = IncompleteRestore::new().await;
    for command in ["topic delete a --yes", "topic delete older --yes", "topic undelete older --as a"] {
        run_ok(&restore.broker, command).await;
    }
    restore.assert_rejects_first_topic().await;
    restore.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn repeated_restore_rejects_an_opened_topic_of_which_the_backup_now_has_more_records() {
    let restore = IncompleteRestore::new().await;
    let backup = format!("backup create n --to {}", restore.backup.path().display());
    // The restore point of `b` stays the same, because the new run does not contain it.
    for command in ["produce a a1", "topic delete b --yes", &backup] {
        run_ok(&restore.source, command).await;
    }
    restore.assert_rejects_first_topic().await;
    restore.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn repeated_restore_names_the_queues_that_an_opened_topic_lacks() {
    let restore = IncompleteRestore::new().await;
    run_ok(&restore.broker, "group delete workers --yes").await;
    let printed = restore.repeat().await;
    assert!(printed.contains("queue workers does not exist"), "{printed}");
    assert!(!printed.contains("route does not exist"), "{printed}");
    restore.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dry_run_names_the_topics_that_an_earlier_attempt_has_opened() {
    let mut restore = IncompleteRestore::new().await;
    restore.command.push_str(" --dry-run");
    let printed = restore.repeat().await;
    assert!(printed.contains("topic a was restored by an earlier attempt"), "{printed}");
    restore.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn kafka_consumer_of_an_opened_topic_does_not_hold_up_offsets_that_are_already_restored() {
    let restore = IncompleteRestore::new().await;
    run_ok(&restore.broker, "group seek readers --topic b --to earliest --yes").await;
    join_as_kafka_consumer(&restore.broker, "readers").await;

    restore.repeat().await;
    assert_eq!(run_ok(&restore.broker, "consume b --from earliest").await, "b0\n");
    restore.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn repeated_restore_says_that_the_backup_has_a_newer_restore_point() {
    let restore = IncompleteRestore::new().await;
    run_ok(&restore.source, &format!("backup create n --to {}", restore.backup.path().display())).await;
    let (_, error) = run_err(&restore.broker, &restore.command).await;
    assert!(error.contains("with the same point in time"), "{error}");
    restore.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restore_fails_if_a_topic_is_replaced_while_it_runs() {
    let (source, backup) = (start().await, tempfile::tempdir().unwrap());
    for topic in ["a", "b", "c", "d"] {
        run_ok(&source, &format!("topic create {topic} --partitions 1")).await;
        run_ok(&source, &format!("produce {topic} x")).await;
    }
    run_ok(&source, &format!("backup create n --to {}", backup.path().display())).await;
    source.stop().await;
    let location = StoreLocation::Directory(backup.path().into());
    let store = BackupStore::new(
        location.open(BucketSettings::default(), StoreOptions::for_backups(TEST_TIMEOUT)).unwrap(),
        None,
    );
    let options = RestoreOptions { name: "n".to_owned(), ..RestoreOptions::default() };

    // `b` is replaced before the last topic is created, or afterwards.
    for copied_topics in [2, 4] {
        let (broker, progress) = (start().await, CopyProgress::default());
        let config = ClientConfig::new([broker.node.addresses().grpc.to_string()]);
        let cluster = ClusterClients::connect(config, TEST_TIMEOUT).unwrap();
        let mut restore = pin!(backup::restore(&cluster, &store, &options, &progress));
        poll_fn(|context| {
            assert!(restore.as_mut().poll(context).is_pending());
            if progress.records() < copied_topics { Poll::Pending } else { Poll::Ready(()) }
        })
        .await;
        run_ok(&broker, "topic delete b --yes").await;
        run_ok(&broker, "topic create b --partitions 1").await;

        for result in [restore.await, backup::restore(&cluster, &store, &options, &progress).await] {
            assert_eq!(result.unwrap_err().message, r#"topic "b" already exists"#);
        }
        broker.stop().await;
    }
}
