//! Tests which credentials the gRPC and HTTP frontends accept and reject.

use std::time::Duration;

use api::{
    AclOperation, Api, CreateApiKeyRequest, CreateTopicRequest, ListQueuesRequest, PasswordLoginRequest,
    PresentedCredentials, PushSettingsUpdate, PutQueueRequest, QueueSettingsUpdate, ResourceKind,
};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use client::{Client, ClientConfig, Login};
use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use wire::error_code::ErrorCode;
use wire::pb;

use super::{
    PASSWORD, allow_acl, broker_context, cert_principal, context_for, create_user, secure_config, start,
    wait_for_admin,
};
use crate::support::rest::{call, http};
use crate::support::{TEST_TIMEOUT, TestBroker, start_with};

fn sdk_client(broker: &TestBroker, login: Login) -> Client {
    let config = ClientConfig::new([broker.node.addresses().grpc.to_string()]);
    Client::start(config.login(login)).unwrap()
}

fn basic_auth_header(name: &str, password: &str) -> String {
    format!("authorization: Basic {}\r\n", STANDARD.encode(format!("{name}:{password}")))
}

/// Creates the topic `orders` with one partition.
async fn create_orders_topic(api: &Api) {
    let request = CreateTopicRequest { name: "orders".into(), partitions: 1, ..Default::default() };
    api.topics.create_topic(&broker_context(), request).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn credentials_work_on_grpc_and_http_until_user_is_deleted() {
    let broker = start().await;
    let api = broker.node.api();
    create_user(api, "alice", "secret").await;
    api.access
        .alter_acls(
            &broker_context(),
            vec![allow_acl("alice", AclOperation::Describe, ResourceKind::Cluster, "*")],
            true,
        )
        .await
        .unwrap();
    let client = sdk_client(&broker, Login::password("alice", "secret"));
    assert_eq!(client.security().who_am_i(pb::WhoAmIRequest {}).await.unwrap().name, "alice");
    let (status, ..) = call(http(&broker), "GET /metrics", &basic_auth_header("alice", "secret"), "").await;
    assert_eq!(status, 200);
    let request = CreateApiKeyRequest { user: "alice".into(), ..CreateApiKeyRequest::default() };
    let (_, key) = api.access.create_api_key(&broker_context(), request).await.unwrap();
    let token_client = sdk_client(&broker, Login::token(key.0.clone()));
    assert_eq!(token_client.security().who_am_i(pb::WhoAmIRequest {}).await.unwrap().name, "alice");
    let bearer = format!("authorization: Bearer {}\r\n", key.0);
    assert_eq!(call(http(&broker), "GET /metrics", &bearer, "").await.0, 200);

    api.access.delete_user(&broker_context(), "alice".into()).await.unwrap();
    let error = client.security().list_users(pb::ListUsersRequest {}).await.unwrap_err();
    assert_eq!(error.code(), ErrorCode::LoginFailed, "reauthentication should fail: {error}");
    let error = token_client.security().who_am_i(pb::WhoAmIRequest {}).await.unwrap_err();
    assert_eq!(error.code(), ErrorCode::LoginFailed);
    for header in [basic_auth_header("alice", "secret"), bearer] {
        assert_eq!(call(http(&broker), "GET /metrics", &header, "").await.0, 401);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_credentials_are_rejected_on_grpc_and_http() {
    let broker = start().await;
    let jwt_header = r#"{"alg":"none"}"#;
    let unsigned = format!("{}.{}.", STANDARD.encode(jwt_header), STANDARD.encode(r#"{"sub":"admin"}"#));
    let forged_session = "altair_session_1.9999999999999.YWRtaW4.AAAA";
    for header in [
        basic_auth_header("admin", "wrong"),
        basic_auth_header("nobody", "x"),
        "authorization: Basic *\r\n".to_owned(),
        "authorization: Digest x\r\n".to_owned(),
        format!("authorization: Bearer {unsigned}\r\n"),
        format!("authorization: Bearer {forged_session}\r\n"),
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
    for login in
        [Login::password("admin", "wrong"), Login::password("nobody", "x"), Login::token(forged_session)]
    {
        let error =
            sdk_client(&broker, login).security().list_users(pb::ListUsersRequest {}).await.unwrap_err();
        assert_eq!(error.code(), ErrorCode::LoginFailed, "{error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn browser_login_sets_http_only_session_cookie() {
    let broker = start().await;
    let json = "content-type: application/json\r\n";
    let bad_password = json!({ "user": "admin", "password": "wrong" }).to_string();
    assert_eq!(call(http(&broker), "POST /api/v1/session", json, &bad_password).await.0, 401);
    let login = json!({ "user": "admin", "password": PASSWORD }).to_string();
    let (status, head, body) = call(http(&broker), "POST /api/v1/session", json, &login).await;
    assert_eq!(status, 200, "{body}");
    let cookie =
        head.lines().find_map(|line| line.strip_prefix("set-cookie: ")).expect("cookie should be set");
    assert!(cookie.contains("HttpOnly") && cookie.contains("SameSite=Strict"), "{cookie}");
    let cookie = format!("cookie: {}\r\n", cookie.split(';').next().unwrap());
    assert_eq!(call(http(&broker), "GET /api/v1/cluster", &cookie, "").await.0, 200);
    // A cross-origin page cannot use the cookie to make changes (CSRF).
    let cross_origin = format!("{cookie}origin: http://evil.example\r\n{json}");
    let (status, ..) = call(http(&broker), "POST /api/v1/topics", &cross_origin, r#"{"name":"x"}"#).await;
    assert_eq!(status, 403);
    // Logging out does not affect another session of the same user.
    let (_, head, _) = call(http(&broker), "POST /api/v1/session", json, &login).await;
    let second_cookie =
        head.lines().find_map(|line| line.strip_prefix("set-cookie: ")).expect("cookie should be set");
    let second_cookie = format!("cookie: {}\r\n", second_cookie.split(';').next().unwrap());
    let (_, head, _) = call(http(&broker), "DELETE /api/v1/session", &cookie, "").await;
    assert!(head.contains("Max-Age=0"), "{head}");
    assert_eq!(
        call(http(&broker), "GET /api/v1/cluster", &cookie, "").await.0,
        401,
        "session should have ended"
    );
    assert_eq!(call(http(&broker), "GET /api/v1/cluster", &second_cookie, "").await.0, 200);
    // Behind a TLS-terminating proxy, the `Origin` header shows that the browser uses HTTPS.
    let https_origin = format!("{json}origin: https://{}\r\n", http(&broker));
    let (_, head, _) = call(http(&broker), "POST /api/v1/session", &https_origin, &login).await;
    assert!(head.contains("; Secure"), "{head}");
}

/// A revoked session stays revoked, no matter how many other sessions its user logs out of.
#[tokio::test(flavor = "multi_thread")]
async fn revoked_sessions_stay_revoked_after_many_logouts() {
    let broker = start().await;
    let api = broker.node.api();
    let mut sessions = Vec::new();
    for _ in 0..102 {
        let (user, password) = ("admin".to_owned(), PASSWORD.to_owned());
        let login = PasswordLoginRequest { user, password, is_private: true, host: None };
        let (_, session) = api.access.log_in(login).await.unwrap();
        let header = format!("Bearer {session}");
        let credentials =
            || PresentedCredentials { authorization: Some(header.as_bytes()), ..Default::default() };
        api.access
            .log_out(&context_for(api.access.authenticate(credentials()).await.unwrap()))
            .await
            .unwrap();
        sessions.push(header);
    }
    for header in sessions {
        let credentials =
            PresentedCredentials { authorization: Some(header.as_bytes()), ..Default::default() };
        assert_eq!(api.access.authenticate(credentials).await.unwrap_err().code, ErrorCode::LoginExpired);
    }
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn websocket_closes_when_its_user_is_deleted() {
    let broker = start().await;
    let api = broker.node.api();
    create_user(api, "alice", "secret").await;
    create_orders_topic(api).await;
    let rules = vec![allow_acl("alice", AclOperation::Read, ResourceKind::Topic, "orders")];
    api.access.alter_acls(&broker_context(), rules, true).await.unwrap();
    let address = http(&broker);
    let mut stream = TcpStream::connect(address).await.unwrap();
    let request = format!(
        "GET /ws/v1/consume?topic=orders HTTP/1.1\r\nhost: {address}\r\n{}connection: upgrade\r\nupgrade: websocket\r\n\
         sec-websocket-version: 13\r\nsec-websocket-key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n",
        basic_auth_header("alice", "secret")
    );
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut head = [0; 12];
    stream.read_exact(&mut head).await.unwrap();
    assert_eq!(&head, b"HTTP/1.1 101");
    api.access.delete_user(&broker_context(), "alice".into()).await.unwrap();
    let result = tokio::time::timeout(TEST_TIMEOUT, stream.read_to_end(&mut Vec::new())).await;
    result.expect("WebSocket should close").unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn trusted_proxy_supplies_client_address_for_acls() {
    let mut config = secure_config();
    config.security.trusted_proxies = vec!["127.0.0.1".into()];
    let broker = start_with(config).await;
    wait_for_admin(&broker).await;
    let api = broker.node.api();
    create_user(api, "alice", "secret").await;
    let acl = allow_acl("alice", AclOperation::Describe, ResourceKind::Cluster, "*");
    let acl = api::AclRule { host: "10.1.0.0/16".into(), ..acl };
    api.access.alter_acls(&broker_context(), vec![acl], true).await.unwrap();
    for (forwarded_for, expected) in
        [("", 403), ("10.2.0.1", 403), ("10.1.0.1, 10.2.0.1", 403), ("10.1.0.1", 200)]
    {
        let headers = format!("{}x-forwarded-for: {forwarded_for}\r\n", basic_auth_header("alice", "secret"));
        assert_eq!(call(http(&broker), "GET /metrics", &headers, "").await.0, expected, "{forwarded_for:?}");
    }
}

/// Permission to describe a queue does not reveal secrets in its webhook URL.
#[tokio::test(flavor = "multi_thread")]
async fn webhook_url_is_redacted_without_subscription_permission() {
    let mut config = secure_config();
    config.push.allow = vec!["127.0.0.1".to_owned()];
    let broker = start_with(config).await;
    let api = broker.node.api();
    create_orders_topic(api).await;
    let push = PushSettingsUpdate {
        url: Some("http://127.0.0.1:9/hooks/SECRET?x".into()),
        ..PushSettingsUpdate::default()
    };
    let settings = QueueSettingsUpdate {
        topics: vec!["orders".into()],
        push: Some(push),
        ..QueueSettingsUpdate::default()
    };
    let request = PutQueueRequest { name: "billing".into(), update: settings, dry_run: false };
    api.queues.create_queue(&broker_context(), request).await.unwrap();
    let grant = |kind| vec![allow_acl("viewer", AclOperation::Describe, kind, "billing")];
    for (kind, expected) in [
        (ResourceKind::Group, "http://127.0.0.1:9/…"),
        (ResourceKind::Subscription, "http://127.0.0.1:9/hooks/SECRET?x"),
    ] {
        api.access.alter_acls(&broker_context(), grant(kind), true).await.unwrap();
        let viewer = context_for(cert_principal("viewer"));
        let described = api.queues.describe_queue(&viewer, "billing".into()).await.unwrap();
        let listed = api.queues.list_queues(&viewer, ListQueuesRequest::default()).await.unwrap().remove(0);
        for description in [described, listed] {
            assert_eq!(description.queue.settings.push.as_ref().unwrap().url, expected);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn write_only_user_cannot_read_even_an_empty_topic() {
    let broker = start().await;
    let api = broker.node.api();
    create_user(api, "alice", "secret").await;
    create_orders_topic(api).await;
    let grant = |operation| vec![allow_acl("alice", operation, ResourceKind::Topic, "orders")];
    for (operation, expected) in [(AclOperation::Write, 403), (AclOperation::Read, 200)] {
        api.access.alter_acls(&broker_context(), grant(operation), true).await.unwrap();
        for accept in ["", "accept: application/x-ndjson\r\n"] {
            let headers = format!("{}{accept}", basic_auth_header("alice", "secret"));
            let (status, _, body) =
                call(http(&broker), "GET /api/v1/topics/orders/messages", &headers, "").await;
            assert_eq!(status, expected, "{accept}: {body}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn consumer_fails_soon_after_its_user_is_deleted() {
    let broker = start().await;
    let api = broker.node.api();
    create_user(api, "alice", "secret").await;
    create_orders_topic(api).await;
    api.access
        .alter_acls(
            &broker_context(),
            vec![allow_acl("alice", AclOperation::Read, ResourceKind::Topic, "orders")],
            true,
        )
        .await
        .unwrap();
    let client = sdk_client(&broker, Login::password("alice", "secret"));
    let mut consumer = client.consumer(client::ConsumerConfig::default()).unwrap();
    consumer.assign_topic("orders").await.unwrap();
    assert!(consumer.poll(Duration::from_millis(100)).await.unwrap().is_empty());
    api.access.delete_user(&broker_context(), "alice".into()).await.unwrap();
    let result = tokio::time::timeout(TEST_TIMEOUT, async {
        loop {
            if let Err(error) = consumer.poll(Duration::from_secs(1)).await {
                return error;
            }
        }
    });
    assert_eq!(result.await.expect("consumer should fail").code(), ErrorCode::LoginFailed);
}

#[tokio::test(flavor = "multi_thread")]
async fn initial_password_works_with_and_without_its_trailing_line_break() {
    let mut config = secure_config();
    config.admin.password = settings::SecretText::new("secret\r\n");
    let broker = start_with(config).await;
    wait_for_admin(&broker).await;
    let access = &broker.node.api().access;
    let check = async |password: &str| {
        let client = sdk_client(&broker, Login::password("admin", password));
        let secret = api::SecretText(password.to_owned());
        [
            client.security().who_am_i(pb::WhoAmIRequest {}).await.is_ok(),
            call(http(&broker), "GET /api/v1/users", &basic_auth_header("admin", password), "").await.0
                == 200,
            access.check_user_password(&broker_context(), "admin".into(), secret).await.unwrap(),
        ]
    };
    assert_eq!([check("secret").await, check("secret\r\n").await], [[true; 3]; 2]);
    assert_eq!(access.list_users(&broker_context()).unwrap()[0].scram_credentials.len(), 2);
    access.change_password(&broker_context(), "admin".into(), api::SecretText("new".into())).await.unwrap();
    assert_eq!(check("secret").await, [false; 3]);
}

/// librdkafka draws its nonce from all printable characters.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn scram_nonce_may_begin_like_an_attribute() {
    let broker = start_with(secure_config()).await;
    wait_for_admin(&broker).await;
    let login = wire::scram::Login::new(wire::scram::Hash::Sha256, "admin", PASSWORD, "r=nonce");
    let send = async |server_first: &str, client_final| {
        let request = api::ScramRequest {
            mechanism: "SCRAM-SHA-256".to_owned(),
            client_first: login.first(),
            client_final,
            server_first: Some(server_first.to_owned()),
            host: None,
        };
        broker.node.api().access.scram_login(request).await.unwrap().message
    };
    let server_first = send("", None).await;
    let (client_final, server_final) = login.last(&server_first).unwrap();
    assert_eq!(send(&server_first, Some(client_final)).await, server_final);
}
