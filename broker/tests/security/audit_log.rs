//! Tests what the audit log records, and that clients cannot write to it.

use api::{
    Acks, AclOperation, Api, CreateTopicRequest, DeleteTopicRequest, FetchRequest, Isolation,
    PartitionFetchRequest, Principal, ProduceItem, ProducePayload, ProduceRequest, PutUserRequest,
    ResourceKind, SecretText, UndeleteTopicRequest, UnencodedRecord, UpdateTopicRequest,
};
use serde_json::Value;
use std::sync::Arc;
use std::time::Duration;
use wire::error_code::ErrorCode;
use wire::ids::{Offset, PartitionIndex};
use wire::record::decode_records;
use wire::topic_name::AUDIT;

use super::{
    allow_acl, broker_context, cert_principal, context_for, create_user, secure_config, start, wait_for_admin,
};
use crate::support::poll_until;
use crate::support::rest::{call, http};
use crate::support::start_on;

/// Returns all entries of the audit log.
pub(crate) async fn read_audit_log(api: &Api) -> Vec<Value> {
    let item = PartitionFetchRequest {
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
        match api.records.fetch(&broker_context(), request.clone()).await.unwrap().remove(0).result {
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
pub(crate) async fn wait_for_entry(api: &Api, predicate: impl Fn(&Value) -> bool) -> Value {
    poll_until(async || read_audit_log(api).await.into_iter().find(&predicate), Option::is_some)
        .await
        .unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn change_is_audited_with_old_and_new_state_before_response() {
    let broker = start().await;
    let api = broker.node.api();
    let acls = vec![
        allow_acl("carol", AclOperation::All, ResourceKind::Topic, "*"),
        allow_acl("carol", AclOperation::All, ResourceKind::Cluster, "*"),
    ];
    api.access.alter_acls(&broker_context(), acls, true).await.unwrap();
    let carol = context_for(cert_principal("carol"));
    let labels = [("tier".to_owned(), "gold".to_owned())].into();
    let request = CreateTopicRequest { name: "orders".into(), partitions: 2, labels, ..Default::default() };
    api.topics.create_topic(&carol, CreateTopicRequest { dry_run: true, ..request.clone() }).await.unwrap();
    api.topics.create_topic(&carol, request).await.unwrap();
    let password = Some(SecretText("planted".into()));
    let request = PutUserRequest { name: "dave".into(), password, roles: vec!["ops".into()], exists: false };
    api.access.put_user(&carol, request).await.unwrap();
    api.topics
        .delete_topic(&carol, DeleteTopicRequest { name: "orders".into(), dry_run: false })
        .await
        .unwrap();
    for dry_run in [true, false] {
        let request = UndeleteTopicRequest { name: "orders".into(), dry_run, ..Default::default() };
        api.topics.undelete_topic(&carol, request).await.unwrap();
    }

    let labels = [("team".to_owned(), Some("shop".to_owned()))].into();
    let update =
        UpdateTopicRequest { name: "orders".into(), labels, protected: Some(true), ..Default::default() };
    api.topics.update_topic(&carol, update).await.unwrap();

    let create = api::CreateTopicRequest { name: "old".into(), ..Default::default() };
    api.topics.create_topic(&carol, create).await.unwrap();
    let delete = DeleteTopicRequest { name: "old".into(), dry_run: false };
    let deleted = api.topics.delete_topic(&carol, delete).await.unwrap();
    for dry_run in [true, false] {
        let request = api::PurgeTopicRequest { name: "old".into(), id: None, dry_run };
        api.topics.purge_topic(&carol, request).await.unwrap();
    }

    let entries = read_audit_log(api).await;
    let actual: Vec<(&str, &str)> = entries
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
        ("create_topic", "old"),
        ("delete_topic", "old"),
        ("purge_topic", "old"),
    ];
    assert_eq!(actual, expected);
    let entry_for = |operation: &str| entries.iter().find(|entry| entry["operation"] == operation).unwrap();
    assert!(
        entry_for("create_topic")["before"].is_null()
            && entry_for("create_topic")["after"]["partitions"] == 2
    );
    assert!(entry_for("delete_topic")["after"].is_null());
    assert_eq!(
        entry_for("delete_topic")["before"],
        serde_json::json!({"partitions": 2, "replication_factor": 1, "settings": {}, "labels": {"tier": "gold"}})
    );
    assert_eq!(entry_for("purge_topic")["before"]["deleted_topic_ids"][0], deleted.id.to_string());
    assert_eq!(entry_for("put_user")["after"]["roles"][0], "ops");
    let updated = &entry_for("update_topic")["after"];
    assert!(updated["protected"] == true && updated["labels"]["team"] == "shop", "{updated}");
    let serialized = serde_json::to_string(&entries).unwrap();
    assert!(!serialized.contains("planted") && !serialized.contains("verifier"), "{serialized}");
}

/// A graceful shutdown loses no audit entries, including the counts of repeated events.
#[tokio::test(flavor = "multi_thread")]
async fn denials_just_before_shutdown_are_audited() {
    let disk = Arc::new(disk::faulty::FaultyDisk::without_crashes());
    let broker = start_on(secure_config(), disk.clone()).await.unwrap();
    wait_for_admin(&broker).await;
    for _ in 0..3 {
        let delete = DeleteTopicRequest { name: "orders".into(), dry_run: false };
        let rejected = broker
            .node
            .api()
            .topics
            .delete_topic(&context_for(cert_principal("mallory")), delete)
            .await
            .unwrap_err();
        assert_eq!(rejected.code, ErrorCode::Denied);
    }
    broker.stop().await;
    let broker = start_on(secure_config(), disk).await.unwrap();
    wait_for_admin(&broker).await;
    let entries = read_audit_log(broker.node.api()).await;
    let mallory_entries = entries.iter().filter(|entry| entry["user"] == "mallory");
    let count: u64 = mallory_entries.map(|entry| entry["times"].as_u64().unwrap_or(1)).sum();
    assert_eq!(count, 3, "{entries:#?}");
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn repeated_logins_and_denials_are_audited_once_and_log_is_read_only() {
    let broker = start().await;
    let api = broker.node.api();
    create_user(api, "alice", "secret").await;
    for _ in 0..3 {
        let rejected =
            call(http(&broker), "GET /api/v1/cluster", "authorization: Basic YWxpY2U6eA==\r\n", "");
        assert_eq!(rejected.await.0, 401);
        let denied = "authorization: Basic YWxpY2U6c2VjcmV0\r\n";
        assert_eq!(call(http(&broker), "GET /api/v1/cluster", denied, "").await.0, 403);
    }
    let login =
        wait_for_entry(api, |entry| entry["operation"] == "login" && entry["outcome"] == "refused").await;
    assert_eq!((&login["user"], &login["host"]), (&"alice".into(), &"127.0.0.1".into()));
    wait_for_entry(api, |entry| entry["operation"] == "login" && entry["outcome"] == "done").await;
    wait_for_entry(api, |entry| entry["outcome"] == "refused" && entry["operation"] != "login").await;
    let entries = read_audit_log(api).await;
    let rejections = entries.iter().filter(|entry| entry["outcome"] == "refused").count();
    assert_eq!(rejections, 2, "repeated events should be deduplicated: {entries:#?}");

    let acls = vec![
        allow_acl("carol", AclOperation::All, ResourceKind::Topic, "*"),
        allow_acl("dave", AclOperation::All, ResourceKind::Topic, AUDIT),
    ];
    api.access.alter_acls(&broker_context(), acls, true).await.unwrap();
    let write = || {
        let payload = ProducePayload::Records(vec![UnencodedRecord::default()]);
        let items = vec![ProduceItem { topic: AUDIT.into(), partition: None, payload }];
        ProduceRequest { acks: Acks::All, items, idempotency_key: None }
    };
    for (caller, code) in [("carol", ErrorCode::Denied), ("dave", ErrorCode::InvalidTopicName)] {
        let outcome =
            api.produce.produce(&context_for(cert_principal(caller)), write()).await.unwrap().remove(0);
        assert_eq!(outcome.result.unwrap_err().code, code, "{caller}");
        let delete = DeleteTopicRequest { name: AUDIT.into(), dry_run: false };
        assert!(api.topics.delete_topic(&context_for(cert_principal(caller)), delete).await.is_err());
    }
    let describe = |caller: Principal| {
        api.topics.describe_topics(&context_for(caller), &[AUDIT.to_owned()]).unwrap().remove(0).result
    };
    assert!(
        describe(cert_principal("carol")).is_err() && describe(cert_principal("dave")).is_ok(),
        "wildcards must not match"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn only_denials_of_what_the_user_requested_are_audited_as_refused() {
    let broker = start().await;
    let api = broker.node.api();
    create_user(api, "alice", "secret").await;
    let wait = Some(crate::support::TEST_TIMEOUT);
    let topic = CreateTopicRequest { name: "t".into(), partitions: 1, wait, ..Default::default() };
    api.topics.create_topic(&broker_context(), topic).await.unwrap();
    let acls = vec![
        allow_acl("alice", AclOperation::All, ResourceKind::Group, "*"),
        allow_acl("alice", AclOperation::Write, ResourceKind::Topic, "t"),
    ];
    api.access.alter_acls(&broker_context(), acls, true).await.unwrap();
    // The SDK sends this request to discover the brokers.
    api.topics.describe_topics(&context_for(cert_principal("alice")), &[".".to_owned()]).unwrap();
    let headers =
        "authorization: Basic YWxpY2U6c2VjcmV0\r\ncontent-type: application/json\r\nidempotency-key: k\r\n";
    for (request, body, is_denied) in [
        ("POST /api/v1/topics/t/messages", "1", false),
        // The broker reads the timestamp of a duplicate from the topic.
        ("POST /api/v1/topics/t/messages", "1", false),
        ("POST /api/v1/queues", r#"{"name":"pattern","topics":["x.*"]}"#, true),
        ("POST /api/v1/queues", r#"{"name":"w","topics":["t"]}"#, true),
    ] {
        let (status, _, response) = call(http(&broker), request, headers, body).await;
        assert!(if is_denied { status == 403 } else { status < 300 }, "{request}: {response}");
    }
    wait_for_entry(api, |entry| entry["names"][0] == "w").await;
    let entries = read_audit_log(api).await;
    let denials: Vec<(&str, &str)> = entries
        .iter()
        .filter(|entry| entry["outcome"] == "refused")
        .map(|entry| (entry["operation"].as_str().unwrap(), entry["names"][0].as_str().unwrap()))
        .collect();
    assert_eq!(
        denials,
        [("read_topic", "x.*"), ("create_queue", "pattern"), ("read_topic", "t"), ("create_queue", "w")]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn purge_at_the_replica_limit_is_audited_and_names_only_visible_topics() {
    let mut config = secure_config();
    config.limits.replicas = Some(10);
    let broker = crate::support::start_with(config).await;
    wait_for_admin(&broker).await;
    let api = broker.node.api();
    let acls = vec![allow_acl("carol", AclOperation::All, ResourceKind::Topic, "new")];
    api.access.alter_acls(&broker_context(), acls, true).await.unwrap();
    let topic = |name: &str| CreateTopicRequest { name: name.into(), partitions: 6, ..Default::default() };
    api.topics.create_topic(&broker_context(), topic("secret")).await.unwrap();
    let delete = DeleteTopicRequest { name: "secret".into(), dry_run: false };
    api.topics.delete_topic(&broker_context(), delete).await.unwrap();

    let created = api.topics.create_topic(&context_for(cert_principal("carol")), topic("new")).await.unwrap();
    assert!(created.warnings.iter().any(|warning| warning.ends_with("purged permanently: 1")), "{created:?}");
    let entry = wait_for_entry(api, |entry| entry["operation"] == "purge_topic").await;
    assert_eq!([&entry["user"], &entry["names"][0], &entry["outcome"]], ["carol", "secret", "done"]);
    broker.stop().await;
}
