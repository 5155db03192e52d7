//! The `faults` suite: the rate and the end-to-end latency of a fixed load while one of three brokers is faulty.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster_test::chaos::degradation::{Degradation, DutyCycle};
use cluster_test::chaos::fabric::{ChaosClusterSpec, ClusterWithFaultNetwork, NetworkBackendKind};
use cluster_test::harness::{altair, print, print_err};
use rustix::process::{Pid, Signal, kill_process};
use tokio::time::sleep;

use super::load_client::{ClientReport, build_client};
use super::warm_cluster::WarmCluster;
use crate::wait_for_idle_disks::wait_until_idle;

const BROKERS: u32 = 3;
/// The client bootstraps from broker 1, so the fault hits another one.
const FAULTY_BROKER: u32 = 2;
const READY_TIMEOUT: Duration = Duration::from_secs(60);
/// Time from the start of the load to the fault, and from the fault to the measurement.
const FAULT_DELAY: Duration = Duration::from_secs(3);
const MEASUREMENT_DELAY: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const LOAD_FLAGS: &str = "-linger 5ms -consumers 1 -cutoff 5s";

/// The name of a row for `--only`, its label, and its fault.
type TableRow = (&'static str, &'static str, BrokerFault);

const DEFAULT_ROWS: &[TableRow] = &[
    ("none", "None", BrokerFault::None),
    ("kill", "Killed", BrokerFault::Kill),
    ("fsync-100ms", "Each fsync takes 100 ms", BrokerFault::Constant(Degradation::SlowFsync(100))),
    ("fsync-1s", "Each fsync takes 1 s", BrokerFault::Constant(Degradation::SlowFsync(1_000))),
    ("fsync-hang", "fsync hangs", BrokerFault::Constant(Degradation::HungFsync)),
    ("starve", "Starved: stopped for 400 of every 450 ms", BrokerFault::Starve),
    ("slow-peers", "Slow links: 150 ms each way", BrokerFault::Constant(Degradation::SlowLinks)),
];
const OPTIONAL_ROWS: &[TableRow] = &[
    (
        "flaky-fsync",
        "fsync takes 1 s for 3 of every 5 s",
        BrokerFault::Intermittent(Degradation::SlowFsync(1_000)),
    ),
    ("flaky-peers", "Slow links for 3 of every 5 s", BrokerFault::Intermittent(Degradation::SlowLinks)),
];

/// The options of the suite.
pub(crate) struct FaultSuite {
    /// Offered records per second.
    pub(crate) rate: u32,
    pub(crate) duration: Duration,
    /// `None` skips Kafka.
    pub(crate) max_kafka_warmup: Option<Duration>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum BrokerFault {
    None,
    Kill,
    Starve,
    Constant(Degradation),
    Intermittent(Degradation),
}

impl FaultSuite {
    pub(crate) fn print_row_names() {
        for (name, label, _) in DEFAULT_ROWS.iter().chain(OPTIONAL_ROWS) {
            print(&format!("{name:<14}{label}"));
        }
    }

    /// Measures the named rows, or the default rows if `names` is empty, and prints a Markdown table.
    pub(crate) async fn run(&self, names: &[String]) -> Result<()> {
        let rows = select_rows(names)?;
        build_client()?;
        let kafka_results = Box::pin(self.measure_kafka_rows(&rows)).await;
        let mut is_complete = kafka_results.values().all(Result::is_ok);
        print("| Fault of one broker | Altair: rate | Altair: p99 | Kafka: rate | Kafka: p99 |");
        print("|---|---|---|---|---|");
        for (name, label, fault) in rows {
            let result = Box::pin(self.measure_altair(name, fault)).await;
            is_complete &= result.is_ok();
            let [own, kafka] =
                [Some(&result), kafka_results.get(name)].map(|result| self.format_cells(result));
            print(&format!("| {label} | {own} | {kafka} |"));
        }
        ensure!(is_complete, "some measurements failed");
        Ok(())
    }

    /// All rows share one warm cluster, so the broker is killed last.
    async fn measure_kafka_rows(&self, rows: &[TableRow]) -> BTreeMap<&'static str, Result<ClientReport>> {
        let mut results = BTreeMap::new();
        let Some(kafka) = self.max_kafka_warmup.map(WarmCluster::kafka) else { return results };
        for fault in [BrokerFault::None, BrokerFault::Starve, BrokerFault::Kill] {
            if let Some(&(name, ..)) = rows.iter().find(|row| row.2 == fault) {
                print_err(&format!("measuring Kafka: {name}"));
                results.insert(name, self.measure_kafka(&kafka, name, fault).await);
            }
        }
        results
    }

    async fn measure_kafka(
        &self,
        kafka: &WarmCluster,
        topic: &str,
        fault: BrokerFault,
    ) -> Result<ClientReport> {
        let cluster = kafka.get().await?;
        let pid: u32 = cluster.java_pids()?[FAULTY_BROKER as usize - 1].parse()?;
        wait_until_idle().await;
        self.measure(cluster.bootstrap()?, topic, fault, |is_active| fault.send_signal(pid, is_active)).await
    }

    /// Starts a new cluster, so that no demotion or backlog remains from the previous row.
    async fn measure_altair(&self, topic: &str, fault: BrokerFault) -> Result<ClientReport> {
        wait_until_idle().await;
        let dir = tempfile::tempdir()?;
        let spec = ChaosClusterSpec {
            brokers: BROKERS,
            dir: dir.path().to_owned(),
            binary: altair(),
            adjustable_fsyncs: true,

            ..ChaosClusterSpec::default()
        };
        let network = match fault.degradation() {
            Some(Degradation::SlowLinks) => NetworkBackendKind::Proxy,
            _ => NetworkBackendKind::Direct,
        };
        let mut fabric = ClusterWithFaultNetwork::prepare(network, &spec, 1).await?;
        for id in 1..=BROKERS {
            fabric.start(id)?;
        }
        fabric.cluster.wait_all_ready(READY_TIMEOUT).await?;
        let bootstrap = fabric.cluster.addresses(1)?.kafka.to_string();
        let pid = fabric.pid(FAULTY_BROKER)?.context("the broker exited before the fault")?;
        let set_active = |is_active: bool| match fault.degradation() {
            Some(degradation) => degradation.set_active(&mut fabric, FAULTY_BROKER, is_active),
            None => fault.send_signal(pid, is_active),
        };
        let result = self.measure(bootstrap, topic, fault, set_active).await;
        fabric.cluster.kill_all().await;
        result
    }

    /// Starts the load, and keeps the fault active until the client exits.
    async fn measure(
        &self,
        bootstrap: String,
        topic: &str,
        fault: BrokerFault,
        mut set_active: impl FnMut(bool) -> Result<()>,
    ) -> Result<ClientReport> {
        let mut command = Command::new(build_client()?);
        command.args(LOAD_FLAGS.split(' ')).arg("-brokers").arg(bootstrap).args(["-topic", topic]);
        command.arg(format!("-rate={}", self.rate)).arg(format!("-for={}s", self.duration.as_secs()));
        command.arg(format!("-warmup={}s", (FAULT_DELAY + MEASUREMENT_DELAY).as_secs()));
        let mut child = command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn()?;
        let mut lines = BufReader::new(child.stdout.take().context("the load client has no output")?).lines();
        let injection: Result<()> = async {
            lines.next().context("the load did not start")??;
            sleep(FAULT_DELAY).await;
            set_active(true)?;
            let exit = async {
                while matches!(child.try_wait(), Ok(None)) {
                    sleep(POLL_INTERVAL).await;
                }
            };
            fault.duty_cycle().run_until(exit, &mut set_active).await?;
            set_active(false)
        }
        .await;
        // The client is still running only if the injection failed.
        let _ = child.kill();
        let status = child.wait()?;
        injection?;
        ensure!(status.success(), "the load failed");
        let report = lines.nth(1).context("the load client printed no report")??;
        Ok(serde_json::from_str(&report)?)
    }

    /// Returns the two cells of one system, and prints the error of a failed measurement.
    fn format_cells(&self, result: Option<&Result<ClientReport>>) -> String {
        match result {
            None => "- | -".to_owned(),
            Some(Ok(report)) => {
                let percent = 100.0 * report.records / report.seconds / f64::from(self.rate);
                let bound = if report.incomplete > 0 { "at least " } else { "" };
                format!("{percent:.0}% | {bound}{:.0} ms", report.p99_ms)
            }
            Some(Err(error)) => {
                print_err(&format!("perf: {error:#}"));
                "failed | failed".to_owned()
            }
        }
    }
}

fn select_rows(names: &[String]) -> Result<Vec<TableRow>> {
    if names.is_empty() {
        return Ok(DEFAULT_ROWS.to_vec());
    }
    let rows = names.iter().map(|name| {
        let row = DEFAULT_ROWS.iter().chain(OPTIONAL_ROWS).find(|row| row.0 == name.as_str());
        row.copied().with_context(|| format!("unknown fault {name:?}; --list shows the names"))
    });
    rows.collect()
}

impl BrokerFault {
    fn degradation(self) -> Option<Degradation> {
        match self {
            Self::Constant(degradation) | Self::Intermittent(degradation) => Some(degradation),
            Self::None | Self::Kill | Self::Starve => None,
        }
    }

    fn duty_cycle(self) -> DutyCycle {
        match self {
            Self::Starve => DutyCycle::Starvation,
            Self::Intermittent(_) => DutyCycle::Intermittent,
            Self::None | Self::Kill | Self::Constant(_) => DutyCycle::Constant,
        }
    }

    /// Switches one of the faults that need only signals, and therefore also apply to Kafka.
    fn send_signal(self, pid: u32, is_active: bool) -> Result<()> {
        let signal = match (self, is_active) {
            (Self::Kill, true) => Signal::KILL,
            (Self::Starve, true) => Signal::STOP,
            (Self::Starve, false) => Signal::CONT,
            _ => return Ok(()),
        };
        let pid = Pid::from_raw(i32::try_from(pid)?).context("the broker has no process ID")?;
        Ok(kill_process(pid, signal)?)
    }
}
