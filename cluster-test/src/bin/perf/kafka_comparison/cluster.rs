//! The clusters that the Kafka clients are measured against: three brokers of Altair or of Apache Kafka.

use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use cluster_test::harness::{TestCluster, cpu_seconds};

use crate::kafka_perf_tools::oracle_command;

const BROKERS: u32 = 3;
/// The `oracle` script enables an authorizer, which Kafka does not run by default.
const KAFKA_PROPERTIES: &str = "authorizer.class.name=";

/// A running cluster. Dropping it kills the brokers and removes their data.
pub(super) enum BenchmarkCluster {
    Altair(Box<TestCluster>),
    Kafka(KafkaCluster),
}

impl BenchmarkCluster {
    pub(super) async fn start_altair() -> Result<Self> {
        Ok(Self::Altair(Box::new(TestCluster::start_with_kafka(BROKERS).await?)))
    }

    pub(super) fn start_kafka() -> Result<Self> {
        let cluster = KafkaCluster { dir: tempfile::Builder::new().prefix("altair-perf-kafka-").tempdir()? };
        let status = cluster.script("start")?.status()?;
        ensure!(status.success(), "failed to start Kafka");
        Ok(Self::Kafka(cluster))
    }

    /// Returns the address of one broker's Kafka listener.
    pub(super) fn bootstrap(&self) -> Result<String> {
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

    /// Returns the CPU time that all brokers have used so far.
    pub(super) fn cpu_seconds(&self) -> Result<f64> {
        match self {
            Self::Altair(cluster) => Ok(cluster.usage()?.cpu_seconds),
            Self::Kafka(_) => self.java_pids()?.iter().map(|pid| cpu_seconds(pid)).sum(),
        }
    }

    /// Returns the process IDs of the brokers that run in a JVM.
    pub(super) fn java_pids(&self) -> Result<Vec<String>> {
        let Self::Kafka(cluster) = self else { return Ok(Vec::new()) };
        (1..=BROKERS).map(|id| Ok(cluster.read(format!("{id}.pid"))?.trim().to_owned())).collect()
    }
}

/// Kafka brokers that the `oracle` script runs in a temporary directory.
pub(super) struct KafkaCluster {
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
