//! Tests of `apply`, `diff` and `export` against real brokers.

use std::fmt::Write as _;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use client::Client;
use cluster_test::harness::{TestCluster, altair_cli, eventually, print};
use tokio::time::Instant;
use wire::pb;

const TIMEOUT: Duration = Duration::from_secs(600);
const ALLOW_WEBHOOKS: (&str, &str) = ("push.allow", "[127.0.0.1/32]");

/// Every secret contains `planted`.
const SHOP: &str = r#"
owner: shop
topics:
  - {name: orders, partitions: 2, config: {retention.ms: 30d, segment.ms: 60000}, labels: {team: "007"}}
  - {name: orders.dlq, partitions: 1}
  - {name: latest, partitions: 1, config: {cleanup: compact, max.compaction.lag.ms: 1h}}
queues:
  - {name: billing, topics: [orders], mode: keyed-queue, max_attempts: 5, dead_letter_topic: orders.dlq}
subscriptions:
  - {name: crm, topics: [orders], url: "http://ENDPOINT/", secret: {env: SECRET}, headers: {X-Key: {env: KEY}}}
  - {name: copy, topics: [orders], to: latest}
schemas:
  - subject: orders-value
    text: '{"type": "record", "name": "Order", "fields": [{"name": "id", "type": "Sku"}]}'
    references: [{name: Sku, subject: sku, version: 7}]
  - {subject: sku, version: 3, text: '"int"', compatibility: full}
  - {subject: sku, version: 7, text: '{"type": "fixed", "name": "Sku", "size": 4}'}
users:
  - {name: billing, password: {env: KEY}}
acls:
  - {principal: billing, allow: [read, create], topic: orders, prefix: true}
quotas:
  - {user: billing, produce_bytes: 1MiB}
"#;

/// Runs commands in a cluster's directory, where the resource file is `f.yaml`.
struct CliRunner {
    cluster: TestCluster,
    env: Vec<(&'static str, &'static str)>,
}

impl CliRunner {
    fn command(&self, args: &str, file: &str) -> Result<Command> {
        std::fs::write(self.cluster.dir().join("f.yaml"), file)?;
        let mut command = Command::new(altair_cli());
        command.args(args.split(' ')).args(["--timeout", "2m"]).current_dir(self.cluster.dir());
        command.env("ALTAIR_ADDR", self.cluster.brokers.bootstrap().join(",")).envs(self.env.clone());
        command.stdin(Stdio::null());
        Ok(command)
    }

    /// Checks the exit code and the output, and returns the standard output.
    fn expect(&self, args: &str, file: &str, code: i32, expected: &str) -> Result<String> {
        let output = self.command(args, file)?.output()?;
        let stdout = String::from_utf8(output.stdout)?;
        let text = format!("{stdout}{}", String::from_utf8(output.stderr)?);
        let is_expected = output.status.code() == Some(code) && text.contains(expected);
        ensure!(
            is_expected && !text.contains("planted"),
            "{args}: expected {expected:?}, got {}: {text}",
            output.status
        );
        Ok(stdout)
    }

    fn converge(&self, flags: &str, file: &str, expected: &str) -> Result<()> {
        self.expect(&format!("apply -v -f f.yaml{flags}"), file, 0, expected)?;
        self.expect("diff -f f.yaml", file, 0, "no changes").map(drop)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn resources_are_applied_exported_updated_and_pruned() -> Result<()> {
    let settings = [
        ("security.enabled", "true"),
        ("security.admin.password", "planted-admin"),
        ("limits.replicas", "30"),
        ("topics.retention_bytes", "5GiB"),
        ("topics.max_batch_bytes", "2MiB"),
        ALLOW_WEBHOOKS,
    ];
    let env = vec![
        ("ALTAIR_USER", "admin"),
        ("ALTAIR_PASSWORD", "planted-admin"),
        ("KEY", "planted-1"),
        ("SECRET", "whsec_planted1planted1planted1planted1"),
    ];
    let mut cli = CliRunner { cluster: TestCluster::start_with(1, &settings).await?, env };
    eventually("the admin user", TIMEOUT, || async { cli.expect("user whoami", "", 0, "").ok() }).await?;
    let endpoint = std::net::TcpListener::bind("127.0.0.1:0")?;
    let shop = SHOP.replace("ENDPOINT", &endpoint.local_addr()?.to_string());
    let plan = cli.expect("apply -f f.yaml --dry-run -o json", &shop, 0, r#""action": "create""#)?;
    ensure!(plan.matches(r#""kind": "subscription""#).count() == 2, "{plan}");
    cli.expect("diff -f f.yaml", &shop, 10, "12 to create")?;
    cli.converge("", &shop, "applied 12 changes")?;

    cli.expect("schema config --compatibility FULL", "", 0, "")?;
    let export = cli.expect("export", "", 0, "compatibility (FULL) is omitted")?;
    let counts = ["30d", "retention_ms", "retention_bytes", "max_batch_bytes", "min_insync_replicas"]
        .map(|text| export.matches(text).count());
    ensure!(counts == [1, 1, 3, 3, 0], "expected all settings except the built-in defaults: {export}");
    cli.expect("diff -f f.yaml", &export, 0, "no changes")?;

    check_rejections(&cli, &shop)?;
    ensure!(cli.expect("export", "", 0, "")? == export, "a rejected file changed the cluster");

    cli.env.extend([("KEY", "planted-2"), ("SECRET", "whsec_planted2planted2planted2planted2")]);
    cli.converge("", &shop, "headers: (hidden) -> (new value)\n  secret: (hidden)")?;
    cli.env.push(("SECRET", "planted-3"));
    cli.converge("", &shop, "subscription crm: its signing secret is plain text")?;
    cli.env.extend([("ALTAIR_USER", "billing"), ("ALTAIR_PASSWORD", "planted-2")]);
    let topic = "topics: [{name: orders.eu, partitions: 1}]";
    cli.expect(
        "apply -f f.yaml",
        &format!("{topic}\nschemas: [{{subject: s, text: '\"int\"'}}]"),
        5,
        "subject s",
    )?;
    cli.converge("", topic, "create topic orders.eu")?;
    cli.env.truncate(cli.env.len() - 2);

    let defaults = shop.replace("retention.ms: 30d, segment.ms: 60000", "").replace("max_attempts: 5, ", "");
    cli.converge(" --yes", &defaults, "config.retention_ms: 30d -> (default)")?;
    let (without_quota, quota) = defaults.split_at(defaults.find("quotas:").context("the quotas")?);
    cli.converge(" --release", without_quota, "owner: shop -> (unset)")?;
    cli.converge("", &format!("owner: ops\n{quota}"), "owner: (unset) -> ops")?;
    cli.converge("", "{owner: shop, topics: []}", "11 undeclared resources")?;
    cli.expect("apply -f f.yaml --prune", "{owner: shop, topics: []}", 2, "delete subscription copy")?;
    cli.converge(" --prune --yes", "{owner: shop, topics: []}", "11 to delete")?;
    let rest = cli.expect("export", "", 0, "orders.eu")?;
    ensure!(rest.matches("\n  - ").count() == 3, "expected a topic, the admin user and a quota: {rest}");
    cli.expect("audit search -o json", "", 0, "delete_topic")?;

    let own_password = "{owner: ops, users: [{name: admin, roles: [admin], password: {env: KEY}}]}";
    cli.expect("apply -f f.yaml --prune", own_password, 0, "applied 2 changes")?;
    cli.env.push(("ALTAIR_PASSWORD", "planted-2"));
    cli.expect("diff -f f.yaml --prune", own_password, 0, "no changes")?;

    // The harness runs one cluster at a time.
    drop(cli);
    let copy = CliRunner { cluster: TestCluster::start_with(1, &[ALLOW_WEBHOOKS]).await?, env: Vec::new() };
    copy.converge("", &export, "subscription crm: the header x-key has no value")
}

/// Each file also has a valid schema, which would be the first change.
fn check_rejections(cli: &CliRunner, shop: &str) -> Result<()> {
    for (old, new, code, expected) in [
        ("partitions: 2", "partitions: 1", 4, "f.yaml:4: topic orders: it has 2 partitions"),
        ("partitions: 2", "replication_factor: 3", 4, "3 replicas"),
        ("partitions: 1", "partitions: 16", 2, "replicas"),
        ("30d", "1d", 2, "--yes"),
        ("30d", "soon", 2, "retention_ms"),
        ("owner: shop", "owner: ops", 4, "belongs to owner"),
        ("\"size\": 4", "\"size\": 5", 4, "incompatible"),
        ("prefix: true", "host: nowhere", 2, "nowhere"),
        ("to: latest", "to: missing", 4, "subscription copy: topic"),
        ("1MiB", "0", 2, "quota user/billing"),
        ("users:", "users:\n  - {name: admin}", 4, "your own permission"),
    ] {
        let file = shop.replace(old, new) + "---\nschemas: [{subject: new, text: '\"int\"'}]";
        cli.expect("apply -f f.yaml", &file, code, expected)?;
    }
    cli.expect("diff -f -", "", 0, "declares no resources")?;
    cli.expect("apply -f f.yaml --prune --yes", "topics: []", 2, "need an owner").map(drop)
}

/// `just check tests full` runs this test with more topics.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn interrupted_apply_is_repeatable_and_survives_a_broker_kill() -> Result<()> {
    for size in std::env::var("ALTAIR_APPLY_TOPICS").as_deref().unwrap_or("40").split(',') {
        let (topics, mut file): (usize, _) = (size.parse()?, "owner: scale\n".to_owned());
        for n in 0..topics {
            writeln!(file, "---\ntopics: [{{name: t{n}, partitions: 1, replication_factor: 3}}]")?;
            writeln!(
                file,
                "acls: [{{principal: u{n}, topic: t{n}, allow: [read, write, alter, create, delete]}}]"
            )?;
        }
        let mut cli = CliRunner { cluster: TestCluster::start(3).await?, env: Vec::new() };
        let client = cli.cluster.client().await?;
        cli.cluster.wait_healthy(&client).await?;
        let (mut apply, started) = (cli.command("apply -f f.yaml", &file)?, Instant::now());
        let mut first = apply.stdout(Stdio::null()).spawn()?;
        wait_for_topics(&client, &mut first, topics / 4).await?;
        first.kill()?;
        first.wait()?;
        let status = client.admin().cluster_status(pb::ClusterStatusRequest::default()).await?;
        let mut second = apply.spawn()?;
        wait_for_topics(&client, &mut second, topics / 2).await?;
        cli.cluster.brokers.kill(status.controller_id.unwrap_or(1)).await?;
        ensure!(second.wait()?.success(), "apply did not survive the loss of the controller");
        let elapsed = started.elapsed();
        cli.expect("apply -f f.yaml --prune", &file, 0, "no changes")?;
        let acls = client.security().list_rules(pb::ListRulesRequest {}).await?.rules.len();
        ensure!((client.admin().topics().await?.len(), acls) == (topics, topics * 5));
        print(&format!("{topics} topics and {acls} ACLs, with two kills: {elapsed:.1?}"));
    }
    Ok(())
}

async fn wait_for_topics(client: &Client, command: &mut Child, count: usize) -> Result<()> {
    eventually("the topics", TIMEOUT, || {
        let has_exited = !matches!(command.try_wait(), Ok(None));
        async move { (has_exited || client.admin().topics().await.ok()?.len() >= count).then_some(()) }
    })
    .await
}
