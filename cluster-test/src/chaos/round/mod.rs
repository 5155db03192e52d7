//! Runs one chaos round, from starting a new cluster to checking the recorded history.

mod minority_clients;
mod workload_spec;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use client::{ClientConfig, Login};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use verify::check::{Anomaly, check};
use verify::history::{FaultOutcome, History, HistoryRecorder, RunAssumptions};
use verify::workload::{
    FinalReadSpec, ProgressCountersHandle, Workload, create_queue, drain_group, drain_queue, final_read,
};
use wire::pb::CreateTopicRequest;

use self::minority_clients::{MinoritySideClients, MinoritySideWriteFilter};
use self::workload_spec::TOPIC;
use super::fabric::{ChaosClusterSpec, ClusterWithFaultNetwork, NetworkBackendKind};
use super::nemesis::Nemesis;
use super::plan::{ADMIN_PASSWORD, FaultStep, RoundPlan};
use super::report::{FaultReport, RoundReport, unavailability_windows};
use super::topic_layout::TopicLayoutFetcher;
use super::write_performance::WritePerformance;
use crate::exactly_once_workload::ExactlyOnceWorkload;

const NS_PER_MS: u64 = 1_000_000;
/// Maximum time for a new cluster to form and to create its topic.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum time after healing until every partition accepts writes and every client makes progress.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum time for replicas to catch up before the final read. A replica may have to be rebuilt from
/// scratch.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(60);
/// Interval at which the progress of the clients is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Time that a round may take in addition to its faults before it is considered hung.
const HANG_TIMEOUT: Duration = Duration::from_secs(420);
/// ID of the first worker on the minority side of a network partition. The IDs of the main workload are all
/// lower.
const FIRST_MINORITY_WORKER: u32 = 10_000;

/// Everything needed to run a round.
#[derive(Debug, Clone)]
pub struct RoundSpec {
    /// The kind of fabric.
    pub fabric: NetworkBackendKind,
    /// The planned faults and settings.
    pub plan: RoundPlan,
    /// Path of the `altair` binary.
    pub binary: PathBuf,
    /// Empty directory for all files of the round.
    pub dir: PathBuf,
}

impl RoundSpec {
    /// Returns the path of the round's history file.
    pub fn history_path(&self) -> PathBuf {
        self.dir.join("history.jsonl")
    }

    /// Returns the directory for the brokers' logs.
    pub fn log_dir(&self) -> PathBuf {
        self.dir.join("logs")
    }
}

/// Runs a round and returns its report. Errors of the harness itself are also recorded in the report.
pub async fn run(spec: &RoundSpec) -> RoundReport {
    let mut report = RoundReport { number: spec.plan.number, ..RoundReport::default() };
    let fault_duration: Duration = spec.plan.steps.iter().map(|step| step.quiet_period + step.duration).sum();
    let result = tokio::time::timeout(fault_duration + HANG_TIMEOUT, run_and_check(spec, &mut report)).await;
    match result {
        Ok(Ok(())) => {}
        Ok(Err(error)) => report.harness_error = Some(format!("{error:#}")),
        Err(_elapsed) => {
            report.harness_error =
                Some(format!("the round timed out after {:?}", fault_duration + HANG_TIMEOUT))
        }
    }
    report
}

async fn run_and_check(spec: &RoundSpec, report: &mut RoundReport) -> Result<()> {
    let started_at = Instant::now();
    let clock = Arc::new(move || u64::try_from(started_at.elapsed().as_nanos()).unwrap_or(u64::MAX));
    let recorder = HistoryRecorder::file(clock, &spec.history_path())?;
    recorder.expect(RunAssumptions { replicas: spec.plan.replicas, ..RunAssumptions::default() });
    let dir = spec.dir.join("cluster");
    std::fs::create_dir_all(&dir).with_context(|| format!("failed to create {}", dir.display()))?;
    let fabric_spec = ChaosClusterSpec {
        brokers: spec.plan.brokers,
        dir,
        binary: spec.binary.clone(),
        settings: spec.plan.settings.clone(),
        adjustable_clocks: spec.plan.adjustable_clocks,
        adjustable_fsyncs: spec.plan.adjustable_fsyncs,

        disk_bytes: spec.plan.disk_bytes,
    };
    let fabric = ClusterWithFaultNetwork::prepare(spec.fabric, &fabric_spec, spec.plan.seed).await?;
    report.disks = fabric.disk_kind();
    let topic_probe = TopicLayoutFetcher::new(admin_client_config(&fabric, |_| true), TOPIC)?;
    let nemesis = Nemesis::new(spec.plan.brokers, spec.plan.seed, recorder.clone());
    let mut runner =
        RoundRunner { plan: &spec.plan, fabric, recorder, topic_probe, nemesis, minority_writes: Vec::new() };
    let result = runner.run(report).await;
    report.findings.append(&mut runner.nemesis.findings);
    // Always save the brokers' logs, because they are the first thing to inspect after a failure.
    let logs_dir = spec.log_dir();
    std::fs::create_dir_all(&logs_dir).with_context(|| format!("failed to create {}", logs_dir.display()))?;
    runner.fabric.copy_logs(&logs_dir)?;
    drop(runner.fabric);
    result?;
    check_history(spec, &runner.minority_writes, report)
}

/// The cluster and the other state of a round in progress.
struct RoundRunner<'a> {
    plan: &'a RoundPlan,
    fabric: ClusterWithFaultNetwork,
    recorder: HistoryRecorder,
    topic_probe: TopicLayoutFetcher,
    nemesis: Nemesis,
    minority_writes: Vec<MinoritySideWriteFilter>,
}

/// Returns a client configuration with the admin credentials. Brokers that do not require authentication
/// ignore them.
fn admin_client_config(
    fabric: &ClusterWithFaultNetwork,
    is_reachable: impl Fn(&u32) -> bool,
) -> ClientConfig {
    fabric.client_config(is_reachable).login(Login::password("admin", ADMIN_PASSWORD))
}

impl RoundRunner<'_> {
    /// Starts the cluster and waits until its topic exists with every replica in sync.
    async fn start_cluster(&mut self) -> Result<()> {
        let (plan, topic_probe) = (self.plan, &self.topic_probe);
        for id in 1..=plan.brokers {
            self.fabric.start(id)?;
        }
        self.fabric.cluster.wait_all_ready(STARTUP_TIMEOUT).await.context("the cluster failed to form")?;
        let topic = CreateTopicRequest {
            name: TOPIC.to_owned(),
            partitions: plan.partitions,
            replication_factor: plan.replicas,
            config: [("min_insync_replicas".to_owned(), plan.min_in_sync.to_string())].into(),
            wait_ms: 30_000,
            ..CreateTopicRequest::default()
        };
        topic_probe.client().admin().create_topic(topic).await.context("failed to create the topic")?;
        topic_probe.wait_until_stable(STARTUP_TIMEOUT).await?;
        let (queue, topics) = (workload_spec::queue_spec(plan), [workload_spec::topic_target(plan)]);
        let result = create_queue(topic_probe.client(), &queue, &topics, &self.recorder, 0).await;
        result.context("failed to create the queue")
    }

    /// Starts the cluster, injects the faults under load, heals the cluster, and reads every replica.
    async fn run(&mut self, report: &mut RoundReport) -> Result<()> {
        self.start_cluster().await?;
        let client = admin_client_config(&self.fabric, |_| true);
        let workload =
            Workload::new(workload_spec::main_workload(self.plan, client.clone()), self.recorder.clone())?;
        let (progress, stop) = (workload.progress(), CancellationToken::new());
        let stop_workload = stop.clone();
        let fault_phase = async {
            let result = self.inject_faults(&progress, report).await;
            stop_workload.cancel();
            result
        };
        let (transfers, clients) = (ExactlyOnceWorkload::default(), [client.clone(), client.clone()]);
        let transfer_task = Box::pin(transfers.run(&clients, stop.cancelled()));
        let (counts, (), result) = tokio::join!(workload.run(stop.clone()), transfer_task, fault_phase);
        result?;
        report.acked = counts.partitions.values().map(|partition| partition.acked).sum();
        report.unknown = counts.total(|worker| worker.unknown);
        report.failed = counts.total(|worker| worker.failed);
        if let Err(error) =
            drain_group(&workload_spec::group_drain(self.plan, client.clone()), &self.recorder).await
        {
            report.findings.push(format!("not-drained: {error}"));
        }
        if let Err(error) =
            drain_queue(&workload_spec::queue_drain(self.plan, client.clone()), &self.recorder).await
        {
            report.findings.push(format!("not-emptied: {error}"));
        }
        match Box::pin(transfers.finish(&client, CATCH_UP_TIMEOUT)).await {
            Ok(count) => report.transfers = count,
            Err(error) => report.findings.push(format!("transfers: {error}")),
        }
        let topics = vec![workload_spec::topic_target(self.plan)];
        let spec = FinalReadSpec { catch_up_timeout: CATCH_UP_TIMEOUT, ..FinalReadSpec::new(client, topics) };
        let reads = final_read(&spec, &self.recorder).await.context("failed to read all replicas")?;
        (report.replicas, report.records) = (reads.replicas, reads.records);
        report.findings.extend(reads.problems.iter().map(|problem| format!("final-read: {problem}")));
        self.nemesis.detect_unexpected_exits(&self.fabric)?;
        Ok(self.recorder.finish()?)
    }

    async fn inject_faults(
        &mut self,
        progress: &ProgressCountersHandle,
        report: &mut RoundReport,
    ) -> Result<()> {
        for step in &self.plan.steps {
            tokio::time::sleep(step.quiet_period).await;
            self.nemesis.detect_unexpected_exits(&self.fabric)?;
            let fault_report = self.step(step).await?;
            report.faults.push(fault_report);
        }
        self.nemesis.heal(&mut self.fabric).await.context("failed to heal the cluster")?;
        self.wait_for_recovery(progress, report).await;
        Ok(())
    }

    /// Injects one fault, keeps it active for the duration of the step, and reverts it.
    async fn step(&mut self, step: &FaultStep) -> Result<FaultReport> {
        // A degraded cluster may be unable to report its leaders. Faults that need no layout can still be
        // injected.
        let layout = self.topic_probe.fetch_layout().await.unwrap_or_default();
        let from_ns = self.recorder.now();
        let mut fault = self.nemesis.inject(&mut self.fabric, &layout, &step.fault).await;
        let skipped = fault.outcome == FaultOutcome::Skipped;
        let partitions = layout.partitions_without_majority(&fault.minority);
        let mut isolated = if fault.minority.is_empty() || partitions.is_empty() {
            None
        } else {
            Some(self.start_isolated_clients(&fault, partitions)?)
        };
        if !skipped {
            self.nemesis.sustain_fault(&mut self.fabric, step.duration).await?;
        }
        if let Some(isolated) = &mut isolated {
            isolated.mark_healed(self.recorder.now());
        }
        self.nemesis
            .end_fault(&mut self.fabric, &mut fault)
            .await
            .with_context(|| format!("failed to revert fault {}", fault.kind))?;
        (fault.from_ms, fault.ms) = (from_ns / NS_PER_MS, (self.recorder.now() - from_ns) / NS_PER_MS);
        if let Some(isolated) = isolated {
            self.minority_writes.push(isolated.finish().await);
        }
        Ok(fault)
    }

    fn start_isolated_clients(
        &self,
        fault: &FaultReport,
        partitions: BTreeSet<u32>,
    ) -> Result<MinoritySideClients> {
        let client = admin_client_config(&self.fabric, |id| fault.minority.contains(id));
        let first_worker =
            self.minority_writes.last().map_or(FIRST_MINORITY_WORKER, MinoritySideWriteFilter::next_worker);
        let sides = (fault.minority.clone(), partitions);
        MinoritySideClients::start(
            client,
            workload_spec::topic_target(self.plan),
            sides,
            first_worker,
            self.recorder.clone(),
        )
    }

    /// Waits until every partition accepts writes and every client makes progress.
    async fn wait_for_recovery(&self, progress: &ProgressCountersHandle, report: &mut RoundReport) {
        let (before, started_at) = (progress.snapshot(), Instant::now());
        loop {
            let now = progress.snapshot();
            let partitions = now.idle_partitions(&before);
            let workers = now.idle_workers(&before);
            if partitions.is_empty() && report.recovery_ms.is_none() {
                report.recovery_ms = u64::try_from(started_at.elapsed().as_millis()).ok();
            }
            if partitions.is_empty() && workers.is_empty() {
                return;
            }
            if started_at.elapsed() >= RECOVERY_TIMEOUT {
                let idle_partitions = partitions
                    .iter()
                    .map(|(_, partition)| format!("partition {partition} accepted no write"));
                let idle_workers = workers
                    .iter()
                    .map(|worker| format!("{:?} {} made no progress", worker.role, worker.worker));
                let findings = idle_partitions
                    .chain(idle_workers)
                    .map(|problem| format!("not-live: {problem} within {RECOVERY_TIMEOUT:?} after healing"));
                report.findings.extend(findings);
                return;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// Checks the history of a finished round, including the writes attempted on the minority side of network
/// partitions, and adds the findings to the report.
fn check_history(
    spec: &RoundSpec,
    minority_writes: &[MinoritySideWriteFilter],
    report: &mut RoundReport,
) -> Result<()> {
    let history = History::read(&[spec.history_path()]).context("failed to read the history")?;
    let verdict = check(&history, &history.expectations.unwrap_or_default());
    report.lost = verdict.count(Anomaly::LostWrite);
    report.duplicated = verdict.count(Anomaly::Duplicate);
    for (anomaly, count) in &verdict.counts {
        let listed = verdict.findings.iter().filter(|finding| finding.anomaly == *anomaly);
        let listed_count = listed.clone().count() as u64;
        report.findings.extend(listed.map(ToString::to_string));
        report.omitted_findings += count.saturating_sub(listed_count);
    }
    report.notes.extend(verdict.notes);
    for writes in minority_writes {
        let (attempted, findings) = writes.check(&history);
        report.minority_writes += attempted;
        report.findings.extend(findings);
    }
    report.windows = unavailability_windows(&history, &report.faults);
    for fault in report.faults.iter_mut().filter(|fault| fault.outcome != FaultOutcome::Skipped) {
        let calls = history.calls.iter().filter(|call| call.worker < FIRST_MINORITY_WORKER);
        fault.writes = Some(WritePerformance::from_calls(calls, fault.from_ms..fault.from_ms + fault.ms));
    }
    Ok(())
}
