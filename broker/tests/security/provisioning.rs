//! Tests the owners of resources and the comparison of secrets.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use api::{AclOperation, ClaimBatch, ClaimKind, QuotaKind, ResourceKind};
use broker::frontends::frontends;
use client::{Client, ClientConfig, Login};
use engine::runtime::{BoxStream, Clock, Listener, Net, TcpNet};
use engine::schema::DeleteVersions;
use futures::future::BoxFuture;
use wire::error_code::ErrorCode;
use wire::pb;

use super::audit_log::{read_audit_log, wait_for_entry};
use super::authorization_matrix::create_topic;
use super::sample_requests::generous_quota;
use super::{
    PASSWORD, allow_acl, broker_context, cert_principal, context_for, secure_config, start, wait_for_admin,
};
use crate::support::{TestBroker, start_node};

/// A network that resolves no host name.
struct NetWithoutDns;

impl Net for NetWithoutDns {
    fn listen(&self, addr: SocketAddr) -> BoxFuture<'_, io::Result<Box<dyn Listener>>> {
        TcpNet.listen(addr)
    }

    fn connect<'a>(&'a self, _: &'a str, _: Duration) -> BoxFuture<'a, io::Result<BoxStream>> {
        Box::pin(async { Err(io::ErrorKind::ConnectionRefused.into()) })
    }
}

pub(super) async fn connect(broker: &TestBroker) -> Client {
    let config = ClientConfig::new([broker.node.addresses().grpc.to_string()]);
    Client::connect(config.login(Login::password("admin", PASSWORD))).await.unwrap()
}

fn resource(kind: &str, name: &str) -> pb::ResourceRef {
    pb::ResourceRef { kind: kind.into(), name: name.into(), acl: None }
}

fn acl() -> pb::Rule {
    let (who, resource, name, right) = ("dave".into(), "topic".into(), "orders".into(), "read".into());
    pb::Rule { who, resource, name, right, ..Default::default() }
}

async fn create_resources(api: &api::Api, client: &Client) {
    create_topic(api).await;
    client
        .security()
        .put_user(pb::PutUserRequest { name: "dave".into(), ..Default::default() })
        .await
        .unwrap();
    client
        .security()
        .change_rules(pb::ChangeRulesRequest { rules: vec![acl()], remove: false })
        .await
        .unwrap();
    api.access.set_quota(&broker_context(), generous_quota(QuotaKind::Client, "app").into()).await.unwrap();
    let update = api::QueueSettingsUpdate { topics: vec!["orders".into()], ..Default::default() };
    let queue = api::PutQueueRequest { name: "billing".into(), update, dry_run: false };
    api.queues.create_queue(&broker_context(), queue).await.unwrap();
    let schema = Some(pb::Schema { text: r#""int""#.into(), ..Default::default() });
    let request = pb::RegisterSchemaRequest { subject: "s".into(), schema };
    client.schemas().register_schema(request).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn recreated_resources_have_no_owner() {
    let broker = crate::support::start().await;
    let (api, client) = (broker.node.api(), connect(&broker).await);
    let admin = client.provisioning();
    let named = [
        ("topic", "orders"),
        ("queue", "billing"),
        ("subject", "s"),
        ("user", "dave"),
        ("quota", "client/app"),
    ];
    let mut resources = named.map(|(kind, name)| resource(kind, name)).to_vec();
    resources.push(pb::ResourceRef { acl: Some(acl()), ..resource("acl", "") });
    let request = pb::ChangeClaimsRequest { owner: "shop".into(), resources, dry_run: false };
    let applied =
        async || admin.all_claims().await.unwrap().iter().map(|claim| claim.applied).collect::<Vec<_>>();
    admin.claim_resources(request.clone()).await.unwrap();
    create_resources(api, &client).await;
    assert_eq!(applied().await, [false; 6], "another client may have created the resources");
    admin.claim_resources(request.clone()).await.unwrap();
    assert_eq!(applied().await, [true; 6]);
    for (owner, dry_run, code) in [
        ("crm", true, ErrorCode::ResourceOwned),
        ("crm", false, ErrorCode::ResourceOwned),
        ("a b", false, ErrorCode::InvalidRequest),
    ] {
        let other = pb::ChangeClaimsRequest { owner: owner.into(), dry_run, ..request.clone() };
        assert_eq!(admin.claim_resources(other).await.unwrap_err().code(), code);
    }

    let context = broker_context();
    let queue = api::DeleteQueueRequest { name: "billing".into(), dry_run: false, if_unused: false };
    api.queues.delete_queue(&context, queue).await.unwrap();
    client.admin().delete_topic("orders").await.unwrap();
    let subject = DeleteVersions { subject: "s".into(), version: None, permanent: false };
    api.schemas.delete_subject(&context, subject).await.unwrap();
    api.access.delete_user(&context, "dave".into()).await.unwrap();
    api.access.delete_quota(&context, QuotaKind::Client, "app".into()).await.unwrap();
    create_resources(api, &client).await;
    assert!(applied().await.is_empty());
    let prune = async |owner| {
        [
            admin.delete_owned_queue(owner, "billing".into()).await,
            admin.delete_owned_topic(owner, "orders".into()).await,
            admin.delete_owned_subject(owner, "s".into()).await,
            admin.delete_owned_user(owner, "dave".into()).await,
        ]
        .map(|result| result.map_err(|error| error.code()))
    };
    assert_eq!(prune("shop").await, [Err(ErrorCode::ResourceOwned); 4]);
    admin.claim_resources(request).await.unwrap();
    assert_eq!(prune("crm").await, [Err(ErrorCode::ResourceOwned); 4]);
    assert_eq!(prune("shop").await, [Ok(()); 4]);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn claims_are_paged_authorized_and_audited() {
    let broker = start().await;
    let (api, client) = (broker.node.api(), connect(&broker).await);
    let resources = (0..2_001).map(|number| resource("topic", &format!("t{number}"))).collect();
    let request = pb::ChangeClaimsRequest { owner: "shop".into(), resources, dry_run: false };
    client.provisioning().claim_resources(request).await.unwrap();
    assert_eq!(client.provisioning().all_claims().await.unwrap().len(), 2_001);
    let entry = wait_for_entry(api, |entry| entry["operation"] == "claim_resources").await;
    let names = [0_usize, 1, 1_001].map(|index| entry["names"][index].as_str().unwrap());
    assert_eq!(names, ["owner shop", "topic t0", "and 1001 more"]);

    let acls = [(AclOperation::Alter, "t0"), (AclOperation::Delete, "t1")]
        .map(|(permission, topic)| allow_acl("eve", permission, ResourceKind::Topic, topic));
    api.access.alter_acls(&broker_context(), acls.to_vec(), true).await.unwrap();
    let eve = context_for(cert_principal("eve"));
    let batch = |owner: &str, topic| ClaimBatch {
        owner: owner.into(),
        resources: vec![ClaimKind::Topic.named(topic)],
    };
    let denied = api.access.claim_resources(&eve, batch("shop", "t0"), false).await;
    assert_eq!(denied.unwrap_err().code, ErrorCode::Denied);
    api.access.release_resources(&eve, batch("shop", "t1"), false).await.unwrap();
    api.access.claim_resources(&eve, batch("crm", "t1"), false).await.unwrap();
    let visible = api.access.list_claims(&eve, None).await.unwrap().claims;
    assert_eq!(visible.iter().map(|claim| claim.owner.as_str()).collect::<Vec<_>>(), ["shop", "crm"]);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn secrets_are_set_and_compared_without_being_revealed() {
    let (mut config, disk) = (secure_config(), Arc::new(disk::faulty::FaultyDisk::without_crashes()));
    // An allowed host does not use a proxy that the environment may set.
    config.push.allow = vec!["crm.invalid".to_owned()];
    let broker =
        start_node(frontends(&config), config, disk, Clock::system(), Arc::new(NetWithoutDns)).await.unwrap();
    wait_for_admin(&broker).await;
    let (api, client) = (broker.node.api(), connect(&broker).await);
    let admin = client.provisioning();
    for (user, password, matches) in
        [("admin", PASSWORD, true), ("admin", "planted", false), ("eve", "x", false)]
    {
        let request = pb::CheckPasswordRequest { user: user.into(), password: password.into() };
        assert_eq!(admin.check_password(request).await.unwrap().matches, matches);
    }

    create_topic(api).await;
    let url = Some("https://crm.invalid/".to_owned());
    let push = Some(pb::PushSettings {
        url,
        headers: [("X-Key".into(), "planted".into())].into(),
        ..Default::default()
    });
    let settings = Some(pb::QueueSettings { topics: vec!["orders".into()], push, ..Default::default() });
    let put = |secret: &str, exists| {
        let (name, settings, secret) = ("crm".into(), settings.clone(), secret.into());
        admin.put_webhook(pb::PutWebhookRequest { name, settings, secret, exists, dry_run: false })
    };
    let strict = pb::CreateQueueRequest { name: "crm".into(), settings: settings.clone(), dry_run: true };
    assert_eq!(client.queues().create_queue(strict).await.unwrap_err().code(), ErrorCode::InvalidEndpoint);
    let error = put("planted", false).await.unwrap_err().to_string();
    assert!(error.contains("invalid signing secret") && !error.contains("planted"), "{error}");
    let [old, new] = ["planted1", "planted2"].map(|text| format!("whsec_{}", text.repeat(4)));
    for (secret, exists) in [(&old, false), (&new, true), (&new, true)] {
        let queue = put(secret, exists).await.unwrap();
        assert!(
            queue.secrets.is_empty() && queue.warnings.concat().contains("failed to resolve"),
            "{queue:?}"
        );
    }
    let queue = api.queues.describe_queue(&broker_context(), "crm".into()).await.unwrap().queue;
    let stored = queue.settings.push.iter().flat_map(|push| &push.secrets);
    let expiring: Vec<_> = stored.map(|stored| (&stored.secret.0, stored.until_ms.is_some())).collect();
    assert_eq!(expiring, [(&new, false), (&old, true)]);
    for (secret, header, expected) in [(&new, "other", (true, false)), (&old, "planted", (false, true))] {
        let headers = [("X-KEY".into(), header.into())].into();
        let request = pb::CheckWebhookRequest { name: "crm".into(), secret: secret.clone(), headers };
        let response = admin.check_webhook(request).await.unwrap();
        assert_eq!((response.secret_matches, response.headers_match), expected);
    }
    wait_for_entry(api, |entry| entry["operation"] == "check_webhook").await;
    let log = format!("{:?}", read_audit_log(api).await);
    assert!(log.contains("check_password") && !log.contains("planted") && !log.contains(PASSWORD), "{log}");
    broker.stop().await;
}
