//! Rebuilds one segment, taking each range from the first copy in which it is intact.
//!
//! If a rebuilt compacted segment differs from what the replica had written, one of the files may be an older
//! version, with records that compaction has removed. The repair then copies the whole segment from a replica
//! that has the exact bytes. Otherwise it prefers the batches of any other copy, and quarantines a local file
//! that has valid batches. A file whose last batch cannot be read may be such an older version, on any
//! replica, so a batch that only this file has is used only if the operator forces it.

use std::ops::Range;

use partition_log::{LogError, SegmentInfo, SegmentRebuild};
use wire::ids::Offset;
use wire::record::marker;

use super::copies::{RangeLookup, RecordSource};
use super::pass::ScrubError;
use super::report::{FindingState, OffsetSpan, ScrubFinding};
use super::scrubber::{ReplicaScrubber, relative_path};
use crate::partition::keys::index_files;
use crate::partition::storage::flush::{FlushScope, flush_replicas};
use crate::partition::storage::segment_quarantine::quarantine_original;
use crate::runtime::DiskWork;

/// Part of the reason of a finding whose offsets are intact only in a file that may be outdated.
pub(super) const UNCONFIRMED_REASON: &str =
    "the only intact copy may have records that compaction has removed";

/// The outcome of reading a segment's offsets from the copies.
#[derive(Default)]
struct CollectedRanges {
    /// Taken from another copy.
    copied: Vec<OffsetSpan>,
    copied_bytes: u64,
    /// True if a batch was taken from the damaged segment itself.
    has_local_batches: bool,
    /// True if a source may have compacted its range.
    is_compacted: bool,
    /// Given up by the operator.
    skipped: Vec<OffsetSpan>,
    missing: Vec<OffsetSpan>,
    /// Taken from a file that may be an older version of the segment.
    unconfirmed: Vec<OffsetSpan>,
    /// Why a copy that may have unconfirmed offsets could not be used.
    preferred_unavailable: Option<String>,
    /// Why a copy that may have missing offsets could not be used.
    unavailable: Option<String>,
}

/// What a rebuilt segment must contain.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum RepairGoal {
    /// The records that this replica has written.
    Restore,
    /// The records of the sources, because those of this replica are wrong.
    Overwrite,
}

impl ReplicaScrubber<'_> {
    /// Repairs a closed segment, and returns its new state. The caller holds the replica's rewrite lock.
    pub(super) async fn repair(
        &self,
        segment: &SegmentInfo,
        mut sources: Vec<RecordSource>,
        goal: RepairGoal,
        reason: &str,
    ) -> Result<ScrubFinding, ScrubError> {
        let finding =
            |state, offsets, reason: String| ScrubFinding { offsets, ..ScrubFinding::new(state, reason) };
        let (mut has_searched_for_exact_copy, mut discards_local_batches) = (false, false);
        let (mut rotations, mut copied_bytes) = (0, 0);
        // This precedes the reads, because another replica may replace its outdated file after them.
        let unconfirmed = self.unconfirmed_sources(&sources, segment).await;
        sources.sort_by_key(|source| *source != RecordSource::Local && unconfirmed.contains(source));
        while rotations < sources.len() {
            let (rebuild, ranges) = self.collect(segment, &sources, &unconfirmed).await?;
            copied_bytes += ranges.copied_bytes;
            if !ranges.missing.is_empty() {
                self.shared.env.io.run(move || drop(rebuild)).await;
                return Ok(match ranges.unavailable {
                    Some(cause) => {
                        finding(FindingState::Waiting, ranges.missing, format!("{reason}; {cause}"))
                    }
                    None => {
                        finding(FindingState::Lost, ranges.missing, format!("{reason}; no copy is intact"))
                    }
                });
            }
            let rebuild = self.write(rebuild, SegmentRebuild::seal).await?;
            let is_compacted = ranges.is_compacted || segment.base < self.log.lock().compaction.target.end;
            let matches = rebuild.matches_original();
            // Each replica removes the deleted records from its first batch at another time.
            let may_differ = is_compacted || segment.base < self.reader.log_start();
            if goal == RepairGoal::Restore && !may_differ && matches == Some(false) {
                // One of the copies has valid but wrong batches, and does not know that yet.
                sources.rotate_left(1);
                rotations += 1;
                continue;
            }
            // The file of any replica may be an older version of the segment, with valid batches that compaction has
            // since removed.
            let may_be_outdated = goal == RepairGoal::Restore && is_compacted && matches != Some(true);
            if may_be_outdated
                && !has_searched_for_exact_copy
                && (ranges.has_local_batches
                    || !ranges.unconfirmed.is_empty()
                    || self.is_written_by_any_peer(segment).await?)
            {
                self.shared.env.io.run(move || drop(rebuild)).await;
                if let Some((rebuild, copied)) =
                    self.find_exact_copy(segment, &sources, &mut copied_bytes).await?
                {
                    self.install(rebuild, false).await?;
                    return Ok(ScrubFinding {
                        copied_bytes,
                        ..finding(FindingState::Repaired, copied, reason.to_owned())
                    });
                }
                // The other copies may be at a later stage of compaction, which is as good as for a missing file.
                sources.sort_by_key(|source| (unconfirmed.contains(source), *source == RecordSource::Local));
                (has_searched_for_exact_copy, discards_local_batches) = (true, ranges.has_local_batches);
                continue;
            }
            let mut reason = reason.to_owned();
            if matches != Some(true) && !ranges.unconfirmed.is_empty() {
                let cause =
                    ranges.preferred_unavailable.map(|cause| format!("; {cause}")).unwrap_or_default();
                reason = format!("{reason}; {UNCONFIRMED_REASON}{cause}");
                if !ranges.unconfirmed.iter().all(|span| self.is_forced(*span)) {
                    let (first, last) = (segment.base, segment.next.0 - 1);
                    reason += &format!("; to use that copy, skip the lost offsets {first}-{last} by force");
                    self.shared.env.io.run(move || drop(rebuild)).await;
                    return Ok(finding(FindingState::Waiting, ranges.unconfirmed, reason));
                }
            }
            // A compacted copy does not show whether its replica has skipped records that the local file still has.
            let is_changed = matches != Some(true)
                && (goal == RepairGoal::Overwrite || discards_local_batches || !ranges.skipped.is_empty());
            let reason = match self.install(rebuild, is_changed).await? {
                Some(entry) => format!("{reason}; the old file is kept in {entry}"),
                None => reason,
            };
            let (state, offsets) = if ranges.skipped.is_empty() || !is_changed {
                (FindingState::Repaired, ranges.copied)
            } else {
                (FindingState::Skipped, ranges.skipped)
            };
            return Ok(ScrubFinding { copied_bytes, ..finding(state, offsets, reason) });
        }
        let reason = format!("{reason}; no copy has the records that this replica has written");
        Ok(finding(FindingState::Diverged, vec![(segment.base..segment.next).into()], reason))
    }

    /// Returns true if the operator has given up waiting for another copy of the offsets.
    fn is_forced(&self, offsets: OffsetSpan) -> bool {
        let options = &self.pass.options;
        options.force
            && options.skip_lost.is_some_and(|span| span.first <= offsets.first && offsets.last <= span.last)
    }

    /// Returns true if the stored checksum of another replica says that it has written the same bytes.
    async fn is_written_by_any_peer(&self, segment: &SegmentInfo) -> Result<bool, ScrubError> {
        for peer in self.peers() {
            if self.has_same_checksum(peer, segment).await? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns the sealed rebuild from the first other source that has the bytes with which the segment was written,
    /// and the copied offsets. Adds every download to `copied_bytes`.
    async fn find_exact_copy(
        &self,
        segment: &SegmentInfo,
        sources: &[RecordSource],
        copied_bytes: &mut u64,
    ) -> Result<Option<(SegmentRebuild, Vec<OffsetSpan>)>, ScrubError> {
        for source in sources.iter().filter(|source| **source != RecordSource::Local) {
            let (mut rebuild, ranges) = self.collect(segment, &[*source], &[]).await?;
            *copied_bytes += ranges.copied_bytes;
            if ranges.missing.is_empty() {
                rebuild = self.write(rebuild, SegmentRebuild::seal).await?;
                if rebuild.matches_original() == Some(true) {
                    return Ok(Some((rebuild, ranges.copied)));
                }
            }
            self.shared.env.io.run(move || drop(rebuild)).await;
        }
        Ok(None)
    }

    /// Writes the segment's batches up to the first missing offset, and from there on only finds what else is missing.
    async fn collect(
        &self,
        segment: &SegmentInfo,
        sources: &[RecordSource],
        unconfirmed: &[RecordSource],
    ) -> Result<(SegmentRebuild, CollectedRanges), ScrubError> {
        let mut rebuild = self.reader.rebuild_segment(segment.base).ok_or(ScrubError::Interrupted)?;
        let (mut ranges, mut from, options) = (CollectedRanges::default(), segment.base, &self.pass.options);
        while from < segment.next {
            // Most damage affects one batch. If the next local one is damaged too, larger reads are faster.
            let narrows = sources.first() != Some(&RecordSource::Local)
                || ranges.copied.last().is_none_or(|last| last.last + 1 < from.0);
            let lookup = self
                .look_up(sources, from..segment.next, narrows, &|batches| rebuild.accepts(batches))
                .await?;
            from = match lookup {
                RangeLookup::Found { end, batches, source, is_compacted, gaps, unavailable } => {
                    ranges.is_compacted |= is_compacted;
                    gaps.into_iter().for_each(|gap| OffsetSpan::push(&mut ranges.skipped, gap));
                    if unconfirmed.contains(&source) && !batches.is_empty() {
                        OffsetSpan::push(&mut ranges.unconfirmed, from..end);
                        ranges.preferred_unavailable = ranges.preferred_unavailable.or(unavailable);
                    }
                    if source == RecordSource::Local {
                        ranges.has_local_batches |= !batches.is_empty();
                    } else {
                        let bytes = batches.iter().map(|batch| batch.len() as u64).sum();
                        self.pass.wait(self.shared.wait_for_copy_limit(DiskWork::ReplicaCopy, bytes)).await?;
                        ranges.copied_bytes += bytes;
                        OffsetSpan::push(&mut ranges.copied, from..end);
                    }
                    if ranges.missing.is_empty() {
                        rebuild = self.write(rebuild, move |rebuild| rebuild.append(&batches)).await?;
                    }
                    end
                }
                RangeLookup::Missing { end, unavailable } => {
                    if options.skip_lost.is_some_and(|span| span.covers(&(from..end)))
                        && (options.force || unavailable.is_none())
                    {
                        OffsetSpan::push(&mut ranges.skipped, from..end);
                        rebuild = self.restore_abort_markers(rebuild, from..end).await?;
                    } else {
                        OffsetSpan::push(&mut ranges.missing, from..end);
                        ranges.unavailable = ranges.unavailable.or(unavailable);
                    }
                    end
                }
            };
        }
        Ok((rebuild, ranges))
    }

    /// Without its abort marker, a Kafka consumer would also drop the producer's later committed records.
    async fn restore_abort_markers(
        &self,
        rebuild: SegmentRebuild,
        offsets: Range<Offset>,
    ) -> Result<SegmentRebuild, ScrubError> {
        let aborted = self.log.aborted();
        self.write(rebuild, move |rebuild| {
            aborted.values().filter(|txn| offsets.contains(&Offset(txn.last))).try_for_each(|txn| {
                let batch = marker(txn.producer, 0, false, 0).map_err(LogError::BadBatch)?;
                rebuild.append_substitute(Offset(txn.last), batch.into())
            })
        })
        .await
    }

    async fn write(
        &self,
        mut rebuild: SegmentRebuild,
        step: impl FnOnce(&mut SegmentRebuild) -> Result<(), LogError> + Send + 'static,
    ) -> Result<SegmentRebuild, ScrubError> {
        if self.shared.disk_guard.rejects_produce() {
            return Err(ScrubError::Failed("the disk has too little free space for the repair".to_owned()));
        }
        self.with_files(move |_| step(&mut rebuild).map(|()| rebuild)).await
    }

    /// Replaces the segment. If its records change, first quarantines it and returns the entry.
    async fn install(
        &self,
        rebuild: SegmentRebuild,
        changes_records: bool,
    ) -> Result<Option<String>, ScrubError> {
        // The first call covers a crash, and the second an index that was built in between.
        self.invalidate_key_index(changes_records).await?;
        let entry = self
            .with_files(move |log| {
                let entry = if changes_records { quarantine_original(log, &rebuild)? } else { None };
                let mut state = log.lock();
                state.log.install_rebuild(rebuild);
                state.request_flush();
                Ok(entry)
            })
            .await?;
        let invalidated = self.invalidate_key_index(changes_records).await;
        Box::pin(self.persist()).await?;
        invalidated.map(|()| entry.map(|entry| relative_path(self.shared, &entry)))
    }

    async fn invalidate_key_index(&self, changes_records: bool) -> Result<(), ScrubError> {
        let image = self.shared.metadata.image();
        if !changes_records || !image.group(self.log.group()).is_some_and(|(topic, _)| topic.has_key_index())
        {
            return Ok(());
        }
        let invalidated = index_files::invalidate(self.shared).await;
        invalidated.map_err(|error| ScrubError::Failed(crate::runtime::format_error_chain(&error)))
    }

    /// Stores the state that references the new segment, and deletes the old files. A replica that is not open yet
    /// does both after it has opened.
    pub(super) async fn persist(&self) -> Result<(), ScrubError> {
        let Some(replica) = self.shared.replicas.get_by_group(self.log.group()) else { return Ok(()) };
        self.shared.groups.activate(replica.group());
        if let Err(reason) = flush_replicas(self.shared, vec![replica], FlushScope::Dirty).await {
            self.shared.env.fatal.stop(reason);
            return Err(ScrubError::Interrupted);
        }
        let replacements = self.log.durable().map_or(0, |durable| durable.replacements);
        // Afterwards neither of the two retained checkpoints references an earlier state.
        self.shared.wal.checkpoint(Vec::new()).await.map_err(|error| self.storage_error(&error))?;
        self.with_files(move |log| log.reader().remove_replaced(replacements + 1)).await
    }
}
