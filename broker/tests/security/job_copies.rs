//! Tests the quotas of retries and redrives, and that audit entries say what such a request has done.

use std::net::SocketAddr;

use api::{AclOperation, Api, Quota, QuotaKind, ResourceKind};
use base64::Engine as _;
use serde_json::{Value, json};
use wire::ids::{PartitionIndex, TopicPartition};

use super::audit_log::{read_audit_log, wait_for_entry};
use super::{PASSWORD, allow_acl, broker_context, cert_principal, context_for, create_user, start};
use crate::support::rest::{call, http};
use crate::support::{TEST_TIMEOUT, TestBroker};

/// Sends a REST request as a user whose password is [`PASSWORD`].
async fn request(address: SocketAddr, user: &str, line: &str, body: Value) -> Value {
    let login = base64::engine::general_purpose::STANDARD.encode(format!("{user}:{PASSWORD}"));
    let headers = format!("authorization: Basic {login}\r\ncontent-type: application/json\r\n");
    let body = if body.is_null() { String::new() } else { body.to_string() };
    let (_, _, response) = call(address, &line.replacen(' ', " /api/v1/", 1), &headers, &body).await;
    serde_json::from_str(&response).unwrap()
}

/// Starts a broker whose queue `q` has dead-lettered four jobs of 100 kB from `t` to `dead`.
async fn start_with_dead_letters() -> (TestBroker, SocketAddr) {
    let broker = start().await;
    let address = http(&broker);
    let admin = async |line: &str, body: Value| request(address, "admin", line, body).await;
    for name in ["t", "dead"] {
        admin("POST topics", json!({"name": name, "partitions": 1})).await;
    }
    admin("POST queues", json!({"name": "q", "topics": ["t"], "dead_letters": "dead"})).await;
    for _ in 0..4 {
        admin("POST messages", json!({"topic": "t", "value": "x".repeat(100_000)})).await;
    }
    let dead_lettering = async {
        while pending_letters(address).await < 4 {
            let received = admin("POST queues/q/receive", json!({"wait": "100ms"})).await;
            for job in received["messages"].as_array().unwrap() {
                admin("POST queues/q/settle", json!({"rejected": [job["lease"]]})).await;
            }
        }
    };
    tokio::time::timeout(TEST_TIMEOUT, dead_lettering).await.unwrap();
    (broker, address)
}

async fn pending_letters(address: SocketAddr) -> usize {
    request(address, "admin", "GET dlq/dead", Value::Null).await["letters"].as_array().map_or(0, Vec::len)
}

async fn create_operator(api: &Api, name: &str, topics: &[&str]) {
    create_user(api, name, PASSWORD).await;
    let topics = topics.iter().map(|topic| allow_acl(name, AclOperation::All, ResourceKind::Topic, topic));
    let acls = topics.chain([allow_acl(name, AclOperation::All, ResourceKind::Group, "q")]).collect();
    api.access.alter_acls(&broker_context(), acls, true).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copies_count_toward_the_produce_quotas() {
    let (broker, address) = start_with_dead_letters().await;
    let api = broker.node.api();
    let limit = async |kind, name: &str| {
        let quota = Quota { produced: Some(10), ..Quota::new(kind, name.to_owned()) };
        api.access.set_quota(&broker_context(), quota.into()).await.unwrap();
    };
    create_operator(api, "app", &["t", "dead"]).await;
    limit(QuotaKind::User, "app").await;
    let retried =
        request(address, "app", "POST queues/q/jobs/retry", json!({"positions": ["t/0@0", "t/0@1"]})).await;
    assert_eq!(retried["results"][0]["outcome"], "redelivered", "{retried}");
    assert_eq!(retried["results"][1]["error"]["code"], "ALT-1107", "{retried}");
    for body in [json!({}), json!({"queue": "q"})] {
        assert_eq!(request(address, "app", "POST dlq/dead/redrive", body).await["code"], "ALT-1107");
    }
    assert_eq!(pending_letters(address).await, 3);

    // Another user is not held up, until the topic's quota is used up too.
    limit(QuotaKind::Topic, "t").await;
    let page = request(address, "admin", "POST dlq/dead/redrive", json!({"limit": 100})).await;
    assert_eq!(page["letters"], 1, "{page}");
    let next = json!({"limit": 100, "after": page["next"]});
    assert_eq!(request(address, "admin", "POST dlq/dead/redrive", next.clone()).await["code"], "ALT-1107");
    api.access.delete_quota(&broker_context(), QuotaKind::Topic, "t".to_owned()).await.unwrap();
    assert_eq!(request(address, "admin", "POST dlq/dead/redrive", next).await["letters"], 2);
    assert_eq!(pending_letters(address).await, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn audit_entries_say_what_was_done() {
    let (broker, address) = start_with_dead_letters().await;
    let api = broker.node.api();
    create_operator(api, "ops", &["dead"]).await;
    let admin = async |line: &str, body: Value| request(address, "admin", line, body).await;
    admin("POST dlq/dead/redrive", json!({"dry_run": true})).await;
    admin("POST dlq/dead/redrive", json!({"queue": "q", "ids": ["dead/0@0"]})).await;
    admin("POST dlq/dead/drop", json!({})).await;
    request(address, "ops", "POST queues/q/jobs/retry", json!({"positions": ["t/0@0"]})).await;
    admin("POST queues/q/jobs/cancel", json!({"positions": ["t/0@0", "t/0@4", "t/0@9"]})).await;
    let receipt = admin("POST messages", json!({"topic": "t", "value": "later", "delay": "1h"})).await;
    let id = receipt["schedule_id"].as_str().unwrap();
    admin(&format!("DELETE schedules/{id}"), Value::Null).await;
    let acl = allow_acl("carol", AclOperation::All, ResourceKind::Cluster, "*");
    api.access.alter_acls(&broker_context(), vec![acl], true).await.unwrap();
    let partition = TopicPartition { topic: "t".to_owned(), partition: PartitionIndex(0) };
    api.skip_offsets(&context_for(cert_principal("carol")), partition, Some(10)).await.unwrap();

    wait_for_entry(api, |entry| entry["operation"] == "skip_offsets").await;
    let operations = ["settle_dead_letters", "retry_jobs", "cancel_jobs", "cancel_scheduled", "skip_offsets"];
    let log = read_audit_log(api).await;
    let entries = log.iter().filter(|entry| operations.iter().any(|name| entry["operation"] == *name));
    let entries: Vec<_> =
        entries.map(|entry| json!([entry["operation"], entry["outcome"], entry["names"]])).collect();
    assert_eq!(
        entries,
        [
            json!(["settle_dead_letters", "done", ["dead", "queue/q", "action/redrive", "letters/1"]]),
            json!(["settle_dead_letters", "done", ["dead", "action/drop", "letters/3"]]),
            json!(["retry_jobs", "refused", ["q"]]),
            json!(["cancel_jobs", "done", ["q", "t/0@4"]]),
            json!(["cancel_scheduled", "done", [id, "topic/t"]]),
            json!(["skip_offsets", "done", ["cluster", "t/0"]]),
        ]
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn delayed_job_is_cancelled_only_with_permission_on_its_topic() {
    let (broker, address) = start_with_dead_letters().await;
    create_operator(broker.node.api(), "ops", &[]).await;
    create_operator(broker.node.api(), "app", &["t"]).await;
    let receipt =
        request(address, "app", "POST messages", json!({"topic": "t", "value": "v", "delay": "1h"})).await;
    let cancel = json!({"positions": [receipt["schedule_id"]]});
    let denied = request(address, "ops", "POST queues/q/jobs/cancel", cancel.clone()).await;
    assert_eq!(denied["results"][0]["error"]["code"], "ALT-8107", "{denied}");
    let cancelled = request(address, "app", "POST queues/q/jobs/cancel", cancel).await;
    assert_eq!(cancelled["results"][0]["previous_state"], "delayed", "{cancelled}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn long_name_is_cut_in_its_audit_entry() {
    let broker = start().await;
    request(http(&broker), "admin", "POST dlq/dead/drop", json!({"queue": "é".repeat(500_000)})).await;
    let entry = wait_for_entry(broker.node.api(), |entry| entry["operation"] == "settle_dead_letters").await;
    assert!(entry["names"][1].as_str().unwrap().starts_with("queue/éé"));
    assert!(entry.to_string().len() < 2_000, "{} bytes", entry.to_string().len());
}
