//! Tests of the `altair cli` commands for queue workers and operators, against a broker.

use std::io::Write as _;
use std::process::{Command, Output, Stdio};

use crate::support::{PATIENCE, TestBroker, start};
use serde_json::{Value, json};

/// Runs a CLI command against the in-process broker, with `input` as its standard input.
pub(crate) async fn run(broker: &TestBroker, line: &str, input: &str) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_altair"));
    command.args(["cli", "--addr", &broker.node.addresses().grpc.to_string()]).args(line.split(' '));
    command.env_remove("ALTAIR_OUTPUT").env("TOKEN", "planted");
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let input = input.to_owned();
    let ended = tokio::task::spawn_blocking(move || {
        let mut child = command.spawn().expect("failed to start altair");
        // The command may exit without reading its input.
        let _ = child.stdin.take().unwrap().write_all(input.as_bytes());
        child.wait_with_output().unwrap()
    });
    tokio::time::timeout(PATIENCE * 2, ended)
        .await
        .expect("timed out waiting for the command to exit")
        .unwrap()
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Runs a command that must succeed and returns its standard output.
pub(crate) async fn fine(broker: &TestBroker, line: &str) -> String {
    let output = run(broker, line, "").await;
    assert!(output.status.success(), "{line}: {}", text(&output.stderr));
    text(&output.stdout)
}

async fn json_of(broker: &TestBroker, line: &str) -> Value {
    serde_json::from_str(&fine(broker, &format!("{line} -o json")).await).unwrap()
}

/// Runs a command that is expected to fail and returns its exit code and standard error.
async fn refused(broker: &TestBroker, line: &str) -> (i32, String) {
    let output = run(broker, line, "").await;
    (output.status.code().unwrap(), text(&output.stderr))
}

/// Runs `queue receive` and returns the records, with their leases, as JSON.
async fn received(broker: &TestBroker, line: &str) -> Vec<Value> {
    let lines = fine(broker, &format!("queue receive {line} -o json")).await;
    lines.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

fn lease(record: &Value) -> &str {
    record["lease"].as_str().expect("the record should have a lease")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_worker_says_what_became_of_each_record() {
    let broker = start().await;
    broker.topic("orders", 2).await;
    broker.topic("orders.dlq", 1).await;
    run(&broker, "produce orders", "1\n2\n3\n4\n").await;
    fine(&broker, "group create billing --topic orders --mode queue --max-attempts 1 --dlq orders.dlq").await;

    let records = received(&broker, "billing -n 10").await;
    let mut values: Vec<&str> = records.iter().map(|record| record["value"].as_str().unwrap()).collect();
    values.sort_unstable();
    assert_eq!(values, ["1", "2", "3", "4"]);
    assert!(received(&broker, "billing --wait 0s").await.is_empty(), "all records should already be leased");

    fine(&broker, &format!("queue release billing {}", lease(&records[0]))).await;
    let again = received(&broker, "billing").await;
    assert_eq!((&again[0]["value"], &again[0]["offset"]), (&records[0]["value"], &records[0]["offset"]));
    fine(&broker, &format!("queue extend billing {} --lease 1m", lease(&again[0]))).await;
    fine(&broker, &format!("queue ack billing {}", lease(&again[0]))).await;
    fine(&broker, &format!("queue fail billing {} --reason down", lease(&records[1]))).await;
    fine(&broker, &format!("queue reject billing {} --reason unknown", lease(&records[2]))).await;

    // The JSON output of `queue receive` is valid input for `queue ack`.
    let done = run(&broker, "queue ack billing - -o json", &format!("{}\n", records[3])).await;
    let report: Value = serde_json::from_slice(&done.stdout).unwrap();
    assert_eq!((&report["accepted"], &report["refused"]), (&json!(1), &json!(0)));
    let (code, said) = refused(&broker, &format!("queue ack billing {}", lease(&records[0]))).await;
    assert!(code == 4 && said.starts_with("error[ALT-8102]"), "{code}: {said}");

    let found = json_of(&broker, "group describe billing").await;
    assert_eq!((&found["mode"], &found["lag_records"]), (&json!("queue"), &json!(0)), "{found}");
    dead_letters(&broker).await;
    broker.stop().await;
}

/// Checks the `dlq` commands, given one record that exhausted its attempts and one that was rejected.
async fn dead_letters(broker: &TestBroker) {
    let found = json_of(broker, "dlq list orders.dlq").await;
    let mut why: Vec<(&Value, &Value)> = found["letters"]
        .as_array()
        .unwrap()
        .iter()
        .map(|letter| (&letter["reason"], &letter["error"]))
        .collect();
    why.sort_by_key(|(reason, _)| reason.to_string());
    assert_eq!(why, [(&json!("attempts"), &json!("down")), (&json!("rejected"), &json!("unknown"))]);
    let topics = json_of(broker, "dlq list").await;
    assert_eq!(topics["topics"], json!([{ "topic": "orders.dlq", "letters": 2, "groups": ["billing"] }]));
    let page = fine(broker, "dlq inspect orders.dlq --reason rejected").await;
    assert!(page.contains("error: unknown") && page.contains("given up by billing"), "{page}");

    let counted = json_of(broker, "dlq redrive orders.dlq --reason attempts --dry-run").await;
    assert_eq!((&counted["letters"], &counted["dry_run"]), (&json!(1), &json!(true)));
    fine(broker, "dlq redrive orders.dlq --reason attempts --yes").await;
    let again = received(broker, "billing").await;
    assert_eq!(again.len(), 1);
    fine(broker, &format!("queue ack billing {}", lease(&again[0]))).await;
    fine(broker, "dlq drop orders.dlq --from @-1h --yes").await;
    assert_eq!(json_of(broker, "dlq list orders.dlq").await["letters"], json!([]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn groups_of_all_modes_are_one_list() {
    let broker = start().await;
    broker.topic("orders", 1).await;
    run(&broker, "produce orders", "1\n2\n3\n").await;
    fine(&broker, "group create a --topic orders --mode keyed-queue").await;
    fine(&broker, "group create b --topic * --mode stream --from latest").await;
    fine(&broker, "group create c --topic orders.>,orders --mode queue --from latest").await;
    let list = json_of(&broker, "group list").await;
    let modes: Vec<&Value> = list["groups"].as_array().unwrap().iter().map(|group| &group["mode"]).collect();
    assert_eq!(modes, ["keyed-queue", "stream", "queue"]);
    let lags = json_of(&broker, "group lag").await;
    let mut lags: Vec<(&str, u64)> = lags["groups"]
        .as_array()
        .unwrap()
        .iter()
        .map(|group| (group["group_id"].as_str().unwrap(), group["lag_records"].as_u64().unwrap()))
        .collect();
    lags.sort_unstable();
    assert_eq!(lags, [("a", 3), ("b", 0), ("c", 0)]);

    let preview = json_of(&broker, "group seek c --to -1 --dry-run").await;
    assert_eq!(
        (&preview["partitions"][0]["before"], &preview["partitions"][0]["after"]),
        (&json!(3), &json!(2))
    );
    fine(&broker, "group seek c --to -1 --yes").await;
    assert_eq!(fine(&broker, "queue receive c -n 5 -o value").await, "3\n");
    fine(&broker, "group pause a b").await;
    assert!(received(&broker, "a --wait 0s").await.is_empty());
    fine(&broker, "group resume a b").await;
    assert_eq!(received(&broker, "a").await.len(), 1);
    fine(&broker, "group update a --lease 5m --ttl 1d").await;
    assert_eq!(json_of(&broker, "group describe a").await["settings"]["lease_ms"], 300_000);

    for (line, code) in [
        ("group create a --topic orders --mode queue", 4),
        ("group create a --topic orders --mode stream", 4),
        ("group create d --topic orders --mode queue --max-attempts 3", 4),
        ("group create d --topic orders --mode queue --filter key=", 2),
        ("group create d --topic nothing.> --mode stream", 3),
        ("group seek a --shift -1 --yes", 2),
        ("queue receive b", 4),
        ("queue receive nobody", 3),
        ("queue ack a nonsense", 2),
        ("consume orders --group a", 4),
    ] {
        let (ended, said) = refused(&broker, line).await;
        assert_eq!(ended, code, "{line}: {said}");
    }
    fine(&broker, "group delete a b c --yes").await;
    assert_eq!(json_of(&broker, "group list").await["groups"], json!([]));
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_record_waits_for_its_time_and_its_life_can_be_told() {
    let broker = start().await;
    broker.topic("orders", 1).await;
    let cancelled = fine(&broker, "produce orders --delay 1h later -q").await;
    let sent = json_of(&broker, "produce orders --at 2030-12-24T18:00Z --key 7 much-later").await;
    assert_eq!((&sent["offset"], &sent["partition"]), (&Value::Null, &Value::Null));
    let waiting = json_of(&broker, "schedule list --topic orders").await;
    assert_eq!(waiting["scheduled"][0]["id"], cancelled.trim());
    fine(&broker, &format!("schedule cancel {}", cancelled.trim())).await;
    assert_eq!(json_of(&broker, "schedule list").await["scheduled"].as_array().unwrap().len(), 1);
    let (code, said) = refused(&broker, &format!("schedule cancel {}", cancelled.trim())).await;
    assert!(code == 3 && said.contains("ALT-8107"), "{code}: {said}");

    fine(&broker, "group create billing --topic orders --mode queue").await;
    fine(&broker, "produce orders --delay 200ms soon").await;
    let record = received(&broker, "billing").await.remove(0);
    assert_eq!(record["value"], "soon");
    fine(&broker, &format!("queue ack billing {}", lease(&record))).await;
    let life = json_of(&broker, "message trace orders/0@0").await;
    assert_eq!(life["record"]["value"], "soon");
    assert!(life["steps"].as_array().unwrap().iter().any(|step| step["group_id"] == "billing"), "{life}");
    broker.stop().await;
}
