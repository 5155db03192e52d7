//! Reports to the metadata group which partitions this broker leads, and in which epoch.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::replica::Replica;
use super::shared::Shared;
use crate::metadata::command::{Command, LeaderReport};
use crate::metadata::image::MetadataImage;

/// How long reports are batched, because elections come in bursts when a broker fails.
const GATHER: Duration = Duration::from_millis(5);
/// Interval between checks of all replicas, in case a notification was missed.
const LOOK_EVERY: Duration = Duration::from_millis(500);
/// Maximum number of reports in one proposal.
const BATCH_MAX: usize = 2000;
/// Timeout for one proposal, after which it is retried.
const PROPOSE_WITHIN: Duration = Duration::from_secs(3);

/// Reports leadership changes until `stop` is cancelled.
pub(crate) async fn run(shared: Arc<Shared>, stop: CancellationToken) {
    let mut look_at = Instant::now();
    loop {
        let changed = shared.leadership.notified();
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            () = changed => tokio::time::sleep(GATHER).await,
            () = tokio::time::sleep_until(look_at) => {}
        }
        let named = shared.take_leaders();
        let replicas = if Instant::now() >= look_at {
            look_at = Instant::now() + LOOK_EVERY;
            shared.table.by_group()
        } else {
            named.into_iter().filter_map(|group| shared.table.of_group(group)).collect()
        };
        let image = shared.metadata.image();
        let reports: Vec<LeaderReport> =
            replicas.iter().filter_map(|replica| due(replica, &image)).take(BATCH_MAX).collect();
        if reports.is_empty() {
            continue;
        }
        let count = reports.len();
        match shared.metadata.propose(Command::ReportLeaders(reports), PROPOSE_WITHIN).await {
            Ok(_) => tracing::debug!(count, "reported partition leaders"),
            Err(error) => {
                tracing::debug!(count, error = %error, "failed to report partition leaders, will retry")
            }
        }
    }
}

/// Returns a report if this replica is the leader and the image does not show that yet.
fn due(replica: &Replica, image: &MetadataImage) -> Option<LeaderReport> {
    if !replica.is_leader() {
        return None;
    }
    let (_, partition) = image.group(replica.group())?;
    let report =
        LeaderReport { group: replica.group(), replica: replica.id(), epoch: replica.leader_epoch() };
    let known = partition.leader == Some(report.replica) && partition.leader_epoch == report.epoch;
    let stale = partition.leader_epoch > report.epoch || partition.replica(report.replica).is_none();
    (!known && !stale).then_some(report)
}
