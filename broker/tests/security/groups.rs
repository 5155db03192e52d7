//! Tests how ACLs restrict the topics that consumers and group members receive from their subscriptions.

use std::collections::BTreeSet;

use api::{Api, CreateTopicRequest, JoinGroupRequest, ResourceKind, Right, Rule, WantedTopics};
use client::{Client, ClientConfig, GroupConfig, Login};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::{Duration, Instant};
use wire::error_code::ErrorCode;

use super::support::PATIENCE;
use super::{by, by_broker, named, rule, start, user};

async fn topics(api: &Api, names: [&str; 2]) {
    for name in names {
        let request = CreateTopicRequest { name: name.into(), partitions: 1, ..Default::default() };
        api.create_topic(&by_broker(), request).await.unwrap();
    }
}

/// A WebSocket without a group skips topics that its user may describe but not read.
#[tokio::test(flavor = "multi_thread")]
async fn a_pattern_of_a_socket_finds_what_may_be_read() {
    let broker = start().await;
    let api = broker.node.api();
    user(api, "shop", "secret").await;
    let may = |right, name| rule("shop", right, ResourceKind::Topic, name);
    api.change_rules(&by_broker(), vec![may(Right::Read, "shop.a"), may(Right::Describe, "*")], true)
        .await
        .unwrap();
    topics(api, ["shop.a", "pay.a"]).await;
    let address = broker.node.addresses().http;
    let mut stream = TcpStream::connect(address).await.unwrap();
    let request = format!(
        "GET /ws/v1/consume?pattern=*.%3E&from=earliest HTTP/1.1\r\nhost: {address}\r\nauthorization: Basic c2hvcDpzZWNyZXQ=\r\n\
         connection: upgrade\r\nupgrade: websocket\r\nsec-websocket-version: 13\r\n\
         sec-websocket-key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n"
    );
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut heard = Vec::new();
    while !String::from_utf8_lossy(&heard).contains("caught_up") {
        assert!(tokio::time::timeout(PATIENCE, stream.read_buf(&mut heard)).await.unwrap().unwrap() > 0);
    }
    let heard = String::from_utf8_lossy(&heard);
    assert!(heard.contains("shop.a") && !heard.contains("pay.a"), "{heard}");
    broker.stop().await;
}

/// As in Kafka, a pattern matches all topics that its user may read, including topics created later.
#[tokio::test(flavor = "multi_thread")]
async fn a_pattern_finds_what_may_be_read_and_a_name_is_refused_if_it_may_not() {
    let broker = start().await;
    let api = broker.node.api();
    user(api, "shop", "secret").await;
    let begins_so = Rule { prefix: true, ..rule("shop", Right::Read, ResourceKind::Topic, "shop.") };
    let of_groups = ["shop", "connection"].map(|who| rule(who, Right::Read, ResourceKind::Group, "*"));
    api.change_rules(&by_broker(), [vec![begins_so], of_groups.to_vec()].concat(), true).await.unwrap();
    topics(api, ["shop.a", "pay.a"]).await;

    let config = ClientConfig::new([broker.node.addresses().grpc.to_string()]);
    let client = Client::start(config.login(Login::password("shop", "secret"))).unwrap();
    let mut member = client.group_consumer(GroupConfig::new("g")).unwrap();
    member.subscribe(["*.>"]).unwrap();
    let mut reads = async |wanted: &[&str]| {
        let (wanted, until) = (wanted.iter().copied().collect::<BTreeSet<_>>(), Instant::now() + PATIENCE);
        loop {
            let owned = member.assignment();
            let owned: BTreeSet<&str> = owned.iter().map(|at| at.topic.as_str()).collect();
            if owned == wanted {
                return;
            }
            assert!(owned.is_subset(&wanted) && Instant::now() < until, "{owned:?}");
            member.poll(Duration::from_millis(50)).await.unwrap();
        }
    };
    reads(&["shop.a"]).await;
    topics(api, ["pay.b", "shop.b"]).await;
    reads(&["shop.a", "shop.b"]).await;
    let more = rule("shop", Right::Read, ResourceKind::Topic, "pay.b");
    api.change_rules(&by_broker(), vec![more], true).await.unwrap();
    reads(&["shop.a", "shop.b", "pay.b"]).await;

    let join = |who: &str, topics: &[&str], patterns: &[&str]| {
        let [topics, patterns] = [topics, patterns].map(|all| all.iter().map(|one| (*one).into()).collect());
        let wanted = WantedTopics { topics, patterns };
        api.join_group(&by(named(who)), JoinGroupRequest { group: "h".into(), wanted, ..Default::default() })
    };
    for (who, topics, patterns, told) in
        [("shop", &["pay.a"][..], &["shop.>"][..], "pay.a"), ("connection", &[], &["*.>"], "*.>")]
    {
        let refused = join(who, topics, patterns).await.unwrap_err();
        assert!(refused.code == ErrorCode::Denied && refused.message.contains(told), "{refused}");
    }
    broker.stop().await;
}
