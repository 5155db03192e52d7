//! A cluster of broker processes on the loopback interface, each with its own directory, configuration file
//! and log.

use std::collections::BTreeMap;
use std::num::NonZero;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use rustix::process::Signal;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::http_probe::http_get;
use super::port_reservation::PortReservation;
use super::ports::{self, BrokerAddresses, PortAllocationMode};
use super::process::{BrokerProcess, ProcessState};

/// Interval between readiness probes.
const PROBE_INTERVAL: Duration = Duration::from_millis(15);
/// Timeout of one readiness probe.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// Number of lines from the end of a broker's log to include in an error.
const LOG_TAIL_LINES: usize = 12;

/// Describes the local cluster to start.
#[derive(Debug, Clone)]
pub struct LocalClusterSpec {
    /// Number of brokers, at least 1. Broker IDs range from 1 to this number.
    pub brokers: u32,
    /// Directory that holds one directory per broker.
    pub dir: PathBuf,
    /// The `altair` binary.
    pub binary: PathBuf,
    /// How the brokers' ports are allocated.
    pub ports: PortAllocationMode,
    /// Whether to set `kafka.addr` in each broker's configuration. Binaries of the first release do not
    /// support that setting.
    pub kafka: bool,
    /// Settings that override the defaults on all brokers, for example `("storage.segment_bytes", "1MiB")`.
    pub settings: BTreeMap<String, String>,
    /// Per-broker overrides, keyed by broker ID. May be empty.
    pub overrides: BTreeMap<u32, LocalBrokerOverrides>,
}

/// Overrides for a single broker of a local cluster.
#[derive(Debug, Clone, Default)]
pub struct LocalBrokerOverrides {
    /// Listen addresses to use instead of the allocated ones.
    pub addresses: Option<BrokerAddresses>,
    /// Settings that override the cluster-wide settings.
    pub settings: BTreeMap<String, String>,
    /// Environment variables for the broker process.
    pub environment: BTreeMap<String, String>,
    /// A command to run the broker under, for example `nsenter --net=PATH`. It must `exec` its arguments, so
    /// that the broker keeps the same process ID.
    pub wrapper: Vec<String>,
}

/// An error from setting up or controlling a local cluster, with a human-readable message.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct LocalClusterError {
    message: String,
    source: Option<std::io::Error>,
}

impl LocalClusterError {
    fn new(message: String, source: Option<std::io::Error>) -> Self {
        Self { message, source }
    }
}

/// The directory, addresses and process of one broker in the cluster.
#[derive(Debug)]
struct LocalBroker {
    dir: PathBuf,
    addresses: BrokerAddresses,
    process: Option<BrokerProcess>,
}

/// A cluster of broker processes on this machine. Dropping it kills all brokers.
#[derive(Debug)]
pub struct LocalCluster {
    spec: LocalClusterSpec,
    /// The brokers, keyed by ID. IDs start at 1.
    members: BTreeMap<u32, LocalBroker>,
    uses_fallback_ports: bool,
    /// Declared after `members`, so that the brokers are killed before their ports are released.
    _ports: PortReservation,
}

impl LocalCluster {
    /// Creates the brokers' directories and configuration files without starting any process.
    ///
    /// # Errors
    /// Fails if there are not enough free ports or a file cannot be written.
    pub fn prepare(spec: LocalClusterSpec) -> Result<Self, LocalClusterError> {
        let mut reservation = PortReservation::default();
        let (mut addresses, uses_fallback_ports) =
            ports::allocate(spec.brokers, spec.ports, &mut reservation)
                .map_err(|source| LocalClusterError::new("finding free ports".to_owned(), Some(source)))?;
        for (id, picked) in (1..).zip(&mut addresses) {
            *picked = spec.overrides.get(&id).and_then(|overrides| overrides.addresses).unwrap_or(*picked);
        }
        let mut members = BTreeMap::new();
        for (id, own_addresses) in (1..).zip(&addresses) {
            let dir = spec.dir.join(format!("broker-{id}"));
            let io_error =
                |source| LocalClusterError::new(format!("preparing {}", dir.display()), Some(source));
            std::fs::create_dir_all(&dir).map_err(io_error)?;
            let text = render_config(&spec, id, own_addresses, &addresses);
            std::fs::write(dir.join("altair.yaml"), text).map_err(io_error)?;
            members.insert(id, LocalBroker { dir, addresses: *own_addresses, process: None });
        }
        Ok(Self { spec, members, uses_fallback_ports, _ports: reservation })
    }

    /// Returns the IDs of all brokers, whether or not they are running.
    pub fn ids(&self) -> impl Iterator<Item = u32> + use<> {
        1..=self.spec.brokers
    }

    /// Returns true if the standard ports were in use and free ports were allocated instead.
    #[must_use]
    pub fn uses_fallback_ports(&self) -> bool {
        self.uses_fallback_ports
    }

    /// Starts a broker. Does nothing if it is already running.
    ///
    /// # Errors
    /// Fails if the broker does not exist or its process cannot be spawned.
    pub fn start(&mut self, id: u32) -> Result<(), LocalClusterError> {
        let binary = self.spec.binary.clone();
        let overrides = self.spec.overrides.get(&id).cloned().unwrap_or_default();
        let member = self.member_mut(id)?;
        if matches!(member.state(), ProcessState::Running { .. }) {
            return Ok(());
        }
        let mut command = build_command(&binary, &overrides.wrapper);
        command
            .envs(&overrides.environment)
            .arg("serve")
            .arg("--config")
            .arg(member.dir.join("altair.yaml"))
            // Brokers must not outlive a supervisor that is killed.
            .env("ALTAIR_DIE_WITH_PARENT", "1");
        let process =
            BrokerProcess::spawn(&mut command, &member.dir.join("broker.log")).map_err(|source| {
                LocalClusterError::new(
                    format!("starting broker {id} from {}", binary.display()),
                    Some(source),
                )
            })?;
        member.process = Some(process);
        Ok(())
    }

    /// Starts all brokers and waits until each is ready.
    ///
    /// # Errors
    /// See [`LocalCluster::start`] and [`LocalCluster::wait_ready`].
    pub async fn start_all(&mut self, timeout: Duration) -> Result<(), LocalClusterError> {
        for id in self.ids() {
            self.start(id)?;
        }
        self.wait_all_ready(timeout).await
    }

    /// Waits until every broker that was started is ready.
    ///
    /// # Errors
    /// See [`LocalCluster::wait_ready`].
    pub async fn wait_all_ready(&self, timeout: Duration) -> Result<(), LocalClusterError> {
        let ready_by = Instant::now() + timeout;
        for id in self.ids() {
            if self.member(id)?.process.is_some() {
                self.wait_ready(id, ready_by.saturating_duration_since(Instant::now())).await?;
            }
        }
        Ok(())
    }

    /// Waits until a broker serves requests. Its replicas may still be catching up.
    ///
    /// # Errors
    /// Fails if the broker exits, does not become ready in time, or does not exist.
    pub async fn wait_ready(&self, id: u32, timeout: Duration) -> Result<(), LocalClusterError> {
        let ready_by = Instant::now() + timeout;
        loop {
            let member = self.member(id)?;
            let state = member.state();
            if !matches!(state, ProcessState::Running { .. }) {
                let log = self.log_tail(id);
                let message =
                    format!("broker {id} exited before it was ready ({state}); last log lines:\n{log}");
                return Err(LocalClusterError::new(message, None));
            }
            let last_failure =
                match http_get(member.addresses.http, "/health/ready?catch_up=false", PROBE_TIMEOUT).await {
                    Ok(response) if response.status == 200 => return Ok(()),
                    Ok(response) => format!("HTTP {} {}", response.status, response.body.trim()),
                    Err(error) => error.to_string(),
                };
            if Instant::now() >= ready_by {
                let log = member.dir.join("broker.log");
                let message = format!(
                    "broker {id} was not ready within {timeout:.1?}: {last_failure}; see its log at {}",
                    log.display()
                );
                return Err(LocalClusterError::new(message, None));
            }
            tokio::time::sleep(PROBE_INTERVAL).await;
        }
    }

    /// Kills a broker with SIGKILL and waits for it to exit.
    ///
    /// # Errors
    /// Fails if the broker does not exist.
    pub async fn kill(&mut self, id: u32) -> Result<(), LocalClusterError> {
        if let Some(process) = &self.member(id)?.process {
            process.signal(Signal::KILL);
            process.wait_for_exit(Duration::from_secs(10)).await;
        }
        Ok(())
    }

    /// Sends SIGTERM to a broker, and kills it if it has not exited within `grace`. Returns true if it
    /// stopped gracefully.
    ///
    /// # Errors
    /// Fails if the broker does not exist.
    pub async fn stop(&mut self, id: u32, grace: Duration) -> Result<bool, LocalClusterError> {
        let Some(process) = self.member_mut(id)?.process.take() else { return Ok(true) };
        Ok(process.stop(grace).await)
    }

    /// Kills all brokers, which loses no acknowledged record. Brokers that stop gracefully at the same time wait
    /// seconds for each other to take over their leaderships.
    pub async fn kill_all(&mut self) {
        for id in self.ids() {
            // This cannot fail, because the ID comes from `self.ids()`.
            let _ = self.kill(id).await;
        }
    }

    /// Stops all brokers gracefully and concurrently.
    pub async fn stop_all(&mut self, grace: Duration) {
        let processes = self.members.values_mut().filter_map(|member| member.process.take());
        processes.map(|process| process.stop(grace)).collect::<JoinSet<_>>().join_all().await;
    }

    /// Freezes a broker (SIGSTOP).
    ///
    /// # Errors
    /// Fails if the broker does not exist.
    pub fn pause(&self, id: u32) -> Result<(), LocalClusterError> {
        self.signal(id, Signal::STOP)
    }

    /// Resumes a paused broker (SIGCONT).
    ///
    /// # Errors
    /// Fails if the broker does not exist.
    pub fn resume(&self, id: u32) -> Result<(), LocalClusterError> {
        self.signal(id, Signal::CONT)
    }

    fn signal(&self, id: u32, signal: Signal) -> Result<(), LocalClusterError> {
        if let Some(process) = &self.member(id)?.process {
            process.signal(signal);
        }
        Ok(())
    }

    /// Returns the state of a broker's process.
    ///
    /// # Errors
    /// Fails if the broker does not exist.
    pub fn state(&self, id: u32) -> Result<ProcessState, LocalClusterError> {
        Ok(self.member(id)?.state())
    }

    /// Returns a broker's listen addresses.
    ///
    /// # Errors
    /// Fails if the broker does not exist.
    pub fn addresses(&self, id: u32) -> Result<BrokerAddresses, LocalClusterError> {
        Ok(self.member(id)?.addresses)
    }

    /// Returns the directory that holds a broker's configuration, log and data.
    ///
    /// # Errors
    /// Fails if the broker does not exist.
    pub fn dir(&self, id: u32) -> Result<&Path, LocalClusterError> {
        Ok(&self.member(id)?.dir)
    }

    /// Returns the gRPC addresses of all brokers, for use as a client's bootstrap list.
    #[must_use]
    pub fn bootstrap(&self) -> Vec<String> {
        self.members.values().map(|member| member.addresses.grpc.to_string()).collect()
    }

    /// Returns the last lines of a broker's log, or an empty string if it has no log.
    #[must_use]
    pub fn log_tail(&self, id: u32) -> String {
        let Ok(member) = self.member(id) else { return String::new() };
        let text = std::fs::read_to_string(member.dir.join("broker.log")).unwrap_or_default();
        let lines: Vec<&str> = text.lines().collect();
        let from = lines.len().saturating_sub(LOG_TAIL_LINES);
        lines.iter().skip(from).copied().collect::<Vec<_>>().join("\n")
    }

    fn member(&self, id: u32) -> Result<&LocalBroker, LocalClusterError> {
        self.members.get(&id).ok_or_else(|| unknown_broker_error(id, self.spec.brokers))
    }

    fn member_mut(&mut self, id: u32) -> Result<&mut LocalBroker, LocalClusterError> {
        self.members.get_mut(&id).ok_or_else(|| unknown_broker_error(id, self.spec.brokers))
    }
}

fn unknown_broker_error(id: u32, brokers: u32) -> LocalClusterError {
    LocalClusterError::new(format!("broker {id} does not exist; valid IDs are 1 to {brokers}"), None)
}

impl LocalBroker {
    fn state(&self) -> ProcessState {
        self.process.as_ref().map_or(ProcessState::Stopped, BrokerProcess::state)
    }
}

/// Returns the `push.allow` setting that permits webhook endpoints on this machine, for local experiments.
#[must_use]
pub fn allow_local_webhooks() -> (String, String) {
    ("push.allow".to_owned(), r#"["127.0.0.1/32", "::1/128", "localhost"]"#.to_owned())
}

/// Builds the command that runs `binary`, under `wrapper` if that is not empty.
fn build_command(binary: &Path, wrapper: &[String]) -> Command {
    let Some((outer, args)) = wrapper.split_first() else { return Command::new(binary) };
    let mut command = Command::new(outer);
    command.args(args).arg(binary);
    command
}

pub(crate) fn broker_data_dir(cluster_dir: &Path, id: u32) -> PathBuf {
    cluster_dir.join(format!("broker-{id}")).join("data")
}

/// Renders the YAML configuration file of one broker.
fn render_config(
    spec: &LocalClusterSpec,
    id: u32,
    own_addresses: &BrokerAddresses,
    all: &[BrokerAddresses],
) -> String {
    let mut sections: BTreeMap<String, BTreeMap<String, String>> = BTreeMap::new();
    let mut set = |key: &str, value: String| {
        if let Some((section, key)) = key.split_once('.') {
            sections.entry(section.to_owned()).or_default().insert(key.to_owned(), value);
        }
    };
    set("node.id", id.to_string());
    // Divide the machine's cores among the brokers.
    let cores = std::thread::available_parallelism().map_or(1, NonZero::get);
    let brokers = usize::try_from(spec.brokers).unwrap_or(usize::MAX).max(1);
    set("node.worker_threads", (cores / brokers).clamp(1, 256).to_string());
    if spec.brokers > 1 {
        let seeds: Vec<String> = all.iter().map(|a| format!("\"{}\"", a.peer)).collect();
        set("cluster.seeds", format!("[{}]", seeds.join(", ")));
        set("cluster.bootstrap_expect", spec.brokers.to_string());
    }
    set("grpc.addr", format!("\"{}\"", own_addresses.grpc));
    set("http.addr", format!("\"{}\"", own_addresses.http));
    if spec.kafka {
        set("kafka.addr", format!("\"{}\"", own_addresses.kafka));
    }
    set("peer.addr", format!("\"{}\"", own_addresses.peer));
    let data = broker_data_dir(&spec.dir, id);
    set("storage.data_dir", format!("\"{}\"", data.display()));
    let broker_settings = spec.overrides.get(&id).map(|overrides| &overrides.settings);
    for (key, value) in spec.settings.iter().chain(broker_settings.into_iter().flatten()) {
        set(key, value.clone());
    }
    let mut text =
        String::from("# Generated when the cluster was started. Manual changes will be overwritten.\n");
    for (section, keys) in sections {
        text.push_str(&format!("{section}:\n"));
        for (key, value) in keys {
            text.push_str(&format!("  {key}: {value}\n"));
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec(dir: &Path, binary: &str) -> LocalClusterSpec {
        LocalClusterSpec {
            brokers: 3,
            dir: dir.to_owned(),
            binary: PathBuf::from(binary),
            ports: PortAllocationMode::Free,
            kafka: true,
            settings: BTreeMap::from([("topics.default_rf".to_owned(), "1".to_owned())]),
            overrides: BTreeMap::new(),
        }
    }

    #[test]
    fn broker_config_lists_all_seeds() {
        let dir = tempfile::tempdir().unwrap();
        let cluster = LocalCluster::prepare(spec(dir.path(), "true")).unwrap();
        let text = std::fs::read_to_string(cluster.dir(2).unwrap().join("altair.yaml")).unwrap();
        assert!(text.contains("  id: 2\n"), "{text}");
        assert!(text.contains("  default_rf: 1\n"), "{text}");
        for id in cluster.ids() {
            assert!(text.contains(&cluster.addresses(id).unwrap().peer.to_string()), "{text}");
        }
    }

    #[test]
    fn broker_overrides_take_precedence_over_cluster_settings() {
        let dir = tempfile::tempdir().unwrap();
        let address = |port| std::net::SocketAddr::from(([127, 0, 0, 9], port));
        let addresses =
            BrokerAddresses { grpc: address(1), http: address(2), kafka: address(4), peer: address(3) };
        let settings = BTreeMap::from([("topics.default_rf".to_owned(), "2".to_owned())]);
        let overrides =
            LocalBrokerOverrides { addresses: Some(addresses), settings, ..LocalBrokerOverrides::default() };
        let mut spec = spec(dir.path(), "true");
        spec.overrides.insert(2, overrides);
        let cluster = LocalCluster::prepare(spec).unwrap();
        let text = |id| std::fs::read_to_string(cluster.dir(id).unwrap().join("altair.yaml")).unwrap();
        assert!(text(1).contains("  default_rf: 1\n") && text(2).contains("  default_rf: 2\n"));
        assert!(text(1).contains("127.0.0.9:3"), "{}", text(1));
        assert_eq!(cluster.addresses(2).unwrap(), addresses);
    }

    #[tokio::test]
    async fn wrapper_command_runs_the_broker() {
        let dir = tempfile::tempdir().unwrap();
        let mut spec = spec(dir.path(), "false");
        // Runs `env false serve …`: the binary is passed as an argument to the wrapper.
        let overrides =
            LocalBrokerOverrides { wrapper: vec!["env".to_owned()], ..LocalBrokerOverrides::default() };
        spec.overrides.insert(1, overrides);
        spec.brokers = 1;
        let mut cluster = LocalCluster::prepare(spec).unwrap();
        cluster.start_all(Duration::from_secs(20)).await.unwrap_err();
        let state = cluster.state(1).unwrap();
        assert!(matches!(state, ProcessState::Exited { code: Some(1), .. }), "{state}");
    }

    #[tokio::test]
    async fn early_broker_exit_is_reported() {
        let dir = tempfile::tempdir().unwrap();
        let mut cluster = LocalCluster::prepare(spec(dir.path(), "false")).unwrap();
        let error = cluster.start_all(Duration::from_secs(20)).await.unwrap_err();
        assert!(error.to_string().starts_with("broker 1 exited before it was ready"), "{error}");
    }

    #[test]
    fn unknown_broker_id_is_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let mut cluster = LocalCluster::prepare(spec(dir.path(), "true")).unwrap();
        for id in [0, 4] {
            let error = cluster.start(id).unwrap_err();
            assert_eq!(error.to_string(), format!("broker {id} does not exist; valid IDs are 1 to 3"));
        }
    }
}
