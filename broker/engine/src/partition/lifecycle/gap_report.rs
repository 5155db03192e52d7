//! Reports the gaps in the offsets of local replicas to the metadata group.

use std::sync::Arc;
use std::time::Duration;

use wire::ids::RaftGroupId;

use crate::metadata::command::Command;
use crate::metadata::feature_level;
use crate::partition::manager_context::PartitionManagerContext;

const MAX_REPLICAS_PER_REPORT: usize = 1_000;
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// Runs until the WAL is closed.
pub(crate) async fn run(shared: Arc<PartitionManagerContext>) {
    let mut images = shared.metadata.watch_topology();
    if images.wait_for(|image| image.feature_level >= feature_level::OFFSET_GAPS).await.is_err() {
        return;
    }
    loop {
        let report = Command::ReportOffsetGaps(shared.unreported_gaps.take(MAX_REPLICAS_PER_REPORT).await);
        // Without fsync, the metadata could otherwise list a gap that the log loses.
        if shared.wal.wait_durable().await.is_err() {
            return;
        }
        loop {
            let result = shared.metadata.propose(report.clone(), PROPOSE_TIMEOUT).await;
            shared.tasks.failures().record("reporting skipped offsets", RaftGroupId::METADATA, &result);
            if result.is_ok() {
                break;
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }
}
