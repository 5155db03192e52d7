//! Tracks the returned, processed and committed offsets of a group member's partitions. The lock is held only
//! briefly.

use std::collections::BTreeMap;

use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::TopicPartition;

use crate::non_poisoning_locks::Mutex;

/// The member ID and epoch that fence a commit. They are the values under which the application received the
/// records.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct MemberIdAndEpoch {
    pub(super) member_id: String,
    pub(super) epoch: u64,
}

/// One offset to commit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OffsetCommit {
    /// The partition.
    pub at: TopicPartition,
    /// The offset of the next record to read: the last processed offset plus one.
    pub offset: u64,
    /// Up to 4,096 bytes of application metadata, stored with the offset.
    pub metadata: String,
}

/// The tracked offsets of one partition that the member owns.
#[derive(Debug, Clone, Default)]
struct TrackedPartitionOffsets {
    /// Offset after the last record that `poll` returned. Nothing beyond it may be committed.
    returned: Option<u64>,
    /// Offset after the last processed record.
    processed: Option<u64>,
    committed: Option<u64>,
    /// The ID of the pending release, if any. Such a partition is no longer read, and its final commit is in
    /// progress.
    release_id: Option<u64>,
}

#[derive(Debug, Default)]
struct OffsetTrackerState {
    fence: Option<MemberIdAndEpoch>,
    partitions: BTreeMap<TopicPartition, TrackedPartitionOffsets>,
    last_release_id: u64,
}

/// Partitions that are released to the group once their processed records have been committed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct PendingPartitionRelease {
    id: u64,
    partitions: Vec<TopicPartition>,
}

/// Offsets to commit under one member ID and epoch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct OffsetsWithMemberEpoch {
    pub(super) fence: MemberIdAndEpoch,
    pub(super) offsets: Vec<OffsetCommit>,
}

#[derive(Debug, Default)]
pub(super) struct OffsetTracker(Mutex<OffsetTrackerState>);

impl OffsetTracker {
    /// Starts tracking a partition at its committed offset.
    pub(super) fn add_partition(&self, tp: &TopicPartition, committed: Option<u64>) {
        let entry =
            TrackedPartitionOffsets { returned: committed, committed, ..TrackedPartitionOffsets::default() };
        self.0.lock().partitions.insert(tp.clone(), entry);
    }

    /// Stops tracking a partition that the member no longer owns.
    pub(super) fn remove_partition(&self, tp: &TopicPartition) {
        self.0.lock().partitions.remove(tp);
    }

    /// Marks partitions for release and returns their processed but uncommitted offsets. Call
    /// [`finish_release`](Self::finish_release) after the final commit.
    pub(super) fn begin_release(
        &self,
        mut partitions: Vec<TopicPartition>,
    ) -> (PendingPartitionRelease, Option<OffsetsWithMemberEpoch>) {
        partitions.sort_unstable();
        let mut state = self.0.lock();
        let uncommitted = state.collect_uncommitted(|tp, entry| {
            entry.processed.filter(|_| partitions.binary_search(tp).is_ok())
        });
        state.last_release_id += 1;
        let id = state.last_release_id;
        for tp in &partitions {
            if let Some(entry) = state.partitions.get_mut(tp) {
                entry.release_id = Some(id);
            }
        }
        (PendingPartitionRelease { id, partitions }, uncommitted)
    }

    /// Completes a release after its final commit, whether or not the commit succeeded. Returns the released
    /// partitions, excluding any that were reassigned to this member or lost in the meantime.
    pub(super) fn finish_release(&self, release: PendingPartitionRelease) -> Vec<TopicPartition> {
        let PendingPartitionRelease { id, mut partitions } = release;
        let mut state = self.0.lock();
        partitions.retain(|tp| state.partitions.get(tp).is_some_and(|entry| entry.release_id == Some(id)));
        for tp in &partitions {
            state.partitions.remove(tp);
        }
        partitions
    }

    /// Cancels the pending release of a partition. Returns false if the partition is no longer tracked.
    pub(super) fn cancel_release(&self, tp: &TopicPartition) -> bool {
        self.0.lock().partitions.get_mut(tp).is_some_and(|entry| {
            entry.release_id = None;
            true
        })
    }

    /// Returns true if the partition is tracked.
    pub(super) fn contains(&self, tp: &TopicPartition) -> bool {
        self.0.lock().partitions.contains_key(tp)
    }

    /// Returns true if the partition is tracked and has no pending release.
    pub(super) fn is_active(&self, tp: &TopicPartition) -> bool {
        self.0.lock().partitions.get(tp).is_some_and(|entry| entry.release_id.is_none())
    }

    /// Sets the fence for later commits. `None` means that the consumer is not a member, and clears all
    /// partitions.
    pub(super) fn set_fence(&self, fence: Option<MemberIdAndEpoch>) {
        let mut state = self.0.lock();
        if fence.is_none() {
            state.partitions.clear();
        }
        state.fence = fence;
    }

    /// Records that the application has received all records before `offset`. After a seek, the offset can be
    /// lower than before, or `None` if it is not resolved yet.
    pub(super) fn set_returned(&self, tp: &TopicPartition, offset: Option<u64>) {
        if let Some(entry) = self.0.lock().partitions.get_mut(tp) {
            entry.returned = offset;
        }
    }

    /// Advances a partition to `offset` across a range with no records for the application (aborted, deleted
    /// or filtered out). The range begins at the returned offset, or at `start` if there is none. It counts
    /// as processed only if everything before it is processed.
    pub(super) fn skip_to(&self, tp: &TopicPartition, start: Option<u64>, offset: u64) {
        if let Some(entry) = self.0.lock().partitions.get_mut(tp)
            && entry.returned.or(start).is_some_and(|returned| returned < offset)
        {
            if entry.processed.or(entry.committed) == entry.returned {
                entry.processed = Some(offset);
            }
            entry.returned = Some(offset);
        }
    }

    /// Marks the returned records of these partitions as processed.
    pub(super) fn mark_processed(&self, partitions: impl IntoIterator<Item = TopicPartition>) {
        let mut state = self.0.lock();
        for tp in partitions {
            if let Some(entry) = state.partitions.get_mut(&tp) {
                // After a seek to an unresolved position, keep the previous processed offset.
                entry.processed = entry.returned.or(entry.processed);
            }
        }
    }

    /// The offset of the next record that the application will receive from a partition, if known.
    pub(super) fn next_offset(&self, tp: &TopicPartition) -> Option<u64> {
        self.0.lock().partitions.get(tp)?.returned
    }

    /// Offsets that are processed but not committed.
    pub(super) fn uncommitted_processed(&self) -> Option<OffsetsWithMemberEpoch> {
        self.0.lock().collect_uncommitted(|_, entry| entry.processed)
    }

    /// Offsets that were returned but not committed.
    pub(super) fn uncommitted_returned(&self) -> Option<OffsetsWithMemberEpoch> {
        self.0.lock().collect_uncommitted(|_, entry| entry.returned)
    }

    /// The fence for new commits; `None` if the consumer is not a member.
    pub(super) fn fence(&self) -> Option<MemberIdAndEpoch> {
        self.0.lock().fence.clone()
    }

    /// Validates offsets chosen by the application. Returns the offsets that can be committed, and the first
    /// error among the rest.
    ///
    /// The error is `NotOwner` if the partition is not assigned. It is `StaleGeneration` if `poll` has not
    /// reached the offset since the partition was assigned, which means that the offset predates an offset
    /// reset or another member's ownership.
    pub(super) fn validate_commits(
        &self,
        offsets: Vec<OffsetCommit>,
    ) -> (Option<OffsetsWithMemberEpoch>, Option<ApiError>) {
        let state = self.0.lock();
        let mut rejected = None;
        let mut accepted = Vec::new();
        for commit in offsets {
            match state.validation_error(&commit) {
                None => accepted.push(commit),
                Some(error) => rejected = rejected.or(Some(error)),
            }
        }
        let fence = state.fence.clone().filter(|_| !accepted.is_empty());
        (fence.map(|fence| OffsetsWithMemberEpoch { fence, offsets: accepted }), rejected)
    }

    /// The committed offset of a partition that the member owns.
    pub(super) fn committed_offset(&self, tp: &TopicPartition) -> Option<u64> {
        self.0.lock().partitions.get(tp)?.committed
    }

    /// Records that an offset was committed.
    pub(super) fn mark_committed(&self, fence: &MemberIdAndEpoch, tp: &TopicPartition, offset: u64) {
        let mut state = self.0.lock();
        if state.fence.as_ref().is_none_or(|current| current.member_id != fence.member_id) {
            return;
        }
        if let Some(entry) = state.partitions.get_mut(tp) {
            entry.committed = entry.committed.max(Some(offset));
        }
    }
}

impl OffsetTrackerState {
    fn validation_error(&self, commit: &OffsetCommit) -> Option<ApiError> {
        let owned = self.partitions.get(&commit.at).filter(|entry| entry.release_id.is_none());
        let Some(entry) = owned.filter(|_| self.fence.is_some()) else {
            let message = format!("{} is not assigned to this consumer", commit.at);
            return Some(ApiError::new(ErrorCode::NotOwner, message));
        };
        entry.returned.is_none_or(|returned| commit.offset > returned).then(|| {
            let message = format!(
                "offset {} of {} has not been read since the partition was assigned",
                commit.offset, commit.at
            );
            ApiError::new(ErrorCode::StaleGeneration, message)
        })
    }

    fn collect_uncommitted(
        &self,
        select_offset: impl Fn(&TopicPartition, &TrackedPartitionOffsets) -> Option<u64>,
    ) -> Option<OffsetsWithMemberEpoch> {
        let active = self.partitions.iter().filter(|(_, entry)| entry.release_id.is_none());
        let uncommitted = active.filter_map(|(tp, entry)| {
            let offset = select_offset(tp, entry)
                .filter(|offset| entry.committed.is_none_or(|committed| committed < *offset))?;
            Some(OffsetCommit { at: tp.clone(), offset, metadata: String::new() })
        });
        let offsets: Vec<OffsetCommit> = uncommitted.collect();
        let fence = self.fence.clone().filter(|_| !offsets.is_empty())?;
        Some(OffsetsWithMemberEpoch { fence, offsets })
    }
}

#[cfg(test)]
mod tests {
    use wire::ids::PartitionIndex;

    use super::*;

    fn tp(n: u32) -> TopicPartition {
        TopicPartition { topic: "t".into(), partition: PartitionIndex(n) }
    }

    fn fence(epoch: u64) -> MemberIdAndEpoch {
        MemberIdAndEpoch { member_id: "m".into(), epoch }
    }

    fn offsets(fenced: Option<OffsetsWithMemberEpoch>) -> Vec<(u32, u64)> {
        let offsets = fenced.map(|fenced| fenced.offsets).unwrap_or_default();
        offsets.into_iter().map(|commit| (commit.at.partition.0, commit.offset)).collect()
    }

    #[test]
    fn only_processed_uncommitted_offsets_are_committed() {
        let tracker = OffsetTracker::default();
        tracker.set_fence(Some(fence(1)));
        tracker.add_partition(&tp(0), Some(5));
        tracker.add_partition(&tp(1), None);
        tracker.mark_processed([tp(0), tp(1)]);
        assert_eq!(tracker.uncommitted_processed(), None, "nothing was read");
        tracker.set_returned(&tp(0), Some(9));
        tracker.set_returned(&tp(1), Some(2));
        assert_eq!(tracker.uncommitted_processed(), None, "the records were returned but not processed");
        assert_eq!(offsets(tracker.uncommitted_returned()), [(0, 9), (1, 2)]);
        tracker.mark_processed([tp(0), tp(1)]);
        tracker.set_returned(&tp(0), Some(12));
        assert_eq!(offsets(tracker.uncommitted_processed()), [(0, 9), (1, 2)]);
        tracker.mark_committed(&fence(1), &tp(0), 9);
        assert_eq!(offsets(tracker.uncommitted_processed()), [(1, 2)]);
        tracker.remove_partition(&tp(1));
        assert_eq!(tracker.uncommitted_processed(), None);
        // Re-reading records after a backward seek must not commit a lower offset.
        tracker.set_returned(&tp(0), Some(3));
        tracker.mark_processed([tp(0)]);
        assert_eq!(tracker.uncommitted_processed(), None);
    }

    #[test]
    fn skipped_offsets_count_as_processed_after_preceding_records() {
        let tracker = OffsetTracker::default();
        tracker.set_fence(Some(fence(1)));
        tracker.add_partition(&tp(0), None);
        tracker.add_partition(&tp(1), Some(5));
        tracker.skip_to(&tp(0), Some(3), 3);
        assert_eq!(tracker.uncommitted_processed(), None, "the position has not advanced");
        tracker.skip_to(&tp(0), Some(3), 8);
        tracker.set_returned(&tp(1), Some(6));
        tracker.skip_to(&tp(1), Some(5), 9);
        assert_eq!(
            offsets(tracker.uncommitted_processed()),
            [(0, 8)],
            "partition 1 still has an unprocessed record"
        );
        tracker.mark_processed([tp(1)]);
        assert_eq!(offsets(tracker.uncommitted_processed()), [(0, 8), (1, 9)]);
    }

    #[test]
    fn partition_is_removed_only_by_its_latest_release() {
        let tracker = OffsetTracker::default();
        tracker.set_fence(Some(fence(1)));
        for n in 0..3 {
            tracker.add_partition(&tp(n), Some(1));
            tracker.set_returned(&tp(n), Some(5));
            tracker.mark_processed([tp(n)]);
        }
        let (first, uncommitted) = tracker.begin_release(vec![tp(0), tp(1)]);
        assert_eq!(offsets(uncommitted), [(0, 5), (1, 5)]);
        assert_eq!(
            offsets(tracker.uncommitted_processed()),
            [(2, 5)],
            "partitions being released are committed by the release"
        );
        let commit = OffsetCommit { at: tp(0), offset: 2, metadata: String::new() };
        let owned_commit = OffsetCommit { at: tp(2), offset: 3, metadata: String::new() };
        let (accepted, rejected) = tracker.validate_commits(vec![commit, owned_commit]);
        assert_eq!(rejected.map(|error| error.code), Some(ErrorCode::NotOwner));
        assert_eq!(offsets(accepted), [(2, 3)], "the other partitions are still committed");
        // The group reassigns partition 1 to this member and then revokes it again.
        assert!(tracker.cancel_release(&tp(1)));
        tracker.set_returned(&tp(1), Some(7));
        tracker.mark_processed([tp(1)]);
        let (second, uncommitted) = tracker.begin_release(vec![tp(1)]);
        assert_eq!(offsets(uncommitted), [(1, 7)]);
        assert_eq!(tracker.finish_release(first), [tp(0)], "partition 1 waits for the second release");
        assert!(!tracker.contains(&tp(0)) && tracker.contains(&tp(1)));
        assert!(!tracker.cancel_release(&tp(0)));
        assert_eq!(tracker.finish_release(second), [tp(1)]);
    }

    #[test]
    fn stale_release_does_not_affect_new_membership() {
        let tracker = OffsetTracker::default();
        tracker.set_fence(Some(fence(1)));
        tracker.add_partition(&tp(0), Some(1));
        let (release, _) = tracker.begin_release(vec![tp(0)]);
        tracker.set_fence(None);
        tracker.set_fence(Some(MemberIdAndEpoch { member_id: "another".into(), epoch: 1 }));
        tracker.add_partition(&tp(0), Some(3));
        assert_eq!(tracker.finish_release(release), []);
        assert!(tracker.contains(&tp(0)));
    }

    #[test]
    fn offsets_not_read_under_current_assignment_are_rejected() {
        let tracker = OffsetTracker::default();
        let commit = |offset| OffsetCommit { at: tp(0), offset, metadata: String::new() };
        let code = |offset| match tracker.validate_commits(vec![commit(offset)]) {
            (accepted, None) => Ok(accepted.unwrap()),
            (_, Some(error)) => Err(error.code),
        };
        assert_eq!(code(1), Err(ErrorCode::NotOwner));
        tracker.set_fence(Some(fence(1)));
        tracker.add_partition(&tp(0), Some(5));
        tracker.set_returned(&tp(0), Some(9));
        assert_eq!(code(9).unwrap().fence, fence(1));
        // The group was reset to 3: records read before must not be committed under the new epoch.
        tracker.set_fence(Some(fence(2)));
        tracker.add_partition(&tp(0), Some(3));
        assert_eq!(code(9), Err(ErrorCode::StaleGeneration));
        assert_eq!(code(3).unwrap().fence, fence(2));
        tracker.mark_committed(&MemberIdAndEpoch { member_id: "another".into(), epoch: 1 }, &tp(0), 9);
        tracker.set_returned(&tp(0), Some(4));
        assert_eq!(
            offsets(tracker.uncommitted_returned()),
            [(0, 4)],
            "a commit under a different member ID is ignored"
        );
        tracker.set_fence(None);
        assert_eq!(code(3), Err(ErrorCode::NotOwner));
    }
}
