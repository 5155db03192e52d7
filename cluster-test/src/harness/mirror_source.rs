//! A second cluster for tests that need a mirror. The harness runs one [`super::TestCluster`] at a time, so
//! this cluster is started directly.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Result, ensure};
use local_cluster::supervise::{LocalCluster, LocalClusterSpec, PortAllocationMode};
use tempfile::TempDir;

use super::util::{altair, altair_cli, run};

const START_TIMEOUT: Duration = Duration::from_secs(60);

/// A single broker with the empty topic `copied`. Dropping it stops the broker.
pub struct MirrorSourceBroker {
    /// The cluster, whose only broker has the ID 1.
    pub cluster: LocalCluster,
    _dir: TempDir,
}

impl MirrorSourceBroker {
    /// Starts the broker and creates the topic.
    pub async fn start() -> Result<Self> {
        let dir = tempfile::tempdir()?;
        let mut cluster = LocalCluster::prepare(LocalClusterSpec {
            brokers: 1,
            dir: dir.path().to_owned(),
            binary: altair(),
            ports: PortAllocationMode::Free,
            kafka: true,
            settings: BTreeMap::new(),
            overrides: BTreeMap::new(),
        })?;
        cluster.start_all(START_TIMEOUT).await?;
        let address = cluster.bootstrap().join(",");
        let output = run(altair_cli(), ["--addr", &address, "topic", "create", "copied"], None).await?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        Ok(Self { cluster, _dir: dir })
    }

    /// Returns the arguments of `altair-cli` that create a mirror of the topic, separated by spaces.
    pub fn create_mirror_command(&self) -> String {
        format!("mirror create eu --from {} --topic copied", self.cluster.bootstrap().join(","))
    }
}
