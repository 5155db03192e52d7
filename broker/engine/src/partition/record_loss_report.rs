//! Reports to the metadata group which consumer groups lose records when the log start moves.

use std::time::Duration;

use futures::future::join_all;
use wire::ids::Offset;

use super::replica::Replica;
use crate::group::ReportedLogStart;
use crate::metadata::command::Command;
use crate::metadata::feature_level;

/// How long a removal waits for the report. Freeing disk space must not depend on the metadata group.
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);
/// A topic with more groups gets one report for all of them. That report is less exact, because the brokers' clocks
/// decide whether a commit preceded it.
const MAX_PER_GROUP_REPORTS: usize = 100;

impl Replica {
    /// Adds the records below `log_start` to the total of each group that has not committed them. The leader calls this before it
    /// proposes the removal: afterwards a consumer could reset its offset and commit first.
    pub(crate) async fn report_lost_records(&self, log_start: Offset) {
        let (metadata, partition, time_ms) =
            (&self.core().metadata, self.topic_partition(), self.core().cluster_time_ms());
        let image = metadata.image();
        if image.feature_level < feature_level::GROUP_LOSSES || metadata.quorum().lost_for.is_some() {
            return;
        }
        let groups = || image.consumer_groups.with_offsets_in(partition.topic);
        let commands = if image.feature_level >= feature_level::CLUSTER_LIMITS
            && groups().nth(MAX_PER_GROUP_REPORTS).is_some()
        {
            vec![Command::ReportLogStart(partition, ReportedLogStart { log_start, time_ms })]
        } else {
            // The image may be stale. The state machine checks the committed offset again.
            let lagging = groups().filter(|(_, entry)| {
                entry.committed(partition).is_some_and(|committed| committed.offset < log_start)
            });
            lagging.map(|(id, _)| Command::record_loss(id.clone(), partition, log_start, time_ms)).collect()
        };
        let reports = commands.into_iter().map(|command| metadata.propose(command, REPORT_TIMEOUT));
        if let Some(error) = join_all(reports).await.into_iter().find_map(Result::err) {
            tracing::warn!(partition = %self.name(), %error, "failed to report records that were deleted before they were consumed; a consumer group's \
                 count of lost records may be too low");
        }
    }
}
