//! Warnings, confirmations and errors that protect users from commands that do something unexpected.

use std::io::Write as _;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use disk::faulty::FaultyDisk;
use futures::future::join_all;
use serde_json::{Value, json};
use wire::pb;

use crate::support::cli::{run, run_ok};
use crate::support::kafka::{RawKafkaClient, encode_string};
use crate::support::rest::{cluster, get, http, send};
use crate::support::{TEST_TIMEOUT, TestBroker, config, start, start_on};

/// Runs a command on a terminal and types `input`. Returns whether it succeeded, and its output.
async fn run_on_terminal(broker: &TestBroker, args: &str, input: &'static str) -> (bool, String) {
    let command_line =
        format!("'{}' cli --addr {} {args}", env!("CARGO_BIN_EXE_altair"), broker.node.addresses().grpc);
    let finished = tokio::task::spawn_blocking(move || {
        let mut script = Command::new("script");
        script.args(["-qec", &command_line, "/dev/null"]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = script.spawn().expect("failed to start `script` (from util-linux)");
        // Standard input stays open until the command has finished.
        let mut stdin = child.stdin.take().unwrap();
        stdin.write_all(input.as_bytes()).unwrap();
        child.wait_with_output().unwrap()
    });
    let output = tokio::time::timeout(TEST_TIMEOUT, finished)
        .await
        .expect("timed out waiting for the command to exit")
        .unwrap();
    (output.status.success(), String::from_utf8_lossy(&output.stdout).into_owned())
}

async fn stderr(broker: &TestBroker, args: &str, input: &str) -> String {
    String::from_utf8(run(broker, args, input).await.stderr).unwrap()
}

/// The warnings for a dry run of new settings for topic `t`.
async fn warnings(broker: &TestBroker, config: Value) -> String {
    let (status, topic) =
        send(http(broker), "PATCH /api/v1/topics/t", json!({"config": config, "dry_run": true})).await;
    assert_eq!(status, 200, "{topic}");
    topic["warnings"].as_array().into_iter().flatten().filter_map(Value::as_str).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn destructive_update_prompts_only_on_terminal() {
    let broker = start().await;
    let retention = async |topic: &str| {
        get(http(&broker), &format!("/api/v1/topics/{topic}")).await.1["config"]["retention_ms"].clone()
    };
    for topic in ["a", "b", "c"] {
        broker.topic(topic, 1).await;
        run(&broker, &format!("produce {topic}"), "1\n2\n3\n").await;
    }
    let (ok, output) = run_on_terminal(&broker, "topic update a --retention 1d", "").await;
    assert!(ok && !output.contains("[y/N]"), "{output}");
    let (ok, output) = run_on_terminal(&broker, "topic update a --retention 30", "n\n").await;
    assert!(!ok && output.contains("3 of 3 records") && output.contains("[y/N]"), "{output}");
    assert_eq!(retention("a").await, "86400000");
    assert!(run_on_terminal(&broker, "topic update a --retention 30", "y\n").await.0);
    assert!(run_on_terminal(&broker, "topic update b --retention 30 --yes", "").await.0);
    assert!(stderr(&broker, "topic update c -c retention_ms=30", "").await.contains("3 of 3 records"));
    for topic in ["a", "b", "c"] {
        assert_eq!(retention(topic).await, "30", "{topic}");
    }
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_loss_is_estimated_by_append_time_size_and_policy_at_all_leaders() {
    let brokers = cluster(3).await;
    let broker = &brokers[0];
    broker.topic("t", 3).await;
    assert_eq!(warnings(broker, json!({"retention": 30, "cleanup_policy": "compact,delete"})).await, "");
    // Retention ignores the timestamps of producers, whether they are in the past or in the future.
    for (partition, timestamp_ms) in [(0, 5_000_i64), (1, 4_000_000_000_000), (2, 5_000)] {
        let record = json!({"key": "k", "value": "v", "partition": partition, "timestamp_ms": timestamp_ms});
        assert!(run(broker, "produce t --format json", &format!("{record}{record}")).await.status.success());
    }
    for (config, expected) in [
        (json!({"retention": "10s"}), "deletes about 6 of 6 records"),
        (json!({"retention_bytes": 1}), "deletes about 6 of 6 records"),
        (json!({"cleanup_policy": "compact"}), "compaction deletes up to 6 records"),
    ] {
        let warning = warnings(broker, config).await;
        assert!(warning.starts_with("data loss: ") && warning.contains(expected), "{warning}");
    }
    assert_eq!(warnings(broker, json!({"retention": "1h", "retention_bytes": "1GiB"})).await, "");

    // Retention limits have no effect on a compacted topic until its policy changes back.
    run_ok(broker, "topic update t --cleanup compact -c min_compaction_lag_ms=1h").await;
    assert_eq!(warnings(broker, json!({"retention": 30})).await, "");
    assert!(warnings(broker, json!({"min_compaction_lag_ms": null})).await.contains("removed sooner"));
    run_ok(broker, "topic update t --retention 30").await;
    assert!(warnings(broker, json!({"cleanup_policy": null})).await.contains("up to 6 of 6 records"));
    join_all(brokers.into_iter().map(TestBroker::stop)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn topic_deletion_on_full_disk_offers_no_undo() {
    let disk = FaultyDisk::without_crashes();
    let broker = start_on(config(), Arc::new(disk.clone())).await.unwrap();
    broker.topic("a", 1).await;
    broker.topic("b", 1).await;
    assert!(stderr(&broker, "topic delete a --yes", "").await.contains("topic undelete a"));
    disk.set_capacity(disk.bytes_used() + disk.bytes_used() / 40);
    let disk_is_full = async {
        while !stderr(&broker, "topic delete b --dry-run", "").await.contains("cannot be undone") {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    tokio::time::timeout(TEST_TIMEOUT, disk_is_full)
        .await
        .expect("timed out waiting for the dry run to report the full disk");
    let output = stderr(&broker, "topic delete b --yes", "").await;
    assert!(output.contains("deletion of b cannot be undone") && !output.contains("undelete"), "{output}");
    disk.set_capacity(100 << 30);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn comparisons_are_rejected_in_new_filters_while_stored_filters_keep_working() {
    let broker = start().await;
    broker.topic("t", 1).await;
    run(&broker, "produce t --key-separator :", "a:skipped\na->b:delivered\n").await;
    for args in
        ["group create q --topic t --mode queue --filter header.n>=5", "consume t --filter header.n<5"]
    {
        assert!(stderr(&broker, args, "").await.contains("=, != and ~"), "{args}");
    }
    let filter = Some("key=a->b".to_owned());
    let settings = pb::QueueSettings { topics: vec!["t".into()], filter, ..Default::default() };
    let restored = pb::CreateQueueRequest { name: "q".into(), settings: Some(settings), dry_run: false };
    pb::backup_client::BackupClient::new(broker.channel().await).create_paused_queue(restored).await.unwrap();
    for args in ["group update q --lease 1m", "group update q --filter key=a->b", "group resume q"] {
        run_ok(&broker, args).await;
    }
    assert!(stderr(&broker, "group update q --filter key=a->c", "").await.contains("=, != and ~"));
    let received = run_ok(&broker, "queue receive q -n 2 -o json").await;
    assert!(received.contains("delivered") && !received.contains("skipped"), "{received}");
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn classic_kafka_group_cannot_be_paused() {
    const JOIN_GROUP: i16 = 11;
    const SYNC_GROUP: i16 = 14;
    let broker = start().await;
    let mut consumer = RawKafkaClient::connect(&broker).await;
    let int = |number: i32| number.to_be_bytes().to_vec();
    let join = [
        encode_string("g"),
        int(45_000),
        int(45_000),
        encode_string(""),
        encode_string("consumer"),
        int(1),
        encode_string("range"),
        int(0),
    ];
    let joined = consumer.call(JOIN_GROUP, 2, &join.concat()).await;
    // Throttle time, error code, generation, protocol and leader. The only member is the leader.
    assert_eq!(joined[4..6], [0, 0]);
    let leader = &joined[10 + encode_string("range").len()..];
    let member = leader[..2 + usize::from(leader[1])].to_vec();
    let synced = consumer
        .call(SYNC_GROUP, 0, &[encode_string("g"), joined[6..10].to_vec(), member, int(0)].concat())
        .await;
    assert_eq!(synced[..2], [0, 0]);

    let error = stderr(&broker, "group pause g", "").await;
    let expected = "error[ALT-8016]: groups that use the Kafka classic protocol cannot be paused";
    assert!(error.starts_with(expected) && !error.contains("configure the new consumer"), "{error}");
    assert_eq!(get(http(&broker), "/api/v1/groups/g").await.1["pausable"], false);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn json_timestamp_in_wrong_unit_warns_once() {
    let broker = start().await;
    broker.topic("t", 1).await;
    for (field, count) in [
        (r#""timestamp":1798253551"#, 1),
        (r#""timestamp":"1798253551000000""#, 1),
        (r#""timestamp":1798253551000"#, 0),
        (r#""timestamp":"1970-01-21T19:30:53.551Z""#, 0),
        (r#""timestamp_ms":1798253551"#, 0),
    ] {
        let output =
            stderr(&broker, "produce t --format json", &format!("{{\"value\":1,{field}}}\n").repeat(2)).await;
        assert_eq!(output.matches("was read as milliseconds").count(), count, "{field}: {output}");
    }
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn quota_for_a_client_of_a_user_with_a_slash_is_rejected() {
    let broker = start().await;
    let file = "quotas: [{user: acme/bob, client: web, requests: 5}]";
    for (args, input) in
        [("quota set --principal acme/bob --client web --requests 5", ""), ("apply -f -", file)]
    {
        let errors = String::from_utf8(run(&broker, args, input).await.stderr).unwrap();
        assert!(errors.contains("cannot have a quota per client ID"), "{args}: {errors}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rest_accepts_the_option_that_its_hint_names() {
    let broker = start().await;
    let create = async |config| {
        send(http(&broker), "POST /api/v1/topics", json!({"name": "t", "partitions": 1, "config": config}))
            .await
    };
    let (_, error) = create(json!({"retention_ms": "0"})).await;
    assert!(error["hint"].as_str().unwrap().contains("allow_kafka_values=true"), "{error}");
    let (status, topic) = create(json!({"retention_ms": "0", "allow_kafka_values": "true"})).await;
    assert_eq!(status, 201, "{topic}");
}
