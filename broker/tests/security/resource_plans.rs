//! Tests of resource files against a broker: lockouts, shared ACLs, outdated plans and Kafka's values.

use client::Client;
use resources::UndeclaredPolicy::{self, Delete, Keep};
use resources::model::ResourceSet;
use resources::{ClusterExport, Plan, Reconciler};
use wire::api_error::ApiError;
use wire::pb;

use super::provisioning::connect;
use super::start;
use crate::support::TEST_TIMEOUT;

fn parse(file: &str) -> ResourceSet {
    resources::file::parse("f", file.as_bytes()).unwrap()
}

async fn apply(client: &Client, file: &str, undeclared: UndeclaredPolicy) -> Result<Plan, ApiError> {
    let reconciler = Reconciler { client, declared: &parse(file), undeclared, retry_timeout: TEST_TIMEOUT };
    let plan = reconciler.plan().await?;
    reconciler.apply(&plan).await.unwrap();
    assert_eq!(reconciler.diff().await.unwrap().changes, [], "{file}");
    Ok(plan)
}

async fn export(client: &Client) -> String {
    ClusterExport::read(client).await.unwrap().document.to_string()
}

#[tokio::test(flavor = "multi_thread")]
async fn plan_is_rejected_only_if_it_denies_a_permission_that_the_caller_needs() {
    let broker = start().await;
    let client = connect(&broker).await;
    apply(&client, "{owner: p, topics: [{name: old, partitions: 1}]}", Keep).await.unwrap();
    let file = |acl: &str| {
        format!(
            "{{owner: p, topics: [{{name: pay, partitions: 1}}], queues: [{{name: q, topics: [pay]}}], \
             users: [{{name: admin, roles: [admin, new]}}], acls: [{{principal: {acl}}}]}}"
        )
    };
    for acl in [
        "'*', deny: [alter], cluster: true, host: 127.0.0.0/8",
        "'*', deny: [describe], cluster: true",
        "'*', deny: [all], topic: pay",
        "'role:admin', deny: [delete], topic: o, prefix: true",
        "'role:new', deny: [describe], group: '*'",
    ] {
        let error = apply(&client, &file(acl), Delete).await.err().expect(acl);
        assert!(error.message.contains("your own permission"), "{acl}: {error}");
    }
    let error =
        apply(&client, &file("'role:new', deny: [describe], cluster: true"), Delete).await.err().unwrap();
    assert!(error.message.contains("acl role:new"), "{error}");
    for acl in [
        "'*', deny: [delete, read], topic: pay",
        "'*', deny: [all], cluster: true, host: 192.0.2.0/24",
        "'role:other', deny: [all], topic: pay",
    ] {
        apply(&client, &file(acl), Delete).await.unwrap();
    }
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn shared_acl_is_pruned_by_its_last_owner() {
    let broker = start().await;
    let client = connect(&broker).await;
    for order in [["a", "b", "c"], ["c", "a", "b"]] {
        for owner in ["a", "b", "c"] {
            let file =
                format!("{{owner: {owner}, acls: [{{principal: monitor, allow: [describe], topic: t}}]}}");
            assert_eq!(apply(&client, &file, Delete).await.unwrap().changes.len(), 1);
            apply(&client, &format!("{{owner: {owner}, acls: []}}"), Keep).await.unwrap();
        }
        for owner in order {
            assert!(export(&client).await.contains("monitor"), "{owner} still declares the ACL");
            apply(&client, &format!("{{owner: {owner}, acls: []}}"), Delete).await.unwrap();
        }
        assert!(!export(&client).await.contains("monitor"));
        assert_eq!(client.provisioning().all_claims().await.unwrap(), []);
    }
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn resource_that_is_recreated_after_the_plan_is_not_pruned() {
    let broker = start().await;
    let client = &connect(&broker).await;
    let file = "{owner: p, quotas: [{client: kept, requests: 9}, {client: pruned, requests: 9}]}";
    apply(client, file, Keep).await.unwrap();
    let declared = &parse("{owner: p, quotas: []}");
    let reconciler = Reconciler { client, declared, undeclared: Delete, retry_timeout: TEST_TIMEOUT };
    let plan = reconciler.plan().await.unwrap();
    let request = pb::DeleteQuotaRequest { kind: "client".into(), name: "kept".into() };
    client.security().delete_quota(request).await.unwrap();
    apply(client, "quotas: [{client: kept, requests: 5}]", Keep).await.unwrap();
    reconciler.apply(&plan).await.unwrap();
    let rest = export(client).await;
    assert!(rest.contains("kept") && !rest.contains("pruned"), "{rest}");
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn topic_that_is_recreated_before_the_confirmation_is_reported_as_skipped() {
    let broker = start().await;
    let client = &connect(&broker).await;
    apply(client, "{owner: p, topics: [{name: kept, partitions: 1}, {name: pruned, partitions: 1}]}", Keep)
        .await
        .unwrap();
    let declared = &parse("{owner: p, topics: []}");
    let reconciler = Reconciler { client, declared, undeclared: Delete, retry_timeout: TEST_TIMEOUT };
    let plan = reconciler.plan().await.unwrap();
    client.admin().delete_topic("kept").await.unwrap();
    apply(client, "topics: [{name: kept, partitions: 1}]", Keep).await.unwrap();
    let skipped = reconciler.apply(&plan).await.unwrap();
    assert_eq!(Vec::from_iter(skipped.iter().map(|id| id.name.as_str())), ["kept"]);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn export_with_kafka_values_recreates_its_topics() {
    let broker = start().await;
    let client = connect(&broker).await;
    for config in ["retention.ms: 0", "retention_bytes: 0", "max_batch_bytes: 100", "min_insync_replicas: 2"]
    {
        let file = |allow: bool| {
            format!("topics: [{{name: t, partitions: 1, allow_kafka_values: {allow}, config: {{{config}}}}}]")
        };
        assert!(apply(&client, &file(false), Keep).await.is_err(), "{config}");
        apply(&client, &file(true), Keep).await.unwrap();
        let exported = export(&client).await;
        client.admin().delete_topic("t").await.unwrap();
        apply(&client, &exported, Keep).await.unwrap();
        assert_eq!(export(&client).await, exported);
    }
    broker.stop().await;
}
