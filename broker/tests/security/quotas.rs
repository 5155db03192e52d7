//! Tests quotas for users, clients and topics, and that throttling one of them does not affect the others.

use std::time::Duration;

use api::{AclOperation, Api, CreateTopicRequest, Quota, QuotaKind, ResourceKind};
use client::{Acks, Client, ClientConfig, Login, ProducerConfig, ProducerRecord};
use tokio::time::Instant;
use wire::error_code::ErrorCode;

use super::sample_requests::generous_quota;
use super::{allow_acl, broker_context, cert_principal, context_for, create_user, start};
use crate::support::rest::{call, http};
use crate::support::{TEST_TIMEOUT, TestBroker};

async fn create_topic(api: &Api, name: &str) {
    let request = CreateTopicRequest { name: name.into(), partitions: 1, ..Default::default() };
    api.topics.create_topic(&broker_context(), request).await.unwrap();
}

async fn authorized_client(broker: &TestBroker, name: &str) -> Client {
    let api = broker.node.api();
    create_user(api, name, "secret").await;
    let acls = vec![allow_acl(name, AclOperation::All, ResourceKind::Topic, "orders")];
    api.access.alter_acls(&broker_context(), acls, true).await.unwrap();
    let config = ClientConfig::new([broker.node.addresses().grpc.to_string()]);
    Client::start(config.login(Login::password(name, "secret"))).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn throttled_producer_loses_nothing_and_does_not_slow_others() {
    let broker = start().await;
    let api = broker.node.api();
    create_topic(api, "orders").await;
    let (throttled, unthrottled) =
        (authorized_client(&broker, "alice").await, authorized_client(&broker, "bob").await);
    let limits = Quota { produced: Some(20_000), ..generous_quota(QuotaKind::User, "alice") };
    api.access.set_quota(&broker_context(), limits.into()).await.unwrap();
    let write = async |client: &Client| {
        let config = ProducerConfig { acks: Acks::All, ..ProducerConfig::default() };
        let producer = client.producer(config).unwrap();
        let started = Instant::now();
        // Few large records, so that the quota determines the duration, not the speed of the machine.
        for _ in 0..7 {
            let record = ProducerRecord::new("orders", vec![b'x'; 10_000]);
            producer.send(record).await.unwrap().await.unwrap();
        }
        started.elapsed()
    };
    let (throttled, unthrottled) = tokio::join!(write(&throttled), write(&unthrottled));
    // The last record follows 60,000 bytes at 20,000 bytes per second, minus a burst of one second's quota.
    assert!(throttled >= Duration::from_millis(1_900), "{throttled:?}");
    assert!(
        unthrottled < throttled,
        "only one producer should be throttled: {unthrottled:?} vs {throttled:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn request_over_quota_is_rejected_with_retry_after() {
    let broker = start().await;
    let api = broker.node.api();
    create_topic(api, "orders").await;
    let acls = vec![allow_acl("*", AclOperation::All, ResourceKind::Topic, "orders")];
    api.access.alter_acls(&broker_context(), acls, true).await.unwrap();
    let limits = Quota { produced: Some(10), ..generous_quota(QuotaKind::Topic, "*") };
    api.access.set_quota(&broker_context(), limits.into()).await.unwrap();
    create_user(api, "alice", "secret").await;
    let json = "content-type: application/json\r\nauthorization: Basic YWxpY2U6c2VjcmV0\r\n";
    let body = r#"{"topic":"orders","value":"a text of more than ten bytes"}"#;
    assert_eq!(call(http(&broker), "POST /api/v1/messages", json, body).await.0, 200);
    let (status, head, problem) = call(http(&broker), "POST /api/v1/messages", json, body).await;
    assert_eq!(status, 429, "{problem}");
    assert!(head.to_lowercase().contains("retry-after: "), "{head}");
    assert!(problem.contains("ALT-1107"), "{problem}");

    api.access.delete_quota(&broker_context(), QuotaKind::Topic, "*".into()).await.unwrap();
    assert_eq!(call(http(&broker), "POST /api/v1/messages", json, body).await.0, 200);
    let limits = Quota { requests: Some(1), ..generous_quota(QuotaKind::User, "carol") };
    api.access.set_quota(&broker_context(), limits.into()).await.unwrap();
    assert!(api.topics.describe_topics(&context_for(cert_principal("carol")), &[]).is_ok());
    let error = api.topics.describe_topics(&context_for(cert_principal("carol")), &[]).unwrap_err();
    assert!(error.code == ErrorCode::QuotaExceeded && error.retry_after_ms > 0, "{error}");
    assert!(
        api.access.who_am_i(&context_for(cert_principal("carol"))).is_ok(),
        "session requests are exempt from quotas"
    );
    assert!(api.topics.describe_topics(&context_for(cert_principal("dave")), &[]).is_ok());
}

/// The broker leaves the idle connection open, because closing it could race with a new request.
#[tokio::test(flavor = "multi_thread")]
async fn idle_connection_of_deleted_user_stays_open_but_is_rejected() {
    let broker = start().await;
    let api = broker.node.api();
    create_user(api, "alice", "secret").await;
    let mut stream = tokio::net::TcpStream::connect(broker.node.addresses().http).await.unwrap();
    let auth_header = "authorization: Basic YWxpY2U6c2VjcmV0";
    let request = format!("GET /api/v1/session HTTP/1.1\r\nhost: localhost\r\n{auth_header}\r\n\r\n");
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    for expected in ["200 OK", "401 Unauthorized"] {
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut buffer = vec![0; 4_096];
        let count = tokio::time::timeout(TEST_TIMEOUT, stream.read(&mut buffer))
            .await
            .expect("should get a response")
            .unwrap();
        let response = String::from_utf8_lossy(&buffer[..count]);
        assert!(response.contains(expected), "{response}");
        let _ = api.access.delete_user(&broker_context(), "alice".into()).await;
    }
}
