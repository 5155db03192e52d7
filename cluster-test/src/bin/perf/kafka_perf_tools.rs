//! Runs Apache Kafka's broker and tools through the script `cluster-test/kafka/oracle`.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use cluster_test::harness::{TestCluster, altair, find_executable};

/// Environment variable that names a directory with Kafka's jars, which are otherwise downloaded with Maven.
const LIBRARIES_ENV: &str = "KAFKA_LIBRARIES";
/// Directory into which Kafka is downloaded, relative to the directory of the binaries.
const KAFKA_DIR: &str = "../kafka/oracle";
/// The heap and performance options of Kafka's own start scripts. The last option keeps the JIT compiler's
/// threads alive, so that their CPU time can be read.
const JAVA_OPTIONS: &str = "-Xms1G -Xmx1G -server -XX:+UseG1GC -XX:MaxGCPauseMillis=20 \
                            -XX:InitiatingHeapOccupancyPercent=35 -XX:+ExplicitGCInvokesConcurrent \
                            -XX:MaxInlineLevel=15 -XX:-UseDynamicNumberOfCompilerThreads";

/// Returns whether Kafka can be run, which needs Java and either Maven or the jars.
pub(super) fn is_available() -> bool {
    find_executable("java").is_some()
        && (find_executable("mvn").is_some() || std::env::var_os(LIBRARIES_ENV).is_some())
}

/// Returns the command for the `oracle` script with this working directory. The caller adds the action.
///
/// # Errors
/// Fails if Kafka cannot be downloaded.
pub(super) fn oracle_command(work_dir: &Path) -> Result<Command> {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("kafka/oracle");
    let libraries = match std::env::var_os(LIBRARIES_ENV) {
        Some(libraries) => PathBuf::from(libraries),
        None => {
            let dir = altair().parent().context("the altair binary has no parent directory")?.join(KAFKA_DIR);
            let status = Command::new(&script).arg(&dir).arg("install").stdout(std::io::stderr()).status()?;
            ensure!(status.success(), "failed to download Kafka");
            dir.join("libraries")
        }
    };
    let mut command = Command::new(script);
    command.arg(work_dir).env(LIBRARIES_ENV, libraries).env("JAVA_OPTIONS", JAVA_OPTIONS);
    Ok(command)
}

/// Writes the given number of 1 KiB records to the topic `speed` with Kafka's `ProducerPerformance` tool.
///
/// # Errors
/// Fails if the tool fails.
pub(super) async fn write(cluster: &TestCluster, records: u64) -> Result<()> {
    kafka_tool(
        cluster,
        records,
        &["org.apache.kafka.tools.ProducerPerformance", "--record-size", "1024", "--throughput", "-1"],
    )
    .await
}

/// Reads the given number of records from the topic `speed` with Kafka's `ConsumerPerformance` tool.
///
/// # Errors
/// Fails if the tool fails.
pub(super) async fn read(cluster: &TestCluster, records: u64) -> Result<()> {
    kafka_tool(cluster, records, &["org.apache.kafka.tools.ConsumerPerformance"]).await
}

async fn kafka_tool(cluster: &TestCluster, records: u64, kafka_tool: &[&str]) -> Result<()> {
    let first_broker = cluster.brokers.ids().next().context("the cluster has no brokers")?;
    let (address, count) = (cluster.brokers.addresses(first_broker)?.kafka.to_string(), records.to_string());
    let common_args = ["--topic", "speed", "--bootstrap-server", &address, "--num-records", &count];
    let mut command = oracle_command(&cluster.dir().join("kafka-tools"))?;
    command.arg("run").args(kafka_tool).args(common_args).stdin(Stdio::null());
    let output = tokio::task::spawn_blocking(move || command.output()).await??;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}
