//! The clusters that the Kafka clients are measured against: three brokers of Altair or of Apache Kafka.

use std::net::{Ipv4Addr, TcpListener};
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use cluster_test::harness::{TestCluster, cpu_seconds};

use super::oracle::oracle_command;

const BROKERS: u32 = 3;
/// The `oracle` script enables an authorizer, which Kafka does not run by default.
const KAFKA_PROPERTIES: &str = "authorizer.class.name=";

/// A running cluster. Dropping it kills the brokers and removes their data.
pub(crate) enum BenchmarkCluster {
    Altair(Box<TestCluster>),
    Kafka(KafkaCluster),
}

impl BenchmarkCluster {
    pub(crate) async fn start_altair(binary: &Path) -> Result<Self> {
        Ok(Self::Altair(Box::new(TestCluster::start_binary(binary, BROKERS).await?)))
    }

    pub(crate) fn start_kafka() -> Result<Self> {
        let cluster = KafkaCluster { dir: tempfile::Builder::new().prefix("altair-perf-kafka-").tempdir()? };
        let status = cluster.script("start")?.env("PORT", find_kafka_port()?.to_string()).status()?;
        ensure!(status.success(), "failed to start Kafka");
        Ok(Self::Kafka(cluster))
    }

    /// Returns the address of one broker's Kafka listener.
    pub(crate) fn bootstrap(&self) -> Result<String> {
        match self {
            Self::Altair(cluster) => Ok(cluster.brokers.addresses(1)?.kafka.to_string()),
            Self::Kafka(cluster) => {
                let properties = cluster.read("1.properties")?;
                let address = properties
                    .lines()
                    .find_map(|line| line.strip_prefix("advertised.listeners=PLAINTEXT://"));
                Ok(address.context("Kafka's configuration has no advertised listener")?.to_owned())
            }
        }
    }

    /// Returns the directory that contains the files of all brokers.
    pub(crate) fn dir(&self) -> &Path {
        match self {
            Self::Altair(cluster) => cluster.dir(),
            Self::Kafka(cluster) => cluster.dir.path(),
        }
    }

    /// Returns the CPU time that all brokers have used so far.
    pub(crate) fn cpu_seconds(&self) -> Result<f64> {
        match self {
            Self::Altair(cluster) => Ok(cluster.usage()?.cpu_seconds),
            Self::Kafka(_) => self.java_pids()?.iter().map(|pid| cpu_seconds(pid)).sum(),
        }
    }

    /// Returns the process IDs of the brokers that run in a JVM.
    pub(crate) fn java_pids(&self) -> Result<Vec<String>> {
        let Self::Kafka(cluster) = self else { return Ok(Vec::new()) };
        (1..=BROKERS).map(|id| Ok(cluster.read(format!("{id}.pid"))?.trim().to_owned())).collect()
    }
}

/// Returns a first port for the `oracle` script at which the ports of all brokers and controllers are free.
/// The script would mistake another Kafka on these ports for its own.
fn find_kafka_port() -> Result<u16> {
    let is_free = |port: u16| TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok();
    (19_292..20_000_u16)
        .step_by(10)
        .find(|first| (*first..).take(BROKERS as usize).all(|port| is_free(port) && is_free(port + 100)))
        .context("found no free ports for Kafka")
}

/// Kafka brokers that the `oracle` script runs in a temporary directory.
pub(crate) struct KafkaCluster {
    dir: tempfile::TempDir,
}

impl KafkaCluster {
    fn script(&self, action: &str) -> Result<Command> {
        let mut command = oracle_command(self.dir.path())?;
        command.arg(action).env("BROKERS", BROKERS.to_string()).env("BROKER_PROPERTIES", KAFKA_PROPERTIES);
        // Standard output is reserved for the results.
        command.stdin(Stdio::null()).stdout(std::io::stderr());
        Ok(command)
    }

    fn read(&self, name: impl AsRef<Path>) -> Result<String> {
        Ok(std::fs::read_to_string(self.dir.path().join(name))?)
    }
}

impl Drop for KafkaCluster {
    fn drop(&mut self) {
        if let Ok(mut command) = self.script("kill") {
            drop(command.status());
        }
    }
}
