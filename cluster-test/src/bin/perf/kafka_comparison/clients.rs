//! The two clients of the comparison: kcat, which uses librdkafka, and Kafka's Java client. Their calls block.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, Stdio};

use anyhow::{Context, Result, bail, ensure};

use crate::kafka_perf_tools::oracle_command;

pub(super) const PARTITIONS: u64 = 12;
const VALUE_BYTES: usize = 1024;
/// The size of a record's key and value.
pub(super) const RECORD_BYTES: u64 = 9 + VALUE_BYTES as u64;
/// kcat waits forever for records that do not arrive, so it is killed after this time.
const KCAT_TIMEOUT: &str = "600s";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum KafkaClient {
    Librdkafka,
    Java,
}

/// Runs the clients against one cluster.
pub(super) struct KafkaClients {
    bootstrap: String,
    /// The process of `LoadGenerator.java`, which documents the commands.
    java: Child,
    java_output: BufReader<ChildStdout>,
    /// kcat's input files, by their number of records.
    inputs: BTreeMap<u64, PathBuf>,
    dir: tempfile::TempDir,
}

impl KafkaClients {
    pub(super) fn start(bootstrap: String) -> Result<Self> {
        let dir = tempfile::Builder::new().prefix("altair-perf-clients-").tempdir()?;
        let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("kafka/java/load/LoadGenerator.java");
        let mut command = oracle_command(dir.path())?;
        command.arg("run").arg(source).arg(&bootstrap).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut java = command.spawn().context("failed to start the Java client")?;
        let java_output = BufReader::new(java.stdout.take().context("the Java client has no output")?);
        Ok(Self { bootstrap, java, java_output, inputs: BTreeMap::new(), dir })
    }

    /// Returns the process ID of the Java client.
    pub(super) fn java_pid(&self) -> String {
        self.java.id().to_string()
    }

    /// Creates a topic. `settings` are space-separated `name=value` pairs.
    pub(super) fn create_topic(&mut self, topic: &str, settings: &str) -> Result<()> {
        self.call_java(&format!("create {topic} {PARTITIONS} {settings}")).map(drop)
    }

    /// Returns the number of records in a topic.
    pub(super) fn count(&mut self, topic: &str) -> Result<u64> {
        self.call_java(&format!("count {topic}"))
    }

    /// Creates the input for later writes of this many records, so that they do not measure its creation.
    pub(super) fn prepare_input(&mut self, records: u64) -> Result<()> {
        let (path, value) = (self.dir.path().join(format!("input-{records}")), "x".repeat(VALUE_BYTES));
        let mut lines = Vec::new();
        for index in 0..records {
            writeln!(lines, "{}:{value}", 100_000_000 + index)?;
        }
        std::fs::write(&path, lines)?;
        self.inputs.insert(records, path);
        Ok(())
    }

    /// Writes keyed records with an idempotent producer, and waits for their acknowledgements.
    pub(super) fn write(
        &mut self,
        client: KafkaClient,
        topic: &str,
        records: u64,
        batch_bytes: u32,
    ) -> Result<()> {
        if client == KafkaClient::Java {
            let acknowledged = self.call_java(&format!("write {topic} {records} {batch_bytes}"))?;
            ensure!(acknowledged == records, "only {acknowledged} of {records} records were acknowledged");
            return Ok(());
        }
        let input = self.inputs.get(&records).context("the input was not prepared")?;
        let options =
            format!("-P -K : -X acks=all -X enable.idempotence=true -X batch.size={batch_bytes} -l");
        self.run_kcat(topic, &options, Some(input.as_path())).map(drop)
    }

    /// Reads the last records of every partition, and returns how many were received.
    pub(super) fn read(&mut self, client: KafkaClient, topic: &str, per_partition: u64) -> Result<u64> {
        if client == KafkaClient::Java {
            return self.call_java(&format!("read {topic} {per_partition}"));
        }
        // The format prints one byte per record. kcat waits for its last long poll before it exits, so the
        // poll is kept short. librdkafka stops fetching for a second when its queue is full, so the
        // queue is made large enough for the whole read.
        let options = format!(
            "-C -q -o -{per_partition} -c {} -f . -X fetch.wait.max.ms=10 \
             -X queued.min.messages=1000000 -X queued.max.messages.kbytes=1000000",
            per_partition * PARTITIONS
        );
        Ok(self.run_kcat(topic, &options, None)?.len() as u64)
    }

    fn run_kcat(&self, topic: &str, options: &str, input: Option<&Path>) -> Result<Vec<u8>> {
        let mut command = Command::new("timeout");
        command.args([KCAT_TIMEOUT, "kcat", "-b", self.bootstrap.as_str(), "-t", topic]);
        let output = command.args(options.split(' ')).args(input).stdin(Stdio::null()).output()?;
        ensure!(output.status.success(), "kcat failed: {}", String::from_utf8_lossy(&output.stderr));
        Ok(output.stdout)
    }

    fn call_java(&mut self, command: &str) -> Result<u64> {
        writeln!(self.java.stdin.as_mut().context("the Java client has no input")?, "{command}")?;
        for line in (&mut self.java_output).lines() {
            // Other lines are the client library's log.
            if let Some(result) = line?.strip_prefix("result ") {
                return Ok(result.parse()?);
            }
        }
        bail!("the Java client exited during `{command}`")
    }
}

impl Drop for KafkaClients {
    fn drop(&mut self) {
        drop(self.java.kill());
        drop(self.java.wait());
    }
}
