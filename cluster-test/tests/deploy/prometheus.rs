//! Runs a Prometheus server that monitors a test cluster with the configuration in `deploy/monitoring`.

use std::net::SocketAddr;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use cluster_test::harness::TestCluster;
use local_cluster::supervise::{free_addresses, http_get};
use serde_json::Value;

use super::files::read_file;

/// Generous timeout for a Prometheus API request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// A running Prometheus process, which is killed on drop.
pub(crate) struct PrometheusProcess {
    process: Child,
    address: SocketAddr,
    _dir: tempfile::TempDir,
}

impl Drop for PrometheusProcess {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

impl PrometheusProcess {
    /// Starts a Prometheus that scrapes the brokers every second and fires alerts immediately (`for: 0s`).
    pub(crate) fn start(cluster: &TestCluster) -> Result<Self> {
        let dir = tempfile::tempdir()?;
        let mut config = read_file("deploy/monitoring/prometheus.yml").replace("15s", "1s");
        for (id, port) in cluster.brokers.ids().zip(8080..) {
            let (target, address) = (format!("altair-{id}:{port}"), cluster.brokers.addresses(id)?.http);
            ensure!(config.contains(&target), "{target} is not a target in prometheus.yml");
            config = config.replace(&target, &address.to_string());
        }
        let rules = read_file("deploy/monitoring/alerts.yml");
        let immediate_rules = rules.lines().map(|line| match line.trim_start().starts_with("for: ") {
            true => "        for: 0s",
            false => line,
        });
        std::fs::write(dir.path().join("prometheus.yml"), config)?;
        std::fs::write(dir.path().join("alerts.yml"), immediate_rules.collect::<Vec<_>>().join("\n"))?;
        let address = *free_addresses(1)?.first().context("no free port")?;
        // `--pdeathsig` makes the kernel kill Prometheus if the test process is killed.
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

    /// Sends a GET request to the Prometheus API and returns the `data` field of the response.
    pub(crate) async fn api_get(&self, path: &str) -> Result<Value> {
        let response = http_get(self.address, path, REQUEST_TIMEOUT).await?;
        let body: Value = serde_json::from_str(&response.body).context("the response is not valid JSON")?;
        ensure!(body["status"] == "success", "{path}: {body}");
        Ok(body["data"].clone())
    }

    /// Evaluates an instant query and returns the resulting series.
    pub(crate) async fn query(&self, expression: &str) -> Result<Vec<Value>> {
        let encoded: String = expression.bytes().map(|byte| format!("%{byte:02X}")).collect();
        let data = self.api_get(&format!("/api/v1/query?query={encoded}")).await?;
        Ok(data["result"].as_array().context("the response has no list of series")?.clone())
    }

    /// Returns the names of the firing alerts.
    pub(crate) async fn firing_alerts(&self) -> Result<Vec<String>> {
        let data = self.api_get("/api/v1/alerts").await?;
        let alerts = data["alerts"].as_array().context("the response has no list of alerts")?;
        let firing = alerts.iter().filter(|alert| alert["state"] == "firing");
        Ok(firing.filter_map(|alert| Some(alert["labels"]["alertname"].as_str()?.to_owned())).collect())
    }
}
