//! Runs Apache Kafka through the script `cluster-test/kafka/oracle`.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use cluster_test::harness::{altair, find_executable};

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
pub(crate) fn is_available() -> bool {
    find_executable("java").is_some()
        && (find_executable("mvn").is_some() || std::env::var_os(LIBRARIES_ENV).is_some())
}

/// Returns the command for the `oracle` script with this working directory. The caller adds the action.
///
/// # Errors
/// Fails if Kafka cannot be downloaded.
pub(crate) fn oracle_command(work_dir: &Path) -> Result<Command> {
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
