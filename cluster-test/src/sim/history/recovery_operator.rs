//! Runs `cluster recover` and `partition recover --all`, and records what they report.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Result, ensure};
use client::{Client, ClientConfig};
use futures::future::join_all;
use tokio::time::{Instant, sleep};
use wire::pb;

use super::ledger::RecordLedger;
use super::workload;
use crate::sim::optional_workloads::workload_client::{WorkloadClient, retry};
use crate::sim::trace::Trace;

/// The time that brokers get to restart after a recovery of the metadata.
const RESTART_TIME: Duration = Duration::from_secs(2);
const HEALTH_TIMEOUT: Duration = Duration::from_secs(90);

pub(super) struct RecoveryOperator {
    trace: Trace,
    /// The steps and reports of the disaster so far, which accompany a finding.
    pub(super) notes: RefCell<Vec<String>>,
    /// True if a recovery has reported that metadata may be missing.
    pub(super) may_lack_metadata: Cell<bool>,
}

impl RecoveryOperator {
    pub(super) fn new(trace: Trace) -> Self {
        Self { trace, notes: RefCell::default(), may_lack_metadata: Cell::new(false) }
    }

    pub(super) fn note(&self, text: String) {
        self.trace.record(format_args!("disaster: {text}"));
        self.notes.borrow_mut().push(text);
    }

    /// Recovers the metadata if it has lost its majority, and waits until it accepts a change.
    pub(super) async fn recover_metadata(&self, client: &WorkloadClient, running: &[u32]) -> Result<()> {
        let admin = client.sdk.admin();
        retry(async || {
            let plan = admin
                .recover_cluster(pb::RecoverClusterRequest { dry_run: true, ..Default::default() })
                .await;
            if let Ok(plan) = &plan {
                let is_reached = |id| plan.living.contains(id) && !plan.gone.contains(id);
                ensure!(running.iter().all(is_reached), "brokers {running:?} run, but the plan is {plan:?}");
                let request =
                    pb::RecoverClusterRequest { gone: plan.gone.clone(), accepts_loss: true, dry_run: false };
                // A request can take effect although it fails.
                let report = admin.recover_cluster(request).await.unwrap_or_else(|_| plan.clone());
                self.note(format!(
                    "metadata recovered from broker {}, missing {}",
                    report.survivor, report.missing
                ));
                self.may_lack_metadata.set(self.may_lack_metadata.get() || report.missing != "nothing");
                sleep(RESTART_TIME).await;
            }
            let changed = workload::try_change_metadata(client).await;
            changed.map_err(|error| error.context(format!("the dry run of the recovery returned {plan:?}")))
        })
        .await
    }

    /// Recovers the partitions that need it and allow it. Fails unless the cluster was already healthy.
    pub(super) async fn recover_partitions(
        &self,
        client: &WorkloadClient,
        ledger: &RecordLedger,
    ) -> Result<()> {
        // The status waits for elections, which takes longer than other requests may.
        let patient = Client::start(ClientConfig { request_timeout_ms: 10_000, ..client.config.clone() })?;
        let admin = patient.admin();
        let status = admin.cluster_status(pb::ClusterStatusRequest {}).await?;
        let offline = status.leaderless.into_iter().chain(status.without_majority);
        let mut partitions: BTreeSet<_> = offline.map(|found| (found.topic, found.partition)).collect();
        // The status can still list leaders that are gone.
        for topic in admin.metadata(Vec::new()).await?.topics {
            partitions.extend(topic.partitions.iter().map(|found| (topic.name.clone(), found.partition)));
        }
        let recoveries = partitions
            .iter()
            .map(|(topic, partition)| self.recover_partition(client, ledger, topic, *partition));
        let results = join_all(recoveries).await;
        let errors = Vec::from_iter(results.into_iter().filter_map(|result| Some(result.err()?.to_string())));
        ensure!(
            status.verdict == "healthy" && errors.is_empty(),
            "the cluster is {}: {:?}; failed recoveries: {errors:?}",
            status.verdict,
            status.reasons
        );
        Ok(())
    }

    pub(super) async fn recover_until_healthy(
        &self,
        client: &WorkloadClient,
        ledger: &RecordLedger,
    ) -> Result<()> {
        let deadline = Instant::now() + HEALTH_TIMEOUT;
        loop {
            let result = self.recover_partitions(client, ledger).await;
            if result.is_ok() || Instant::now() >= deadline {
                return result;
            }
            client.sleep_ms(1_000..2_000).await;
        }
    }

    async fn recover_partition(
        &self,
        client: &WorkloadClient,
        ledger: &RecordLedger,
        topic: &str,
        partition: u32,
    ) -> Result<()> {
        let admin = client.sdk.admin();
        let request = |dry_run| pb::RecoverPartitionRequest {
            topic: topic.to_owned(),
            partition,
            accepts_loss: true,
            dry_run,
            if_needed: true,
        };
        let plan = admin.recover_partition(request(true)).await?;
        if plan.needless {
            return Ok(());
        }
        let mut earlier = ledger.required();
        earlier.retain(|location, _| location.topic == topic && location.partition == partition);
        let result = admin.recover_partition(request(false)).await;
        // If a response is lost, the request fails or its retry is needless, and only the plan is known.
        let report = result.as_ref().ok().filter(|report| !report.needless);
        let (verb, report) = report.map_or(("possibly recovered", &plan), |report| ("recovered", report));
        self.note(format!(
            "{topic}/{partition} {verb} from broker {}, end {}, missing {}",
            report.survivor, report.end_offset, report.missing
        ));
        ledger.on_partition_recovered(&earlier, report);
        Ok(result.map(drop)?)
    }
}
