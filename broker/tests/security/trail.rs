//! Tests what the audit log records, and that clients cannot write to it.

use api::{
    Acks, Api, CreateTopicRequest, DeleteTopicRequest, FetchItem, FetchRequest, Isolation, PlainRecord,
    Principal, ProduceItem, ProducePayload, ProduceRequest, PutUserRequest, ResourceKind, Right, SecretText,
    UndeleteTopicRequest, UpdateTopicRequest,
};
use serde_json::Value;
use std::sync::Arc;
use std::time::Duration;
use wire::error_code::ErrorCode;
use wire::ids::{Offset, PartitionIndex};
use wire::record::decode_records;
use wire::topic_name::AUDIT;

use super::support::rest::{call, http};
use super::support::start_on;
use super::{await_users, by, by_broker, named, rule, secured, start, user};

/// Returns all entries of the audit log.
async fn trail(api: &Api) -> Vec<Value> {
    let item = FetchItem {
        topic: AUDIT.into(),
        partition: PartitionIndex(0),
        offset: Offset(0),
        max_bytes: 1 << 20,
        leader_epoch: None,
    };
    let request = FetchRequest {
        items: vec![item],
        min_bytes: 0,
        max_bytes: 1 << 20,
        wait: Duration::ZERO,
        isolation: Isolation::Committed,
        filter: None,
    };
    let fetched = loop {
        match api.fetch(&by_broker(), request.clone()).await.unwrap().remove(0).result {
            // Retry, because the broker may have only just started.
            Err(error) if error.retriable() => tokio::time::sleep(Duration::from_millis(50)).await,
            fetched => break fetched.unwrap(),
        }
    };
    let records = fetched.batches.iter().flat_map(|batch| decode_records(batch, 1 << 24).unwrap());
    records.map(|record| serde_json::from_slice(&record.value.unwrap()).unwrap()).collect()
}

/// Waits for a matching entry. Needed for entries that are written asynchronously, without delaying the
/// response.
async fn awaited(api: &Api, is: impl Fn(&Value) -> bool) -> Value {
    let found = tokio::time::timeout(super::support::PATIENCE, async {
        loop {
            if let Some(entry) = trail(api).await.into_iter().find(&is) {
                return entry;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    });
    found.await.expect("audit entry should be written")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_is_written_before_it_is_answered_with_what_was_before_and_after() {
    let broker = start().await;
    let api = broker.node.api();
    let rules = vec![
        rule("carol", Right::All, ResourceKind::Topic, "*"),
        rule("carol", Right::All, ResourceKind::Cluster, "*"),
    ];
    api.change_rules(&by_broker(), rules, true).await.unwrap();
    let carol = by(named("carol"));
    let request = CreateTopicRequest { name: "orders".into(), partitions: 2, ..Default::default() };
    api.create_topic(&carol, CreateTopicRequest { dry_run: true, ..request.clone() }).await.unwrap();
    api.create_topic(&carol, request).await.unwrap();
    let password = Some(SecretText("planted".into()));
    let request = PutUserRequest { name: "dave".into(), password, roles: vec!["ops".into()], exists: false };
    api.put_user(&carol, request).await.unwrap();
    api.delete_topic(&carol, DeleteTopicRequest { name: "orders".into(), dry_run: false }).await.unwrap();
    for dry_run in [true, false] {
        let request = UndeleteTopicRequest { name: "orders".into(), dry_run, ..Default::default() };
        api.undelete_topic(&carol, request).await.unwrap();
    }

    let labels = [("team".to_owned(), Some("shop".to_owned()))].into();
    let mark =
        UpdateTopicRequest { name: "orders".into(), labels, protected: Some(true), ..Default::default() };
    api.update_topic(&carol, mark).await.unwrap();

    let entries = trail(api).await;
    let told: Vec<(&str, &str)> = entries
        .iter()
        .filter(|entry| entry["user"] == "carol")
        .map(|entry| (entry["operation"].as_str().unwrap(), entry["names"][0].as_str().unwrap()))
        .collect();
    let expected = [
        ("create_topic", "orders"),
        ("put_user", "user/dave"),
        ("delete_topic", "orders"),
        ("undelete_topic", "orders"),
        ("update_topic", "orders"),
    ];
    assert_eq!(told, expected);
    let of = |operation: &str| entries.iter().find(|entry| entry["operation"] == operation).unwrap();
    assert!(of("create_topic")["before"].is_null() && of("create_topic")["after"]["partitions"] == 2);
    assert!(of("delete_topic")["after"].is_null() && of("delete_topic")["before"]["partitions"] == 2);
    assert_eq!(of("put_user")["after"]["roles"][0], "ops");
    let marked = &of("update_topic")["after"];
    assert!(marked["protected"] == true && marked["labels"]["team"] == "shop", "{marked}");
    let all = serde_json::to_string(&entries).unwrap();
    assert!(!all.contains("planted") && !all.contains("verifier"), "{all}");
}

/// A graceful shutdown loses no audit entries, including the counts of repeated events.
#[tokio::test(flavor = "multi_thread")]
async fn what_was_refused_right_before_a_stop_is_written() {
    let disk = Arc::new(disk::faulty::FaultyDisk::quiet());
    let broker = start_on(secured(), disk.clone()).await.unwrap();
    await_users(&broker).await;
    for _ in 0..3 {
        let delete = DeleteTopicRequest { name: "orders".into(), dry_run: false };
        let refused = broker.node.api().delete_topic(&by(named("mallory")), delete).await.unwrap_err();
        assert_eq!(refused.code, ErrorCode::Denied);
    }
    broker.stop().await;
    let broker = start_on(secured(), disk).await.unwrap();
    await_users(&broker).await;
    let entries = trail(broker.node.api()).await;
    let of_mallory = entries.iter().filter(|entry| entry["user"] == "mallory");
    let times: u64 = of_mallory.map(|entry| entry["times"].as_u64().unwrap_or(1)).sum();
    assert_eq!(times, 3, "{entries:#?}");
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn logins_and_refusals_are_written_once_and_nobody_writes_by_hand() {
    let broker = start().await;
    let api = broker.node.api();
    user(api, "alice", "secret").await;
    for _ in 0..3 {
        let refused = call(http(&broker), "GET /api/v1/cluster", "authorization: Basic YWxpY2U6eA==\r\n", "");
        assert_eq!(refused.await.0, 401);
        let denied = "authorization: Basic YWxpY2U6c2VjcmV0\r\n";
        assert_eq!(call(http(&broker), "GET /api/v1/cluster", denied, "").await.0, 403);
    }
    let login = awaited(api, |entry| entry["operation"] == "login" && entry["outcome"] == "refused").await;
    assert_eq!((&login["user"], &login["host"]), (&"alice".into(), &"127.0.0.1".into()));
    awaited(api, |entry| entry["operation"] == "login" && entry["outcome"] == "done").await;
    awaited(api, |entry| entry["outcome"] == "refused" && entry["operation"] != "login").await;
    let entries = trail(api).await;
    let refusals = entries.iter().filter(|entry| entry["outcome"] == "refused").count();
    assert_eq!(refusals, 2, "repeated events should be deduplicated: {entries:#?}");

    let everything = vec![
        rule("carol", Right::All, ResourceKind::Topic, "*"),
        rule("dave", Right::All, ResourceKind::Topic, AUDIT),
    ];
    api.change_rules(&by_broker(), everything, true).await.unwrap();
    let write = || {
        let payload = ProducePayload::Records(vec![PlainRecord::default()]);
        let items = vec![ProduceItem { topic: AUDIT.into(), partition: None, payload }];
        ProduceRequest { acks: Acks::All, items, idempotency_key: None }
    };
    for (who, code) in [("carol", ErrorCode::Denied), ("dave", ErrorCode::InvalidTopicName)] {
        let outcome = api.produce(&by(named(who)), write()).await.unwrap().remove(0);
        assert_eq!(outcome.result.unwrap_err().code, code, "{who}");
        let delete = DeleteTopicRequest { name: AUDIT.into(), dry_run: false };
        assert!(api.delete_topic(&by(named(who)), delete).await.is_err());
    }
    let seen = |who: Principal| api.describe_topics(&by(who), &[AUDIT.to_owned()]).unwrap().remove(0).result;
    assert!(seen(named("carol")).is_err() && seen(named("dave")).is_ok(), "wildcards must not match");
}
