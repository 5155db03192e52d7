//! Tests the permissions and audit entries of job actions and of the delivery log.

use api::AclOperation::{All, Alter, Read, Write};
use api::ResourceKind::{Group, Subscription, Topic};
use api::{
    Acks, AclOperation, Api, CancelJobsRequest, CreateTopicRequest, JobActionResponse, ProduceItem,
    ProducePayload, ProduceRequest, PutQueueRequest, QueueSettingsUpdate, ResourceKind, RetryJobsRequest,
    UnencodedRecord,
};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use super::audit_log::wait_for_entry;
use super::authorization_matrix::create_topic;
use super::sample_requests::{GROUP, TOPIC};
use super::{allow_acl, broker_context, cert_principal, context_for, secure_config, start, wait_for_admin};
use crate::queues::webhooks::{MockWebhookEndpoint, push_to};
use crate::support::start_with;

async fn allow(api: &Api, user: &str, rules: &[(AclOperation, ResourceKind, &str)]) {
    let acls = rules.iter().map(|&(operation, kind, name)| allow_acl(user, operation, kind, name)).collect();
    api.access.alter_acls(&broker_context(), acls, true).await.unwrap();
}

fn outcome(response: Result<JobActionResponse, ApiError>) -> Result<&'static str, ErrorCode> {
    let result = response.and_then(|mut response| response.results.remove(0).1);
    result.map(|outcome| outcome.name()).map_err(|error| error.code)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn job_actions_are_authorized_and_audited() {
    let broker = start().await;
    let api = broker.node.api();
    create_topic(api).await;
    let update = QueueSettingsUpdate { topics: vec![TOPIC.into()], ..Default::default() };
    let request = PutQueueRequest { name: GROUP.into(), update, dry_run: false };
    api.queues.create_queue(&broker_context(), request).await.unwrap();
    let payload =
        ProducePayload::Records(vec![UnencodedRecord { value: Some("v".into()), ..Default::default() }]);
    let items = vec![ProduceItem { topic: TOPIC.into(), partition: None, payload }];
    let request = ProduceRequest { acks: Acks::All, items, idempotency_key: None };
    api.produce.produce(&broker_context(), request).await.unwrap().remove(0).result.unwrap();

    let (alter, read, write) = ((Alter, Group, GROUP), (Read, Topic, TOPIC), (Write, Topic, TOPIC));
    allow(api, "worker", &[(Read, Group, GROUP), read, write]).await;
    allow(api, "operator", &[alter]).await;
    allow(api, "reader", &[alter, read]).await;
    allow(api, "writer", &[alter, write]).await;
    allow(api, "owner", &[alter, read, write]).await;
    let denied = Err(ErrorCode::Denied);
    for (user, operation, expected) in [
        ("worker", "retry_jobs", denied),
        ("worker", "cancel_jobs", denied),
        ("operator", "retry_jobs", Ok("waiting")),
        ("operator", "cancel_jobs", Ok("cancelled")),
        ("reader", "retry_jobs", denied),
        ("writer", "retry_jobs", denied),
        ("owner", "retry_jobs", Ok("redelivered")),
    ] {
        let context = context_for(cert_principal(user));
        let (queue, positions) = (GROUP.to_owned(), vec![format!("{TOPIC}/0@0")]);
        let response = if operation == "retry_jobs" {
            api.queues
                .retry_jobs(&context, RetryJobsRequest { queue, positions, unfinished_only: false })
                .await
        } else {
            api.queues
                .cancel_jobs(&context, CancelJobsRequest { queue, positions, waiting_only: false })
                .await
        };
        assert_eq!(outcome(response), expected, "{operation} by {user}");
        if expected.is_ok() {
            let entry =
                wait_for_entry(api, |entry| entry["user"] == user && entry["operation"] == operation).await;
            let changed = (expected != Ok("waiting")).then(|| format!("{TOPIC}/0@0"));
            let names: Vec<String> = std::iter::once(GROUP.to_owned()).chain(changed).collect();
            assert_eq!(entry["names"], serde_json::json!(names), "{entry}");
        }
    }
    allow(api, "producer", &[(All, Topic, "*")]).await;
    let query = api::DeadLetterQuery { topic: TOPIC.into(), queue: GROUP.into(), ..Default::default() };
    let request = api::RedriveOrDropRequest { query, redrive: true, ..Default::default() };
    let redrive = api.queues.settle_dead_letters(&context_for(cert_principal("producer")), request).await;
    assert_eq!(
        redrive.unwrap_err().code,
        ErrorCode::Denied,
        "a forged dead letter would reach only that queue"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn log_topic_needs_write_permission() {
    let mut config = secure_config();
    config.push.allow = vec!["127.0.0.1".to_owned()];
    let broker = start_with(config).await;
    wait_for_admin(&broker).await;
    let api = broker.node.api();
    create_topic(api).await;
    let log = CreateTopicRequest { name: "log".into(), partitions: 1, ..Default::default() };
    api.topics.create_topic(&broker_context(), log).await.unwrap();
    let rules = [(All, Group, GROUP), (All, Subscription, GROUP), (Read, Topic, "*")];
    allow(api, "carol", &rules).await;
    let carol = context_for(cert_principal("carol"));
    let request = |update| PutQueueRequest { name: GROUP.into(), update, dry_run: false };
    let push = Some(push_to(&MockWebhookEndpoint::start(|_| "200 OK").await.url));
    let webhook = QueueSettingsUpdate { topics: vec![TOPIC.into()], push, ..Default::default() };
    api.queues.create_queue(&broker_context(), request(webhook)).await.unwrap();

    let set_log = || request(QueueSettingsUpdate { log_topic: Some("log".into()), ..Default::default() });
    assert_eq!(api.queues.update_queue(&carol, set_log()).await.unwrap_err().code, ErrorCode::Denied);
    allow(api, "carol", &[(Write, Topic, "log")]).await;
    api.queues.update_queue(&carol, set_log()).await.unwrap();
}
