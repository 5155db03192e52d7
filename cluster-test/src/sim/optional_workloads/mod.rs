//! The workloads that the seed or `--workloads` selects. Each creates its topic before the faults start, and
//! runs on every client machine. After the faults, it must complete each kind of its operations again.

mod crons;
pub(super) mod erasure;
mod partition_growth;
mod schemas;
mod share_groups;
mod share_session;
mod tiered_storage;
mod tiered_topic;
pub(super) mod unclean_recovery;
pub(super) mod workload_client;

use std::time::Duration;

use anyhow::{Result, anyhow};
use client::ClientConfig;
use futures::FutureExt as _;
use futures::future::{LocalBoxFuture, join_all};
use tokio::time::timeout;

use self::crons::CronWorkload;
use self::erasure::ErasureWorkload;
use self::partition_growth::PartitionGrowthWorkload;
use self::schemas::SchemaWorkload;
use self::share_groups::ShareGroupWorkload;
use self::tiered_storage::TieredStorageWorkload;
use self::workload_client::WorkloadClient;
use super::remote_storage::SimBucket;
use super::run_phase_signals::RunPhaseSignals;
use super::trace::Trace;
use super::workload_kind::WorkloadKind;

/// First worker ID of the workloads, and the number of IDs for each of them.
const FIRST_WORKER: u32 = 300_000;
const WORKERS_PER_KIND: u32 = 100;
/// Worker numbers within a workload. The lower ones belong to the client machines.
const SETUP_WORKER: u32 = 98;
const FINAL_WORKER: u32 = 99;
/// Timeout for all final checks of a workload, in simulated time.
const FINISH_TIMEOUT: Duration = Duration::from_secs(150);

/// The parts of a run that the optional workloads use.
pub(super) struct WorkloadContext<'a> {
    pub(super) selected: &'a [WorkloadKind],
    pub(super) signals: &'a RunPhaseSignals,
    pub(super) trace: &'a Trace,
    pub(super) bucket: &'a SimBucket,
    /// Returns the client configuration for a worker ID.
    pub(super) client_config: Box<dyn Fn(u32) -> ClientConfig + 'a>,
}

/// The state of the optional workloads, which all client machines share.
#[derive(Debug, Default)]
pub(super) struct OptionalWorkloads {
    schemas: SchemaWorkload,
    share_groups: ShareGroupWorkload,
    partition_growth: PartitionGrowthWorkload,
    tiered_storage: TieredStorageWorkload,
    crons: CronWorkload,
    erasure: ErasureWorkload,
}

impl OptionalWorkloads {
    /// Creates the topics and groups of the selected workloads.
    pub(super) async fn set_up(&self, context: &WorkloadContext<'_>) {
        for_each_selected(context, SETUP_WORKER, async |kind, client| match kind {
            WorkloadKind::Schemas => SchemaWorkload::set_up(client).await,
            WorkloadKind::ShareGroups => ShareGroupWorkload::set_up(client).await,
            WorkloadKind::PartitionGrowth => self.partition_growth.set_up(client).await,
            WorkloadKind::Erasure => ErasureWorkload::set_up(client).await,
            WorkloadKind::Crons => self.crons.set_up(client).boxed_local().await,
            WorkloadKind::TieredStorage => Box::pin(self.tiered_storage.set_up(client, context.bucket)).await,
        })
        .await;
    }

    /// Runs the clients of one machine until the run stops them.
    pub(super) async fn run(&self, context: &WorkloadContext<'_>, machine: u32) {
        let workloads = for_each_selected(context, machine, async |kind, client| match kind {
            WorkloadKind::Schemas => self.schemas.run(client).await,
            WorkloadKind::ShareGroups => self.share_groups.run(client).await,
            WorkloadKind::PartitionGrowth => self.partition_growth.run(client).await,
            WorkloadKind::Erasure => self.erasure.run(client).boxed_local().await,
            WorkloadKind::Crons => CronWorkload::run(client).boxed_local().await,
            WorkloadKind::TieredStorage if machine > 0 => Ok(()),
            WorkloadKind::TieredStorage => self.tiered_storage.run(client).boxed_local().await,
        });
        context.signals.stop.run_until_cancelled(workloads).await;
    }

    /// Runs the progress checks and the final checks on a healthy cluster.
    pub(super) async fn finish(&self, context: &WorkloadContext<'_>) {
        for_each_selected(context, FINAL_WORKER, async |kind, client| {
            let checks = match kind {
                WorkloadKind::Schemas => self.schemas.finish(client).boxed_local(),
                WorkloadKind::ShareGroups => self.share_groups.finish(client).boxed_local(),
                WorkloadKind::PartitionGrowth => self.partition_growth.finish(client).boxed_local(),
                WorkloadKind::Erasure => self.erasure.finish(client).boxed_local(),
                WorkloadKind::Crons => self.crons.finish(client).boxed_local(),
                WorkloadKind::TieredStorage => self.tiered_storage.finish(client).boxed_local(),
            };
            let summary = timeout(FINISH_TIMEOUT, checks)
                .await
                .map_err(|_| anyhow!("the final checks timed out"))??;
            context.trace.record(format_args!("{}: {summary}", kind.name()));
            Ok(())
        })
        .await;
    }
}

/// Runs one phase of all selected workloads concurrently, and reports their errors as violations.
fn for_each_selected<'a>(
    context: &'a WorkloadContext<'a>,
    worker: u32,
    phase: impl AsyncFn(WorkloadKind, &WorkloadClient) -> Result<()> + 'a,
) -> LocalBoxFuture<'a, ()> {
    Box::pin(async move {
        let (kinds, phase) = (context.selected, &phase);
        let runs = kinds.iter().map(|&kind| async move {
            let config = (context.client_config)(FIRST_WORKER + kind as u32 * WORKERS_PER_KIND + worker);
            let run = async { Box::pin(phase(kind, &WorkloadClient::new(config)?)).await };
            if let Err(error) = run.await {
                context.trace.record(format_args!("{} failed: {error:#}", kind.name()));
                context.signals.report_violation(format!("{}: {error:#}", kind.name()));
            }
        });
        join_all(runs).await;
    })
}
