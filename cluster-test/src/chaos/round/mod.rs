//! Runs one chaos round, from starting a new cluster to checking the recorded history.

mod isolated;
mod load;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use client::{ClientConfig, Login};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use verify::check::{Anomaly, check};
use verify::history::{Expectations, FaultOutcome, History, Recorder};
use verify::workload::{FinalReadSpec, ProgressWatch, Workload, drain, empty, final_read, open_queue};
use wire::pb::CreateTopicRequest;

use self::isolated::{IsolatedClients, MinorityWrites};
use self::load::TOPIC;
use super::fabric::{Fabric, FabricKind, FabricSpec};
use super::nemesis::Nemesis;
use super::plan::{PASSWORD, RoundPlan, Step};
use super::report::{FaultReport, RoundReport, windows};
use super::topic_probe::TopicProbe;
use crate::transfers::Transfers;

const NS_PER_MS: u64 = 1_000_000;
/// Maximum time for a new cluster to form and to create its topic.
const FORM_WITHIN: Duration = Duration::from_secs(60);
/// Maximum time after healing until every partition accepts writes and every client makes progress.
const LIVE_WITHIN: Duration = Duration::from_secs(10);
/// Maximum time for replicas to catch up before the final read. A replica may have to be rebuilt from
/// scratch.
const CATCH_UP_WITHIN: Duration = Duration::from_secs(60);
/// Interval at which the progress of the clients is polled.
const LOOK_EVERY: Duration = Duration::from_millis(20);
/// Time that a round may take in addition to its faults before it is considered hung.
const HUNG_AFTER: Duration = Duration::from_secs(420);
/// ID of the first worker on the minority side of a network partition. The IDs of the main workload are all
/// lower.
const LONE_WORKERS: u32 = 10_000;

/// Everything needed to run a round.
#[derive(Debug, Clone)]
pub struct RoundSpec {
    /// The kind of fabric.
    pub fabric: FabricKind,
    /// The planned faults and settings.
    pub plan: RoundPlan,
    /// Path of the `altair` binary.
    pub binary: PathBuf,
    /// Empty directory for all files of the round.
    pub dir: PathBuf,
}

impl RoundSpec {
    /// Returns the path of the round's history file.
    pub fn history(&self) -> PathBuf {
        self.dir.join("history.jsonl")
    }

    /// Returns the directory for the brokers' logs.
    pub fn logs(&self) -> PathBuf {
        self.dir.join("logs")
    }
}

/// Runs a round and returns its report. Errors of the harness itself are also recorded in the report.
pub async fn run(spec: &RoundSpec) -> RoundReport {
    let mut report = RoundReport { number: spec.plan.number, ..RoundReport::default() };
    let length: Duration = spec.plan.steps.iter().map(|step| step.calm + step.lasts).sum();
    let ran = tokio::time::timeout(length + HUNG_AFTER, play(spec, &mut report)).await;
    match ran {
        Ok(Ok(())) => {}
        Ok(Err(error)) => report.broken = Some(format!("{error:#}")),
        Err(_elapsed) => report.broken = Some(format!("the round timed out after {:?}", length + HUNG_AFTER)),
    }
    report
}

async fn play(spec: &RoundSpec, report: &mut RoundReport) -> Result<()> {
    let begun = Instant::now();
    let clock = Arc::new(move || u64::try_from(begun.elapsed().as_nanos()).unwrap_or(u64::MAX));
    let recorder = Recorder::file(clock, &spec.history())?;
    recorder.expect(Expectations { replicas: spec.plan.replicas, ..Expectations::default() });
    let dir = spec.dir.join("cluster");
    std::fs::create_dir_all(&dir).with_context(|| format!("failed to create {}", dir.display()))?;
    let on = FabricSpec {
        brokers: spec.plan.brokers,
        dir,
        binary: spec.binary.clone(),
        settings: spec.plan.settings.clone(),
        clocks: spec.plan.clocks,
        disk_bytes: spec.plan.disk_bytes,
    };
    let fabric = Fabric::prepare(spec.fabric, &on, spec.plan.seed).await?;
    report.disks = fabric.disks();
    let topic_probe = TopicProbe::new(logged_in(&fabric, |_| true), TOPIC)?;
    let nemesis = Nemesis::new(spec.plan.brokers, spec.plan.seed, recorder.clone());
    let mut stage = Stage { plan: &spec.plan, fabric, recorder, topic_probe, nemesis, alone: Vec::new() };
    let played = stage.play(report).await;
    report.findings.append(&mut stage.nemesis.findings);
    // Always save the brokers' logs, because they are the first thing to inspect after a failure.
    let logs = spec.logs();
    std::fs::create_dir_all(&logs).with_context(|| format!("failed to create {}", logs.display()))?;
    stage.fabric.keep_logs(&logs)?;
    drop(stage.fabric);
    played?;
    judge(spec, &stage.alone, report)
}

/// The cluster and the other state of a round in progress.
struct Stage<'a> {
    plan: &'a RoundPlan,
    fabric: Fabric,
    recorder: Recorder,
    topic_probe: TopicProbe,
    nemesis: Nemesis,
    alone: Vec<MinorityWrites>,
}

/// Returns a client configuration with the admin credentials. Brokers that do not require authentication
/// ignore them.
fn logged_in(fabric: &Fabric, reaches: impl Fn(&u32) -> bool) -> ClientConfig {
    fabric.client(reaches).login(Login::password("admin", PASSWORD))
}

impl Stage<'_> {
    /// Starts the cluster and waits until its topic exists with every replica in sync.
    async fn form(&mut self) -> Result<()> {
        let (plan, topic_probe) = (self.plan, &self.topic_probe);
        for id in 1..=plan.brokers {
            self.fabric.start(id)?;
        }
        self.fabric.cluster.wait_all_ready(FORM_WITHIN).await.context("the cluster failed to form")?;
        let topic = CreateTopicRequest {
            name: TOPIC.to_owned(),
            partitions: plan.partitions,
            replication_factor: plan.replicas,
            config: [("min_insync_replicas".to_owned(), plan.min_in_sync.to_string())].into(),
            wait_ms: 30_000,
            ..CreateTopicRequest::default()
        };
        topic_probe.client().admin().create_topic(topic).await.context("failed to create the topic")?;
        topic_probe.settled(FORM_WITHIN).await?;
        let (queue, topics) = (load::queue(plan), [load::topic(plan)]);
        let opened = open_queue(topic_probe.client(), &queue, &topics, (&self.recorder, 0)).await;
        opened.context("failed to create the queue")
    }

    /// Starts the cluster, injects the faults under load, heals the cluster, and reads every replica.
    async fn play(&mut self, report: &mut RoundReport) -> Result<()> {
        self.form().await?;
        let client = logged_in(&self.fabric, |_| true);
        let workload = Workload::new(load::workload(self.plan, client.clone()), self.recorder.clone())?;
        let (progress, stop) = (workload.progress(), CancellationToken::new());
        let ended = stop.clone();
        let story = async {
            let told = self.tell(&progress, report).await;
            ended.cancel();
            told
        };
        let (transfers, clients) = (Transfers::default(), [client.clone(), client.clone()]);
        let transferring = Box::pin(transfers.run(&clients, stop.cancelled()));
        let (counts, (), told) = tokio::join!(workload.run(stop.clone()), transferring, story);
        told?;
        report.acked = counts.partitions.values().map(|partition| partition.acked).sum();
        report.unknown = counts.total(|worker| worker.unknown);
        report.failed = counts.total(|worker| worker.failed);
        if let Err(late) = drain(&load::drain(self.plan, client.clone()), &self.recorder).await {
            report.findings.push(format!("not-drained: {late}"));
        }
        if let Err(late) = empty(&load::rest(self.plan, client.clone()), &self.recorder).await {
            report.findings.push(format!("not-emptied: {late}"));
        }
        match Box::pin(transfers.finish(&client, CATCH_UP_WITHIN)).await {
            Ok(count) => report.transfers = count,
            Err(odd) => report.findings.push(format!("transfers: {odd}")),
        }
        let topics = vec![load::topic(self.plan)];
        let spec = FinalReadSpec { catch_up: CATCH_UP_WITHIN, ..FinalReadSpec::new(client, topics) };
        let reads = final_read(&spec, &self.recorder).await.context("failed to read all replicas")?;
        (report.replicas, report.records) = (reads.replicas, reads.records);
        report.findings.extend(reads.troubles.iter().map(|trouble| format!("final-read: {trouble}")));
        self.nemesis.watch(&self.fabric)?;
        Ok(self.recorder.finish()?)
    }

    async fn tell(&mut self, progress: &ProgressWatch, report: &mut RoundReport) -> Result<()> {
        for step in &self.plan.steps {
            tokio::time::sleep(step.calm).await;
            self.nemesis.watch(&self.fabric)?;
            let told = self.step(step).await?;
            report.faults.push(told);
        }
        self.nemesis.heal(&mut self.fabric).await.context("failed to heal the cluster")?;
        self.recover(progress, report).await;
        Ok(())
    }

    /// Injects one fault, keeps it active for the duration of the step, and reverts it.
    async fn step(&mut self, step: &Step) -> Result<FaultReport> {
        // A degraded cluster may be unable to report its leaders. Faults that need no layout can still be
        // injected.
        let layout = self.topic_probe.look().await.unwrap_or_default();
        let from_ns = self.recorder.now();
        let mut strike = self.nemesis.strike(&mut self.fabric, &layout, &step.fault).await;
        let skipped = strike.outcome == FaultOutcome::Skipped;
        let parts = layout.without_majority(&strike.lonely);
        let mut isolated = if strike.lonely.is_empty() || parts.is_empty() {
            None
        } else {
            Some(self.isolated(&strike, parts)?)
        };
        if !skipped {
            tokio::time::sleep(step.lasts).await;
        }
        if let Some(isolated) = &mut isolated {
            isolated.mended(self.recorder.now());
        }
        self.nemesis
            .lift(&mut self.fabric, &mut strike)
            .await
            .with_context(|| format!("failed to revert fault {}", strike.kind))?;
        (strike.from_ms, strike.ms) = (from_ns / NS_PER_MS, (self.recorder.now() - from_ns) / NS_PER_MS);
        if let Some(isolated) = isolated {
            self.alone.push(isolated.finish().await);
        }
        Ok(strike)
    }

    fn isolated(&self, strike: &FaultReport, parts: BTreeSet<u32>) -> Result<IsolatedClients> {
        let client = logged_in(&self.fabric, |id| strike.lonely.contains(id));
        let first = self.alone.last().map_or(LONE_WORKERS, MinorityWrites::next_worker);
        let sides = (strike.lonely.clone(), parts);
        IsolatedClients::start(client, load::topic(self.plan), sides, first, self.recorder.clone())
    }

    /// Waits until every partition accepts writes and every client makes progress.
    async fn recover(&self, progress: &ProgressWatch, report: &mut RoundReport) {
        let (before, begun) = (progress.snapshot(), Instant::now());
        loop {
            let now = progress.snapshot();
            let partitions = now.idle_partitions(&before);
            let workers = now.idle_workers(&before);
            if partitions.is_empty() && report.writes_again_ms.is_none() {
                report.writes_again_ms = u64::try_from(begun.elapsed().as_millis()).ok();
            }
            if partitions.is_empty() && workers.is_empty() {
                return;
            }
            if begun.elapsed() >= LIVE_WITHIN {
                let names = partitions.iter().map(|(_, part)| format!("partition {part} accepted no write"));
                let idle = workers
                    .iter()
                    .map(|worker| format!("{:?} {} made no progress", worker.role, worker.worker));
                let what = names
                    .chain(idle)
                    .map(|what| format!("not-live: {what} within {LIVE_WITHIN:?} after healing"));
                report.findings.extend(what);
                return;
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }
}

/// Checks the history of a finished round, including the writes attempted on the minority side of network
/// partitions, and adds the findings to the report.
fn judge(spec: &RoundSpec, alone: &[MinorityWrites], report: &mut RoundReport) -> Result<()> {
    let history = History::read(&[spec.history()]).context("failed to read the history")?;
    let verdict = check(&history, &history.expectations.unwrap_or_default());
    report.lost = verdict.count(Anomaly::LostWrite);
    report.duplicated = verdict.count(Anomaly::Duplicate);
    for (anomaly, count) in &verdict.counts {
        let kept = verdict.findings.iter().filter(|finding| finding.anomaly == *anomaly);
        let told = kept.clone().count() as u64;
        report.findings.extend(kept.map(ToString::to_string));
        report.untold += count.saturating_sub(told);
    }
    report.notes.extend(verdict.notes);
    for writes in alone {
        let (tried, findings) = writes.judge(&history);
        report.lone_writes += tried;
        report.findings.extend(findings);
    }
    report.windows = windows(&history, &report.faults);
    Ok(())
}
