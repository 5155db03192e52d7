//! Runs Kafka's performance tools against Altair and against Apache Kafka, using the script
//! `cluster-test/kafka/speed`.

use std::ffi::OsString;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use cluster_test::harness::{TestCluster, altair, run};

use super::benchmark_framework::Measurements;
use super::find_executable;

/// Directory that holds Kafka and its tools, relative to the directory of the binaries.
const KAFKA_DIR: &str = "../kafka";
/// JVM options that enable the optimizing JIT compiler, as the `speed` script does.
const JAVA_OPTIONS: &str = "JAVA_OPTIONS=-Xms1G -Xmx1G -XX:+UseG1GC";

/// Returns whether Java and Maven, which are needed to run Kafka, are installed.
pub(super) fn is_available() -> bool {
    find_executable("java").is_some() && find_executable("mvn").is_some()
}

/// Measures the throughput of Kafka's producer and consumer against `system`, in MiB/s.
///
/// # Errors
/// Fails if the producer or the consumer fails.
pub(super) async fn measure(system: &'static str) -> Result<Measurements> {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("kafka/speed");
    let altair = altair();
    let kafka_dir = altair.parent().context("the altair binary has no parent directory")?.join(KAFKA_DIR);
    let args = [kafka_dir.into_os_string(), system.into(), altair.into_os_string()];
    let output = run(script, args, None).await?;
    let text = String::from_utf8_lossy(&output.stdout);
    ensure!(output.status.success(), "{text}{}", String::from_utf8_lossy(&output.stderr));
    let mut values = text.lines().map(|line| line.trim().parse::<f64>());
    let mut next = || {
        values
            .next()
            .context("missing result in the output of Kafka's tools")?
            .context("invalid number in the output of Kafka's tools")
    };
    Ok(Measurements::from([("written", next()?), ("read", next()?)]))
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
    let kafka_dir = altair()
        .parent()
        .context("the altair binary has no parent directory")?
        .join(KAFKA_DIR)
        .join("oracle-speed");
    let oracle = Path::new(env!("CARGO_MANIFEST_DIR")).join("kafka/oracle");
    let first_broker = cluster.brokers.ids().next().context("the cluster has no brokers")?;
    let (address, count) = (cluster.brokers.addresses(first_broker)?.kafka.to_string(), records.to_string());
    let common_args = ["--topic", "speed", "--bootstrap-server", &address, "--num-records", &count];
    let mut args =
        vec![JAVA_OPTIONS.into(), oracle.into_os_string(), kafka_dir.into_os_string(), "run".into()];
    args.extend(kafka_tool.iter().chain(&common_args).map(OsString::from));
    let output = run("env".into(), args, None).await?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}
