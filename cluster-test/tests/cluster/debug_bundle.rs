//! Tests of `altair-cli debug bundle`: the bundle contains the diagnostics that support needs, contains no
//! secrets, and names unreachable brokers.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster_test::harness::{TestCluster, eventually};

use crate::security::{PASSWORD, SECRET_MARKER, cli, combined_output, start_secured_with};

const RECORD: &str = "a-record-of-a-customer";

/// Runs a CLI command as the admin user, checks that it succeeds, and returns its stdout.
async fn run_as_admin(cluster: &TestCluster, command: &str) -> Result<String> {
    let output = cli(cluster, "admin", PASSWORD, command, "").await?;
    ensure!(output.status.success(), "{command}: {}", combined_output(&output));
    Ok(String::from_utf8(output.stdout)?.trim().to_owned())
}

/// Extracts an archive and returns the path (relative to its top-level directory) and content of each file.
fn extract_archive(archive: &Path) -> Result<Vec<(String, String)>> {
    let dir = tempfile::tempdir()?;
    let tar = Command::new("tar").arg("-xzf").arg(archive).arg("-C").arg(dir.path()).status()?;
    ensure!(tar.success(), "tar failed to extract {}", archive.display());
    let (mut pending_dirs, mut files) = (vec![dir.path().to_owned()], Vec::new());
    while let Some(current_dir) = pending_dirs.pop() {
        for entry in std::fs::read_dir(current_dir)? {
            let path = entry?.path();
            if path.is_dir() {
                pending_dirs.push(path);
                continue;
            }
            let name = path.strip_prefix(dir.path())?.components().skip(1).collect::<std::path::PathBuf>();
            files.push((name.display().to_string(), std::fs::read_to_string(&path)?));
        }
    }
    Ok(files)
}

fn file_content<'f>(files: &'f [(String, String)], name: &str) -> Result<&'f str> {
    let found = files.iter().find(|(path, _)| path == name);
    found.map(|(_, content)| content.as_str()).with_context(|| format!("{name} is missing from the bundle"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn debug_bundle_contains_diagnostics_and_no_secrets() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let key = dir.path().join("broker.key");
    std::fs::write(&key, "planted-private-key")?;
    let mut cluster = start_secured_with(3, &[("tls.key", &key.display().to_string())]).await?;
    let endpoint = std::net::TcpListener::bind("127.0.0.1:0")?;
    run_as_admin(&cluster, "topic create orders --partitions 2 --rf 3").await?;
    run_as_admin(&cluster, &format!("produce orders {RECORD}")).await?;
    run_as_admin(&cluster, "user create bob --no-password").await?;
    let token = run_as_admin(&cluster, "token create bob -o value").await?;
    let url = format!("http://{}/planted/path?key=planted-query", endpoint.local_addr()?);
    let subscribe = format!(
        "sub create billing --topic orders --url {url} --header-env authorization=SHOP_TOKEN -o value"
    );
    let signing_secret = run_as_admin(&cluster, &subscribe).await?;
    ensure!(
        signing_secret.starts_with("whsec_") && token.len() > 20,
        "the signing secret and the API token must be printed on creation"
    );
    let secrets = [
        SECRET_MARKER,
        PASSWORD,
        token.as_str(),
        signing_secret.as_str(),
        signing_secret.trim_start_matches("whsec_"),
    ];

    let bundle_command = |name: &str| format!("debug bundle --out {}", dir.path().join(name).display());
    let password = "planted-password-of-carol";
    let created = cli(&cluster, "admin", PASSWORD, "user create carol --password-stdin", password).await?;
    ensure!(created.status.success(), "{}", combined_output(&created));
    let denied = cli(&cluster, "carol", password, &bundle_command("denied.tar.gz"), "").await?;
    ensure!(
        denied.status.code() == Some(5) && !dir.path().join("denied.tar.gz").exists(),
        "{}",
        combined_output(&denied)
    );

    cluster.brokers.kill(3).await?;
    eventually("broker 3 to be fenced", Duration::from_secs(30), || async {
        let status = run_as_admin(&cluster, "broker list").await.ok()?;
        status.contains("fenced").then_some(())
    })
    .await?;
    let output = cli(&cluster, "admin", PASSWORD, &bundle_command("a.tar.gz"), "").await?;
    ensure!(
        output.status.success() && combined_output(&output).contains("not included: passwords"),
        "{}",
        combined_output(&output)
    );
    let files = extract_archive(&dir.path().join("a.tar.gz"))?;
    for (name, content) in &files {
        let line =
            content.lines().find(|line| secrets.iter().chain(&[RECORD]).any(|secret| line.contains(secret)));
        ensure!(line.is_none(), "{name} leaks a secret or record data: {line:?}");
    }
    for (name, fragment) in [
        ("about.txt", "of broker 3"),
        ("cluster.json", "\"verdict\""),
        ("topics.json", "\"orders\""),
        ("partitions.json", "\"high_watermark\""),
        ("subscriptions.json", "http://127.0.0.1:"),
        ("upgrade.json", "\"feature_level\""),
        ("brokers/1/health.json", "\"components\""),
        ("brokers/2/metrics.txt", "altair_health_status"),
        ("brokers/1/settings.json", "\"security.admin.password\""),
        ("brokers/2/log.txt", "the broker has started"),
    ] {
        let content = file_content(&files, name)?;
        ensure!(content.contains(fragment), "{name} does not contain {fragment}: {content}");
    }
    let overwrite = cli(&cluster, "admin", PASSWORD, &bundle_command("a.tar.gz"), "").await?;
    ensure!(
        overwrite.status.code() == Some(1),
        "an existing bundle must not be overwritten: {}",
        combined_output(&overwrite)
    );

    run_as_admin(&cluster, &format!("{} --records 5", bundle_command("b.tar.gz"))).await?;
    let files = extract_archive(&dir.path().join("b.tar.gz"))?;
    let records = file_content(&files, "records/orders.ndjson")?;
    ensure!(records.contains(RECORD), "--records must add records to the bundle");
    Ok(())
}
