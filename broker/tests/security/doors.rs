//! Tests which credentials the gRPC and HTTP frontends accept and reject.

use std::time::Duration;

use api::{
    Api, CreateKeyRequest, CreateTopicRequest, Credentials, ListQueuesRequest, LoginByPassword, PushWishes,
    PutQueueRequest, QueueWishes, ResourceKind, Right,
};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use client::{Client, ClientConfig, Login};
use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use wire::error_code::ErrorCode;
use wire::pb;

use super::support::rest::{call, http};
use super::support::{PATIENCE, TestBroker, start_with};
use super::{PASSWORD, await_users, by, by_broker, named, rule, secured, start, user};

fn sdk(broker: &TestBroker, login: Login) -> Client {
    let config = ClientConfig::new([broker.node.addresses().grpc.to_string()]);
    Client::start(config.login(login)).unwrap()
}

fn basic(name: &str, password: &str) -> String {
    format!("authorization: Basic {}\r\n", STANDARD.encode(format!("{name}:{password}")))
}

/// Creates the topic `orders` with one partition.
async fn orders(api: &Api) {
    let request = CreateTopicRequest { name: "orders".into(), partitions: 1, ..Default::default() };
    api.create_topic(&by_broker(), request).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn one_user_is_the_same_through_every_door_until_it_is_deleted() {
    let broker = start().await;
    let api = broker.node.api();
    user(api, "alice", "secret").await;
    api.change_rules(&by_broker(), vec![rule("alice", Right::Describe, ResourceKind::Cluster, "*")], true)
        .await
        .unwrap();
    let client = sdk(&broker, Login::password("alice", "secret"));
    assert_eq!(client.security().who_am_i(pb::WhoAmIRequest {}).await.unwrap().name, "alice");
    let (status, ..) = call(http(&broker), "GET /metrics", &basic("alice", "secret"), "").await;
    assert_eq!(status, 200);
    let request = CreateKeyRequest { user: "alice".into(), ..CreateKeyRequest::default() };
    let (_, key) = api.create_key(&by_broker(), request).await.unwrap();
    let with_key = sdk(&broker, Login::token(key.0.clone()));
    assert_eq!(with_key.security().who_am_i(pb::WhoAmIRequest {}).await.unwrap().name, "alice");
    let bearer = format!("authorization: Bearer {}\r\n", key.0);
    assert_eq!(call(http(&broker), "GET /metrics", &bearer, "").await.0, 200);

    api.delete_user(&by_broker(), "alice".into()).await.unwrap();
    let gone = client.security().list_users(pb::ListUsersRequest {}).await.unwrap_err();
    assert_eq!(gone.code(), ErrorCode::LoginFailed, "reauthentication should fail: {gone}");
    let gone = with_key.security().who_am_i(pb::WhoAmIRequest {}).await.unwrap_err();
    assert_eq!(gone.code(), ErrorCode::LoginFailed);
    for header in [basic("alice", "secret"), bearer] {
        assert_eq!(call(http(&broker), "GET /metrics", &header, "").await.0, 401);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn what_proves_nothing_is_refused_at_every_door() {
    let broker = start().await;
    let none = r#"{"alg":"none"}"#;
    let unsigned = format!("{}.{}.", STANDARD.encode(none), STANDARD.encode(r#"{"sub":"admin"}"#));
    let foreign = "altair_session_1.9999999999999.YWRtaW4.AAAA";
    for header in [
        basic("admin", "wrong"),
        basic("nobody", "x"),
        "authorization: Basic *\r\n".to_owned(),
        "authorization: Digest x\r\n".to_owned(),
        format!("authorization: Bearer {unsigned}\r\n"),
        format!("authorization: Bearer {foreign}\r\n"),
        "authorization: Bearer altair_key_first_AAAA\r\n".to_owned(),
        String::new(),
    ] {
        let (status, head, body) = call(http(&broker), "GET /api/v1/cluster", &header, "").await;
        assert_eq!(status, 401, "{header}: {body}");
        let head = head.to_lowercase();
        assert!(head.contains("www-authenticate: bearer"), "{head}");
        assert!(
            head.contains("www-authenticate: basic"),
            "many clients send a password only after a Basic challenge: {head}"
        );
    }
    let (_, head, _) = call(http(&broker), "GET /api/v1/cluster", "user-agent: Mozilla/5.0\r\n", "").await;
    assert!(!head.to_lowercase().contains("basic"), "a Basic challenge would open a browser dialog: {head}");
    for login in [Login::password("admin", "wrong"), Login::password("nobody", "x"), Login::token(foreign)] {
        let refused = sdk(&broker, login).security().list_users(pb::ListUsersRequest {}).await.unwrap_err();
        assert_eq!(refused.code(), ErrorCode::LoginFailed, "{refused}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_page_logs_in_with_a_cookie_that_scripts_cannot_read() {
    let broker = start().await;
    let json = "content-type: application/json\r\n";
    let wrong = json!({ "user": "admin", "password": "wrong" }).to_string();
    assert_eq!(call(http(&broker), "POST /api/v1/session", json, &wrong).await.0, 401);
    let login = json!({ "user": "admin", "password": PASSWORD }).to_string();
    let (status, head, body) = call(http(&broker), "POST /api/v1/session", json, &login).await;
    assert_eq!(status, 200, "{body}");
    let cookie =
        head.lines().find_map(|line| line.strip_prefix("set-cookie: ")).expect("cookie should be set");
    assert!(cookie.contains("HttpOnly") && cookie.contains("SameSite=Strict"), "{cookie}");
    let cookie = format!("cookie: {}\r\n", cookie.split(';').next().unwrap());
    assert_eq!(call(http(&broker), "GET /api/v1/cluster", &cookie, "").await.0, 200);
    // A cross-origin page cannot use the cookie to make changes (CSRF).
    let foreign = format!("{cookie}origin: http://evil.example\r\n{json}");
    let (status, ..) = call(http(&broker), "POST /api/v1/topics", &foreign, r#"{"name":"x"}"#).await;
    assert_eq!(status, 403);
    // Logging out does not affect another session of the same user.
    let (_, head, _) = call(http(&broker), "POST /api/v1/session", json, &login).await;
    let other =
        head.lines().find_map(|line| line.strip_prefix("set-cookie: ")).expect("cookie should be set");
    let other = format!("cookie: {}\r\n", other.split(';').next().unwrap());
    let (_, head, _) = call(http(&broker), "DELETE /api/v1/session", &cookie, "").await;
    assert!(head.contains("Max-Age=0"), "{head}");
    assert_eq!(
        call(http(&broker), "GET /api/v1/cluster", &cookie, "").await.0,
        401,
        "session should have ended"
    );
    assert_eq!(call(http(&broker), "GET /api/v1/cluster", &other, "").await.0, 200);
    // Behind a TLS-terminating proxy, the `Origin` header shows that the browser uses HTTPS.
    let safe = format!("{json}origin: https://{}\r\n", http(&broker));
    let (_, head, _) = call(http(&broker), "POST /api/v1/session", &safe, &login).await;
    assert!(head.contains("; Secure"), "{head}");
}

/// A revoked session stays revoked, no matter how many other sessions its user logs out of.
#[tokio::test(flavor = "multi_thread")]
async fn no_session_comes_back_because_many_others_have_ended() {
    let broker = start().await;
    let api = broker.node.api();
    let mut sessions = Vec::new();
    for _ in 0..102 {
        let (user, password) = ("admin".to_owned(), PASSWORD.to_owned());
        let login = LoginByPassword { user, password, is_private: true, host: None };
        let (_, session) = api.log_in(login).await.unwrap();
        let header = format!("Bearer {session}");
        let credentials = || Credentials { authorization: Some(header.as_bytes()), ..Default::default() };
        api.log_out(&by(api.identify(credentials()).await.unwrap())).await.unwrap();
        sessions.push(header);
    }
    for header in sessions {
        let credentials = Credentials { authorization: Some(header.as_bytes()), ..Default::default() };
        assert_eq!(api.identify(credentials).await.unwrap_err().code, ErrorCode::LoginExpired);
    }
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_websocket_ends_with_its_user() {
    let broker = start().await;
    let api = broker.node.api();
    user(api, "alice", "secret").await;
    orders(api).await;
    let rules = vec![rule("alice", Right::Read, ResourceKind::Topic, "orders")];
    api.change_rules(&by_broker(), rules, true).await.unwrap();
    let address = http(&broker);
    let mut stream = TcpStream::connect(address).await.unwrap();
    let request = format!(
        "GET /ws/v1/consume?topic=orders HTTP/1.1\r\nhost: {address}\r\n{}connection: upgrade\r\nupgrade: websocket\r\n\
         sec-websocket-version: 13\r\nsec-websocket-key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n",
        basic("alice", "secret")
    );
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut head = [0; 12];
    stream.read_exact(&mut head).await.unwrap();
    assert_eq!(&head, b"HTTP/1.1 101");
    api.delete_user(&by_broker(), "alice".into()).await.unwrap();
    let ended = tokio::time::timeout(PATIENCE, stream.read_to_end(&mut Vec::new())).await;
    ended.expect("WebSocket should close").unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn behind_a_trusted_proxy_clients_have_addresses_of_their_own() {
    let mut config = secured();
    config.security.trusted_proxies = vec!["127.0.0.1".into()];
    let broker = start_with(config).await;
    await_users(&broker).await;
    let api = broker.node.api();
    user(api, "alice", "secret").await;
    let rule = rule("alice", Right::Describe, ResourceKind::Cluster, "*");
    let rule = api::Rule { host: "10.1.0.0/16".into(), ..rule };
    api.change_rules(&by_broker(), vec![rule], true).await.unwrap();
    for (named, expected) in [("", 403), ("10.2.0.1", 403), ("10.1.0.1, 10.2.0.1", 403), ("10.1.0.1", 200)] {
        let headers = format!("{}x-forwarded-for: {named}\r\n", basic("alice", "secret"));
        assert_eq!(call(http(&broker), "GET /metrics", &headers, "").await.0, expected, "{named:?}");
    }
}

/// Permission to describe a queue does not reveal secrets in its webhook URL.
#[tokio::test(flavor = "multi_thread")]
async fn the_address_of_an_endpoint_is_shown_to_who_has_a_right_on_it() {
    let mut config = secured();
    config.push.allow = vec!["127.0.0.1".to_owned()];
    let broker = start_with(config).await;
    let api = broker.node.api();
    orders(api).await;
    let push = PushWishes { url: Some("http://127.0.0.1:9/hooks/SECRET?x".into()), ..PushWishes::default() };
    let wishes = QueueWishes { topics: vec!["orders".into()], push: Some(push), ..QueueWishes::default() };
    let request = PutQueueRequest { name: "billing".into(), wishes, dry_run: false };
    api.create_queue(&by_broker(), request).await.unwrap();
    let may = |kind| vec![rule("viewer", Right::Describe, kind, "billing")];
    for (kind, expected) in [
        (ResourceKind::Group, "http://127.0.0.1:9/…"),
        (ResourceKind::Subscription, "http://127.0.0.1:9/hooks/SECRET?x"),
    ] {
        api.change_rules(&by_broker(), may(kind), true).await.unwrap();
        let viewer = by(named("viewer"));
        let described = api.describe_queue(&viewer, "billing".into()).await.unwrap();
        let listed = api.list_queues(&viewer, ListQueuesRequest::default()).await.unwrap().remove(0);
        for shown in [described, listed] {
            assert_eq!(shown.queue.settings.push.as_ref().unwrap().url, expected);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn who_may_only_write_reads_nothing_even_where_there_is_nothing() {
    let broker = start().await;
    let api = broker.node.api();
    user(api, "alice", "secret").await;
    orders(api).await;
    let may = |right| vec![rule("alice", right, ResourceKind::Topic, "orders")];
    for (right, expected) in [(Right::Write, 403), (Right::Read, 200)] {
        api.change_rules(&by_broker(), may(right), true).await.unwrap();
        for accept in ["", "accept: application/x-ndjson\r\n"] {
            let headers = format!("{}{accept}", basic("alice", "secret"));
            let (status, _, body) =
                call(http(&broker), "GET /api/v1/topics/orders/messages", &headers, "").await;
            assert_eq!(status, expected, "{accept}: {body}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_consumer_whose_user_is_deleted_ends_within_seconds() {
    let broker = start().await;
    let api = broker.node.api();
    user(api, "alice", "secret").await;
    orders(api).await;
    api.change_rules(&by_broker(), vec![rule("alice", Right::Read, ResourceKind::Topic, "orders")], true)
        .await
        .unwrap();
    let client = sdk(&broker, Login::password("alice", "secret"));
    let mut consumer = client.consumer(client::ConsumerConfig::default()).unwrap();
    consumer.assign_topic("orders").await.unwrap();
    assert!(consumer.poll(Duration::from_millis(100)).await.unwrap().is_empty());
    api.delete_user(&by_broker(), "alice".into()).await.unwrap();
    let ended = tokio::time::timeout(PATIENCE, async {
        loop {
            if let Err(error) = consumer.poll(Duration::from_secs(1)).await {
                return error;
            }
        }
    });
    assert_eq!(ended.await.expect("consumer should fail").code(), ErrorCode::LoginFailed);
}
