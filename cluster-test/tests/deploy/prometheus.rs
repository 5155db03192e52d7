//! A Prometheus that runs the files of `deploy/monitoring` on the brokers of a test.

use std::net::SocketAddr;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use cluster_test::harness::TestCluster;
use local_cluster::supervise::{free_addresses, http_get};
use serde_json::Value;

use super::files::text;

/// Far more than an answer takes.
const PATIENCE: Duration = Duration::from_secs(30);

/// A running Prometheus; it ends with its owner.
pub(crate) struct Prometheus {
    process: Child,
    address: SocketAddr,
    _dir: tempfile::TempDir,
}

impl Drop for Prometheus {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

impl Prometheus {
    /// Watches these brokers, each second, and tells of alerts at once.
    pub(crate) fn start(cluster: &TestCluster) -> Result<Self> {
        let dir = tempfile::tempdir()?;
        let mut config = text("deploy/monitoring/prometheus.yml").replace("15s", "1s");
        for (id, port) in cluster.brokers.ids().zip(8080..) {
            let (target, address) = (format!("altair-{id}:{port}"), cluster.brokers.addresses(id)?.http);
            ensure!(config.contains(&target), "{target} is not a target in prometheus.yml");
            config = config.replace(&target, &address.to_string());
        }
        let rules = text("deploy/monitoring/alerts.yml");
        let at_once = rules.lines().map(|line| match line.trim_start().starts_with("for: ") {
            true => "        for: 0s",
            false => line,
        });
        std::fs::write(dir.path().join("prometheus.yml"), config)?;
        std::fs::write(dir.path().join("alerts.yml"), at_once.collect::<Vec<_>>().join("\n"))?;
        let address = *free_addresses(1)?.first().context("no free port")?;
        // The kernel ends it if this process is killed.
        let process = Command::new("setpriv")
            .args(["--pdeathsig", "KILL", "prometheus", "--config.file=prometheus.yml"])
            .args(["--storage.tsdb.path=data", &format!("--web.listen-address={address}")])
            .current_dir(dir.path())
            .stdout(Stdio::null())
            .stderr(std::os::fd::OwnedFd::from(tempfile::tempfile()?))
            .spawn()
            .context("starting prometheus")?;
        Ok(Self { process, address, _dir: dir })
    }

    /// What the API says under a path.
    pub(crate) async fn ask(&self, path: &str) -> Result<Value> {
        let answer = http_get(self.address, path, PATIENCE).await?;
        let body: Value = serde_json::from_str(&answer.body).context("the response is not valid JSON")?;
        ensure!(body["status"] == "success", "{path}: {body}");
        Ok(body["data"].clone())
    }

    /// The series that an expression has now.
    pub(crate) async fn query(&self, expression: &str) -> Result<Vec<Value>> {
        let encoded: String = expression.bytes().map(|byte| format!("%{byte:02X}")).collect();
        let found = self.ask(&format!("/api/v1/query?query={encoded}")).await?;
        Ok(found["result"].as_array().context("the response has no list of series")?.clone())
    }

    /// Names of the alerts that fire.
    pub(crate) async fn firing(&self) -> Result<Vec<String>> {
        let found = self.ask("/api/v1/alerts").await?;
        let alerts = found["alerts"].as_array().context("the response has no list of alerts")?;
        let firing = alerts.iter().filter(|alert| alert["state"] == "firing");
        Ok(firing.filter_map(|alert| Some(alert["labels"]["alertname"].as_str()?.to_owned())).collect())
    }
}
