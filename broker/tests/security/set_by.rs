//! Queues, subscriptions and cron schedules show who last set their topics or destination.

use api::CronSettings;
use serde_json::Value;

use super::user_transfer::{CliSession, start_with_admin};
use super::{PASSWORD, broker_context, cert_principal, context_for, secure_config, wait_for_admin};
use crate::support::process::{BrokerProcess, serve_command, spawn_broker};
use crate::support::{self, TestBroker, poll_until};

const UNKNOWN_WARNING: &str = "do not record who set";

/// Creates the topics `t`, `u` and `v`, and the administrator `ann`, whose session it returns.
fn prepare(broker: &TestBroker, admin: &CliSession) -> CliSession {
    for topic in ["t", "u", "v"] {
        admin.run(&format!("topic create {topic} --partitions 1"));
    }
    admin.run("user create ann --role admin --no-password");
    CliSession::with_token(broker, &admin.run("token create ann -o value"))
}

/// The `set_by` of each resource that a command prints.
fn users(session: &CliSession, command: &str) -> Vec<Value> {
    let output = session.run(&format!("{command} -o ndjson"));
    output
        .lines()
        .filter_map(|line| serde_json::from_str::<Value>(line).ok()?.get("set_by").cloned())
        .collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_new_topics_or_destinations_replace_the_name_that_a_removal_reports() {
    let mut config = secure_config();
    config.push.allow = vec!["127.0.0.1".to_owned()];
    let broker = support::start_with(config).await;
    wait_for_admin(&broker).await;
    let token = CliSession::with_password(&broker, "admin", PASSWORD).run("token create admin -o value");
    let admin = CliSession::with_token(&broker, &token);
    let (ann, api) = (prepare(&broker, &admin), broker.node.api());
    let url = format!("--topic t --url http://{}/a", broker.node.addresses().http);
    for (kind, name, flags, other_setting, redirection) in [
        ("sub", "feed", url.as_str(), "--rate 5", format!("{url}b").as_str()),
        ("sub", "copy", "--topic t --to u", "--ttl 1h", "--topic v"),
        ("queue", "jobs", "--topic t --dlq u", "--ttl 1h", "--dlq v"),
        ("cron", "tick", "--topic t --schedule @yearly", "--ttl 1h", "--topic v"),
    ] {
        admin.run(&format!("{kind} create {name} {flags}"));
        ann.run(&format!("{kind} update {name} {flags} {other_setting}"));
        ann.run(&format!("{kind} pause {name}"));
        assert_eq!(users(&admin, &format!("{kind} describe {name}")), ["admin"], "{name}");
        ann.run(&format!("{kind} update {name} {redirection}"));
        admin.check(&format!("{kind} describe {name} -o table"), 0, " ann\n");
    }
    assert_eq!(users(&admin, "sub list"), ["ann", "ann"]);
    admin.check("cron list -o table", 0, " ann");
    admin.run("queue create unrelated --topic t");
    let output = admin.run("user delete ann --yes");
    for (kind, name) in
        [("webhooks", "feed"), ("routes", "copy"), ("queues", "jobs"), ("cron schedules", "tick")]
    {
        assert!(output.contains(&format!("these {kind}, which remain: {name:?}")), "{output}");
    }
    assert!(!output.contains("unrelated") && !output.contains(UNKNOWN_WARNING), "{output}");

    let settings = CronSettings { topic: "t".into(), schedule: "@yearly".into(), ..CronSettings::default() };
    api.queues.create_cron(&broker_context(), "old".into(), settings, true, false).await.unwrap();
    admin.run("acl add --principal eve --allow describe,alter --cluster --group jobs");
    let eve = context_for(cert_principal("eve"));
    let details = api.access.list_resource_details(&eve).unwrap();
    assert!(details.queues.keys().eq(["jobs"]) && details.crons.is_empty(), "{details:?}");
    let warnings = api.access.list_remaining_access(&eve, "ann").unwrap().join("\n");
    assert!(
        ["jobs", "may not describe", UNKNOWN_WARNING].iter().all(|part| warnings.contains(part)),
        "{warnings}"
    );
    assert!(!["feed", "copy", "tick"].iter().any(|name| warnings.contains(name)), "{warnings}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn standby_shows_the_name_that_its_source_has() {
    let ((source, admin, token), (_target, standby, _)) =
        tokio::join!(start_with_admin(), start_with_admin());
    let (ann, file) = (prepare(&source, &admin), tempfile::NamedTempFile::new().unwrap());
    ann.run("queue create jobs --topic t");
    std::fs::write(&file, token).unwrap();
    let (from, file) = (source.node.addresses().grpc, file.path().display());
    standby.run(&format!("mirror create m --topic t --from {from} --source-token-file {file}"));
    poll_until(async || users(&standby, "queue list"), |users| *users == ["ann"]).await;
    admin.run("queue update jobs --topic t --topic u");
    poll_until(async || users(&standby, "queue list"), |users| *users == ["admin"]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_name_is_stored_before_the_upgrade_is_finalized() {
    let data = tempfile::tempdir().unwrap();
    let mut command = serve_command(data.path());
    command.env("ALTAIR_FEATURE_LEVEL", "15").args(["--set", "security.enabled=true"]);
    command.args(["--set", &format!("security.admin.password={PASSWORD}")]);
    let (child, _log, started) = spawn_broker(&mut command);
    let _process = BrokerProcess(child);
    let started: Value = serde_json::from_str(&started).unwrap();
    let login = vec![("ALTAIR_USER", "admin".to_owned()), ("ALTAIR_PASSWORD", PASSWORD.to_owned())];
    let admin = CliSession { address: started["grpc"].as_str().unwrap().to_owned(), login };
    admin.run("cluster health --wait");
    admin.run("topic create t --partitions 1");
    admin.run("queue create jobs --topic t");
    admin.run("cron create tick --topic t --schedule @yearly");
    assert_eq!([users(&admin, "queue list"), users(&admin, "cron list")], [[Value::Null], [Value::Null]]);
}
