//! The background scrub: verifies each replica once per interval, as slowly as that allows.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use disk::locked;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::failed_steps::{FailedScrubSteps, ScrubStep};
use super::pass::ScrubPass;
use super::replica_scrub::{REPLICA_COST_BYTES, ReplicaScrubKind};
use super::report::ScrubOptions;
use super::scrubber::ReplicaScrubber;
use super::{broker_files, progress_file, repair_queue};
use crate::metadata::feature_level;
use crate::partition::apply::replica_log::ReplicaLog;
use crate::partition::manager_context::PartitionManagerContext;

/// The maximum interval between checks for replicas that are due, and the delay after startup.
const MAX_PAUSE: Duration = Duration::from_secs(60);
const MIN_BYTES_PER_SECOND: u64 = 512 << 10;
/// How often the position of a running scrub is stored.
const SAVE_INTERVAL: Duration = Duration::from_secs(30);

/// Runs the background scrub and the repairs until `stop` is cancelled.
pub(crate) async fn run(shared: Arc<PartitionManagerContext>, stop: CancellationToken) {
    if let Ok(id) = broker_files::lock_file_id(&shared).await {
        shared.scrub.lock_file_id.get_or_init(|| id);
    }
    let enabled = async {
        drop(shared.ready.subscribe().wait_for(|ready| *ready).await);
        drop(
            shared
                .metadata
                .watch_topology()
                .wait_for(|image| image.feature_level >= feature_level::SCRUB)
                .await,
        );
    };
    if stop.run_until_cancelled(enabled).await.is_none() {
        return;
    }
    progress_file::load(&shared).await;
    let scrub_periodically = async {
        let mut corrupt_reads = BTreeMap::new();
        // With periodic scrubs off, only a corrupt read from the WAL starts one.
        let interval_ms = shared.storage.scrub_interval_ms.unwrap_or(u64::MAX);
        let mut failed = FailedScrubSteps::new(shared.tasks.failures(), pause(interval_ms));
        while stop.run_until_cancelled(sleep(pause(interval_ms))).await.is_some() {
            let is_wal_damaged =
                std::mem::replace(&mut corrupt_reads, shared.wal.corrupt_reads()) != corrupt_reads;
            Box::pin(scrub_due(&shared, interval_ms, is_wal_damaged, &mut failed, &stop)).await;
        }
    };
    tokio::join!(scrub_periodically, Box::pin(repair_queue::run(&shared, stop.clone())));
}

fn pause(interval_ms: u64) -> Duration {
    MAX_PAUSE.min(Duration::from_millis(interval_ms / 4))
}

async fn scrub_due(
    shared: &Arc<PartitionManagerContext>,
    interval_ms: u64,
    is_wal_damaged: bool,
    failed: &mut FailedScrubSteps<'_>,
    stop: &CancellationToken,
) {
    // A time in the future comes from a wrong clock.
    let is_due = |last_ms: i64| shared.groups.peers().time().now_ms().abs_diff(last_ms) >= interval_ms;
    let is_replica_due = |log: &Arc<ReplicaLog>| is_due(shared.scrub.progress_of(log).scrubbed_ms);
    let are_broker_files_due = is_wal_damaged || is_due(locked(&shared.scrub.stored).broker_files_ms);
    let mut due: Vec<_> = shared.logs().into_iter().filter(is_replica_due).collect();
    if due.is_empty() && !are_broker_files_due && failed.next_retry().is_none() {
        return;
    }
    due.sort_by_cached_key(|log| shared.scrub.progress_of(log).scrubbed_ms);
    let size = |log: &Arc<ReplicaLog>| log.lock().log.size_bytes();
    let cost = shared.wal.pressure().outstanding
        + shared.logs().iter().map(|log| size(log) + 2 * REPLICA_COST_BYTES).sum::<u64>();
    let rate = (cost.saturating_mul(2_000) / interval_ms)
        .max(MIN_BYTES_PER_SECOND)
        .min(shared.storage.scrub_bytes_per_second.unwrap_or(u64::MAX));
    let pass = Arc::new(ScrubPass::new(
        ScrubOptions::default(),
        Some(rate),
        due.iter().map(size).sum(),
        stop.child_token(),
    ));
    *locked(&shared.scrub.background) = Some(pass.clone());
    // The pass can take days, and must not keep the files of removed replicas open.
    let due: Vec<_> = due.into_iter().map(|log| ScrubStep::Replica(log.group())).collect();
    let mut steps = are_broker_files_due
        .then_some(ScrubStep::BrokerFiles)
        .into_iter()
        .chain(due)
        .chain([ScrubStep::ProgressFile]);
    let scrub = async {
        while let Some(step) = failed.next_retry().or_else(|| steps.next()) {
            let result = match step {
                ScrubStep::BrokerFiles => broker_files::scrub(shared, &pass).await,
                ScrubStep::Replica(group) => match shared.log(group).filter(is_replica_due) {
                    Some(log) => {
                        ReplicaScrubber::new(shared, &pass, log).scrub(ReplicaScrubKind::Background).await
                    }
                    None => Ok(()),
                },
                ScrubStep::ProgressFile => progress_file::save(shared).await,
            };
            failed.record(step, &result, Duration::from_secs(cost / rate));
            pass.record(result);
        }
        pass.stop.cancel();
    };
    let save_periodically = async {
        while pass.wait(sleep(SAVE_INTERVAL)).await.is_ok() {
            pass.record(progress_file::save(shared).await);
        }
    };
    tokio::join!(scrub, save_periodically);
    locked(&pass.progress).is_running = false;
}
