//! Tests of `altair-cli debug bundle`: the bundle contains the diagnostics that support needs, contains no
//! secrets, and names unreachable brokers.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster_test::harness::{TestCluster, eventually};

use crate::secured::{PASSWORD, PLANTED, cli, said, secured_with};

const RECORD: &str = "a-record-of-a-customer";

/// Runs a CLI command as the admin user, checks that it succeeds, and returns its stdout.
async fn done(cluster: &TestCluster, line: &str) -> Result<String> {
    let output = cli(cluster, "admin", PASSWORD, line, "").await?;
    ensure!(output.status.success(), "{line}: {}", said(&output));
    Ok(String::from_utf8(output.stdout)?.trim().to_owned())
}

/// Extracts an archive and returns the path (relative to its top-level directory) and content of each file.
fn unpacked(archive: &Path) -> Result<Vec<(String, String)>> {
    let dir = tempfile::tempdir()?;
    let tar = Command::new("tar").arg("-xzf").arg(archive).arg("-C").arg(dir.path()).status()?;
    ensure!(tar.success(), "tar failed to extract {}", archive.display());
    let (mut folders, mut files) = (vec![dir.path().to_owned()], Vec::new());
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(folder)? {
            let path = entry?.path();
            if path.is_dir() {
                folders.push(path);
                continue;
            }
            let name = path.strip_prefix(dir.path())?.components().skip(1).collect::<std::path::PathBuf>();
            files.push((name.display().to_string(), std::fs::read_to_string(&path)?));
        }
    }
    Ok(files)
}

fn text<'f>(files: &'f [(String, String)], name: &str) -> Result<&'f str> {
    let found = files.iter().find(|(known, _)| known == name);
    found.map(|(_, text)| text.as_str()).with_context(|| format!("{name} is missing from the bundle"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_bundle_has_what_support_needs_and_no_secret() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let key = dir.path().join("broker.key");
    std::fs::write(&key, "planted-private-key")?;
    let mut cluster = secured_with(3, &[("tls.key", &key.display().to_string())]).await?;
    let endpoint = std::net::TcpListener::bind("127.0.0.1:0")?;
    done(&cluster, "topic create orders --partitions 2 --rf 3").await?;
    done(&cluster, &format!("produce orders {RECORD}")).await?;
    done(&cluster, "user create bob --no-password").await?;
    let token = done(&cluster, "token create bob -o value").await?;
    let url = format!("http://{}/planted/path?key=planted-query", endpoint.local_addr()?);
    let subscribe = format!(
        "sub create billing --topic orders --url {url} --header-env authorization=SHOP_TOKEN -o value"
    );
    let signing = done(&cluster, &subscribe).await?;
    ensure!(
        signing.starts_with("whsec_") && token.len() > 20,
        "the signing secret and the API token must be printed on creation"
    );
    let secrets = [PLANTED, PASSWORD, token.as_str(), signing.as_str(), signing.trim_start_matches("whsec_")];

    let bundle = |name: &str| format!("debug bundle --out {}", dir.path().join(name).display());
    let password = "planted-password-of-carol";
    let created = cli(&cluster, "admin", PASSWORD, "user create carol --password-stdin", password).await?;
    ensure!(created.status.success(), "{}", said(&created));
    let denied = cli(&cluster, "carol", password, &bundle("denied.tar.gz"), "").await?;
    ensure!(
        denied.status.code() == Some(5) && !dir.path().join("denied.tar.gz").exists(),
        "{}",
        said(&denied)
    );

    cluster.brokers.kill(3).await?;
    eventually("broker 3 to be fenced", Duration::from_secs(30), || async {
        let status = done(&cluster, "broker list").await.ok()?;
        status.contains("fenced").then_some(())
    })
    .await?;
    let output = cli(&cluster, "admin", PASSWORD, &bundle("a.tar.gz"), "").await?;
    ensure!(output.status.success() && said(&output).contains("not in it: passwords"), "{}", said(&output));
    let files = unpacked(&dir.path().join("a.tar.gz"))?;
    for (name, text) in &files {
        let line =
            text.lines().find(|line| secrets.iter().chain(&[RECORD]).any(|secret| line.contains(secret)));
        ensure!(line.is_none(), "{name} leaks a secret or record data: {line:?}");
    }
    ensure!(text(&files, "about.txt")?.contains("of broker 3"), "{}", text(&files, "about.txt")?);
    for (name, part) in [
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
        ensure!(
            text(&files, name)?.contains(part),
            "{name} does not contain {part}: {}",
            text(&files, name)?
        );
    }
    let again = cli(&cluster, "admin", PASSWORD, &bundle("a.tar.gz"), "").await?;
    ensure!(again.status.code() == Some(1), "an existing bundle must not be overwritten: {}", said(&again));

    done(&cluster, &format!("{} --records 5", bundle("b.tar.gz"))).await?;
    let files = unpacked(&dir.path().join("b.tar.gz"))?;
    ensure!(
        text(&files, "records/orders.ndjson")?.contains(RECORD),
        "--records must add records to the bundle"
    );
    Ok(())
}
