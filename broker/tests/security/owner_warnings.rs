//! Tests that a revocation names the owners whose next `apply` would undo it.

use std::io::Write as _;
use std::process::{Command, Stdio};

use client::{Client, ClientConfig, Login};
use wire::pb;

use super::user_transfer::CliSession;
use super::{PASSWORD, secure_config, wait_for_admin};
use crate::support::TestBroker;
use crate::support::rest::{call, cluster_with, http};

const WARNING: &str = "next apply";
const SHOP: &str = "
owner: shop
topics: [{name: t, partitions: 1}]
queues: [{name: q, topics: [t]}]
subscriptions: [{name: crm, topics: [t], url: 'http://127.0.0.1:1/', secret: {file: secret}, headers: {a: b}}]
crons: [{name: tick, topic: t, schedule: '@yearly'}]
users: [{name: billing, roles: [staff], password: {file: password}}]
acls: [{principal: monitor, allow: [read], topic: t}]
";
const AUDIT: &str = "
owner: audit
acls: [{principal: monitor, allow: [read], topic: t}, {principal: billing, allow: [read], topic: t}]
";

/// A cluster with the resources of the owners `shop` and `audit`.
struct OwnedResources {
    brokers: Vec<TestBroker>,
    admin: CliSession,
    token: String,
    dir: tempfile::TempDir,
}

impl OwnedResources {
    async fn start() -> Self {
        let brokers = cluster_with(1, |config| {
            (config.security, config.admin) = (secure_config().security, secure_config().admin);
        })
        .await;
        wait_for_admin(&brokers[0]).await;
        let token =
            CliSession::with_password(&brokers[0], "admin", PASSWORD).run("token create admin -o value");
        let (admin, dir) = (CliSession::with_token(&brokers[0], &token), tempfile::tempdir().unwrap());
        let secret = format!("whsec_{}", "abcd".repeat(8));
        for (name, text) in [("shop", SHOP), ("audit", AUDIT), ("secret", &secret), ("password", "leaked")] {
            std::fs::write(dir.path().join(name), text).unwrap();
        }
        let resources = Self { brokers, admin, token, dir };
        resources.apply();
        resources
    }

    /// Returns the output, which has no warning about the owners themselves.
    fn apply(&self) -> String {
        let apply =
            |owner| self.admin.run(&format!("apply --yes -f {}", self.dir.path().join(owner).display()));
        let output = ["shop", "audit"].map(apply).concat();
        assert!(!output.contains(WARNING), "{output}");
        output
    }

    /// Returns the head and the body of a successful response.
    async fn send(&self, request: &str, body: &str) -> String {
        let headers = format!("authorization: Bearer {}\r\ncontent-type: application/json\r\n", self.token);
        let request = request.replacen(' ', " /api/v1/", 1);
        let (status, head, body) = call(http(&self.brokers[0]), &request, &headers, body).await;
        assert_eq!(status, 200, "{request}: {body}");
        head + &body
    }
}

fn named_owners(output: &str) -> Vec<&'static str> {
    let warning = output.split_once(WARNING).map_or("", |(_, rest)| rest);
    ["audit", "shop"].into_iter().filter(|owner| warning.contains(owner)).collect()
}

/// The user `billing` has no permission on the cluster. Returns the warnings and notes.
fn change_own_password(address: &str) -> String {
    let mut command = Command::new(env!("CARGO_BIN_EXE_altair"));
    command.args([
        "cli",
        "--timeout",
        "60s",
        "--addr",
        address,
        "user",
        "passwd",
        "billing",
        "--password-stdin",
    ]);
    command.envs([("ALTAIR_USER", "billing"), ("ALTAIR_PASSWORD", "leaked")]);
    let mut child = command.stdin(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    child.stdin.take().unwrap().write_all(b"new\n").unwrap();
    let output = child.wait_with_output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stderr).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn command_names_the_owners_that_undo_it() {
    let resources = OwnedResources::start().await;
    let admin = &resources.admin;
    let delete_token = format!("token delete {} --yes", admin.run("token create billing -o value"));
    admin.run("user create other --no-password");
    for command in [delete_token.as_str(), "user delete other --yes", "sub delete crm --dry-run"] {
        assert!(!admin.run(command).contains(WARNING), "{command}");
    }
    let billing = Login::password("billing", "leaked");
    let client = Client::start(ClientConfig::new([admin.address.clone()]).login(billing)).unwrap();
    let mut request = pb::CheckOwnersRequest::default();
    for (kind, name) in [("queue", "q"), ("user", "billing")] {
        request.resources.push(pb::ResourceRef { kind: kind.into(), name: name.into(), acl: None });
    }
    let warnings = client.provisioning().check_owners(request).await.unwrap().warnings;
    assert!(warnings.concat().ends_with(": shop (user billing)"), "the queue is hidden: {warnings:?}");
    assert_eq!(named_owners(&change_own_password(&admin.address)), ["shop"]);
    resources.apply();
    CliSession::with_password(&resources.brokers[0], "billing", "leaked").run("user whoami");
    for (command, owners) in [
        ("user update billing --role=", &["shop"][..]),
        ("user delete billing --yes", &["audit", "shop"]),
        ("acl remove --principal monitor --allow read --topic t", &["audit", "shop"]),
        ("sub rotate-secret crm", &["shop"]),
        ("sub update crm --no-headers", &["shop"]),
        ("sub delete crm --yes", &["shop"]),
        ("queue delete q --yes", &["shop"]),
        ("cron delete tick", &["shop"]),
    ] {
        let output = admin.run(command);
        assert_eq!(named_owners(&output), owners, "{command}: {output}");
    }
    assert!(resources.apply().contains("create user billing"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rest_response_names_the_owners_that_undo_it() {
    let resources = OwnedResources::start().await;
    let delete_acl = format!("DELETE acls/{}", resources.admin.run("acl list --principal monitor -q"));
    for (request, body, owners) in [
        ("PATCH users/billing", r#"{"password":"new"}"#, &["shop"][..]),
        ("PATCH users/billing", r#"{"roles":[]}"#, &["shop"]),
        ("PATCH users/admin", r#"{"roles":["admin"]}"#, &[]),
        ("DELETE users/billing", "", &["audit", "shop"]),
        (delete_acl.as_str(), "", &["audit", "shop"]),
        ("POST subscriptions/crm/rotate-secret", "", &["shop"]),
        ("PATCH subscriptions/crm", r#"{"headers":{"a":"c"}}"#, &["shop"]),
        ("DELETE subscriptions/crm?dry_run=true", "", &[]),
        ("DELETE subscriptions/crm", "", &["shop"]),
        ("DELETE queues/q", "", &["shop"]),
        ("DELETE crons/tick", "", &["shop"]),
    ] {
        let response = resources.send(request, body).await;
        assert_eq!(named_owners(&response), owners, "{request}: {response}");
    }
}
