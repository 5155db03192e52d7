//! Tests of the `altair cli` commands for queue workers and operators, against a broker.

use crate::support::cli::{run, run_err, run_json, run_ok};
use crate::support::{TestBroker, start};
use serde_json::{Value, json};

/// Runs `queue receive` and returns the records, with their leases, as JSON.
async fn receive(broker: &TestBroker, args: &str) -> Vec<Value> {
    let lines = run_ok(broker, &format!("queue receive {args} -o json")).await;
    lines.lines().map(|json| serde_json::from_str(json).unwrap()).collect()
}

fn lease(record: &Value) -> &str {
    record["lease"].as_str().expect("the record should have a lease")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn worker_settles_records_with_each_outcome() {
    let broker = start().await;
    broker.topic("orders", 2).await;
    broker.topic("orders.dlq", 1).await;
    run(&broker, "produce orders", "1\n2\n3\n4\n").await;
    run_ok(&broker, "group create billing --topic orders --mode queue --max-attempts 1 --dlq orders.dlq")
        .await;

    let records = receive(&broker, "billing -n 10").await;
    let mut values: Vec<&str> = records.iter().map(|record| record["value"].as_str().unwrap()).collect();
    values.sort_unstable();
    assert_eq!(values, ["1", "2", "3", "4"]);
    assert!(receive(&broker, "billing --wait 0s").await.is_empty(), "all records should already be leased");

    run_ok(&broker, &format!("queue release billing {}", lease(&records[0]))).await;
    let redelivered = receive(&broker, "billing").await;
    assert_eq!(
        (&redelivered[0]["value"], &redelivered[0]["offset"]),
        (&records[0]["value"], &records[0]["offset"])
    );
    run_ok(&broker, &format!("queue extend billing {} --lease 1m", lease(&redelivered[0]))).await;
    run_ok(&broker, &format!("queue ack billing {}", lease(&redelivered[0]))).await;
    run_ok(&broker, &format!("queue fail billing {} --reason down", lease(&records[1]))).await;
    run_ok(&broker, &format!("queue reject billing {} --reason unknown", lease(&records[2]))).await;

    // The JSON output of `queue receive` is valid input for `queue ack`.
    let acked = run(&broker, "queue ack billing - -o json", &format!("{}\n", records[3])).await;
    let report: Value = serde_json::from_slice(&acked.stdout).unwrap();
    assert_eq!((&report["accepted"], &report["refused"]), (&json!(1), &json!(0)));
    let (code, stderr) = run_err(&broker, &format!("queue ack billing {}", lease(&records[0]))).await;
    assert!(code == 4 && stderr.starts_with("error[ALT-8102]"), "{code}: {stderr}");

    let group = run_json(&broker, "group describe billing").await;
    assert_eq!((&group["mode"], &group["lag_records"]), (&json!("queue"), &json!(0)), "{group}");
    check_dead_letters(&broker).await;
    broker.stop().await;
}

/// Checks the `dlq` commands, given one record that exhausted its attempts and one that was rejected.
async fn check_dead_letters(broker: &TestBroker) {
    let listing = run_json(broker, "dlq list orders.dlq").await;
    let mut reasons: Vec<(&Value, &Value)> = listing["letters"]
        .as_array()
        .unwrap()
        .iter()
        .map(|letter| (&letter["reason"], &letter["error"]))
        .collect();
    reasons.sort_by_key(|(reason, _)| reason.to_string());
    assert_eq!(reasons, [(&json!("attempts"), &json!("down")), (&json!("rejected"), &json!("unknown"))]);
    let topics = run_json(broker, "dlq list").await;
    assert_eq!(
        topics["topics"],
        json!([{ "topic": "orders.dlq", "dead_letters": 2, "letters": 2, "groups": ["billing"] }])
    );
    let page = run_ok(broker, "dlq inspect orders.dlq --reason rejected").await;
    assert!(page.contains("error: unknown") && page.contains("dead-lettered by billing"), "{page}");

    let dry_run = run_json(broker, "dlq redrive orders.dlq --reason attempts --dry-run").await;
    assert_eq!((&dry_run["letters"], &dry_run["dry_run"]), (&json!(1), &json!(true)));
    run_ok(broker, "dlq redrive orders.dlq --reason attempts --yes").await;
    let redelivered = receive(broker, "billing").await;
    assert_eq!(redelivered.len(), 1);
    run_ok(broker, &format!("queue ack billing {}", lease(&redelivered[0]))).await;
    run_ok(broker, "dlq drop orders.dlq --from @-1h --yes").await;
    assert_eq!(run_json(broker, "dlq list orders.dlq").await["letters"], json!([]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn group_commands_work_for_all_modes() {
    let broker = start().await;
    broker.topic("orders", 1).await;
    run(&broker, "produce orders", "1\n2\n3\n").await;
    run_ok(&broker, "group create a --topic orders --mode keyed-queue").await;
    run_ok(&broker, "group create b --topic * --mode stream --from latest").await;
    run_ok(&broker, "group create c --topic orders.>,orders --mode queue --from latest").await;
    let list = run_json(&broker, "group list").await;
    let modes: Vec<&Value> = list["groups"].as_array().unwrap().iter().map(|group| &group["mode"]).collect();
    assert_eq!(modes, ["keyed-queue", "stream", "queue"]);
    let lags = run_json(&broker, "group lag").await;
    let mut lags: Vec<(&str, u64)> = lags["groups"]
        .as_array()
        .unwrap()
        .iter()
        .map(|group| (group["group_id"].as_str().unwrap(), group["lag_records"].as_u64().unwrap()))
        .collect();
    lags.sort_unstable();
    assert_eq!(lags, [("a", 3), ("b", 0), ("c", 0)]);

    let preview = run_json(&broker, "group seek c --to -1 --dry-run").await;
    assert_eq!(
        (&preview["partitions"][0]["before"], &preview["partitions"][0]["after"]),
        (&json!(3), &json!(2))
    );
    run_ok(&broker, "group seek c --to -1 --yes").await;
    assert_eq!(run_ok(&broker, "queue receive c -n 5 -o value").await, "3\n");
    run_ok(&broker, "group pause a b").await;
    assert!(receive(&broker, "a --wait 0s").await.is_empty());
    run_ok(&broker, "group resume a b").await;
    assert_eq!(receive(&broker, "a").await.len(), 1);
    run_ok(&broker, "group update a --lease 5m --ttl 1d").await;
    assert_eq!(run_json(&broker, "group describe a").await["settings"]["lease_ms"], 300_000);

    for (args, code) in [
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
        let (exit_code, stderr) = run_err(&broker, args).await;
        assert_eq!(exit_code, code, "{args}: {stderr}");
    }
    run_ok(&broker, "group delete a b c --yes").await;
    assert_eq!(run_json(&broker, "group list").await["groups"], json!([]));
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn queue_commands_manage_queues_and_reject_consumer_groups() {
    let broker = start().await;
    broker.topic("orders", 1).await;
    run_ok(&broker, "group create stream --topic orders --mode stream").await;
    assert_eq!(run_json(&broker, "queue create a --topic orders").await["mode"], "queue");
    let keyed = run_json(&broker, "queue create b --topic orders --mode keyed-queue").await;
    assert_eq!(keyed["mode"], "keyed-queue");
    assert_eq!(run_json(&broker, "queue create a --topic orders --if-not-exists").await["skipped"], true);
    assert_eq!(run_ok(&broker, "queue list -q").await, "a\nb\n");
    assert_eq!(run_ok(&broker, "queue list b -q").await, "b\n");
    run_ok(&broker, "queue update a --lease 5m").await;
    assert_eq!(run_json(&broker, "queue describe a").await["settings"]["lease_ms"], 300_000);
    assert_eq!(run_json(&broker, "queue pause a").await["groups"][0]["paused"], true);
    assert_eq!(run_json(&broker, "queue resume a").await["groups"][0]["paused"], false);

    broker.topic("copies", 1).await;
    run_ok(&broker, "sub create route --topic orders --to copies").await;
    let (_, stderr) = run_err(&broker, "queue delete a route --yes").await;
    assert!(stderr.contains("is a subscription") && stderr.contains(" sub delete"), "{stderr}");
    assert_eq!(run_ok(&broker, "queue list -q").await, "a\nb\nroute\n");
    run_ok(&broker, "sub delete route --yes").await;

    for (args, code) in [
        ("queue create c --topic orders --mode stream", 2),
        ("queue describe missing", 3),
        ("queue describe stream", 4),
        ("queue pause stream", 4),
        ("queue delete stream --yes --if-exists", 4),
    ] {
        let (exit_code, stderr) = run_err(&broker, args).await;
        assert_eq!(exit_code, code, "{args}: {stderr}");
    }
    run_ok(&broker, "queue delete a missing b --yes --if-exists").await;
    assert_eq!(run_ok(&broker, "group list -q").await, "stream\n");
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn delayed_record_can_be_cancelled_delivered_and_traced() {
    let broker = start().await;
    broker.topic("orders", 1).await;
    let cancelled = run_ok(&broker, "produce orders --delay 1h later -q").await;
    let sent = run_json(&broker, "produce orders --at 2030-12-24T18:00Z --key 7 much-later").await;
    assert_eq!((&sent["offset"], &sent["partition"]), (&Value::Null, &Value::Null));
    let scheduled = run_json(&broker, "delayed list --topic orders").await;
    assert_eq!(scheduled["scheduled"][0]["id"], cancelled.trim());
    assert_eq!(run_json(&broker, "schedule list --topic orders").await, scheduled);
    run_ok(&broker, &format!("delayed cancel {}", cancelled.trim())).await;
    assert_eq!(run_json(&broker, "delayed list").await["scheduled"].as_array().unwrap().len(), 1);
    let (code, stderr) = run_err(&broker, &format!("delayed cancel {}", cancelled.trim())).await;
    assert!(code == 3 && stderr.contains("ALT-8107"), "{code}: {stderr}");

    run_ok(&broker, "group create billing --topic orders --mode queue").await;
    run_ok(&broker, "produce orders --delay 200ms soon").await;
    let record = receive(&broker, "billing").await.remove(0);
    assert_eq!(record["value"], "soon");
    run_ok(&broker, &format!("queue ack billing {}", lease(&record))).await;
    let trace = run_json(&broker, "message trace orders/0@0").await;
    assert_eq!(trace["record"]["value"], "soon");
    assert!(trace["steps"].as_array().unwrap().iter().any(|step| step["group_id"] == "billing"), "{trace}");
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn automatic_reassignments_are_job_zero() {
    let broker = start().await;
    let (code, error) = run_err(&broker, "job cancel 0").await;
    assert!(code == 4 && error.contains("cluster.rebalance"), "{error}");
    assert_eq!(run_err(&broker, "job cancel 1").await.0, 3);
    let job = run_json(&broker, "job watch 0").await;
    assert_eq!((&job["job"], &job["state"]), (&json!(0), &json!("done")));
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bounded_reads_end_at_a_transaction_marker() {
    let (broker, dir) = (start().await, tempfile::tempdir().unwrap());
    broker.topic("orders", 1).await;
    assert!(run(&broker, "produce orders --atomic", "1\n2\n").await.status.success());
    assert_eq!(run_json(&broker, "partition list").await["partitions"][0]["high_watermark"], 3);
    assert_eq!(run_json(&broker, "bench consume --topic orders --duration 1h").await["records"], 2);
    let out = dir.path().join("bundle.tar.gz");
    run_ok(&broker, &format!("--timeout 1h debug bundle --records 5 --out {}", out.display())).await;
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn trace_of_a_missing_record_names_the_existing_offsets() {
    let broker = start().await;
    broker.topic("orders", 1).await;
    for expected in ["is empty", "holds only offset 0", "holds offsets 0 to 1"] {
        let (code, error) = run_err(&broker, "message trace orders/0@9").await;
        assert!(code == 3 && error.contains(expected), "{code}: {error}");
        run_ok(&broker, "produce orders x").await;
    }
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn status_counts_the_partitions_of_the_topics_that_it_counts() {
    let broker = start().await;
    broker.topic("orders", 2).await;
    run_ok(&broker, "produce orders x --delay 1h").await;
    let status = run_ok(&broker, "cluster status -o table").await;
    assert!(status.contains("1 topic   2 partitions"), "{status}");
    broker.stop().await;
}
