//! Cron schedules together with topic changes, schemas, mirrors, resource files and backups.

use serde_json::{Value, json};

use super::mirror_cluster::TestCluster;
use crate::queues::cli::{run, run_err, run_json, run_ok};
use crate::support::poll_until;
use crate::support::rest::{http, send};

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
