//! Tests quotas for users, clients and topics, and that throttling one of them does not affect the others.

use std::time::Duration;

use api::{Api, CreateTopicRequest, Quota, QuotaKind, ResourceKind, Right};
use client::{Acks, Client, ClientConfig, Login, ProducerConfig, ProducerRecord};
use tokio::time::Instant;
use wire::error_code::ErrorCode;

use super::ask::quota;
use super::support::rest::{call, http};
use super::support::{PATIENCE, TestBroker};
use super::{by, by_broker, named, rule, start, user};

async fn topic(api: &Api, name: &str) {
    let request = CreateTopicRequest { name: name.into(), partitions: 1, ..Default::default() };
    api.create_topic(&by_broker(), request).await.unwrap();
}

async fn writer(broker: &TestBroker, name: &str) -> Client {
    let api = broker.node.api();
    user(api, name, "secret").await;
    let rules = vec![rule(name, Right::All, ResourceKind::Topic, "orders")];
    api.change_rules(&by_broker(), rules, true).await.unwrap();
    let config = ClientConfig::new([broker.node.addresses().grpc.to_string()]);
    Client::start(config.login(Login::password(name, "secret"))).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_producer_at_its_limit_waits_and_loses_nothing_while_others_go_on() {
    let broker = start().await;
    let api = broker.node.api();
    topic(api, "orders").await;
    let (slow, quick) = (writer(&broker, "alice").await, writer(&broker, "bob").await);
    let limits = Quota { produced: Some(20_000), ..quota(QuotaKind::User, "alice") };
    api.set_quota(&by_broker(), limits).await.unwrap();
    let write = async |client: &Client| {
        let config = ProducerConfig { acks: Acks::All, ..ProducerConfig::default() };
        let producer = client.producer(config).unwrap();
        let begun = Instant::now();
        for _ in 0..60 {
            let record = ProducerRecord::new("orders", vec![b'x'; 1_000]);
            producer.send(record).await.unwrap().await.unwrap();
        }
        begun.elapsed()
    };
    let (slow, quick) = tokio::join!(write(&slow), write(&quick));
    // 60,000 bytes at 20,000 bytes per second, minus an initial burst of one second's quota.
    assert!(slow >= Duration::from_millis(1_900), "{slow:?}");
    assert!(quick < slow, "only one producer should be throttled: {quick:?} vs {slow:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn who_is_over_a_limit_is_told_when_to_come_again() {
    let broker = start().await;
    let api = broker.node.api();
    topic(api, "orders").await;
    let rules = vec![rule("*", Right::All, ResourceKind::Topic, "orders")];
    api.change_rules(&by_broker(), rules, true).await.unwrap();
    let limits = Quota { produced: Some(10), ..quota(QuotaKind::Topic, "*") };
    api.set_quota(&by_broker(), limits).await.unwrap();
    let json = "content-type: application/json\r\n";
    let body = r#"{"topic":"orders","value":"a text of more than ten bytes"}"#;
    assert_eq!(call(http(&broker), "POST /api/v1/messages", json, body).await.0, 200);
    let (status, head, told) = call(http(&broker), "POST /api/v1/messages", json, body).await;
    assert_eq!(status, 429, "{told}");
    assert!(head.to_lowercase().contains("retry-after: "), "{head}");
    assert!(told.contains("ALT-1107"), "{told}");

    api.delete_quota(&by_broker(), QuotaKind::Topic, "*".into()).await.unwrap();
    assert_eq!(call(http(&broker), "POST /api/v1/messages", json, body).await.0, 200);
    let limits = Quota { requests: Some(1), ..quota(QuotaKind::User, "carol") };
    api.set_quota(&by_broker(), limits).await.unwrap();
    assert!(api.describe_topics(&by(named("carol")), &[]).is_ok());
    let refused = api.describe_topics(&by(named("carol")), &[]).unwrap_err();
    assert!(refused.code == ErrorCode::QuotaExceeded && refused.retry_after_ms > 0, "{refused}");
    assert!(api.who_am_i(&by(named("carol"))).is_ok(), "session requests are exempt from quotas");
    assert!(api.describe_topics(&by(named("dave")), &[]).is_ok());
}

/// The broker leaves the idle connection open, because closing it could race with a new request.
#[tokio::test(flavor = "multi_thread")]
async fn an_idle_connection_of_a_deleted_user_stays_and_opens_nothing() {
    let broker = start().await;
    let api = broker.node.api();
    user(api, "alice", "secret").await;
    let mut stream = tokio::net::TcpStream::connect(broker.node.addresses().http).await.unwrap();
    let login = "authorization: Basic YWxpY2U6c2VjcmV0";
    let request = format!("GET /api/v1/session HTTP/1.1\r\nhost: localhost\r\n{login}\r\n\r\n");
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    for wanted in ["200 OK", "401 Unauthorized"] {
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut heard = vec![0; 4_096];
        let count = tokio::time::timeout(PATIENCE, stream.read(&mut heard))
            .await
            .expect("should get a response")
            .unwrap();
        let answer = String::from_utf8_lossy(&heard[..count]);
        assert!(answer.contains(wanted), "{answer}");
        let _ = api.delete_user(&by_broker(), "alice".into()).await;
    }
}
