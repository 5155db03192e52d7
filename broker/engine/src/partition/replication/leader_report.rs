//! Reports to the metadata group which partitions this broker leads, and in which epoch.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::metadata::command::{Command, LeaderReport};
use crate::metadata::image::MetadataImage;
use crate::partition::manager_context::PartitionManagerContext;
use crate::partition::replica::Replica;
use crate::runtime::TaskSubject;

/// How long reports are batched, because elections come in bursts when a broker fails.
const BATCH_DELAY: Duration = Duration::from_millis(5);
/// Interval between checks of the active replicas, which find failed reports and changes to the image.
const SCAN_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum number of reports in one proposal.
const MAX_REPORTS_PER_PROPOSAL: usize = 2000;
/// Timeout for one proposal, after which it is retried.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(3);
const TASK: &str = "reporting partition leaders";

/// Reports leadership changes until `stop` is cancelled.
pub(crate) async fn run(shared: Arc<PartitionManagerContext>, stop: CancellationToken) {
    let mut next_scan = Instant::now();
    let (mut active, mut scanned_image) = (shared.groups.active_groups(), shared.metadata.image());
    loop {
        let changed = shared.leadership_changed.notified();
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            () = changed => tokio::time::sleep(BATCH_DELAY).await,
            () = tokio::time::sleep_until(next_scan) => {}
        }
        let (mut groups, image) = (shared.take_changed_leaders(), shared.metadata.image());
        if Instant::now() >= next_scan {
            next_scan = Instant::now() + SCAN_INTERVAL;
            groups.extend(active.take());
            groups.extend(image.groups_changed_since(&scanned_image));
            scanned_image = image.clone();
        }
        let replicas = groups.into_iter().filter_map(|group| shared.replicas.get_by_group(group));
        let mut reports: Vec<LeaderReport> =
            replicas.filter_map(|replica| pending_report(&replica, &image)).collect();
        // A group stays active until the image shows its leader.
        reports.iter().for_each(|report| active.activate(report.group));
        reports.truncate(MAX_REPORTS_PER_PROPOSAL);
        if reports.is_empty() {
            shared.tasks.failures().clear(TASK, TaskSubject::Broker);
            continue;
        }
        let count = reports.len();
        let result = shared.metadata.propose(Command::ReportLeaders(reports), PROPOSE_TIMEOUT).await;
        shared.tasks.failures().record(TASK, TaskSubject::Broker, &result);
        match result {
            Ok(_) => tracing::debug!(count, "reported partition leaders"),
            Err(error) => {
                tracing::debug!(count, error = %error, "failed to report partition leaders, will retry")
            }
        }
    }
}

/// Returns a report if this replica is the leader and the image does not show that yet. After an unclean start, the
/// report tells the followers that they need not skip offsets, so it waits for the gap.
fn pending_report(replica: &Replica, image: &MetadataImage) -> Option<LeaderReport> {
    if !replica.is_leader() || replica.core().may_lack_records.load(std::sync::atomic::Ordering::Acquire) {
        return None;
    }
    let (_, partition) = image.group(replica.group())?;
    let report =
        LeaderReport { group: replica.group(), replica: replica.id(), epoch: replica.leader_epoch() };
    let known = partition.leader == Some(report.replica) && partition.leader_epoch == report.epoch;
    let stale = partition.leader_epoch > report.epoch || partition.replica(report.replica).is_none();
    (!known && !stale).then_some(report)
}
