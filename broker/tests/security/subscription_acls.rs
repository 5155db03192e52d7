//! Tests how ACLs restrict the topics that consumers and group members receive from their subscriptions.

use std::collections::BTreeSet;

use api::{
    AclOperation, AclRule, Api, CreateTopicRequest, JoinGroupRequest, RequestedSubscription, ResourceKind,
};
use client::{Client, ClientConfig, GroupConfig, Login};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::{Duration, Instant};
use wire::error_code::ErrorCode;

use super::{allow_acl, broker_context, cert_principal, context_for, create_user, start};
use crate::support::TEST_TIMEOUT;

async fn create_topics(api: &Api, names: [&str; 2]) {
    for name in names {
        let request = CreateTopicRequest { name: name.into(), partitions: 1, ..Default::default() };
        api.topics.create_topic(&broker_context(), request).await.unwrap();
    }
}

/// A WebSocket without a group skips topics that its user may describe but not read.
#[tokio::test(flavor = "multi_thread")]
async fn websocket_pattern_matches_only_readable_topics() {
    let broker = start().await;
    let api = broker.node.api();
    create_user(api, "shop", "secret").await;
    let grant = |operation, name| allow_acl("shop", operation, ResourceKind::Topic, name);
    api.access
        .alter_acls(
            &broker_context(),
            vec![grant(AclOperation::Read, "shop.a"), grant(AclOperation::Describe, "*")],
            true,
        )
        .await
        .unwrap();
    create_topics(api, ["shop.a", "pay.a"]).await;
    let address = broker.node.addresses().http;
    let mut stream = TcpStream::connect(address).await.unwrap();
    let request = format!(
        "GET /ws/v1/consume?pattern=*.%3E&from=earliest HTTP/1.1\r\nhost: {address}\r\nauthorization: Basic c2hvcDpzZWNyZXQ=\r\n\
         connection: upgrade\r\nupgrade: websocket\r\nsec-websocket-version: 13\r\n\
         sec-websocket-key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n"
    );
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut received = Vec::new();
    while !String::from_utf8_lossy(&received).contains("caught_up") {
        assert!(
            tokio::time::timeout(TEST_TIMEOUT, stream.read_buf(&mut received)).await.unwrap().unwrap() > 0
        );
    }
    let received = String::from_utf8_lossy(&received);
    assert!(received.contains("shop.a") && !received.contains("pay.a"), "{received}");
    broker.stop().await;
}

/// As in Kafka, a pattern matches all topics that its user may read, including topics created later.
#[tokio::test(flavor = "multi_thread")]
async fn pattern_skips_unreadable_topics_but_explicit_name_is_denied() {
    let broker = start().await;
    let api = broker.node.api();
    create_user(api, "shop", "secret").await;
    let prefix_acl =
        AclRule { prefix: true, ..allow_acl("shop", AclOperation::Read, ResourceKind::Topic, "shop.") };
    let group_acls = ["shop", "connection"]
        .map(|principal| allow_acl(principal, AclOperation::Read, ResourceKind::Group, "*"));
    api.access
        .alter_acls(&broker_context(), [vec![prefix_acl], group_acls.to_vec()].concat(), true)
        .await
        .unwrap();
    create_topics(api, ["shop.a", "pay.a"]).await;

    let config = ClientConfig::new([broker.node.addresses().grpc.to_string()]);
    let client = Client::start(config.login(Login::password("shop", "secret"))).unwrap();
    let mut member = client.group_consumer(GroupConfig::new("g")).unwrap();
    member.subscribe(["*.>"]).unwrap();
    let mut wait_for_topics = async |expected: &[&str]| {
        let (expected, deadline) =
            (expected.iter().copied().collect::<BTreeSet<_>>(), Instant::now() + TEST_TIMEOUT);
        loop {
            let owned = member.assignment();
            let owned: BTreeSet<&str> = owned.iter().map(|partition| partition.topic.as_str()).collect();
            if owned == expected {
                return;
            }
            assert!(owned.is_subset(&expected) && Instant::now() < deadline, "{owned:?}");
            member.poll(Duration::from_millis(50)).await.unwrap();
        }
    };
    wait_for_topics(&["shop.a"]).await;
    create_topics(api, ["pay.b", "shop.b"]).await;
    wait_for_topics(&["shop.a", "shop.b"]).await;
    let extra_acl = allow_acl("shop", AclOperation::Read, ResourceKind::Topic, "pay.b");
    api.access.alter_acls(&broker_context(), vec![extra_acl], true).await.unwrap();
    wait_for_topics(&["shop.a", "shop.b", "pay.b"]).await;

    let join = |principal: &str, topics: &[&str], patterns: &[&str]| {
        let [topics, patterns] =
            [topics, patterns].map(|all| all.iter().map(|name| (*name).into()).collect());
        let subscription = RequestedSubscription { topics, patterns };
        api.groups.join_group(
            &context_for(cert_principal(principal)),
            JoinGroupRequest { group: "h".into(), subscription, ..Default::default() },
        )
    };
    for (principal, topics, patterns, denied_name) in
        [("shop", &["pay.a"][..], &["shop.>"][..], "pay.a"), ("connection", &[], &["*.>"], "*.>")]
    {
        let error = join(principal, topics, patterns).await.unwrap_err();
        assert!(error.code == ErrorCode::Denied && error.message.contains(denied_name), "{error}");
    }
    broker.stop().await;
}
