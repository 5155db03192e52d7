//! Starts test clusters of real broker processes in temporary directories, one cluster at a time per test
//! process.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use client::{Client, ClientConfig};
use local_cluster::supervise::{
    LocalBrokerOverrides, LocalCluster, LocalClusterSpec, PortAllocationMode, ProcessState,
};
use rustix::process::{Pid, Signal, kill_process};
use tokio::time::Instant;
use wire::pb;

use super::resource_usage::ResourceUsage;
use super::util::{altair, eventually};

/// Maximum time for brokers to become ready. It is far longer than they need, so that only a hang exceeds it.
const READY_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum time for brokers to shut down gracefully.
const STOP_TIMEOUT: Duration = Duration::from_secs(60);

/// A cluster of broker processes for tests. Dropping it kills the brokers and removes their data.
///
/// If `LLVM_PROFILE_FILE` is set, the brokers shut down gracefully instead, because an instrumented binary
/// writes its profile when it exits.
#[derive(Debug)]
pub struct TestCluster {
    /// The broker processes.
    pub brokers: LocalCluster,
    dir: tempfile::TempDir,
}

/// The release that does not know `kafka.addr`. Later brokers need it, or they would compete for the default port.
const RELEASE_WITHOUT_KAFKA: &str = "3974dc9";

impl TestCluster {
    /// Creates the directories and configuration files without starting any broker.
    ///
    /// # Errors
    /// Fails if the files cannot be created or no ports are free.
    pub fn prepare(brokers: u32, settings: &[(&str, &str)]) -> Result<Self> {
        Self::prepare_binary(&altair(), brokers, settings, true, |_| BTreeMap::new())
    }

    /// Like [`TestCluster::prepare`], but each broker's binary can be replaced with
    /// [`TestCluster::set_binary`].
    ///
    /// # Errors
    /// Fails if the files cannot be created or no ports are free.
    pub fn prepare_upgradable(brokers: u32, settings: &[(&str, &str)]) -> Result<Self> {
        let broker_specs = |dir: &Path| {
            let spec = |id| {
                let binary = binary_link(dir, id).display().to_string();
                // The first argument is the binary that all brokers share by default; `shift` drops it.
                let script = format!(
                    r#"shift; case $(readlink "$0") in *{RELEASE_WITHOUT_KAFKA}) exec "$0" "$@";; esac
                    exec "$0" "$@" --set kafka.addr=127.0.0.1:0"#
                );
                let wrapper = ["sh", "-c", &script, &binary].map(String::from).to_vec();
                (id, LocalBrokerOverrides { wrapper, ..LocalBrokerOverrides::default() })
            };
            (1..=brokers).map(spec).collect()
        };
        let cluster = Self::prepare_binary(&altair(), brokers, settings, false, broker_specs)?;
        cluster.brokers.ids().try_for_each(|id| cluster.set_binary(id, &altair()))?;
        Ok(cluster)
    }

    /// Sets the binary that a broker runs from its next start. The cluster must have been created with
    /// [`TestCluster::prepare_upgradable`].
    ///
    /// # Errors
    /// Fails if the symbolic link to the binary cannot be replaced.
    pub fn set_binary(&self, id: u32, binary: &Path) -> Result<()> {
        let link = binary_link(self.dir(), id);
        if link.is_symlink() {
            std::fs::remove_file(&link)?;
        }
        Ok(std::os::unix::fs::symlink(binary, link)?)
    }

    fn prepare_binary(
        binary: &Path,
        brokers: u32,
        settings: &[(&str, &str)],
        kafka: bool,
        broker_specs: impl FnOnce(&Path) -> BTreeMap<u32, LocalBrokerOverrides>,
    ) -> Result<Self> {
        let dir = tempfile::Builder::new().prefix("altair-test-").tempdir()?;
        let settings: BTreeMap<String, String> =
            settings.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
        let brokers = LocalCluster::prepare(LocalClusterSpec {
            brokers,
            dir: dir.path().to_owned(),
            binary: binary.to_owned(),
            ports: PortAllocationMode::Free,
            kafka: kafka && !settings.contains_key("kafka.addr"),
            settings,
            overrides: broker_specs(dir.path()),
        })?;
        Ok(Self { brokers, dir })
    }

    /// Starts a cluster with default settings and waits until every broker is ready.
    ///
    /// # Errors
    /// Fails if a broker does not become ready.
    pub async fn start(brokers: u32) -> Result<Self> {
        Self::start_with(brokers, &[]).await
    }

    /// Like [`TestCluster::start`], with the given broker binary.
    ///
    /// # Errors
    /// Fails if a broker does not become ready.
    pub async fn start_binary(binary: &Path, brokers: u32) -> Result<Self> {
        Self::start_wrapped(binary, brokers, &[], &[]).await
    }

    /// Like [`TestCluster::start_binary`], with a command that runs each broker, such as a profiler, and settings.
    ///
    /// # Errors
    /// Fails if a broker does not become ready.
    pub async fn start_wrapped(
        binary: &Path,
        brokers: u32,
        wrapper: &[String],
        settings: &[(&str, &str)],
    ) -> Result<Self> {
        let spec =
            |id| (id, LocalBrokerOverrides { wrapper: wrapper.to_vec(), ..LocalBrokerOverrides::default() });
        let specs = |_: &Path| (1..=brokers).map(spec).collect();
        let mut cluster = Self::prepare_binary(binary, brokers, settings, true, specs)?;
        cluster.brokers.start_all(READY_TIMEOUT).await?;
        Ok(cluster)
    }

    /// Like [`TestCluster::start`], with the given settings overridden.
    ///
    /// # Errors
    /// Fails if a broker does not become ready.
    pub async fn start_with(brokers: u32, settings: &[(&str, &str)]) -> Result<Self> {
        let mut cluster = Self::prepare(brokers, settings)?;
        cluster.brokers.start_all(READY_TIMEOUT).await?;
        Ok(cluster)
    }

    /// Connects a client that uses all brokers as bootstrap servers.
    ///
    /// # Errors
    /// Fails if no broker responds.
    pub async fn client(&self) -> Result<Client> {
        Client::connect(ClientConfig::new(self.brokers.bootstrap()))
            .await
            .context("failed to connect to the cluster")
    }

    /// Creates a topic and waits until its partitions have leaders.
    ///
    /// # Errors
    /// Returns the broker's error if the topic cannot be created.
    pub async fn create_topic(&self, client: &Client, name: &str, partitions: u32, rf: u32) -> Result<()> {
        let request = pb::CreateTopicRequest {
            name: name.to_owned(),
            partitions,
            replication_factor: rf,
            wait_ms: 30_000,
            ..pb::CreateTopicRequest::default()
        };
        client
            .admin()
            .create_topic(request)
            .await
            .with_context(|| format!("failed to create topic {name}"))?;
        Ok(())
    }

    /// Waits until a partition has a leader other than `excluded`, and returns its ID.
    ///
    /// # Errors
    /// Fails if no such leader is elected in time.
    pub async fn wait_for_leader(
        &self,
        client: &Client,
        topic: &str,
        partition: u32,
        excluded: Option<u32>,
    ) -> Result<u32> {
        eventually("a partition leader", READY_TIMEOUT, || async {
            let leader = self.describe_partition(client, topic, partition).await?.leader?;
            (Some(leader) != excluded).then_some(leader)
        })
        .await
    }

    /// Returns the current state of a partition, as seen by any one broker.
    pub async fn describe_partition(
        &self,
        client: &Client,
        topic: &str,
        partition: u32,
    ) -> Option<pb::PartitionInfo> {
        let request = pb::DescribeTopicsRequest { names: vec![topic.to_owned()] };
        let topics = client.admin().describe_topics(request).await.ok()?.topics;
        topics.first()?.partitions.iter().find(|info| info.partition == partition).cloned()
    }

    /// Waits until the cluster reports itself as healthy.
    ///
    /// # Errors
    /// Fails if the cluster does not become healthy in time.
    pub async fn wait_healthy(&self, client: &Client) -> Result<()> {
        eventually("a healthy cluster", READY_TIMEOUT, || async {
            let status = client.admin().cluster_status(pb::ClusterStatusRequest {}).await.ok()?;
            (status.verdict == "healthy").then_some(())
        })
        .await
    }

    /// Restarts a stopped broker and waits until it is ready.
    ///
    /// # Errors
    /// Fails if the broker does not become ready.
    pub async fn restart(&mut self, id: u32) -> Result<()> {
        self.brokers.start(id)?;
        let result = self.brokers.wait_ready(id, READY_TIMEOUT).await;
        // The logs are deleted with the cluster.
        let log_of = |id| format!("\nlog of broker {id}:\n{}", self.brokers.log_tail(id));
        result
            .map_err(|error| anyhow::anyhow!("{error}{}", self.brokers.ids().map(log_of).collect::<String>()))
    }

    /// Returns the resources that the running brokers have used so far.
    ///
    /// # Errors
    /// Fails if a broker exits while its usage is being read.
    pub fn usage(&self) -> Result<ResourceUsage> {
        let mut usage = ResourceUsage::default();
        for pid in self.pids() {
            usage.add_process(&pid.to_string())?;
        }
        Ok(usage)
    }

    /// Returns the process IDs of the running brokers.
    pub fn pids(&self) -> impl Iterator<Item = u32> {
        self.brokers.ids().filter_map(|id| match self.brokers.state(id) {
            Ok(ProcessState::Running { pid }) => Some(pid),
            _ => None,
        })
    }

    /// Returns the directory that contains the files of all brokers.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }
}

impl Drop for TestCluster {
    fn drop(&mut self) {
        if std::env::var_os("LLVM_PROFILE_FILE").is_none() {
            return;
        }
        for pid in self.pids().filter_map(|pid| Pid::from_raw(i32::try_from(pid).ok()?)) {
            // This fails only if the broker has just exited.
            let _ = kill_process(pid, Signal::TERM);
        }
        let deadline = Instant::now() + STOP_TIMEOUT;
        while self.pids().next().is_some() && Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(20));
        }
    }
}

/// Returns the path of the symbolic link through which a broker's binary is started.
fn binary_link(dir: &Path, id: u32) -> PathBuf {
    dir.join(format!("program-{id}"))
}
