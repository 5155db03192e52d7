//! `ReplicaScrubber`: the access of one pass to one replica's files, and the reporting of what it finds.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use partition_log::{LogError, LogReader, SegmentInfo};
use wire::ids::Offset;

use super::pass::{ScrubError, ScrubPass};
use super::replica_damage::DamagedSegment;
use super::report::{FindingState, ScrubFinding};
use crate::partition::apply::replica_log::ReplicaLog;
use crate::partition::manager_context::PartitionManagerContext;
use crate::runtime::DiskWork;
use crate::runtime::InternalBrokerEvent;

pub(super) struct ReplicaScrubber<'a> {
    pub shared: &'a Arc<PartitionManagerContext>,
    pub pass: &'a ScrubPass,
    pub log: Arc<ReplicaLog>,
    /// Valid until the replica installs a snapshot.
    pub reader: Arc<LogReader>,
}

impl<'a> ReplicaScrubber<'a> {
    pub(super) fn new(
        shared: &'a Arc<PartitionManagerContext>,
        pass: &'a ScrubPass,
        log: Arc<ReplicaLog>,
    ) -> Self {
        Self { shared, pass, reader: log.reader(), log }
    }

    /// Runs blocking work while no flush, snapshot installation or removal changes the replica's files.
    pub(super) async fn with_files<T: Send + 'static>(
        &self,
        work: impl FnOnce(&ReplicaLog) -> Result<T, LogError> + Send + 'static,
    ) -> Result<T, ScrubError> {
        let _files = self.pass.wait(self.log.files.lock()).await?;
        let is_open = self.shared.log(self.log.group()).is_some_and(|log| Arc::ptr_eq(&log, &self.log));
        if !is_open
            || !Arc::ptr_eq(&self.reader, &self.log.reader())
            || self.log.ensure_no_fatal_error().is_err()
        {
            return Err(ScrubError::Interrupted);
        }
        let log = self.log.clone();
        let result = self.shared.env.disk_scheduler.run(DiskWork::Scrub, move || work(&log)).await;
        result.map_err(|error| self.storage_error(&error))
    }

    pub(super) fn storage_error(&self, error: &(dyn std::error::Error + 'static)) -> ScrubError {
        ScrubError::from_storage(&self.shared.env.fatal, error)
    }

    pub(super) fn segment(&self, base: Offset) -> Option<SegmentInfo> {
        self.reader.segment_from(base).filter(|segment| segment.base == base)
    }

    /// Records the state of a damaged segment.
    pub(super) fn report_segment(&self, segment: &SegmentInfo, finding: ScrubFinding, is_altered: bool) {
        let file = relative_path(self.shared, &segment.log_file(&self.log.env.identity.dir));
        let finding = ScrubFinding { file, ..finding };
        if finding.state().is_resolved() {
            report(self.shared, Some(&self.log), finding);
            return self.clear(segment.base);
        }
        let previous =
            self.log.damage.confirm(segment.base, DamagedSegment { finding: finding.clone(), is_altered });
        if previous.as_ref() != Some(&finding) {
            report(self.shared, Some(&self.log), finding);
        }
    }

    /// Records that a segment is intact or gone.
    pub(super) fn clear(&self, base: Offset) {
        if self.log.damage.clear(base) && !self.log.damage.is_confirmed() {
            // The replica may now open, and compaction may continue.
            self.shared.corruption_found.notify_one();
            self.shared.compaction_requested.notify_one();
        }
    }
}

pub(super) fn relative_path(shared: &PartitionManagerContext, path: &Path) -> String {
    path.strip_prefix(&shared.root).unwrap_or(path).display().to_string()
}

/// Adds the broker and the partition to a finding.
pub(super) fn locate(
    shared: &PartitionManagerContext,
    log: Option<&ReplicaLog>,
    finding: ScrubFinding,
) -> ScrubFinding {
    let image = shared.metadata.image();
    let found = log.and_then(|log| image.group(log.group()));
    let (topic, partition) =
        found.map(|(topic, partition)| (topic.name.clone(), partition.index.0)).unwrap_or_default();
    ScrubFinding { broker: shared.broker.0, topic, partition, ..finding }
}

/// Logs a finding, and remembers it if it is resolved.
pub(super) fn report(shared: &PartitionManagerContext, log: Option<&ReplicaLog>, finding: ScrubFinding) {
    let finding = locate(shared, log, finding);
    let ScrubFinding { file, reason, .. } = &finding;
    let partition = log.map(|_| format!("{}/{}", finding.topic, finding.partition));
    tracing::warn!(
        partition,
        file,
        offsets = finding.offsets_text(),
        state = finding.state().name(),
        reason,
        "found damaged data"
    );
    let probe = log.map_or_else(|| shared.env.probe.for_replica(0, 0), |log| log.env.probe.clone());
    probe.emit(|replica| InternalBrokerEvent::DamageFound {
        replica,
        file: file.clone(),
        reason: reason.clone(),
    });
    if finding.state().is_resolved() {
        shared.scrub.record_repair(finding);
    }
}

/// Reports files that were repaired without another copy.
pub(super) fn report_rewritten(
    shared: &PartitionManagerContext,
    log: Option<&ReplicaLog>,
    paths: &[PathBuf],
) {
    for path in paths {
        let finding = ScrubFinding::new(FindingState::Repaired, "the file was missing, outdated or corrupt");
        report(shared, log, ScrubFinding { file: relative_path(shared, path), ..finding });
    }
}
