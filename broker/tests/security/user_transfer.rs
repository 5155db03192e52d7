//! Tests of backups and mirrors that include users, through the CLI.

use std::process::Command;

use api::{AclOperation, ResourceKind};

use super::{PASSWORD, allow_acl, broker_context, create_user, start};
use crate::support::process::{BrokerProcess, serve_command, spawn_broker};
use crate::support::{self, TestBroker, poll_until};

/// The CLI with the address of a cluster and a login.
pub(super) struct CliSession {
    pub(super) address: String,
    pub(super) login: Vec<(&'static str, String)>,
}

impl CliSession {
    pub(super) fn with_password(broker: &TestBroker, user: &str, password: &str) -> Self {
        let login = vec![("ALTAIR_USER", user.to_owned()), ("ALTAIR_PASSWORD", password.to_owned())];
        Self { address: broker.node.addresses().grpc.to_string(), login }
    }

    pub(super) fn with_token(broker: &TestBroker, token: &str) -> Self {
        Self {
            address: broker.node.addresses().grpc.to_string(),
            login: vec![("ALTAIR_TOKEN", token.to_owned())],
        }
    }

    /// Checks the exit code and a part of the output, and returns both output streams.
    #[track_caller]
    pub(super) fn check(&self, args: &str, code: i32, expected: &str) -> String {
        let mut command = Command::new(env!("CARGO_BIN_EXE_altair"));
        command.args(["cli", "--timeout", "60s", "--addr", &self.address]).args(args.split(' '));
        let output = command.env_remove("ALTAIR_OUTPUT").envs(self.login.clone()).output().unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(
            output.status.code() == Some(code) && text.contains(expected),
            "{args}: {}: {text}",
            output.status
        );
        text
    }

    #[track_caller]
    pub(super) fn run(&self, args: &str) -> String {
        self.check(args, 0, "").trim().to_owned()
    }
}

/// Starts a secured broker. The session uses the returned API token, which is cheaper than a password.
pub(super) async fn start_with_admin() -> (TestBroker, CliSession, String) {
    let broker = start().await;
    let token = CliSession::with_password(&broker, "admin", PASSWORD).run("token create admin -o value");
    let admin = CliSession::with_token(&broker, &token);
    (broker, admin, token)
}

async fn set_password(broker: &TestBroker, user: &str, password: &str) {
    let password = api::SecretText(password.to_owned());
    broker.node.api().access.change_password(&broker_context(), user.to_owned(), password).await.unwrap();
}

async fn wait_for_users(admin: &CliSession, expected: &str) {
    poll_until(async || admin.run("user list -q").replace('\n', " "), |users: &String| users == expected)
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn application_continues_with_its_old_password_after_a_restore() {
    let ((lost, old_admin, old_token), (empty, admin, _)) =
        tokio::join!(start_with_admin(), start_with_admin());
    let dir = tempfile::tempdir().unwrap();
    let (create, restore) = (
        format!("backup create b --to {}", dir.path().display()),
        format!("backup restore b --from {}", dir.path().display()),
    );
    create_user(lost.node.api(), "app", "old").await;
    old_admin.run("topic create orders --partitions 1");
    old_admin.run("acl add --principal app --allow read,write --topic orders --group billing");
    old_admin.run("acl add --principal app --allow describe --cluster");
    old_admin.run("quota set --principal app --produce 1MiB");
    // These need more than one metadata command.
    let acls = (0..1_000)
        .map(|n| allow_acl("role:r", AclOperation::Read, ResourceKind::Topic, &format!("{n:0200}")));
    lost.node.api().access.alter_acls(&broker_context(), acls.collect(), true).await.unwrap();
    let token = old_admin.run("token create app -o value");
    let app = CliSession::with_token(&lost, &token);
    app.run("produce orders first");
    app.run("produce orders second");
    app.check("consume orders --group billing -n 1", 0, "first");

    old_admin.run(&create);
    admin.check(&format!("{restore} --users"), 3, "contains no users");
    app.check(&format!("{create} --users"), 5, "may not alter cluster");
    old_admin.check(&format!("{create} --users"), 0, "password hashes unencrypted");
    admin.check(&format!("{restore} --users --dry-run"), 0, "would restore 1 user");
    let output = admin.check(&format!("{restore} --users"), 0, "restored 1 user, 1 API token");
    assert!(output.contains("user/admin is not restored"), "{output}");
    CliSession::with_password(&empty, "app", "old").check("consume orders --group billing -n 1", 0, "second");
    CliSession::with_token(&empty, &token).run("produce orders third");
    CliSession::with_token(&empty, &old_token).check("user whoami", 5, "invalid API token");
    for list in ["acl list", "quota list"] {
        assert_eq!(admin.run(list), old_admin.run(list));
    }

    set_password(&empty, "app", "new").await;
    set_password(&empty, "admin", "new").await;
    admin.check(&format!("{restore} --only-users"), 0, "restored 0 users, 0 API tokens, 0 ACLs, 0 quotas");
    admin.check(&format!("{restore} --only-users --overwrite-users"), 0, "restored 1 user, 1 API token");
    CliSession::with_password(&empty, "app", "old").run("user whoami");
    CliSession::with_password(&empty, "admin", "new").run("user list");
    for (admin, operation) in [(old_admin, "export_users"), (admin, "import_users")] {
        let search = format!("audit search --principal admin --operation {operation} -o json");
        let entries =
            poll_until(async || admin.run(&search), |entries: &String| entries.contains("done")).await;
        assert!(!entries.contains("stored_key") && !entries.contains("digest"), "{entries}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mirror_follows_credentials_through_failover_failback_and_switchover() {
    let ((eu_broker, eu, eu_token), (us_broker, us, us_token)) =
        tokio::join!(start_with_admin(), start_with_admin());
    let dir = tempfile::tempdir().unwrap();
    let create = |name: &str, source: &CliSession, token: &str| {
        let file = dir.path().join(name);
        std::fs::write(&file, token).unwrap();
        format!(
            "mirror create {name} --users --from {} --source-token-file {} --topic",
            source.address,
            file.display()
        )
    };
    create_user(eu_broker.node.api(), "app", "first").await;
    eu.run("topic create t --partitions 1");
    eu.run("user create fired --no-password");
    us.run("user create own --no-password");
    let token = eu.run("token create app -o value");
    us.check(
        &format!("mirror create k --users --topic t --from kafka://{}", eu.address),
        2,
        "users from Kafka",
    );
    us.check(&format!("{} t", create("eu", &eu, &eu_token)), 0, "includes users");
    us.check(&format!("{} other", create("second", &eu, &eu_token)), 4, "already copies users");
    eu.check(&format!("{} other", create("us", &us, &us_token)), 2, "copies its users from this cluster");
    wait_for_users(&us, "admin app fired own").await;
    CliSession::with_token(&us_broker, &token).run("user whoami");
    CliSession::with_token(&us_broker, &eu_token).check("user whoami", 5, "invalid API token");

    let (_asia_broker, asia, asia_token) = start_with_admin().await;
    asia.run(&format!("{} t", create("us", &us, &us_token)));
    wait_for_users(&asia, "admin app fired own").await;
    eu.check(
        &format!("{} other", create("asia", &asia, &asia_token)),
        2,
        "copies its users from this cluster",
    );

    us.check("mirror failover eu --yes", 0, "a transaction can be incomplete");
    us.run("mirror delete eu --yes");
    set_password(&us_broker, "app", "second").await;
    us.run("user delete fired --yes");
    eu.run("user create late --no-password");
    eu.check(&format!("{} t --failback", create("us", &us, &us_token)), 0, "repeat such revocations");
    wait_for_users(&eu, "admin app late own").await;
    CliSession::with_password(&eu_broker, "app", "second").run("user whoami");

    // The status has warnings once the first pass is complete. After that, a deleted name can be reused.
    let is_ready = |status: &String| status.contains("its own user") && status.contains("mirroring");
    poll_until(async || eu.run("mirror status us"), is_ready).await;
    eu.run("user create fired --no-password");
    set_password(&us_broker, "app", "third").await;
    us.run(&format!("token delete {} --yes", token.split('_').nth(2).unwrap()));
    eu.run("mirror switchover us --yes");
    CliSession::with_password(&eu_broker, "app", "third").run("user whoami");
    CliSession::with_token(&eu_broker, &token).check("user whoami", 5, "invalid API token");
    eu.check("user list", 0, "fired");

    // The first mirror created this user, and the second deleted it.
    for (target, mirror) in [(us, "mirror/eu"), (eu, "mirror/us")] {
        let search = async || target.run("audit search --operation import_users -o json");
        let entries = poll_until(search, |entries: &String| entries.contains("user/fired")).await;
        assert!(entries.contains(mirror), "{entries}");
        assert!(!entries.contains("stored_key") && !entries.contains("digest"), "{entries}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mirror_update_does_not_send_stored_credentials_to_another_cluster() {
    let ((source_broker, source, token), (_target_broker, target, _), (_other_broker, other, _)) =
        tokio::join!(start_with_admin(), start_with_admin(), start_with_admin());
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), token).unwrap();
    source.run("topic create t --partitions 1");
    let login = format!("--source-token-file {}", file.path().display());
    target.run(&format!("mirror create m --topic t --from {} {login}", source.address));

    // The other cluster rejects the token if it receives it.
    let rejection = "invalid API token";
    target.check(&format!("mirror update m --from {} {login}", other.address), 2, rejection);
    for from in [other.address.clone(), format!("{},{}", source.address, other.address)] {
        let output = target.check(&format!("mirror update m --from {from}"), 2, "");
        assert!(!output.contains(rejection) && output.contains("another cluster"), "{output}");
    }

    // A socket that does not listen refuses connections, like a broker that is down.
    let down = tokio::net::TcpSocket::new_v4().unwrap();
    down.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let alias = format!("localhost:{}", source_broker.node.addresses().grpc.port());
    target.check(&format!("mirror update m --from {alias},{}", down.local_addr().unwrap()), 0, &alias);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failback_names_the_revocations_that_it_would_undo() {
    let ((eu_broker, eu, eu_token), (_us_broker, us, us_token)) =
        tokio::join!(start_with_admin(), start_with_admin());
    let dir = tempfile::tempdir().unwrap();
    let create = |name: &str, source: &CliSession, token: &str| {
        let file = dir.path().join(name);
        std::fs::write(&file, token).unwrap();
        let login = format!("--source-token-file {}", file.display());
        format!("mirror create {name} --topic t --from {} {login}", source.address)
    };
    eu.run("topic create t --partitions 1");
    eu.run("user create app --no-password");
    eu.run("user create fired --no-password");
    eu.run("acl add --principal app --allow read --topic t");
    let token = eu.run("token create app -o value");
    let token_id = token.split('_').nth(2).unwrap();
    us.run(&format!("{} --users", create("eu", &eu, &eu_token)));
    // Tokens are copied last.
    poll_until(async || us.run("token list -q"), |ids: &String| ids.contains(token_id)).await;
    us.run("mirror failover eu --yes");
    us.run("mirror delete eu --yes");

    let revoke = |cluster: &CliSession| {
        cluster.run("user delete fired --yes");
        cluster.run(&format!("token delete {token_id} --yes"));
        cluster.run("acl remove --principal app --allow read --topic t");
    };
    revoke(&eu);
    us.run("user create hired --no-password");
    let expect_rejection = |command: &str| {
        let output = eu.check(command, 2, "user/fired");
        assert!(output.contains(&format!("key/{token_id}")) && output.contains("rule/"), "{output}");
        assert!(!output.contains("hired"), "{output}");
    };
    let failback = format!("{} --failback", create("us", &us, &us_token));
    expect_rejection(&format!("{failback} --users"));
    eu.run(&failback);
    expect_rejection("mirror update us --users");

    revoke(&us);
    eu.run("mirror update us --users");
    wait_for_users(&eu, "admin app hired").await;
    CliSession::with_token(&eu_broker, &token).check("user whoami", 5, "invalid API token");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn level_12_rejects_unsupported_restores_mirrors_and_owners_before_any_change() {
    let (broker, data, store) =
        (support::start().await, tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (child, _log, started) = spawn_broker(serve_command(data.path()).env("ALTAIR_FEATURE_LEVEL", "12"));
    let _process = BrokerProcess(child);
    let started: serde_json::Value = serde_json::from_str(&started).unwrap();
    let old = CliSession { address: started["grpc"].as_str().unwrap().to_owned(), login: Vec::new() };
    old.run("cluster health --wait");
    let new = CliSession { address: broker.node.addresses().grpc.to_string(), login: Vec::new() };
    for (key, value) in [("retention_ms", "0"), ("max_batch_bytes", "100")] {
        let config = [(key.to_owned(), value.to_owned())].into();
        let request = api::CreateTopicRequest {
            name: key.into(),
            partitions: 1,
            config,
            accepts_kafka_values: true,
            ..Default::default()
        };
        broker.node.api().topics.create_topic(&broker_context(), request).await.unwrap();
        new.run(&format!("backup create b --to {}", store.path().display()));
        let restore =
            format!("backup restore b --from {} --topic {key} --as {key}.copy", store.path().display());
        old.check(&restore, 2, "until the cluster upgrade is finalized");
        new.run(&restore);
    }
    old.check(
        &format!("mirror create m --users --topic * --from {}", new.address),
        2,
        "cannot copy users until",
    );
    old.check("cron create c --topic t --schedule @daily", 2, "cron schedules are not available until");
    let file = store.path().join("owned.yaml");
    std::fs::write(&file, "{owner: shop, topics: [{name: orders}]}").unwrap();
    old.check(&format!("apply -f {}", file.display()), 2, "resource owners are not available until");
    assert_eq!(old.run("topic list -q"), "");
    old.run("topic create locks --partitions 1 --cleanup compact --config key_index=true");
    old.check("produce locks --key k v --ttl 5m --if-absent", 2, "until every broker is upgraded");
}
