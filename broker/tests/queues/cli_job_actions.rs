//! Tests `queue retry`, `queue cancel`, `dlq redrive --queue`, rates and log topics through the CLI.

use client::{Client, ClientConfig};
use serde_json::{Value, json};

use super::job_fixture::column;
use crate::support::cli::{run, run_err, run_json, run_ok};
use crate::support::rest::start_endpoint;
use crate::support::{TestBroker, config, poll_until, start, start_with};

/// Receives one record, settles it with `verb`, and returns its offset.
async fn settle_next(broker: &TestBroker, queue: &str, verb: &str) -> Value {
    let record = run_json(broker, &format!("queue receive {queue}")).await;
    run_ok(broker, &format!("queue {verb} {queue} {}", record["lease"].as_str().unwrap())).await;
    record["offset"].clone()
}

async fn outcome(broker: &TestBroker, args: &str) -> Value {
    run_json(broker, args).await["results"][0]["outcome"].clone()
}

/// Returns the rate and the log topic in the output of a command.
async fn options(broker: &TestBroker, args: &str) -> Value {
    let queue = run_json(broker, args).await;
    json!([queue["settings"]["rate"], queue["settings"]["log_topic"]])
}

async fn start_with_endpoint() -> (TestBroker, String) {
    let mut config = config();
    config.push.allow = vec!["127.0.0.1".to_owned()];
    (Box::pin(start_with(config)).await, format!("http://{}/hook", start_endpoint().await))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn jobs_are_retried_and_cancelled_by_position() {
    let broker = start().await;
    broker.topic("t", 1).await;
    run_ok(&broker, "queue create q --topic t --backoff 1h").await;
    run(&broker, "produce t", "a\nb\n").await;
    assert_eq!(settle_next(&broker, "q", "fail").await, 0);
    let waiting = async || run_json(&broker, "queue jobs q --state waiting").await;
    poll_until(waiting, |page| page["jobs"][0]["id"] == "t/0@1").await;

    let output = run(&broker, "queue cancel q t/0@9 t/0@1 -o json", "").await;
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert!(!output.status.success(), "{report}");
    assert_eq!(report["results"][0]["error"]["code"], "ALT-4001");
    assert_eq!(report["results"][1]["outcome"], "cancelled");
    run_ok(&broker, "queue cancel q t/0@9 --if-exists").await;

    assert_eq!(outcome(&broker, "queue retry q t/0@0").await, "retried");
    assert_eq!(settle_next(&broker, "q", "ack").await, 0);
    assert_eq!(outcome(&broker, "queue retry q t/0@0 --unfinished-only").await, "finished");
    assert!(run_ok(&broker, "queue retry q t/0@0").await.contains("redelivered"));
    assert_eq!(settle_next(&broker, "q", "ack").await, 2);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cli_and_sdk_cancel_only_waiting_jobs() {
    let broker = start().await;
    broker.topic("t", 1).await;
    run_ok(&broker, "queue create q --topic t --lease 1h").await;
    run(&broker, "produce t", "running\nwaiting\nwaiting\n").await;
    run_json(&broker, "queue receive q").await;
    run(&broker, "produce t --delay 1h", "for the CLI\nfor the SDK\n").await;
    let listed = run_ok(&broker, "delayed list -q").await;
    let ids: Vec<&str> = listed.lines().collect();

    let report = run_json(&broker, &format!("queue cancel q t/0@0 t/0@1 {} --waiting-only", ids[0])).await;
    let results = report["results"].as_array().unwrap();
    assert_eq!(column(results, "outcome"), ["running", "cancelled", "cancelled"]);
    assert_eq!(column(results, "previous_state"), [Value::Null, json!("waiting"), json!("delayed")]);
    let client = Client::start(ClientConfig::new([broker.node.addresses().grpc.to_string()])).unwrap();
    for (job, expected) in
        [("t/0@0", "running"), ("t/0@1", "finished"), ("t/0@2", "cancelled"), (ids[1], "cancelled")]
    {
        assert_eq!(client.queues().cancel_waiting_job("q", job).await.unwrap(), expected, "{job}");
    }
    run_ok(&broker, &format!("queue cancel q {} --waiting-only --if-exists", ids[0])).await;
    assert!(run_ok(&broker, "queue cancel q t/0@0").await.contains("may still complete"));
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn redrive_reaches_one_queue_or_warns_about_the_others() {
    let broker = start().await;
    run_ok(&broker, "topic create t dead --partitions 1").await;
    run_ok(&broker, "produce t a").await;
    for queue in ["billing", "shipping"] {
        run_ok(&broker, &format!("queue create {queue} --topic t --dlq dead")).await;
        settle_next(&broker, queue, "reject").await;
    }
    let notes = String::from_utf8(run(&broker, "dlq list dead", "").await.stderr).unwrap();
    assert!(notes.contains("--queue billing") && notes.contains("--queue shipping"), "{notes}");
    let listed = run_json(&broker, "dlq list dead --queue shipping").await;
    assert_eq!(
        (&listed["letters"][0]["group_id"], &listed["letters"][1]),
        (&json!("shipping"), &Value::Null)
    );
    assert_eq!(run_err(&broker, "dlq drop dead --queue= --yes").await.0, 2);

    assert_eq!(run_json(&broker, "dlq redrive dead --queue billing --yes").await["letters"], 1);
    for (flags, expected) in [("", 2), (" --yes", 0)] {
        let (code, stderr) = run_err(&broker, &format!("dlq redrive dead{flags}")).await;
        assert!(
            code == expected && stderr.contains("billing") && stderr.contains("--queue"),
            "{code}: {stderr}"
        );
    }
    assert_eq!(settle_next(&broker, "billing", "ack").await, 1);
    assert_eq!(settle_next(&broker, "shipping", "ack").await, 2);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn flags_set_and_remove_rates_and_log_topics() {
    let (broker, url) = start_with_endpoint().await;
    run_ok(&broker, "topic create t log --partitions 1").await;
    let create = format!("sub create s --topic t --url {url} --rate 5");
    for (command, expected) in [
        ("queue create q --topic t --rate 10", json!(["10/s", null])),
        ("queue update q --rate none", json!([null, null])),
        (create.as_str(), json!(["5/s", null])),
        ("sub update s --rate 100/m --log-topic log", json!(["100/m", "log"])),
        ("sub update s --rate 0", json!([null, "log"])),
    ] {
        assert_eq!(options(&broker, command).await, expected, "{command}");
    }
    run_ok(&broker, "topic delete log --yes").await;
    let explain = async || String::from_utf8(run(&broker, "explain group s", "").await.stdout).unwrap();
    poll_until(explain, |text| text.contains("log-topic-missing")).await;
    assert_eq!(options(&broker, "sub update s --log-topic none").await, json!([null, null]));
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn apply_sets_and_removes_options_together_with_their_topics() {
    let (broker, url) = start_with_endpoint().await;
    for (rate, log_topic, expected) in [
        ("rate: 100/min", "log_topic: log,", json!(["100/m", "log"])),
        ("rate: 7", "", json!(["7/s", null])),
        ("", "", json!([null, null])),
    ] {
        let file = format!(
            "topics: [{{name: t}}, {{name: dead}}, {{name: log}}, {{name: copy}}]\n\
             queues: [{{name: q, topics: [t], dead_letter_topic: dead, {rate}}}]\n\
             subscriptions: [{{name: s, topics: [t], url: '{url}', {log_topic} {rate}}}, \
             {{name: r, topics: [t], to: copy, {rate}}}]"
        );
        let applied = run(&broker, "apply -f - --yes", &file).await;
        assert!(
            applied.status.success() && !format!("{applied:?}").contains("retried forever"),
            "{applied:?}"
        );
        assert_eq!(options(&broker, "sub describe s").await, expected);
        for name in ["q", "r"] {
            assert_eq!(options(&broker, &format!("group describe {name}")).await[0], expected[0], "{name}");
        }
        for declared in [file, run_ok(&broker, "export").await] {
            let compared = run(&broker, "diff -f -", &declared).await;
            assert!(compared.status.success(), "{declared}: {compared:?}");
        }
    }
    broker.stop().await;
}
