//! Tests of a cluster with authentication enabled: no secret is leaked, and `verify run` passes as it does
//! without authentication.

use std::io::Write as _;
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster_test::harness::{TestCluster, altair, altair_cli, eventually};

/// A substring of every secret in these tests, which is used to search for leaks.
pub(crate) const SECRET_MARKER: &str = "planted";
pub(crate) const PASSWORD: &str = "planted-password-of-admin";

async fn start_secured(brokers: u32) -> Result<TestCluster> {
    start_secured_with(brokers, &[]).await
}

/// Starts a cluster with authentication enabled and the given extra settings, and waits until the admin user
/// can log in.
pub(crate) async fn start_secured_with(brokers: u32, extra_settings: &[(&str, &str)]) -> Result<TestCluster> {
    let settings = [
        ("security.enabled", "true"),
        ("security.admin.password", PASSWORD),
        ("telemetry.log_level", "debug"),
        ("push.allow", "[127.0.0.1/32]"),
    ];
    let settings = [&settings, extra_settings].concat();
    let cluster = TestCluster::start_with(brokers, &settings).await?;
    eventually("the admin user to be able to log in", Duration::from_secs(30), || async {
        let output = cli(&cluster, "admin", PASSWORD, "user whoami", "").await.ok()?;
        output.status.success().then_some(())
    })
    .await?;
    Ok(cluster)
}

/// Runs an `altair-cli` command as `user`, with `input` on stdin.
pub(crate) async fn cli(
    cluster: &TestCluster,
    user: &str,
    password: &str,
    args: &str,
    input: &str,
) -> Result<Output> {
    let mut command = Command::new(altair_cli());
    command
        .args(args.split(' '))
        .env("ALTAIR_ADDR", cluster.brokers.bootstrap().join(","))
        .env("ALTAIR_USER", user)
        .env("ALTAIR_PASSWORD", password)
        .env("SHOP_TOKEN", "planted-header")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let (mut child, input) = (command.spawn().context("starting altair-cli")?, input.to_owned());
    let output = tokio::task::spawn_blocking(move || {
        // The write may fail, because a command that does not read stdin may already have exited.
        let _ = child.stdin.take().map(|mut stdin| stdin.write_all(input.as_bytes()));
        child.wait_with_output()
    });
    Ok(output.await??)
}

pub(crate) fn combined_output(output: &Output) -> String {
    format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn secrets_do_not_leak_into_logs_cli_output_or_process_arguments() -> Result<()> {
    let cluster = start_secured(1).await?;
    // A webhook endpoint that never responds.
    let endpoint = std::net::TcpListener::bind("127.0.0.1:0")?;
    let subscribe = format!(
        "-v sub create billing --topic orders --url http://{}/ --header-env authorization=SHOP_TOKEN",
        endpoint.local_addr()?
    );
    let mut outputs = Vec::new();
    let commands = [
        (
            "admin",
            PASSWORD,
            "-v user create alice --role admin --password-stdin",
            "planted-password-of-alice",
        ),
        ("alice", "planted-password-of-alice", "-v user passwd alice --password-stdin", "planted-later"),
        ("alice", "planted-wrong", "-v topic list", ""),
        ("alice", "planted-later", "-v topic create orders --partitions 1", ""),
        ("alice", "planted-later", &subscribe, ""),
        ("alice", "planted-later", "-v sub describe billing -o json", ""),
        ("alice", "planted-later", "-v user list -o json", ""),
        ("alice", "planted-later", "-v cluster status -o json", ""),
        ("alice", "planted-later", "-v audit search -o json", ""),
        ("alice", "planted-later", "-v audit search --text planted -o json", ""),
    ];
    for (user, password, line, input) in commands {
        let output = cli(&cluster, user, password, line, input).await?;
        let printed = combined_output(&output);
        ensure!(output.status.success() == (password != "planted-wrong"), "{line}: {printed}");
        // The output of `--text` is not checked, because the search term itself is the secret marker.
        outputs.push((line.to_owned(), if line.contains("--text") { String::new() } else { printed }));
    }
    let dir = cluster.brokers.dir(1)?.to_owned();
    let log = std::fs::read_to_string(dir.join("broker.log"))?;
    ensure!(log.contains("authentication failed"), "the failed login must be logged");
    outputs.push(("the broker log".into(), log));
    let config = dir.join("altair.yaml");
    let checked = Command::new(altair()).args(["check-config", "--config"]).arg(&config).output()?;
    ensure!(checked.status.success(), "{}", combined_output(&checked));
    outputs.push(("check-config".into(), combined_output(&checked)));
    for process in std::fs::read_dir("/proc")?.flatten() {
        let name = process.file_name().to_string_lossy().into_owned();
        let arguments = std::fs::read(process.path().join("cmdline")).unwrap_or_default();
        let arguments = String::from_utf8_lossy(&arguments).replace('\0', " ");
        if arguments.contains("altair") {
            outputs.push((format!("arguments of process {name}"), arguments));
        }
    }
    for (source, text) in outputs {
        let line = text.lines().find(|line| line.contains(SECRET_MARKER));
        ensure!(line.is_none(), "{source} leaks a secret: {line:?}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn secured_cluster_passes_verify_and_recovery_is_confirmed_and_audited() -> Result<()> {
    let mut cluster = start_secured(3).await?;
    let verify_command = "verify run --duration 5s --partitions 3 --with transfers --yes";
    let output = cli(&cluster, "admin", PASSWORD, verify_command, "").await?;
    ensure!(output.status.success(), "{}", combined_output(&output));
    cluster.brokers.kill(1).await?;
    cluster.brokers.kill(2).await?;
    eventually("the loss of the quorum to be detected", Duration::from_secs(30), || async {
        let output = cli(&cluster, "admin", PASSWORD, "cluster recover --dry-run", "").await.ok()?;
        output.status.success().then_some(())
    })
    .await?;
    // The command must get a response, even though the audit log is unwritable (which delays the response)
    // and the broker restarts for the recovery.
    let output = cli(&cluster, "admin", PASSWORD, "cluster recover --unsafe --yes", "").await?;
    ensure!(output.status.success(), "{}", combined_output(&output));
    // Once the audit log is writable again, it must record who ran the recovery.
    for (description, command, expected) in [
        ("the recovery of all partitions, including the audit log", "partition recover --all --unsafe", ""),
        ("the audit entry of the recovery", "audit search --principal admin", "recover_cluster"),
    ] {
        eventually(description, Duration::from_secs(60), || async {
            let output = cli(&cluster, "admin", PASSWORD, command, "").await.ok()?;
            (output.status.success() && combined_output(&output).contains(expected)).then_some(())
        })
        .await?;
    }
    Ok(())
}
