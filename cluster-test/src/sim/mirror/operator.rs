//! The operator of a run with a mirror, which performs the scenario and waits for the result of each step.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use client::{NewTopic, Position, TopicChange};
use futures::FutureExt as _;
use tokio::time::{sleep, timeout};
use wire::error_code::ErrorCode;
use wire::pb;

use super::final_logs::{DIVERGED_SEPARATOR, FinalLog};
use super::plan::{
    BROKERS, COMPACTED_TOPIC, EXPIRING_TOPIC, HISTORY_TOPIC, MirrorScenario, RESUMING_GROUP, SwitchoverStep,
    TRANSACTIONAL_TOPIC,
};
use super::run_context::{MIRROR_NAME, MirrorRunContext, SwitchoverProgress};
use super::workload::ClusterClients;
use super::write_ledger::WriterPeriod;
use crate::sim::sim_cluster::SimCluster;

/// Timeout for each step of the operator, in simulated time. It covers the faults that hit the step.
const STEP_TIMEOUT: Duration = Duration::from_secs(90);
const SCHEMA_CHANGE_INTERVAL: Duration = Duration::from_millis(500);
const RETRY_BACKOFF: Duration = Duration::from_millis(100);
/// A retention period that is longer than any run. After a crash, a replica keeps records for up to a 64th of
/// this period longer, which must be less than the time that the operator waits for retention.
const LONG_RETENTION_MS: u64 = 1_800_000;

/// Performs the scenario of a run.
pub(super) struct MirrorOperator {
    context: Arc<MirrorRunContext>,
    original: ClusterClients,
    standby: ClusterClients,
}

impl MirrorOperator {
    /// Runs the scenario under load, and returns the final logs. Fails if a step does not complete.
    pub(super) async fn run(context: Arc<MirrorRunContext>) -> Result<Vec<FinalLog>> {
        let (original, original_workload) = ClusterClients::new(context.clone(), SimCluster::Original)?;
        let (standby, standby_workload) = ClusterClients::new(context.clone(), SimCluster::Standby)?;
        let operator = Self { context, original, standby };
        let (original, standby) = (&operator.original, &operator.standby);
        operator.create_topics().await?;
        operator.retry("create the queue", async || original.create_queue().await).await?;
        operator.change_schemas(original).await?;
        let with_standby_load = async {
            operator.begin_period(Some(SimCluster::Original));
            operator.wait_for_writes(original).await?;
            operator.create_mirror(standby, false).await?;
            let load = Box::pin(standby.run(standby_workload)).map(anyhow::Ok);
            tokio::try_join!(biased; Box::pin(operator.run_scenario()), load)
        };
        let load = Box::pin(original.run(original_workload)).map(anyhow::Ok);
        tokio::try_join!(biased; Box::pin(with_standby_load), load)?;
        let logs = Box::pin(operator.read_final_logs()).await?;
        operator.drain_queue(&logs).await?;
        Ok(logs)
    }

    async fn run_scenario(&self) -> Result<()> {
        let (original, standby) = (&self.original, &self.standby);
        self.mirror_under_faults(original, standby).await?;
        match self.context.plan.scenario {
            MirrorScenario::Switchover => self.switch_over(standby, None).await?,
            MirrorScenario::Cancel(step) => self.switch_over(standby, Some(step)).await?,
            MirrorScenario::Failover => self.fail_over().await?,
            MirrorScenario::Retention => {
                self.let_retention_overtake().await?;
                self.switch_over(standby, None).await?;
            }
        }
        self.create_mirror(original, true).await?;
        self.mirror_under_faults(standby, original).await?;
        self.begin_period(Some(SimCluster::Standby));
        self.wait_for_writes(standby).await?;
        self.switch_over(original, None).await?;
        // Mirror once more, so that both clusters end with the same records.
        let request = pb::DeleteMirrorRequest { name: MIRROR_NAME.to_owned(), delete_topics: false };
        self.retry("delete the first mirror", async || {
            match standby.client.mirrors().delete_mirror(request.clone()).await {
                Err(error) if error.code() != ErrorCode::UnknownMirror => Err(error.into()),
                _ => Ok(()),
            }
        })
        .await?;
        self.create_mirror(standby, true).await?;
        self.context.stop.cancel();
        Ok(())
    }

    async fn create_topics(&self) -> Result<()> {
        for (name, partitions) in &self.context.plan.topics {
            let mut topic = NewTopic::new(*name).partitions(*partitions).replication_factor(BROKERS);
            topic = topic.config("retention_ms", LONG_RETENTION_MS).config("segment_bytes", 1 << 16);
            if *name == COMPACTED_TOPIC {
                topic = topic.config("cleanup_policy", "compact").config("min_cleanable_dirty_ratio", 0);
                topic = topic.config("delete_retention_ms", LONG_RETENTION_MS);
            }
            self.retry("create a topic", async || {
                match self.original.client.admin().create_topic(topic.clone()).await {
                    Err(error) if error.code() != ErrorCode::TopicExists => Err(error.into()),
                    _ => Ok(()),
                }
            })
            .await?;
        }
        Ok(())
    }

    /// Creates a mirror, and waits until all of its topics are being copied.
    async fn create_mirror(&self, target: &ClusterClients, failback: bool) -> Result<()> {
        self.context.state().target = target.cluster;
        let request = pb::CreateMirrorRequest {
            name: MIRROR_NAME.to_owned(),
            from: (1..=BROKERS).map(|id| target.cluster.other().grpc_address(id)).collect(),
            topics: self.context.plan.topics.iter().map(|(name, _)| (*name).to_owned()).collect(),
            replication_factor: Some(BROKERS),
            failback,
            schemas: true,
            ..Default::default()
        };
        self.retry("create the mirror", async || {
            if !self.describe(target).await.is_ok_and(|mirror| mirror.state == "active") {
                target.client.mirrors().create_mirror(request.clone()).await?;
            }
            Ok(())
        })
        .await?;
        self.retry("wait for the copies", async || {
            let listed = target.client.mirrors().list_read_only_topics(Default::default()).await?.topics;
            let copies = listed.iter().filter(|topic| topic.state == "mirrored").count();
            ensure!(copies == request.topics.len(), "{listed:?}, {:?}", self.describe(target).await?);
            Ok(())
        })
        .await?;
        self.retry("wait for the copy of the queue", async || target.require_paused_queue().await).await?;
        self.context.state().paused_queue = Some(target.cluster);
        Ok(())
    }

    /// Changes schemas under random faults. A switchover does not seal the source's registry, so every change must
    /// have a known outcome before this returns.
    async fn mirror_under_faults(&self, source: &ClusterClients, target: &ClusterClients) -> Result<()> {
        self.context.state().allows_random_faults = true;
        let end_faults = async {
            sleep(self.context.plan.mirroring_duration).await;
            self.context.state().allows_random_faults = false;
        };
        let changes = async {
            while self.context.state().allows_random_faults {
                target.check_registry_is_read_only().await;
                sleep(SCHEMA_CHANGE_INTERVAL).await;
                self.change_schemas(source).await?;
            }
            anyhow::Ok(())
        };
        tokio::join!(biased; end_faults, Box::pin(changes)).1
    }

    /// Registers a version. Every second call also deletes the previous version.
    async fn change_schemas(&self, source: &ClusterClients) -> Result<()> {
        let (subject, version) =
            self.retry("register a schema", async || source.register_schema().await).await?;
        if version.is_multiple_of(2) {
            let previous = (subject, version - 1);
            self.retry("delete a schema", async || source.delete_schema(&previous).await).await?;
        }
        Ok(())
    }

    /// Switches over to `target`. With `cancel_at`, cancels the first attempt at that step.
    async fn switch_over(&self, target: &ClusterClients, cancel_at: Option<SwitchoverStep>) -> Result<()> {
        let source = if target.cluster == SimCluster::Standby { &self.original } else { &self.standby };
        let offsets = self.offsets(source, HISTORY_TOPIC, Position::Latest).await?;
        self.retry("commit offsets", async || source.commit(RESUMING_GROUP, &offsets).await).await?;
        let committed_offset = offsets.first().copied().unwrap_or_default();
        let observe_steps = || {
            self.context.state().switchover =
                Some(SwitchoverProgress { committed_offset, reached: BTreeSet::new() });
        };
        self.wait_for_acknowledgements(source).await?;
        // The workers keep running, so acknowledgements after this point may miss the last copy.
        self.context.state().deliveries.copy_finished_to(target.cluster);
        self.context.state().paused_queue = None;
        self.begin_period(Some(target.cluster));
        observe_steps();
        if let Some(step) = cancel_at {
            tokio::select! {
                biased;
                () = self.wait_for_step(step) => {}
                result = self.promote(target) => result?,
            }
            if self.cancel_switchover(source, target).await? {
                self.wait_for_acknowledgements(source).await?;
                observe_steps();
            }
        }
        self.promote(target).await?;
        self.wait_for_writes(target).await?;
        let observed = self.context.state().switchover.take().map(|progress| progress.reached);
        ensure!(
            observed
                .is_some_and(|steps| SwitchoverStep::TO_PROMOTION.iter().all(|step| steps.contains(step))),
            "the simulator did not observe all steps of the switchover"
        );
        let copied =
            self.retry("fetch offsets", async || target.committed_offsets(RESUMING_GROUP).await).await?;
        if !copied.values().eq(&offsets) {
            self.context
                .report_violation(format!("offsets-copied: committed {offsets:?}, but copied {copied:?}"));
        }
        self.retry("list the schemas", async || target.check_schemas().await).await?;
        self.wait_for_acknowledgements(target).await
    }

    /// Waits until the cluster's queue has confirmed a new acknowledgement.
    async fn wait_for_acknowledgements(&self, clients: &ClusterClients) -> Result<()> {
        let count = || self.context.state().deliveries.finished_count(clients.cluster);
        let before = count();
        self.retry("wait for the queue", async || {
            ensure!(count() > before, "{:?} confirms no acknowledgement", clients.cluster);
            Ok(())
        })
        .await
    }

    /// Waits until the workers have acknowledged every record that the history topic has at the end.
    async fn drain_queue(&self, logs: &[FinalLog]) -> Result<()> {
        let records =
            logs.iter().filter(|log| log.topic == HISTORY_TOPIC).flat_map(|log| log.records.values());
        for value in records.filter_map(|record| record.value) {
            self.context.state().deliveries.expect_delivery(value);
        }
        self.retry("drain the queue", async || {
            self.original.process_queue().await?;
            self.context.state().deliveries.check_drained()
        })
        .await
    }

    async fn promote(&self, target: &ClusterClients) -> Result<()> {
        self.retry("switch over", async || {
            let mirror = self.describe(target).await?;
            if mirror.state == "active" {
                let request = pb::StartSwitchoverRequest { name: MIRROR_NAME.to_owned(), force: false };
                target.client.mirrors().start_switchover(request).await?;
            }
            ensure!(mirror.state == "promoted", "{mirror:?}");
            Ok(())
        })
        .await
    }

    async fn wait_for_step(&self, step: SwitchoverStep) {
        let is_reached = |progress: &SwitchoverProgress| progress.reached.contains(&step);
        while !self.context.state().switchover.as_ref().is_some_and(is_reached) {
            sleep(Duration::from_millis(1)).await;
        }
    }

    /// Returns true once the source accepts writes again, or false if the promotion came first.
    async fn cancel_switchover(&self, source: &ClusterClients, target: &ClusterClients) -> Result<bool> {
        let (since_ns, request) = (self.context.clock.now_ns(), mirror_request());
        // The first request is sent without delay, so that it arrives close to the chosen step.
        drop(target.client.mirrors().cancel_switchover(request.clone()).await);
        self.retry("cancel the switchover", async || {
            let mirror = self.describe(target).await?;
            match mirror.state.as_str() {
                "promoted" => return Ok(false),
                "switching" => _ = target.client.mirrors().cancel_switchover(request.clone()).await?,
                _ if self.has_written_since(source, since_ns) => return Ok(true),
                _ => {}
            }
            bail!("{mirror:?}")
        })
        .await
    }

    async fn fail_over(&self) -> Result<()> {
        self.context.state().requires_cut_link = true;
        self.wait_for_writes(&self.original).await?;
        self.begin_period(None);
        self.context.state().paused_queue = None;
        self.retry("fail over", async || {
            let mirror = self.describe(&self.standby).await?;
            if mirror.state != "promoted" {
                self.standby.client.mirrors().failover_mirror(mirror_request()).await?;
            }
            Ok(())
        })
        .await?;
        self.wait_for_writes(&self.standby).await?;
        self.wait_for_acknowledgements(&self.standby).await?;
        let import = async || self.standby.import_missing_schemas(&self.original).await;
        self.retry("import the missing schemas", import).await?;
        self.context.state().requires_cut_link = false;
        self.wait_for_writes(&self.original).await
    }

    /// Cuts the link until retention has deleted records that were not copied, and checks the reported loss.
    async fn let_retention_overtake(&self) -> Result<()> {
        let (source, target) = (&self.original, &self.standby);
        let offset = async |clients: &ClusterClients, position: Position| {
            let offsets = self.offsets(clients, EXPIRING_TOPIC, position).await?;
            offsets.first().copied().context("the topic has no partition")
        };
        let set_retention = async |retention_ms: u64| {
            let change = TopicChange::new(EXPIRING_TOPIC).config("retention_ms", retention_ms);
            self.retry("set the retention", async || {
                Ok(source.client.admin().alter_topic(change.clone()).await?)
            })
            .await
        };
        self.retry("wait for a copied record", async || {
            ensure!(offset(target, Position::Latest).await? > 0, "the copy is empty");
            Ok(())
        })
        .await?;
        self.context.state().requires_cut_link = true;
        set_retention(1_000).await?;
        // A fetch response that was sent before the cut can arrive after it, with the records up to this offset.
        let sent_end = offset(source, Position::Latest).await?;
        let (copied_end, min_start) = self
            .retry("wait for retention", async || {
                let start = offset(source, Position::Earliest).await?;
                let copied_end = offset(target, Position::Latest).await?;
                ensure!(
                    start > copied_end.max(sent_end),
                    "the source starts at {start}, and the copy ends at {copied_end}"
                );
                Ok((copied_end, start))
            })
            .await?;
        set_retention(LONG_RETENTION_MS).await?;
        self.context.state().requires_cut_link = false;
        self.retry("wait for the mirror to count the lost records", async || {
            let mirror = self.describe(target).await?;
            let lost: u64 = mirror.topics.iter().map(|topic| topic.lost_records).sum();
            let max_start = offset(source, Position::Earliest).await?;
            let expected = min_start - copied_end.max(sent_end)..=max_start.saturating_sub(copied_end);
            ensure!(
                expected.contains(&lost),
                "{expected:?} records are lost, but the mirror reports {mirror:?}"
            );
            Ok(())
        })
        .await
    }

    /// Reads every replica of both clusters, including the diverged topics.
    async fn read_final_logs(&self) -> Result<Vec<FinalLog>> {
        let original = &self.original;
        // The end offsets exclude open transactions and everything behind them, so wait until those have ended.
        for partition in 0..self.context.plan.partition_count(TRANSACTIONAL_TOPIC) {
            let write = async || original.write_last_record(TRANSACTIONAL_TOPIC, partition).await;
            let last = self.retry("write the last record", write).await?;
            self.retry("wait for open transactions", async || {
                let ends = original.offsets(TRANSACTIONAL_TOPIC, Position::Latest).await?;
                ensure!(ends.get(partition as usize) > Some(&last), "the stable offsets are {ends:?}");
                Ok(())
            })
            .await?;
        }
        let (mut logs, mut ends) = (Vec::new(), BTreeMap::<String, Vec<u64>>::new());
        for clients in [original, &self.standby] {
            let list = async || anyhow::Ok(clients.client.admin().metadata(Vec::new()).await?.topics);
            for topic in self.retry("list the topics", list).await? {
                if !ends.contains_key(&topic.name) {
                    ends.insert(
                        topic.name.clone(),
                        self.offsets(clients, &topic.name, Position::Latest).await?,
                    );
                }
                let partitions = (0..).zip(ends.get(&topic.name).into_iter().flatten());
                for ((partition, end), broker) in
                    partitions.flat_map(|at| (1..=BROKERS).map(move |id| (at, id)))
                {
                    let (cluster, topic, records) = (clients.cluster, topic.name.clone(), BTreeMap::new());
                    let log = FinalLog { cluster, broker, topic, partition, start: 0, end: *end, records };
                    logs.push(
                        self.retry("read a replica", async || log.clone().read(&clients.client).await)
                            .await?,
                    );
                }
            }
        }
        self.retry("describe the last mirror", async || self.describe(&self.standby).await).await?;
        let diverged: Vec<_> = ends.keys().filter(|name| name.contains(DIVERGED_SEPARATOR)).collect();
        if diverged.is_empty() == (self.context.plan.scenario == MirrorScenario::Failover) {
            self.context.report_violation(format!(
                "diverged-only-after-failover: the diverged topics are {diverged:?}"
            ));
        }
        Ok(logs)
    }

    /// Describes the mirror. Nothing in a run justifies a stopped topic, and only retention justifies a loss.
    async fn describe(&self, target: &ClusterClients) -> Result<pb::Mirror> {
        let mirror = target.client.mirrors().describe_mirror(mirror_request()).await?;
        for topic in &mirror.topics {
            if topic.state == "stopped" || (topic.lost_records > 0 && topic.topic != EXPIRING_TOPIC) {
                self.context
                    .report_violation(format!("mirror-healthy: {:?} reports {topic:?}", target.cluster));
            }
        }
        Ok(mirror)
    }

    /// Waits until the cluster has acknowledged new writes to every partition.
    async fn wait_for_writes(&self, clients: &ClusterClients) -> Result<()> {
        let (since_ns, before) = (self.context.clock.now_ns(), clients.progress.snapshot());
        self.retry(&format!("wait for writes to {:?}", clients.cluster), async || {
            let now = clients.progress.snapshot();
            let idle = (now.idle_partitions(&before), now.idle_workers(&before));
            ensure!(idle.0.is_empty() && idle.1.is_empty(), "no progress: {idle:?}");
            ensure!(self.has_written_since(clients, since_ns), "a topic has not acknowledged a write");
            Ok(())
        })
        .await
    }

    /// Returns true if every partition in the ledger has acknowledged a write that was sent after `since_ns`.
    fn has_written_since(&self, clients: &ClusterClients, since_ns: u64) -> bool {
        let state = self.context.state();
        let recent = state.ledger.writes.values().rev().take_while(|write| write.invoked_ns > since_ns);
        let acknowledged =
            recent.filter(|write| write.cluster == clients.cluster && write.acknowledged_ns().is_some());
        let mut topics = self.context.plan.topics.iter().filter(|(name, _)| *name != HISTORY_TOPIC);
        topics.all(|(name, partitions)| {
            acknowledged
                .clone()
                .any(|write| write.topic == *name && write.partitions.len() == *partitions as usize)
        })
    }

    fn begin_period(&self, cluster: Option<SimCluster>) {
        let start_ns = self.context.clock.now_ns();
        self.context.state().ledger.periods.push(WriterPeriod { start_ns, cluster });
    }

    async fn offsets(&self, clients: &ClusterClients, topic: &str, position: Position) -> Result<Vec<u64>> {
        self.retry("list offsets", async || clients.offsets(topic, position).await).await
    }

    /// Repeats `attempt` until it succeeds. After [`STEP_TIMEOUT`], fails with the last error.
    async fn retry<T>(&self, step: &str, attempt: impl AsyncFn() -> Result<T>) -> Result<T> {
        self.context.trace.record(format_args!("operator: {step}"));
        let mut last_error = anyhow!("no response");
        let attempts = async {
            loop {
                match Box::pin(attempt()).await {
                    Ok(value) => return value,
                    Err(error) => last_error = error,
                }
                sleep(RETRY_BACKOFF).await;
            }
        };
        let result = timeout(STEP_TIMEOUT, attempts).await;
        result.map_err(|_| anyhow!("the operator could not {step} within {STEP_TIMEOUT:?}: {last_error:#}"))
    }
}

fn mirror_request() -> pb::MirrorRequest {
    pb::MirrorRequest { name: MIRROR_NAME.to_owned() }
}
