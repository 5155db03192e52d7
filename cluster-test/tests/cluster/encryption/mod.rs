//! Tests of encryption at rest with real brokers and the real commands.

mod backups;
mod bad_keys;
mod corrupt_headers;
mod markers;
mod rotation;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Output;
use std::time::Duration;

use anyhow::{Result, ensure};
use cluster_test::harness::{TestCluster, altair, run};
use serde_json::Value;

use crate::security::combined_output;

const TIMEOUT: Duration = Duration::from_secs(60);
/// Settings that keep the files small enough to be searched quickly.
pub(crate) const SMALL_FILES: [(&str, &str); 2] =
    [("storage.wal_file_bytes", "32MiB"), ("storage.wal_pool_files", "2")];

/// Runs a shell script in the cluster's directory. The functions `altair` and `cli` run the binaries of this build.
async fn shell(cluster: &TestCluster, script: &str) -> Result<Output> {
    let script = format!(
        r#"set -e; cd "$1"; binary=$2; export ALTAIR_ADDR=$3
        altair() {{ "$binary" "$@"; }}; cli() {{ altair cli "$@"; }}
        {script}"#
    );
    let (dir, binary) = (cluster.dir().display().to_string(), altair().display().to_string());
    run("bash".into(), ["-c", &script, "bash", &dir, &binary, &cluster.brokers.bootstrap().join(",")], None)
        .await
}

/// Runs a script that must succeed, and returns its standard output.
pub(crate) async fn succeed(cluster: &TestCluster, script: &str) -> Result<String> {
    let output = shell(cluster, script).await?;
    ensure!(output.status.success(), "{script}: {}", combined_output(&output));
    Ok(String::from_utf8(output.stdout)?)
}

/// Runs a script that must exit with `code` and print all of `expected`. Returns everything that it printed.
async fn expect_exit(cluster: &TestCluster, script: &str, code: i32, expected: &[&str]) -> Result<String> {
    let output = shell(cluster, script).await?;
    let text = combined_output(&output);
    let is_expected = output.status.code() == Some(code) && expected.iter().all(|part| text.contains(part));
    ensure!(
        is_expected,
        "{script}: expected exit code {code} and {expected:?}, got {}: {text}",
        output.status
    );
    Ok(text)
}

async fn json(cluster: &TestCluster, command: &str) -> Result<Value> {
    Ok(serde_json::from_str(&succeed(cluster, &format!("cli {command} -o json")).await?)?)
}

/// Prepares brokers that are not started yet, and the key files `a.keys`, `b.keys` and `c.keys`. Each broker in
/// `encrypted` reads its keys from `broker-N/disk.keys`, a copy of `a.keys`.
async fn prepare(brokers: u32, encrypted: &[u32], settings: &[(&str, &str)]) -> Result<TestCluster> {
    let cluster = TestCluster::prepare(brokers, &[&SMALL_FILES, settings].concat())?;
    succeed(&cluster, "for name in a b c; do altair encryption create-key > $name.keys; done").await?;
    for id in encrypted {
        enable_encryption(&cluster, *id).await?;
    }
    Ok(cluster)
}

pub(crate) async fn enable_encryption(cluster: &TestCluster, id: u32) -> Result<String> {
    let script = format!(
        r#"cd broker-{id}; cp ../a.keys disk.keys; echo "encryption: {{keys_file: $PWD/disk.keys}}" >> altair.yaml"#
    );
    succeed(cluster, &script).await
}

async fn start(brokers: u32, encrypted: &[u32], settings: &[(&str, &str)]) -> Result<TestCluster> {
    let mut cluster = prepare(brokers, encrypted, settings).await?;
    cluster.brokers.start_all(TIMEOUT).await?;
    Ok(cluster)
}

/// Returns the key in `NAME.keys` and its ID.
fn key(cluster: &TestCluster, name: &str) -> Result<(String, String)> {
    let line = std::fs::read_to_string(cluster.dir().join(format!("{name}.keys")))?;
    let keys = encryption::RootKeys::parse(line.as_bytes()).map_err(anyhow::Error::msg)?;
    Ok((line.trim().to_owned(), keys.to_string()))
}

/// Returns the content of every file below `dir`.
fn read_tree(dir: &Path) -> Result<BTreeMap<PathBuf, Vec<u8>>> {
    let mut files = BTreeMap::new();
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() {
            files.extend(read_tree(&path)?);
        } else {
            files.insert(path.clone(), std::fs::read(path)?);
        }
    }
    Ok(files)
}
