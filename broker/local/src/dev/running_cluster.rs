//! The running cluster of `altair dev`, which executes commands one at a time.

use std::fmt::Write as _;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::print::print_stderr;
use crate::supervise::{LocalCluster, ProcessState};
use anyhow::{Context, Result};
use client::{Client, ClientConfig};
use resources::model::ResourceSet;
use tokio::time::Instant;

use super::command_parser::{DevCommand, HELP, LifecycleAction};
use super::sample_traffic::{SampleTrafficTask, TrafficCounters};
use super::security_setup::DevCertsAndCredentials;

/// Timeout for a broker to become ready.
const READY_TIMEOUT: Duration = Duration::from_secs(30);
/// Time that a broker gets to transfer its leaderships and shut down before it is killed.
const STOP_GRACE: Duration = Duration::from_secs(20);
/// Timeout for the cluster status request of the `status` command.
const STATUS_TIMEOUT: Duration = Duration::from_secs(3);

/// Whether the command loop continues after a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LoopControl {
    Continue,
    Stop,
}

/// A running development cluster, with its client and its sample producer and consumer.
pub(super) struct RunningDevCluster {
    cluster: LocalCluster,
    client: Client,
    rf: u32,
    counters: Arc<TrafficCounters>,
    producer: SampleTrafficTask,
    consumer: SampleTrafficTask,
}

impl RunningDevCluster {
    /// Starts the brokers and waits until they are ready.
    ///
    /// # Errors
    /// Fails if a broker does not become ready.
    pub(super) async fn start(
        mut cluster: LocalCluster,
        security: Option<&DevCertsAndCredentials>,
    ) -> Result<Self> {
        cluster.start_all(READY_TIMEOUT).await?;
        let config = ClientConfig::new(cluster.bootstrap());
        let config = match security {
            Some(security) => security.client_config(config),
            None => config,
        };
        let client = Client::connect(config).await.context("connecting to the brokers")?;
        let rf = u32::try_from(cluster.ids().count())?.min(3);
        Ok(Self {
            cluster,
            client,
            rf,
            counters: Arc::default(),
            producer: SampleTrafficTask::default(),
            consumer: SampleTrafficTask::default(),
        })
    }

    /// Creates and updates the declared resources.
    pub(super) async fn apply(&self, declared: &ResourceSet) -> Result<()> {
        let plan = Box::pin(resources::apply_without_data_loss(&self.client, declared)).await?;
        for warning in &plan.warnings {
            print_stderr(&format!("warning: {}", warning.replace(char::is_control, " ")));
        }
        print_stderr(&format!("resource changes applied: {}", plan.changes.len()));
        Ok(())
    }

    /// Returns the brokers' gRPC addresses as a comma-separated list.
    pub(super) fn bootstrap(&self) -> String {
        self.cluster.bootstrap().join(",")
    }

    /// Executes one command and returns the output to show to the user.
    ///
    /// # Errors
    /// Returns an error to show to the user. The session remains usable.
    pub(super) async fn execute(&mut self, command: DevCommand) -> Result<(String, LoopControl)> {
        let text = match command {
            DevCommand::Help => HELP.to_owned(),
            DevCommand::Status => self.status().await,
            DevCommand::BrokerList => self.broker_table()?,
            DevCommand::Broker(LifecycleAction::Start, id) => self.start_broker(id).await?,
            DevCommand::Broker(LifecycleAction::Stop, id) => self.stop_broker(id).await?,
            DevCommand::Broker(LifecycleAction::Kill, id) => {
                self.cluster.kill(id).await?;
                format!("broker {id} killed with SIGKILL\nnext: status   |   broker start {id}")
            }
            DevCommand::Broker(LifecycleAction::Restart, id) => {
                let stopped = self.stop_broker(id).await?;
                format!("{stopped}\n{}", self.start_broker(id).await?)
            }
            DevCommand::RestartAll => self.restart_all().await?,
            DevCommand::Producer(action) => self.control_traffic(true, action).await?,
            DevCommand::Consumer(action) => self.control_traffic(false, action).await?,
            DevCommand::Quit => return Ok(("stopping".to_owned(), LoopControl::Stop)),
        };
        Ok((text, LoopControl::Continue))
    }

    /// Stops the sample producer and consumer, then the brokers.
    pub(super) async fn stop(mut self) {
        self.producer.stop().await;
        self.consumer.stop().await;
        self.cluster.kill_all().await;
    }

    async fn start_broker(&mut self, id: u32) -> Result<String> {
        let started = Instant::now();
        self.cluster.start(id)?;
        let is_down = |id: &u32| !matches!(self.cluster.state(*id), Ok(ProcessState::Running { .. }));
        let down: Vec<u32> = self.cluster.ids().filter(is_down).collect();
        // The broker cannot become ready without a majority, and waiting would block the commands that start
        // the other brokers.
        if let Some(next) = down.first().filter(|_| 2 * down.len() >= self.cluster.ids().count()) {
            return Ok(format!(
                "broker {id} started and is waiting for a majority\nnext: broker start {next}"
            ));
        }
        self.cluster.wait_ready(id, READY_TIMEOUT).await?;
        Ok(format!("broker {id} ready in {} ms", started.elapsed().as_millis()))
    }

    async fn stop_broker(&mut self, id: u32) -> Result<String> {
        let started = Instant::now();
        let graceful = self.cluster.stop(id, STOP_GRACE).await?;
        let outcome = if graceful { "stopped" } else { "did not stop in time and was killed" };
        Ok(format!("broker {id} {outcome} after {} ms", started.elapsed().as_millis()))
    }

    async fn restart_all(&mut self) -> Result<String> {
        let started = Instant::now();
        self.cluster.stop_all(STOP_GRACE).await;
        self.cluster.start_all(READY_TIMEOUT).await?;
        Ok(format!("all brokers restarted in {} ms", started.elapsed().as_millis()))
    }

    async fn control_traffic(&mut self, is_producer: bool, action: LifecycleAction) -> Result<String> {
        let worker = if is_producer { &mut self.producer } else { &mut self.consumer };
        let name = if is_producer { "producer" } else { "consumer" };
        if matches!(action, LifecycleAction::Stop | LifecycleAction::Restart) {
            worker.stop().await;
        }
        if action != LifecycleAction::Stop && !worker.is_running() {
            if is_producer {
                worker.start_producer(&self.client, self.rf, &self.counters).await?;
            } else {
                worker.start_consumer(&self.client, self.rf, &self.counters).await?;
            }
        }
        let state = if worker.is_running() { "is running" } else { "is stopped" };
        Ok(format!("{name} {state}, topic {}", super::sample_traffic::TOPIC))
    }

    fn broker_table(&self) -> Result<String> {
        let mut text =
            format!("{:<7} {:<22} {:<21} {:<21} {}\n", "BROKER", "STATE", "GRPC", "HTTP", "DIRECTORY");
        for id in self.cluster.ids() {
            let addresses = self.cluster.addresses(id)?;
            let (state, dir) = (self.cluster.state(id)?, self.cluster.dir(id)?.display());
            let (state, grpc, http) =
                (state.to_string(), addresses.grpc.to_string(), addresses.http.to_string());
            let _ = writeln!(text, "{id:<7} {state:<22} {grpc:<21} {http:<21} {dir}");
        }
        Ok(text.trim_end().to_owned())
    }

    async fn status(&self) -> String {
        let mut text = self.broker_table().unwrap_or_else(|error| error.to_string());
        let admin = self.client.admin();
        match tokio::time::timeout(STATUS_TIMEOUT, admin.cluster_status(wire::pb::ClusterStatusRequest {}))
            .await
        {
            Ok(Ok(status)) => {
                let _ = write!(
                    text,
                    "\n\ncluster {}: {}, {} topics, {} partitions, {} without a leader, {} under-replicated",
                    status.cluster_name,
                    status.verdict,
                    status.topics,
                    status.partitions.saturating_sub(status.internal_partitions),
                    status.leaderless.len(),
                    status.under_replicated.len()
                );
                for reason in &status.reasons {
                    let _ = write!(text, "\n  {reason}");
                }
            }
            Ok(Err(error)) => {
                let _ = write!(text, "\n\ncluster: {error}");
            }
            Err(_) => text.push_str("\n\ncluster: status request timed out"),
        }
        let running = |worker: &SampleTrafficTask| if worker.is_running() { "running" } else { "stopped" };
        let count = |counter: &std::sync::atomic::AtomicU64| counter.load(Ordering::Relaxed);
        let _ = write!(
            text,
            "\nproducer {}: {} acked, {} failed, {} unknown\nconsumer {}: {} read, {} out of order",
            running(&self.producer),
            count(&self.counters.acked),
            count(&self.counters.failed),
            count(&self.counters.unknown),
            running(&self.consumer),
            count(&self.counters.read),
            count(&self.counters.out_of_order),
        );
        text
    }

    /// Returns a message for each broker that has exited since the last call. `reported` tracks the exits
    /// that were already returned.
    pub(super) fn report_new_exits(&self, reported: &mut std::collections::BTreeSet<u32>) -> Vec<String> {
        let mut messages = Vec::new();
        for id in self.cluster.ids() {
            match self.cluster.state(id) {
                Ok(ProcessState::Exited { status_text: how, .. }) => {
                    if reported.insert(id) {
                        messages.push(format!(
                            "broker {id} exited ({how}); last log lines:\n{}",
                            self.cluster.log_tail(id)
                        ));
                    }
                }
                _ => {
                    reported.remove(&id);
                }
            }
        }
        messages
    }
}
