//! Cron schedules together with topic changes, schemas, mirrors, resource files and backups.

use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;

use disk::faulty::FaultyDisk;
use engine::metadata::command::Command;
use engine::metadata::cron::{Cron, CronAdvance, CronCommand, CronSettings};
use engine::runtime::Clock;
use futures::poll;
use serde_json::{Value, json};

use super::mirror_cluster::TestCluster;
use crate::security::broker_context;
use crate::support::cli::{run, run_err, run_json, run_ok};
use crate::support::rest::{http, send};
use crate::support::{TEST_TIMEOUT, config, poll_until, start_with_clock};

fn every_second(name: &str, topic: &str) -> Value {
    json!({ "name": name, "topic": topic, "schedule": "@every 1s", "value": "v" })
}

async fn wait_for(cluster: &TestCluster, name: &str, condition: impl Fn(&Value) -> bool) -> Value {
    poll_until(async || cluster.send(&format!("GET crons/{name}"), json!({})).await, condition).await
}

async fn wait_for_skip(cluster: &TestCluster, name: &str, reason: &str) {
    wait_for(cluster, name, |cron| cron["skip_reason"].as_str().is_some_and(|text| text.contains(reason)))
        .await;
}

async fn wait_for_record(cluster: &TestCluster, topic: &str) -> wire::record::OwnedRecord {
    poll_until(async || cluster.records(topic, 0, 0).await?.into_iter().next(), Option::is_some)
        .await
        .unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_broker_manages_schedules() {
    let cluster = TestCluster::start(3).await;
    run_ok(&cluster.0[0], "topic create t --partitions 1 --rf 3").await;
    let body = json!({ "name": "c", "topic": "t", "schedule": "@yearly", "key": "k", "headers": { "a": "b" }, "ttl": "1h" });
    assert_eq!(cluster.try_send("POST crons?dry_run=true", body.clone()).await.0, 200);
    let created = cluster.send("POST crons", body.clone()).await;
    assert_eq!(cluster.try_send("POST crons", body).await.0, 409);
    assert_eq!(created["next_ticks_ms"].as_array().unwrap().len(), 5);
    assert_eq!(cluster.send("PATCH crons/c", json!({ "key": "k" })).await, created, "nothing changed");
    for (broker, version) in cluster.0.iter().zip(2..) {
        let change = json!({ "schedule": "@every 1s", "value": version.to_string(), "key": null });
        let (_, cron) = send(http(broker), "PATCH /api/v1/crons/c", change).await;
        assert_eq!(
            (&cron["version"], &cron["key"], &cron["ttl_ms"]),
            (&json!(version), &json!(null), &json!(3_600_000))
        );
    }
    let record = wait_for_record(&cluster, "t").await;
    let headers: Vec<_> =
        record.headers.iter().map(|(name, value)| (name.as_str(), str::from_utf8(value).unwrap())).collect();
    let (tick, expiry) = (headers[3].1, (headers[3].1.parse::<i64>().unwrap() + 3_600_000).to_string());
    assert_eq!(
        headers,
        [("a", "b"), ("altair-cron", "c"), ("altair-expires-at", &expiry), ("altair-deliver-at", tick)]
    );
    assert!(record.timestamp_ms >= tick.parse().unwrap(), "the tick was early");
    assert_eq!(run_json(&cluster.0[1], "cron pause c").await["crons"][0]["state"], "paused");
    assert_eq!(run_json(&cluster.0[2], "cron trigger c").await["topic"], "t");
    run_ok(&cluster.0[1], "cron delete c").await;
    run_ok(&cluster.0[2], "cron delete c --if-exists").await;
    assert_ne!(cluster.send("POST crons", every_second("c", "t")).await["id"], created["id"]);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ticks_are_skipped_while_the_topic_cannot_take_them() {
    let cluster = TestCluster::start(1).await;
    let broker = &cluster.0[0];
    run_ok(broker, "topic create t --partitions 1").await;
    for (change, expected) in [
        (json!({ "schedule": "0 0 30 2 *" }), "no next tick"),
        (json!({ "name": "../x" }), "invalid name"),
        (json!({ "topic": "missing" }), "unknown_topic"),
        (json!({ "topic": wire::topic_name::SCHEDULE }), "invalid_topic_name"),
        (json!({ "headers": { "altair-schedule-topic": "other" } }), "invalid header name"),
        (json!({ "value": "v".repeat(16 << 10) }), "16384"),
    ] {
        let mut body = every_second("c", "t");
        body.as_object_mut().unwrap().extend(change.as_object().unwrap().clone());
        let (_, problem) = cluster.try_send("POST crons", body).await;
        assert!(problem.to_string().contains(expected), "{problem}");
    }
    cluster.send("POST crons", every_second("c", "t")).await;
    run_ok(broker, "topic delete t --yes").await;
    wait_for_skip(&cluster, "c", "does not exist").await;
    let explained = String::from_utf8(run(broker, "explain -o json", "").await.stdout).unwrap();
    assert!(explained.contains("altair-cli cron describe c"), "{explained}");
    assert!(broker.get("/metrics").await.1.contains("altair_health_conditions{kind=\"cron-skipped\"} 1"));

    cluster
        .send(
            "POST topics",
            json!({ "name": "t", "partitions": 1, "config": { "cleanup_policy": "compact" } }),
        )
        .await;
    wait_for_skip(&cluster, "c", "rejects the record").await;
    assert!(run_err(broker, "cron create d --topic t --schedule @daily --value v").await.1.contains("key"));
    run_ok(broker, "cron update c --key k").await;
    assert_eq!(wait_for_record(&cluster, "t").await.key.unwrap(), "k");

    cluster
        .send("POST topics", json!({ "name": "typed", "config": { "value_schema_validation": "id" } }))
        .await;
    let (_, problem) = cluster.try_send("PATCH crons/c", json!({ "topic": "typed" })).await;
    assert!(problem.to_string().contains("schema_violation"), "{problem}");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_writable_cluster_of_a_mirror_ticks() {
    let (source, target) = (TestCluster::start(1).await, TestCluster::start(1).await);
    run_ok(&source.0[0], "topic create t --partitions 1").await;
    target.mirror(&source, &["t"]).await;
    poll_until(
        async || target.try_send("POST crons", every_second("c", "t")).await,
        |response| response.0 == 201,
    )
    .await;
    source.send("POST crons", every_second("c", "t")).await;
    let copy = wait_for(&target, "c", |cron| cron["skipped_ticks"] != 0).await;
    assert_eq!(
        (&copy["state"], &copy["last_tick_ms"], &copy["skip_reason"]),
        (&json!("read-only"), &json!(null), &json!(null))
    );
    wait_for_record(&target, "t").await;
    target.switchover().await;
    wait_for(&target, "c", |cron| cron["last_tick_ms"].is_i64()).await;
    wait_for(&source, "c", |cron| cron["state"] == "read-only" && cron["skipped_ticks"] != 0).await;
    source.stop().await;
    target.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn resource_files_and_backups_carry_schedules() {
    let (cluster, restored) = (TestCluster::start(1).await, TestCluster::start(1).await);
    let apply = async |args: &str, file: &str| {
        let output = run(&cluster.0[0], &format!("{args} -f -"), file).await;
        (output.status.code(), String::from_utf8(output.stderr).unwrap())
    };
    let topics = "owner: shop\ntopics: [{name: t, partitions: 1}]\n";
    let file = format!(
        "{topics}crons: [{{name: c, topic: t, schedule: '30 2 * * *', time_zone: Europe/Berlin, key: '', value_base64: /w==, ttl_ms: 6h}}]"
    );
    assert!(apply("apply", &file.replace("Berlin", "Berln")).await.1.contains("did you mean"));
    let exported = async || run_ok(&cluster.0[0], "export").await;
    for (args, file, code) in [("diff", &file, 10), ("apply", &file, 0), ("diff", &file, 0)] {
        let (status, errors) = apply(args, file).await;
        assert_eq!(status, Some(code), "{args}: {errors}");
    }
    let original = exported().await;
    assert!(original.contains("value_base64") && apply("diff", &original).await.0 == Some(0), "{original}");

    let directory = tempfile::tempdir().unwrap();
    run_ok(&cluster.0[0], &format!("backup create b --to {}", directory.path().display())).await;
    run_ok(&restored.0[0], &format!("backup restore b --from {}", directory.path().display())).await;
    assert_eq!(run_json(&restored.0[0], "cron describe c").await["state"], "paused");
    assert_eq!(
        run_json(&restored.0[0], "export").await["crons"],
        run_json(&cluster.0[0], "export").await["crons"]
    );

    assert_eq!(apply("apply", &file.replace("6h", "7h")).await.0, Some(0));
    assert_eq!(run_json(&cluster.0[0], "cron describe c").await["ttl_ms"], 7 * 3_600_000);
    let without_topic = file.replace("[{name: t, partitions: 1}]", "[]");
    assert!(apply("apply --prune --yes", &without_topic).await.1.contains("cron c uses it"));
    assert_eq!(apply("apply --prune", topics).await.0, Some(0));
    assert_eq!(run_json(&cluster.0[0], "cron list").await["crons"], json!([]));
    cluster.stop().await;
    restored.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_newest_missed_tick_is_written_after_an_outage() {
    const HOUR_MS: i64 = 3_600_000;
    let disk = Arc::new(FaultyDisk::without_crashes());
    let start =
        async |clock| TestCluster(vec![start_with_clock(config(), disk.clone(), clock).await.unwrap()]);
    let cluster = start(Clock::system()).await;
    run_ok(&cluster.0[0], "topic create t --partitions 1").await;
    let schedule = format!("{} * * * *", (Clock::system().now_ms() / 60_000 + 30) % 60);
    let created =
        cluster.send("POST crons", json!({ "name": "c", "topic": "t", "schedule": schedule })).await;
    let newest = &created["next_ticks_ms"][2];
    cluster.stop().await;

    let cluster = start(Clock::simulated(|| Clock::system().now_ms() + 3 * HOUR_MS)).await;
    let record = wait_for_record(&cluster, "t").await;
    assert_eq!(str::from_utf8(&record.headers.last().unwrap().1).unwrap(), newest.to_string());
    let cron = wait_for(&cluster, "c", |cron| cron["last_tick_ms"] == *newest).await;
    assert!(cron["skipped_ticks"] == 2 && cron["skip_reason"].is_string(), "{cron}");
    assert_eq!(cluster.records("t", 0, 0).await.unwrap().len(), 1);

    // The state after an outage between the write of that tick and its advance, during which another became due.
    let (metadata, next_ms) = (cluster.0[0].node.metadata(), newest.as_i64().unwrap());
    let current = Cron::clone(metadata.image().crons.values().next().unwrap());
    let mut cron = Box::new(Cron { version: 2, next_ms, evaluated_ms: 0, ..current.clone() });
    let minute = next_ms / 60_000;
    Arc::make_mut(&mut cron.settings).schedule = format!("{},{} * * * *", minute % 60, (minute + 1) % 60);
    let rewind = Command::Cron(CronCommand::Put { cron, expected_next_ms: current.next_ms });
    metadata.propose(rewind, TEST_TIMEOUT).await.unwrap();
    let cron = wait_for(&cluster, "c", |cron| cron["last_tick_ms"] == next_ms + 60_000).await;
    assert_eq!(cron["skipped_ticks"], 2, "a written tick should not count as skipped");
    cluster.stop().await;
}

/// Runs `request` while an advance of the only schedule is always in flight, as it can be while a schedule catches up.
/// On a single thread, the broker cannot apply the advance before the request has read the schedule.
async fn race_with_ticks<T>(cluster: &TestCluster, request: impl Future<Output = T>) -> T {
    let metadata = cluster.0[0].node.metadata();
    let current = || Cron::clone(metadata.image().crons.values().next().unwrap());
    let (version, mut request) = (current().version, pin!(request));
    loop {
        let Cron { name, id, next_ms: from_ms, .. } = current();
        let (to_ms, skip_reason) = (from_ms + 1, None);
        let advance =
            CronAdvance { name, id, version, from_ms, to_ms, is_written: true, skipped: 0, skip_reason };
        let command = Command::Cron(CronCommand::Advance { advances: vec![advance], time_ms: 0 });
        let mut tick = pin!(metadata.propose(command, TEST_TIMEOUT));
        assert!(poll!(&mut tick).is_pending());
        let polled = poll!(&mut request);
        tick.await.unwrap();
        if let Poll::Ready(response) = polled {
            return response;
        }
    }
}

#[tokio::test]
async fn update_and_pause_succeed_while_ticks_follow_without_a_gap() {
    let cluster = TestCluster::start(1).await;
    run_ok(&cluster.0[0], "topic create t --partitions 1").await;
    cluster.send("POST crons", json!({ "name": "c", "topic": "t", "schedule": "0 0 29 2 *" })).await;
    let stored = || cluster.0[0].node.metadata().image().crons.get("c").cloned().unwrap();
    let (queues, context) = (&cluster.0[0].node.api().queues, broker_context());

    let settings = CronSettings { ttl_ms: 7_000, ..CronSettings::default() };
    let update = queues.update_cron(&context, "c".into(), settings, vec!["ttl_ms".into()], false);
    let updated = race_with_ticks(&cluster, update).await.unwrap().cron;
    assert!(updated.settings.ttl_ms == 7_000 && updated.last_ms.is_some(), "{updated:?}");
    assert_eq!(updated, stored());

    let paused = race_with_ticks(&cluster, queues.pause_cron(&context, "c".into(), true)).await.unwrap().cron;
    assert!(paused.paused && paused.last_ms > updated.last_ms, "{paused:?}");
    assert_eq!(paused, stored());
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn apply_checks_a_record_against_the_declared_topic_before_any_change() {
    let cluster = TestCluster::start(1).await;
    let apply = async |config: &str, record: &str| {
        let file = format!(
            "topics: [{{name: t, partitions: 1, config: {{{config}}}}}]\n\
             crons: [{{name: c, topic: t, schedule: '@yearly', {record}}}]"
        );
        let output = run(&cluster.0[0], "apply --yes -f -", &file).await;
        (output.status.success(), String::from_utf8(output.stderr).unwrap())
    };
    let large = format!("value: {}", "v".repeat(950));
    for (config, record, expected) in [
        ("cleanup_policy: compact", "value: v", "has no key"),
        ("max_batch_bytes: 1024", large.as_str(), "at most 1024"),
        ("key_schema_validation: id", "key: k", "key_base64"),
        ("value_schema_validation: full", "value: v", "value_base64"),
    ] {
        let (is_applied, errors) = apply(config, record).await;
        assert!(!is_applied && errors.contains(expected), "{errors}");
        assert_eq!(run_json(&cluster.0[0], "topic list").await["topics"], json!([]));
    }
    let file = "topics: [{name: t, partitions: 1, config: {cleanup_policy: compact}}]\n\
                crons: [{name: c, topic: t, schedule: '@yearly'}]";
    assert_eq!(run(&cluster.0[0], "diff -f -", file).await.status.code(), Some(10));
    assert!(apply("cleanup_policy: compact", "key: k").await.0);
    assert!(apply("", "value: v").await.0, "only the topic's old settings require a key");
    let (is_applied, errors) = apply("cleanup_policy: compact", "value: v").await;
    assert!(is_applied && errors.contains("cron c: its ticks will be skipped"), "{errors}");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn export_topic_delete_and_explain_name_the_affected_schedules() {
    let cluster = TestCluster::start(1).await;
    let broker = &cluster.0[0];
    run_ok(broker, "topic create t u --partitions 1").await;
    run_ok(broker, "cron create running --topic t --schedule @yearly").await;
    run_ok(broker, "cron create stopped --topic u --schedule @yearly --paused").await;
    for (args, expected, unexpected) in [
        ("export", "cron stopped is paused", "running"),
        ("topic delete t --dry-run", "cron delete running", "stopped"),
        ("topic delete t --yes", "cron delete running", "stopped"),
        ("export", "cron running needs topic t", "topic u"),
    ] {
        let output = run(broker, args, "").await;
        let errors = String::from_utf8(output.stderr).unwrap();
        assert!(
            output.status.success() && errors.contains(expected) && !errors.contains(unexpected),
            "{args}: {errors}"
        );
    }
    let explain = async || String::from_utf8(run(broker, "explain -o json", "").await.stdout).unwrap();
    poll_until(explain, |text| text.contains("cron describe running") && text.contains("does not exist"))
        .await;
    cluster.stop().await;
}
