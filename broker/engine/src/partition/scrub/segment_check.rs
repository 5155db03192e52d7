//! Checks one segment: verifies its files, compares it with the other replicas, and has it repaired.

use disk::locked;
use futures::future::BoxFuture;
use partition_log::{SegmentDamage, SegmentInfo};
use wire::ids::Offset;

use super::comparison::SegmentComparison;
use super::copies::RecordSource;
use super::pass::ScrubError;
use super::report::{FindingState, ScrubFinding};
use super::scrubber::{ReplicaScrubber, report_rewritten};
use super::segment_repair::RepairGoal;
use crate::runtime::DiskWork;
use crate::runtime::format_error_chain;

/// The bytes that are verified at a time.
const STEP_BYTES: u64 = 2 << 20;
/// The least that a step counts toward the rate limit, for opening the files and calling another replica.
const MIN_STEP_COST_BYTES: u64 = 128 << 10;
/// Begins the reason of a finding for an intact segment whose records other replicas do not share.
pub(super) const DIFFERENT_RECORDS_REASON: &str = "the records differ from those on";

impl ReplicaScrubber<'_> {
    /// Calls `on_progress` with the bytes of each step of the verification.
    pub(super) fn check_segment<'a>(
        &'a self,
        base: Offset,
        on_progress: &'a (dyn Fn(u64) + Sync),
    ) -> BoxFuture<'a, Result<(), ScrubError>> {
        Box::pin(async move {
            if self.verify(base, on_progress).await?.is_some() {
                self.handle_damage(base).await?;
                if self.log.damage.get(base).is_some() {
                    return Ok(());
                }
            }
            let rewritten = self.with_files(move |log| log.reader().repair_indexes(base)).await?;
            report_rewritten(self.shared, Some(&self.log), &rewritten);
            self.check_against_peers(base).await
        })
    }

    /// Returns `None` if the segment is intact or gone.
    async fn verify(
        &self,
        base: Offset,
        on_progress: &(dyn Fn(u64) + Sync),
    ) -> Result<Option<SegmentDamage>, ScrubError> {
        let Some(mut verifier) = self.reader.verifier(base) else { return Ok(None) };
        loop {
            let remaining = verifier.remaining_bytes();
            self.pass
                .pace(&self.shared.env.disk_scheduler, remaining.clamp(MIN_STEP_COST_BYTES, STEP_BYTES))
                .await?;
            let step;
            let job = move || (verifier.step(STEP_BYTES), verifier);
            (step, verifier) = self.shared.env.disk_scheduler.run(DiskWork::Scrub, job).await;
            let damage = step.map_err(|error| self.storage_error(&error))?;
            on_progress(remaining - if damage.is_some() { 0 } else { verifier.remaining_bytes() });
            if damage.is_some() || verifier.remaining_bytes() == 0 || !verifier.is_in_log() {
                return Ok(damage.filter(|_| verifier.is_in_log()));
            }
        }
    }

    /// Rolls a segment if it is active, and returns its final state.
    async fn close(&self, base: Offset) -> Result<Option<SegmentInfo>, ScrubError> {
        self.with_files(move |log| log.lock().log.close_segment(base)).await?;
        Ok(self.segment(base))
    }

    async fn handle_damage(&self, base: Offset) -> Result<(), ScrubError> {
        let _rewrite = self.pass.wait(self.log.rewrite.lock()).await?;
        // The first verification may have met a transient error or a concurrent append.
        let (segment, damage) = (self.close(base).await?, self.verify(base, &|_| ()).await?);
        self.with_files(|_| Ok(())).await?;
        let Some((segment, damage)) = segment.zip(damage) else {
            self.clear(base);
            return Ok(());
        };
        let (is_altered, reason) = match damage {
            SegmentDamage::InvalidBatch(error) => {
                self.shared.disk_guard.health().record_read_failure(self.log.group(), &error);
                (false, format_error_chain(&error))
            }
            SegmentDamage::Altered => {
                (true, format!("segment {base} has valid batches that differ from those written"))
            }
        };
        // A finding with a file is the result of an earlier attempt, and says more.
        if self.log.damage.get(base).is_none_or(|known| known.finding.file.is_empty()) {
            self.report_segment(&segment, ScrubFinding::new(FindingState::Waiting, &reason), is_altered);
            self.announce().await;
        }
        let mut altered_offsets = Vec::new();
        for peer in self.peers() {
            if is_altered && altered_offsets.is_empty() {
                altered_offsets = self.find_differences(peer, &segment).await?.offsets;
            }
        }
        let (mut sources, trusted) = (self.all_sources(), self.pass.options.trusted_broker);
        let is_trusted = |source: &RecordSource| match source {
            RecordSource::Local => trusted == Some(self.shared.broker.0),
            RecordSource::Peer(peer) => trusted == Some(peer.broker.0),
            RecordSource::Remote => false,
        };
        sources.retain(|source| !is_altered || *source != RecordSource::Local || is_trusted(source));
        sources.sort_by_key(|source| !is_trusted(source));
        let goal = if trusted.is_some() { RepairGoal::Overwrite } else { RepairGoal::Restore };
        let mut finding = self.try_repair(&segment, sources, goal, &reason).await?;
        if is_altered && finding.state() == FindingState::Lost {
            finding.set_state(FindingState::Diverged);
        } else if finding.state() == FindingState::Repaired && !altered_offsets.is_empty() {
            finding.offsets = altered_offsets;
        }
        self.report_segment(&segment, finding, is_altered);
        self.announce().await;
        Ok(())
    }

    async fn check_against_peers(&self, base: Offset) -> Result<(), ScrubError> {
        let Some(segment) = self.segment(base) else {
            self.clear(base);
            return Ok(());
        };
        let is_newest = segment.next == self.reader.next_offset();
        if is_newest && let Some(offsets) = self.find_end_mismatch().await {
            let reason = "the log ends at another offset than those of the other replicas";
            let finding = ScrubFinding {
                offsets: vec![offsets],
                ..ScrubFinding::new(FindingState::NeedsNewDisk, reason)
            };
            self.report_segment(&segment, finding, true);
            self.announce().await;
            return Ok(());
        }
        let comparison = self.compare(&segment).await?;
        let SegmentComparison::Differs { peers, offsets, is_outvoted } = comparison else {
            let is_unknown = matches!(comparison, SegmentComparison::Unknown);
            locked(&self.pass.progress).uncompared_segments += u64::from(is_unknown);
            let state = self.log.damage.get(base).map(|known| known.finding.state());
            if !is_unknown || !matches!(state, Some(FindingState::Diverged | FindingState::NeedsNewDisk)) {
                self.clear(base);
            }
            return Ok(());
        };
        let _rewrite = self.pass.wait(self.log.rewrite.lock()).await?;
        let is_same_file = |current: &SegmentInfo| current.generation == segment.generation;
        let Some(segment) = self.close(base).await?.filter(is_same_file) else { return Ok(()) };
        let brokers: Vec<String> = peers.iter().map(|peer| format!("broker {}", peer.broker)).collect();
        let reason = format!("{DIFFERENT_RECORDS_REASON} {}", brokers.join(" and "));
        let mut finding = ScrubFinding::new(FindingState::Diverged, &reason);
        if is_outvoted {
            let sources = peers.into_iter().map(RecordSource::Peer).collect();
            finding = self.try_repair(&segment, sources, RepairGoal::Overwrite, &reason).await?;
            finding.set_state(if finding.state().is_resolved() {
                FindingState::Repaired
            } else {
                FindingState::Diverged
            });
        }
        self.report_segment(&segment, ScrubFinding { offsets, ..finding }, is_outvoted);
        self.announce().await;
        Ok(())
    }

    /// Turns a failed repair into a finding that waits for the next attempt.
    async fn try_repair(
        &self,
        segment: &SegmentInfo,
        sources: Vec<RecordSource>,
        goal: RepairGoal,
        reason: &str,
    ) -> Result<ScrubFinding, ScrubError> {
        match Box::pin(self.repair(segment, sources, goal, reason)).await {
            Err(ScrubError::Failed(error)) => {
                Ok(ScrubFinding::new(FindingState::Waiting, format!("{reason}; {error}")))
            }
            result => result,
        }
    }
}
